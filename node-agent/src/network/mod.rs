//! Passes Services, Ingresses, Gateways and NetworkPolicies to the node's rules, DNS server and proxy.

pub(crate) mod addressing;
mod catalog;
pub mod dns;
pub(crate) mod encryption;
mod exposure;
pub(crate) mod firewall;
pub(crate) mod floating;
mod gateway;
pub(crate) mod health;
pub(crate) mod ingress;
pub(crate) mod inputs;
mod lent;
pub(crate) mod pod_network;
pub(crate) mod policy;
mod routing;
pub(crate) mod scale_to_zero;
pub(crate) mod service_rules;
pub mod services;
pub mod settings;
pub(crate) mod support;
pub(crate) mod trim;
mod uninterrupted;
