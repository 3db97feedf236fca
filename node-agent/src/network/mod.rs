//! Passes Services, Ingresses, Gateways and NetworkPolicies to the node's rules, DNS server and proxy.

mod catalog;
pub mod dns;
mod exposure;
pub(crate) mod firewall;
pub(crate) mod floating;
mod gateway;
mod health;
pub(crate) mod ingress;
pub(crate) mod pod_network;
pub(crate) mod policy;
mod routing;
pub(crate) mod scale_to_zero;
pub(crate) mod service_rules;
pub mod services;
pub(crate) mod trim;
