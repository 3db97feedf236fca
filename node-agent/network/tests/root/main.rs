//! Tests the network in real namespaces. Needs root, and fails instead of skipping without it.

#![allow(clippy::unwrap_used, reason = "a panic is the intended way for a test to fail")]

mod dns;
mod firewall;
mod firewalled_node;
mod firewalled_node_ipv6;
mod floating;
mod floating_ipv6;
mod ipv6_services;
mod pods;
mod pods_ipv6;
mod relay;
mod services;
mod source_check;
mod wireguard;
mod world;
