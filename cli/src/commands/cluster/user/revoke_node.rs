//! `trierarch node revoke`: revokes a node's certificates with the same records as `trierarch user revoke`.

use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use trierarch_api::cluster_network::WIREGUARD_ANNOTATION;
use trierarch_api::conditions::HasConditions;
use trierarch_api::{names, users};
use trierarch_client::{Client, PatchKind};
use trierarch_console::output;

use super::RECORDS;
use super::revoke::{confirm, is_obsolete, wait_for_next_second};

/// Revokes the certificates that the node has now.
///
/// # Errors
/// Fails if the node is ready and `force` is not set, or if the revocation cannot be stored.
pub async fn run(data_dir: &Path, name: &str, force: bool) -> anyhow::Result<()> {
    ensure!(
        names::dns_subdomain(name).is_empty(),
        "{name:?} is not a valid node name"
    );
    let (client, _) = super::connect(data_dir)?;
    let node = match client.get::<Value>(&format!("/api/v1/nodes/{name}")).await {
        Err(error) if error.is_not_found() => Value::Null,
        node => node.with_context(|| format!("cannot read the node {name}"))?,
    };
    let is_ready = node.is_ready();
    ensure!(
        force || !is_ready,
        "the node {name} is ready, and would lose its connection to the masters: pass --force to revoke it anyway"
    );
    let user = users::of_node(name);
    let revoke = async || {
        let record: Value = client
            .create(RECORDS, &users::revocation(&user))
            .await
            .context("cannot store the revocation")?;
        let revoked_at = super::creation_time(&record).context("the revocation has no creation time")?;
        wait_for_next_second(revoked_at).await?;
        anyhow::Ok((record, revoked_at))
    };
    // A node renews its own certificates. The second revocation covers one that was signed while the first was stored.
    revoke().await?;
    let records = super::labelled(&client, RECORDS, None).await?;
    let (revocation, revoked_at) = revoke().await?;
    output::line(format!("All certificates of the node {name} are revoked."))?;
    for record in records.iter().filter(|record| is_obsolete(record, &user, revoked_at)) {
        super::delete(&client, RECORDS, record).await?;
    }
    let confirmed = confirm(data_dir, &format!("{RECORDS}/{}", super::object_name(&revocation))).await;
    // This comes last, because the node could publish a key through a master that does not know of the revocation.
    remove_wireguard_key(&client, name).await?;
    confirmed?;
    output::note(
        "The machine can join again with a join token that it has kept. To prevent that, run trierarch rotate token.",
    );
    if node.is_null() {
        output::note(format!(
            "The cluster has no node {name}. If you have not deleted it, check the spelling."
        ));
    } else {
        output::note(format!(
            "The tokens of its pods stay valid until the pods are deleted. When the machine is off, run trierarch \
             kubectl delete node {name}."
        ));
    }
    Ok(())
}

/// Makes the other nodes refuse the node's encrypted pod traffic.
async fn remove_wireguard_key(client: &Client, name: &str) -> anyhow::Result<()> {
    let patch = json!({"metadata": {"annotations": {WIREGUARD_ANNOTATION: null}}});
    match client
        .patch::<Value>(&format!("/api/v1/nodes/{name}"), PatchKind::Merge, &patch)
        .await
    {
        Err(error) if !error.is_not_found() => {
            Err(error).context("cannot remove the node's WireGuard key: run this command again")
        }
        _ => Ok(()),
    }
}
