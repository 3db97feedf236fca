//! Tests of the diagnosis against a cluster in memory. The messages are those of the real components.

mod cluster;
mod containers;
mod no_pods;
mod nodes;
mod pending;
mod reports;
mod stuck;
mod traffic;
