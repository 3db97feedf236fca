//! Standalone containers: those started by `trierarch run` and those that execute a build's RUN steps. Start reading at
//! [`engine`].

pub mod builder;
pub mod copy;
pub mod dns;
pub mod engine;
pub mod env_file;
pub mod etc_files;
pub mod filter;
pub mod foreground;
pub mod launch;
pub mod log;
pub mod monitor;
mod monitor_process;
pub mod mounts;
pub mod network;
pub mod options;
mod published;
pub mod record;
pub mod restart;
pub mod streams;
mod throttle;
pub mod view;
pub mod volumes;
