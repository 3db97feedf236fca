//! The replicated state: how committed entries are applied, how the result is stored on disk, and how it is read.

pub mod view;
pub mod watch;

pub(crate) mod apply;
pub(crate) mod db;
pub(crate) mod history_compaction;
pub(crate) mod history_reader;
pub(crate) mod hub;
pub(crate) mod past;
pub(crate) mod read_at;
pub(crate) mod revision_gaps;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
