//! The object model: what describes a kind, how an object is stored, and the errors of the API.

pub(crate) mod behaviour;
pub mod kind;
pub mod object;
pub(crate) mod registry;
pub mod resources;
pub mod rules;
pub mod schema;
pub mod snapshot;
pub mod status;
pub(crate) mod webhook_config;
