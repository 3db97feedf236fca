//! `trierarch kubectl`, also run when the program is named `kubectl`. It has the real kubectl's syntax, messages and
//! exit codes, and works with any Kubernetes API server.
//!
//! Each command is a file in `commands` with its arguments, validation and `run`. Logic that needs no server is in
//! testable functions: [`print`] and [`describe`] turn objects into text, [`select`] turns arguments into API paths,
//! and [`three_way`] turns files and live objects into patches. [`command_line`] leads from the arguments to a command.
//! The connection, the global flags and the reading of files are in `trierarch-session`.

#![allow(
    unreachable_pub,
    reason = "all modules are private, so pub means visible in this crate"
)]

mod command_line;
mod commands;
mod config;
mod deletion;
mod deprecated;
mod describe;
mod drain;
mod errors;
mod fallback;
#[cfg(test)]
mod fixtures;
mod kuberc;
mod last_applied;
mod local_cluster;
mod mutate;
mod named;
mod plugins;
mod pods;
mod print;
mod raw;
mod recreate;
mod remote;
mod select;
mod three_way;
mod waiting;

pub use command_line::dispatch::run;
pub use command_line::grammar::{Args, command};
pub use command_line::start::{called_as_kubectl, main};
pub use commands::apply::{apply_object, check_object, last_applied_object};
pub use commands::create::job_from_cron_job;
pub use commands::port_target::PortTarget;
pub use describe::generic::label as field_label;
pub use describe::pod::probe as describe_probe;
pub use drain::DrainConcerns;
pub use trierarch_client::warning::parse_warnings;
pub use trierarch_session::discovery::{Discovery, Resource};
pub use trierarch_session::globals::Globals;
pub use trierarch_session::local_cluster::{local_kubeconfig, set_local_kubeconfig};
pub use trierarch_session::manifest::{document_objects, documents};
pub use trierarch_session::{Session, escape};

pub use crate::deprecated::*;
