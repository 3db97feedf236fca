//! Requests about the components of one machine, which is named `master/NAME` or `node/NAME`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use trierarch_client::{Client, Request};
use trierarch_supervision::ComponentStatus;
use trierarch_why::components::{UNSUPPORTED, crash_path, list};

use crate::lab::masters;

const TIMEOUT: Duration = Duration::from_secs(5);

pub async fn components(client: &Client, machine: &str) -> anyhow::Result<Vec<ComponentStatus>> {
    let (client, node) = resolve(client, machine)?;
    let response = tokio::time::timeout(TIMEOUT, Box::pin(list(&client, node))).await;
    match response.with_context(|| format!("{machine} does not respond"))? {
        Err(error) if error.is_not_found() => bail!("{machine}: {UNSUPPORTED}"),
        response => Ok(response?),
    }
}

pub async fn crash(client: &Client, machine: &str, name: &str) -> anyhow::Result<()> {
    let (client, node) = resolve(client, machine)?;
    let request = Request {
        method: http::Method::POST,
        path: crash_path(node, name),
        ..Request::default()
    };
    client.request(request).await?;
    Ok(())
}

/// Returns the client for a machine, and its name if it is a node.
fn resolve<'m>(client: &Client, machine: &'m str) -> anyhow::Result<(Client, Option<&'m str>)> {
    match machine.split_once('/') {
        Some(("master", name)) => Ok((masters::client_of(client, name, TIMEOUT)?, None)),
        Some(("node", name)) => Ok((client.clone(), Some(name))),
        _ => bail!("{machine:?} is neither a master nor a node"),
    }
}
