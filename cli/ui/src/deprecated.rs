//! Adapters for replaced public items. Nothing in this workspace uses them.

use crate::contexts::Contexts;
use crate::server::{Options, Server, start_with_contexts};

/// Starts a server with a single context.
///
/// # Errors
/// Returns an error if the listener cannot be used.
pub fn start(options: Options) -> std::io::Result<Server> {
    start_with_contexts(options, Contexts::default())
}
