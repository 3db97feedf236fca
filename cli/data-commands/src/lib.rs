//! Internal: the commands that save, restore and move an application's objects and volumes: `trierarch backup`,
//! `changes`, `undo`, `kept` and `move`. They take kubectl's global flags, but work only with a Trierarch cluster.
//!
//! Each command is a module with its `Args` and `run`. `trierarch-history` plans undos and restores, and the masters
//! copy the data of volumes.

#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod changes;
mod flags;
#[doc(hidden)]
pub mod kept;
#[doc(hidden)]
pub mod move_claims;
mod output;
mod prompt;
#[doc(hidden)]
pub mod undo;
