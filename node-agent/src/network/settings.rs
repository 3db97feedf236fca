//! Follows the cluster's network settings, and saves them so that the agent can start without a master.
//!
//! The agent requests a restart only after it has saved settings from which the next agent derives the wanted ranges,
//! so one change causes one restart.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use k8s_openapi::api::core::v1::Node;
use trierarch_api::cluster_network::{ClusterNetwork, SETTINGS_ANNOTATION};
use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_primitives::stored;

use crate::config::{AgentConfig, Config};
use crate::context::NodeContext;

/// The subdirectory of the data directory for the state of the network.
pub(super) const STATE_DIR: &str = "network";

#[derive(Debug, thiserror::Error)]
pub(super) enum SettingsError {
    #[error("cannot decode the annotation {SETTINGS_ANNOTATION}")]
    Decode(#[from] serde_json::Error),
    #[error("cannot save the cluster's network settings to {path}")]
    Save { path: PathBuf, source: io::Error },
    #[error("the agent must restart, because the cluster's address ranges have changed")]
    RestartNeeded,
}

/// Receives the settings from the node's Node object.
pub(super) struct Follower {
    saved: Option<ClusterNetwork>,
}

impl Follower {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { saved: saved(data_dir) }
    }

    /// Publishes and saves the settings of `node`. After an error, its pod CIDRs must not be used.
    pub(super) async fn receive(&mut self, context: &NodeContext, node: &Node) -> Result<(), SettingsError> {
        // A leader of an earlier release sets no annotation.
        let Some(text) = node
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(SETTINGS_ANNOTATION))
        else {
            return Ok(());
        };
        let stored: ClusterNetwork = serde_json::from_str(text)?;
        let wanted = context.options.network.following(stored);
        context
            .network_settings
            .send_if_modified(|current| std::mem::replace(current, wanted) != wanted);
        let (addressing, outcome) = (&context.addressing, self.save(&context.config.data_dir, stored).await);
        if (wanted.pod_cidrs, wanted.service_cidrs) == (addressing.pod_cidrs, addressing.service_cidrs) {
            // A full disk must not keep the pod network down. The next call tries again.
            if let Err(error) = outcome {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "Could not save the network settings"
                );
            }
            return Ok(());
        }
        outcome?;
        request_restart(context, "the cluster's address ranges have changed");
        Err(SettingsError::RestartNeeded)
    }

    async fn save(&mut self, data_dir: &Path, settings: ClusterNetwork) -> Result<(), SettingsError> {
        if self.saved != Some(settings) {
            let (path, target) = (path(data_dir), path(data_dir));
            let write =
                move || atomic_file::write(&target, settings.to_json().as_bytes(), Mode::Umask, Durability::Synced);
            let written = crate::task::spawn_blocking(write)
                .await
                .map_err(io::Error::other)
                .flatten();
            written.map_err(|source| SettingsError::Save { path, source })?;
            self.saved = Some(settings);
        }
        Ok(())
    }
}

/// Returns the settings that the agent with this data directory last received, if they can be read. The agent does not
/// start while they are unreadable.
pub fn saved(data_dir: &Path) -> Option<ClusterNetwork> {
    load(data_dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "Could not read the saved network settings");
        None
    })
}

/// Replaces saved settings that cannot be read with those of the node's Node object.
///
/// # Errors
/// Fails if no master provides them. The agent must not start then, because it could send clear text in a cluster that
/// encrypts its traffic.
pub(crate) async fn repair(config: &AgentConfig) -> io::Result<()> {
    let Err(unreadable) = load(&config.data_dir) else {
        return Ok(());
    };

    let replace = async {
        let node: serde_json::Value = config
            .client
            .get(&format!("/api/v1/nodes/{}", config.node_name))
            .await?;
        let text = node["metadata"]["annotations"][SETTINGS_ANNOTATION].as_str();
        let settings = serde_json::from_str(text.context("the Node has no settings")?)?;
        Follower { saved: None }.save(&config.data_dir, settings).await?;
        anyhow::Ok(())
    };
    replace.await.map_err(|error| {
        io::Error::other(format!(
            "{unreadable}, and fetching the settings failed ({error:#}): start the agent again when a master is \
             reachable, or delete the file if the cluster does not encrypt pod traffic"
        ))
    })?;

    tracing::warn!(error = %unreadable, "Replaced unreadable network settings with those of the cluster");
    Ok(())
}

fn load(data_dir: &Path) -> io::Result<Option<ClusterNetwork>> {
    stored::read(&path(data_dir), |bytes| serde_json::from_slice(bytes))
}

/// Returns the settings with which the agent starts.
pub(crate) fn initial(config: &Config) -> ClusterNetwork {
    let configured = config.network;
    saved(&config.data_dir).map_or(configured, |stored| configured.following(stored))
}

pub(super) fn request_restart(context: &NodeContext, reason: &str) {
    if let Some(restart) = &context.options.on_restart_needed {
        tracing::info!(reason, "Requested a restart of the agent");
        restart.notify_one();
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(STATE_DIR).join("settings.json")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kubelet::tests::{context, fake_api};

    fn node(pods: &str, services: &str) -> Node {
        let settings = json!({"podCidrs": pods, "serviceCidrs": services, "encrypted": true}).to_string();
        serde_json::from_value(json!({"metadata": {"annotations": {SETTINGS_ANNOTATION: settings}}})).unwrap()
    }

    #[tokio::test]
    async fn each_change_of_the_families_needs_one_restart() {
        let directory = tempfile::tempdir().unwrap();
        let client = fake_api(|_request| std::future::pending()).await;
        let serving = std::sync::Arc::new(crate::node::bootstrap::ServingIdentity::default());
        let mut config = AgentConfig::new("n1", [127, 0, 0, 1].into(), client, serving, Vec::new());
        config.data_dir = directory.path().to_owned();
        let start_and_receive = async |node: &Node| {
            let agent = context(config.clone());
            let outcome = Follower::new(&config.data_dir).receive(&agent, node).await;
            assert!(agent.network_settings.borrow().encrypted);
            outcome
        };
        let (ipv4, dual) = (
            node("10.1.0.0/16", "10.2.0.0/16"),
            node("10.1.0.0/16,fd01::/56", "10.2.0.0/16,fd02::/112"),
        );
        // Nothing can be saved yet, so a restart would change nothing.
        start_and_receive(&ipv4).await.unwrap();
        assert!(matches!(
            start_and_receive(&dual).await,
            Err(SettingsError::Save { .. })
        ));
        std::fs::create_dir_all(config.data_dir.join(STATE_DIR)).unwrap();
        for changed in [&dual, &ipv4] {
            assert!(matches!(
                start_and_receive(changed).await,
                Err(SettingsError::RestartNeeded)
            ));
            start_and_receive(&Node::default()).await.unwrap();
            start_and_receive(changed).await.unwrap();
        }
        assert_eq!(
            initial(&context(config.clone()).options).pod_cidrs.primary(),
            config.cluster_cidr.net()
        );
        assert!(matches!(
            start_and_receive(&node("?", "?")).await,
            Err(SettingsError::Decode(_))
        ));
    }

    #[tokio::test]
    async fn unreadable_settings_do_not_turn_encryption_off() {
        let directory = tempfile::tempdir().unwrap();
        let start = async |response: serde_json::Value| {
            let client = fake_api(move |_request| std::future::ready(response.clone())).await;
            let serving = std::sync::Arc::new(crate::node::bootstrap::ServingIdentity::default());
            let mut config = AgentConfig::new("n1", [127, 0, 0, 1].into(), client, serving, Vec::new());
            config.data_dir = directory.path().to_owned();
            repair(&config)
                .await
                .map(|()| initial(&Config::from_released(config.clone(), Default::default())))
        };
        let failure = json!({"kind": "Status", "code": 500});
        assert!(
            !start(failure.clone()).await.unwrap().encrypted,
            "a new node has no settings"
        );

        std::fs::create_dir(directory.path().join(STATE_DIR)).unwrap();
        std::fs::write(path(directory.path()), "{").unwrap();
        assert!(start(failure).await.unwrap_err().to_string().contains("settings.json"));
        assert!(
            start(json!(node("10.1.0.0/16", "10.2.0.0/16")))
                .await
                .unwrap()
                .encrypted
        );
    }
}
