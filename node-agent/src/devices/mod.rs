//! Device plug-ins: they offer a node's devices as extended resources, and say what a container needs to use them
//! (`Spec:` Kubernetes "Device Plugins", API `v1beta1`).
//!
//! Start with [`ledger`], which decides who gets which device. A container gets its devices when it first starts, and
//! its pod keeps them until none of its containers can run again.

mod allocate;
mod cdi;
mod checkpoint;
mod edits;
mod ledger;
pub(crate) mod manager;
mod messages;
mod plugins;
mod pod_resources;
mod registration;
mod sockets;
#[cfg(test)]
mod tests;

pub(crate) use self::edits::Grants;
pub(crate) use self::ledger::{Unavailable, requested_by};
pub(crate) use self::manager::Devices;
pub(crate) use self::plugins::DevicePlugins;
pub(crate) use self::sockets::{KubeletSocket, Service};
