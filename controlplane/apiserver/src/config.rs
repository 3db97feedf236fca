//! What a server is told by the master process that starts it.

use std::net::TcpListener;
use std::sync::Arc;

use actix_web::web;
use arc_swap::ArcSwap;

use crate::apiserver::ApiServer;
pub use crate::settings::{ServiceAccountKeys, Settings};

/// Mounts more routes on the same port. Called once per worker, before the API's own routes; what it does not match goes to the API.
pub type Extra = Arc<dyn Fn(&mut web::ServiceConfig, &Arc<ApiServer>) + Send + Sync>;

/// Everything [`crate::serve`] needs beside the store and the rows.
#[derive(Clone)]
pub struct Config {
    /// Bound sockets. Port 0 is fine: [`crate::ServerHandle::addresses`] tells the real ones.
    pub listeners: Vec<Arc<TcpListener>>,
    /// Serves every connection; swap it when certificates rotate. [`crate::server::tls_config`] builds one that asks for client certificates.
    pub tls: Arc<ArcSwap<rustls::ServerConfig>>,
    /// The rest.
    pub settings: Settings,
    /// More routes.
    pub extra: Option<Extra>,
}
