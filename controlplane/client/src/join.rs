//! The first step of joining: fetches the cluster's CA certificate from a server that is not trusted yet, and checks it
//! against the hash in the join token.

use std::sync::Arc;
use std::time::Duration;

use crate::client::{Client, Config, Request};
use crate::error::Error;
use crate::tls;
use crate::token::JoinToken;

/// The path at which masters serve the CA certificate as PEM, without authentication.
pub const AUTHORITY_PATH: &str = "/trierarch/v1/authority";

/// Fetches the cluster's CA certificate as PEM and verifies that the token pins it.
///
/// # Errors
/// Returns [`Error::Transport`] if no server responds, in which case a retry may help. Returns [`Error::Config`] if the
/// token pins a different CA, which means that the server belongs to another cluster or the connection is being
/// intercepted.
pub async fn fetch_authority(servers: &[String], token: &JoinToken) -> Result<String, Error> {
    let client = Client::new(Config {
        servers: servers.to_vec(),
        tls: Arc::new(tls::insecure(None).map_err(|e| Error::Config(e.to_string()))?),
        token: None,
        user_agent: "trierarch-join".to_owned(),
        timeout: Duration::from_secs(5),
    })?;
    // The cluster has two CAs during a rotation, and the hash selects one.
    let path = format!("{AUTHORITY_PATH}?hash={}", token.authority_hash);
    let response = client.request(Request::get(path)).await?;
    let pem = String::from_utf8(response.body.to_vec()).map_err(|e| Error::Decode(e.to_string()))?;
    let certificates = tls::certificates(&pem).map_err(|e| Error::Decode(e.to_string()))?;
    match certificates.as_slice() {
        [ca_certificate] if token.pins(ca_certificate) => Ok(pem),
        _ => Err(Error::Config(format!(
            "the CA certificate of {} does not match the hash in the join token",
            client.server()
        ))),
    }
}
