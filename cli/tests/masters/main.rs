//! Tests masters that run as processes of the real program, and the commands that manage them. Needs no root.

#![allow(clippy::unwrap_used, reason = "a panic is the intended way for a test to fail")]

mod auditing;
mod components;
mod envtest;
mod experiments;
mod operations;
mod simulated;
#[path = "../support/mod.rs"]
mod support;
