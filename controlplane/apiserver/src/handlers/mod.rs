//! The handlers of the API verbs and subresources.

pub mod delete;
mod former_namespace;
pub mod get;
pub(crate) mod history;
pub mod list;
pub(crate) mod list_writer;
pub(crate) mod node_outlines;
pub(crate) mod node_peers;
pub(crate) mod node_redaction;
pub(crate) mod paged_views;
pub mod patch;
pub mod subresource;
pub mod watch;
pub mod write;
