//! Connects to a backend for a stream that is not HTTP.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncWrite};

use super::{ATTEMPTS, Lease, Upstream};
use crate::failure::Failure;
use crate::options::Timeouts;

impl Upstream {
    /// A stream that is already encrypted does not use the backend's TLS settings.
    pub(crate) async fn connect(
        &self,
        is_encrypted: bool,
    ) -> Result<(impl AsyncRead + AsyncWrite + Unpin + use<>, Lease), Failure> {
        // A name can lead to any port of a node, or back to this listener, and a stream has no header to stop a loop.
        if self.is_external {
            return Err(Failure::InvalidRule);
        }
        let visit = self.visit().await?;
        let endpoints = visit.as_ref().map_or(&*self.endpoints, |visit| &visit.endpoints);
        let first = self.next_endpoint.fetch_add(1, Ordering::Relaxed);
        let first = first.checked_rem(endpoints.len()).ok_or(Failure::NoEndpoint)?;
        let timeout = self.connect_timeout(&Timeouts::default());
        for endpoint in endpoints.iter().cycle().skip(first).take(ATTEMPTS) {
            if let Ok(Ok(stream)) = tokio::time::timeout(timeout, endpoint.open_stream(is_encrypted)).await {
                let lease = Lease {
                    endpoint: Arc::clone(endpoint),
                    _shared: None,
                    _visit: visit,
                };
                return Ok((stream, lease));
            }
        }
        Err(Failure::NoResponse)
    }
}
