//! The kubectl commands, one module per command or group of related commands.

mod access;
pub mod completion;
pub mod config;
mod containers;
pub mod create;
mod inspect;
pub mod kuberc;
pub mod kustomize;
mod modify;
pub mod nodes;
pub mod plugin;
pub mod proxy;
mod workloads;

// The folders only group the files. Their modules are used through these paths.
pub use self::access::certificate;
pub use self::containers::{copy, debug, exec, logs, port_forward, port_target};
pub use self::inspect::{auth, describe, events, explain, get, history, info, top, wait};
pub use self::modify::{apply, delete, diff, edit, label, patch, replace};
pub use self::workloads::{autoscale, expose, rollout, run, scale, set};
