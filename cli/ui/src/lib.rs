//! The web UI: a server on 127.0.0.1 that shows a cluster to one user, with the rights of that user's kubeconfig. The
//! masters serve no UI, and the browser never receives the kubeconfig's credentials.
//!
//! A page (`view`) is a pure function from an address and the data read so far (`model`) to HTML. Rendering records
//! which data the page used. The live connection (`live`) watches exactly that data, renders again when it changes, and
//! sends the HTML to the browser, which updates the document in place. Changes to the cluster are in `actions`, and
//! `access` decides who may connect.

#![allow(
    unreachable_pub,
    reason = "all modules are private, so pub means visible in this crate"
)]

mod access;
mod actions;
mod assets;
mod context;
mod contexts;
mod deprecated;
mod follower;
mod forwards;
mod lab;
mod live;
mod machine;
mod model;
mod server;
mod streams;
mod view;

pub use context::Context;
pub use contexts::Contexts;
pub use deprecated::*;
pub use follower::follow_logs;
pub use server::{Options, Server, start_with_contexts};
