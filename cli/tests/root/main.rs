//! Tests the commands that need root, with the real program.

#![allow(clippy::unwrap_used, reason = "a panic is the intended way for a test to fail")]

mod data_dir;
mod package;
mod registry;
mod restricted;
mod run;
#[path = "../support/mod.rs"]
mod support;
mod up;
