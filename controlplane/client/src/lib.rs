//! An HTTPS client for the Kubernetes API. Node agents and the CLI reach the masters only through this crate.
//!
//! The client knows several masters and fails over to the next when one is unreachable or cannot serve current data. It
//! never retries a write whose outcome is unknown; the caller decides that.
//!
//! Start with [`Client`], then [`Reflector`] (a local cache of a collection) and [`kubeconfig`].

pub mod client;
mod deprecated;
mod error;
mod failover;
pub mod freshness;
pub mod join;
pub mod kubeconfig;
pub mod observer;
mod path_check;
mod pool;
pub mod reflector;
pub mod relays;
pub mod rotation;
pub mod route;
mod servers;
pub mod tls;
pub mod token;
pub mod trust;
pub mod upgrade;
pub mod warning;
pub mod watch;

pub use client::{Client, Config, Error, PatchKind, Request, Response, TokenSource};
pub use join::fetch_authority;
pub use reflector::{Reflected, Reflector};
pub use route::{Proxy, Route};
pub use tls::{ClientIdentity, TlsError};
pub use token::JoinToken;
pub use trust::Trust;
pub use watch::WatchEvent;
