//! A gRPC client for messages that the caller encodes and decodes. It does not support compression.
//!
//! `Spec:` "gRPC over HTTP2".

mod client;
pub mod frame;

pub use client::{Error, Responses, call};
