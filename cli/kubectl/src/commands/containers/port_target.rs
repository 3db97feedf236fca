//! Port forwarding for programs that accept the connections themselves.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::net::TcpStream;
use trierarch_api::json::at;
use trierarch_client::Client;
use trierarch_session::{Session, escape};

use super::port_forward::{forward, remote_port};
use crate::pods;

/// How long a connection waits for a workload or Service to have a pod.
const POD_TIMEOUT: Duration = Duration::from_secs(5);

/// A port of a pod, workload or Service. Each connection selects a pod again, so pods may be replaced.
pub struct PortTarget {
    session: Session,
    object: String,
    port: u16,
}

impl PortTarget {
    /// Creates the target for an object that is given as `TYPE/NAME`. No request is sent yet.
    ///
    /// # Errors
    /// Returns an error if `namespace` cannot be the name of a namespace.
    pub fn new(client: Client, namespace: &str, object: &str, port: u16) -> anyhow::Result<Self> {
        ensure!(
            !namespace.is_empty() && escape(namespace) == namespace && !namespace.contains('.'),
            "{namespace:?} is not a valid namespace"
        );
        let mut session = Session::with_client(client);
        namespace.clone_into(&mut session.namespace);
        Ok(Self {
            session,
            object: object.to_owned(),
            port,
        })
    }

    /// Checks that a connection could be forwarded now.
    ///
    /// # Errors
    /// Returns an error if the object does not exist, has no running pod, or is a Service without the port.
    pub async fn check(&self) -> anyhow::Result<()> {
        Box::pin(self.resolve()).await.map(drop)
    }

    /// Forwards one connection until it ends. `filter` may change the bytes that are sent to the pod.
    ///
    /// # Errors
    /// Returns the same errors as [`PortTarget::check`], or an error if the connection fails.
    pub async fn forward(&self, stream: TcpStream, filter: impl FnMut(&mut [u8])) -> anyhow::Result<()> {
        let (path, port) = Box::pin(self.resolve()).await?;
        Box::pin(forward(&self.session.client, &path, stream, port, filter)).await
    }

    /// Returns the API path that forwards to the preferred pod, and the port in that pod.
    async fn resolve(&self) -> anyhow::Result<(String, u16)> {
        let owner = Box::pin(pods::fetch_object(&self.session, &self.object)).await?;
        let pod = Box::pin(pods::resolve_pod(&self.session, &self.object, POD_TIMEOUT))
            .await
            .with_context(|| format!("cannot find a pod of {}", self.object))?;
        let name = at(&pod, "/metadata/name");
        ensure!(pod["status"]["phase"] == "Running", "the pod {name} is not running");
        let service = (owner.resource.plural == "services").then_some(&owner.object);
        let path = format!(
            "/api/v1/namespaces/{}/pods/{}/portforward",
            self.session.namespace,
            escape(name)
        );
        Ok((path, remote_port(self.port, &pod, service)?))
    }
}
