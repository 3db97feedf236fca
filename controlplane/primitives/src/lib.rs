//! Small building blocks that masters, agents and the command line all need.
//!
//! - [`atomic_file`] replaces a file by writing a temporary file and renaming it.
//! - [`backoff`] computes delays that double up to a limit.
//! - [`boolean`] parses booleans in Go's syntax.
//! - [`duration`] parses durations in Go's syntax.
//! - [`ExpiringCache`] is a bounded cache whose entries expire.
//! - [`go_regex`] translates regular expressions from Go's syntax.
//! - [`ip`] describes the IP address families.
//! - `stored` reads files and directories without taking a failure for their absence.
//! - [`text`] decodes text files.
//!
//! Most other crates are compiled after this one, so it must stay small and must not gain dependencies. It has no
//! async code, reads no clock and knows nothing about Kubernetes.

pub mod atomic_file;
pub mod backoff;
pub mod boolean;
pub mod duration;
mod expiring_cache;
pub mod go_regex;
pub mod ip;
#[doc(hidden)]
pub mod stored;
pub mod text;

pub use expiring_cache::ExpiringCache;
