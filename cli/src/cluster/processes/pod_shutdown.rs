//! The first step of stopping a cluster: the supervisor requests that every agent stop its pods, while agents and
//! masters are still running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::cluster::topology::{Host, Topology};

/// The pending shutdown requests to the agents. Dropping it stops waiting for them.
#[derive(Default)]
pub(crate) struct PodShutdown {
    requests: JoinSet<()>,
    /// The pods that have not stopped yet, by node.
    pods_by_node: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl PodShutdown {
    /// Sends a shutdown request to the agent of each of `nodes`. `limit` caps each pod's grace period.
    pub(crate) fn begin<'a>(
        topology: &Topology,
        nodes: impl Iterator<Item = &'a Host>,
        limit: Option<Duration>,
    ) -> Self {
        let mut shutdown = Self::default();
        for host in nodes {
            let (directory, node, remaining_by_node) = (
                topology.node_dir(host),
                host.name.clone(),
                Arc::clone(&shutdown.pods_by_node),
            );
            shutdown.requests.spawn(async move {
                let progress = |pods| drop(remaining_by_node.lock().insert(node.clone(), pods));
                if let Err(error) = trierarch_agent::shutdown::request(&directory, limit, progress).await {
                    tracing::warn!(node, %error, "An agent did not stop its pods, so its containers get SIGTERM");
                }
            });
        }
        shutdown
    }

    /// Returns the pods that have not stopped yet.
    pub(crate) fn remaining_pods(&self) -> Vec<String> {
        self.pods_by_node.lock().values().flatten().cloned().collect()
    }

    /// Returns when every agent is done or has failed.
    pub(crate) async fn finished(&mut self) {
        while self.requests.join_next().await.is_some() {}
    }
}
