//! An object's earlier versions, their differences, and undo. The command line and the web UI share this crate.
//!
//! [`fetch`] reads the versions, and [`diff`] compares two of them. [`prepare`] computes a [`Plan`] without writing,
//! and [`execute_with_warnings`] carries it out with ordinary API requests. The decisions are pure functions in
//! `content.rs` (which fields count as a change), `plan.rs` (which version comes back), `safeguards.rs`, `recreate.rs`
//! and `namespace.rs`.
//!
//! [`changes()`] lists the recent commands across kinds. [`prepare_batch`] and [`execute_batch`] take one of them back,
//! or any other [`Selection`].
//!
//! [`backup`] creates the objects of a backup with the same rules.

pub mod backup;
mod batch;
mod changes;
mod command;
mod content;
mod contents;
mod deprecated;
pub mod diff;
mod discovery;
mod error;
mod execute;
mod helm;
mod kept;
mod managers;
mod merge;
mod namespace;
mod owned_claims;
mod plan;
mod prepare;
mod read;
mod recreate;
mod reinstalled;
mod restart;
mod safeguards;
mod target;
#[cfg(test)]
mod tests;
mod versions;

pub use batch::{Batch, Selection, check_batch, execute_batch, prepare_batch};
pub use changes::{ChangeFilter, ChangedObject, Changes, Group, GroupId, changes};
pub use command::{shell_word, with_flags};
pub use deprecated::*;
pub use error::Error;
pub use execute::{check_with_warnings, execute_with_warnings};
pub use plan::{Plan, Step};
pub use prepare::prepare;
pub use read::{Deletion, Deletions, deleted, deletions, fetch};
pub use restart::{asks_for_restart, restart};
pub use target::Target;
pub use versions::{Change, History, Reach, Version};
