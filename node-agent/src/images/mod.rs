//! Pulls images for pods, and removes unused ones.

pub(crate) mod arrivals;
mod download;
pub mod manager;
pub mod pull_token;
pub(crate) mod removal;
mod sources;
