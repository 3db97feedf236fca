//! Tests the network in real namespaces. Needs root, and fails instead of skipping without it.

#![allow(clippy::unwrap_used, reason = "a panic is the intended way for a test to fail")]

mod dns;
mod firewall;
mod firewalled_node;
mod floating;
mod pods;
mod relay;
mod services;
mod world;
