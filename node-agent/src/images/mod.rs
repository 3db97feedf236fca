//! Pulls images for pods, and removes unused ones.

pub(crate) mod arrivals;
pub(crate) mod collection;
mod download;
pub mod manager;
pub mod pull_token;
pub(crate) mod removal;
pub(crate) mod sources;
