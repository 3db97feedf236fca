//! The HTTP API of a master: authentication, authorization, the write pipeline, and reads.
//!
//! The crate treats kinds generically, through the registry, except where the API itself is specific to a kind
//! (admission, node authorizer, subresources). It holds no state of its own: everything is in the store and is read
//! through O(1) snapshots.
//!
//! Start with [`message::request_info`] (path parsing), then [`dispatch`] (the order of the steps), then [`pipeline`]
//! (writes), [`handlers::list`] and [`handlers::watch`] (reads). Only [`server`] deals with sockets; [`local`] runs the
//! same pipeline without them.
//!
//! The modules that [`dispatch`] calls do not import it: requests and responses are in [`message::call`], and typed
//! access to the store is in [`storage::view`].

// the futures of requests, connections and servers are nested too deeply for the default limit
#![recursion_limit = "256"]

pub mod aggregation;
pub mod apiserver;
pub mod audit;
pub mod authenticate;
pub mod authorize;
pub mod bare;
pub mod clock;
#[doc(hidden)]
pub mod components;
pub mod config;
mod deprecated;
pub mod discovery;
pub mod dispatch;
pub mod external;
pub mod handlers;
pub mod limits;
pub mod local;
pub mod message;
pub mod monitoring;
pub mod network;
pub mod pipeline;
pub mod proxy;
pub mod server;
mod settings;
mod staleness;
pub mod storage;
mod webhook;

pub use apiserver::ApiServer;
pub use authenticate::identity::User;
pub use config::{Config, ServiceAccountKeys, Settings};
pub use local::Local;
pub use server::connection::handover::hand_over;
pub use server::{ServerHandle, serve};

pub use crate::deprecated::root::*;
