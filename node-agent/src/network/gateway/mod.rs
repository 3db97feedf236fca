//! The node's side of Gateway API.
//!
//! [`redirect`] sends the connections for a Gateway's Service to the node's proxy. While such a Service exists, a task
//! ([`resolver`]) watches the objects and turns them into a [`Plan`], which has neither endpoints nor addresses. The
//! component that updates the proxy adds the latest plan to its table ([`merge`]), and does not wait for the task.
//! A panic of the task or of one of its collections is a crash of that component.

mod collection;
mod convert;
mod merge;
mod plan;
mod redirect;
mod resolver;

pub(super) use self::merge::Loaded;
pub(super) use self::plan::{BackendReference, Plan};
pub(super) use self::redirect::{Frontends, keep_own_address, redirect_to_proxy, shared_addresses};
#[cfg(test)]
pub(super) use self::resolver::Cluster;
pub(super) use self::resolver::Resolver;
