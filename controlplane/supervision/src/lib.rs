//! Runs the long-lived parts of a process as a tree of supervised actix actors.
//!
//! This crate is internal to Trierarch, and its items may change in any release.
//!
//! A process declares its tree as a list of [`Child`] values, and starts it with [`Components::start`]. Most children
//! implement [`Component`], which is the place to start reading. actix's own `Supervisor` is not used, because it does
//! not catch panics and keeps the failed actor's state.
#![doc(hidden)]

mod actor;
mod child;
mod component;
mod context;
mod failure;
mod mailbox;
mod record;
mod registry;
mod reporter;
mod scope;
mod sources;
mod status;
mod supervisor;
#[cfg(test)]
mod tests;
mod thread;
mod tree;

pub use child::{Child, OnFailure};
pub use component::Component;
pub use context::{Context, Job};
pub use failure::{Failure, Fatal, StartError, panic_text};
pub use mailbox::Address;
pub use registry::Components;
pub use reporter::{Reporter, Working};
pub use scope::{RestartHold, Scope, hold_restart, linked, spawn_blocking};
pub use status::{ComponentList, ComponentStatus, LastError, PATH, State};
pub use thread::runtime;
pub use tree::{Tree, run_alone};
