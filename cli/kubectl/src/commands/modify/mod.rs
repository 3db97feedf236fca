//! The commands that change or delete objects of any kind, or preview such a change.

pub mod apply;
pub mod delete;
pub mod diff;
pub mod edit;
mod editor;
pub mod label;
pub mod patch;
pub mod replace;
