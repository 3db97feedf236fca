//! Tests the API server over HTTP, in one process. Each test has its own server and store.

mod binding;
mod bounds;
mod caller;
mod components;
mod extensions;
mod faults;
mod network;
mod nodes;
mod protobuf;
mod proxying;
mod requests;
mod subscribe;
#[path = "../support/mod.rs"]
mod support;
mod unauthenticated;
