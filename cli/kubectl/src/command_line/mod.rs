//! The way from the program's arguments to a running command.
//!
//! `start` has the steps. `grammar` defines the commands, `words` rewrites what kubectl accepts into what clap accepts,
//! `usage` prints help and usage errors, and `dispatch` calls the command.

pub mod dispatch;
pub mod grammar;
pub mod start;
#[cfg(test)]
mod tests;
mod usage;
pub mod words;
