//! The CLI commands, one module each, in folders by subject.

pub mod audit;
pub mod cluster;
pub mod cluster_object;
pub mod components;
pub mod container;
pub mod dev;
pub mod envtest;
pub mod image;
pub mod internal;
pub mod machine;
pub mod network;
pub mod raft;
pub mod ui;
pub mod why;
