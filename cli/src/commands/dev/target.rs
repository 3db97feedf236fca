//! The cluster that `dev` deploys to, which must be on this machine unless the user names its context.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::{at, items};
use trierarch_client::kubeconfig;
use trierarch_kubectl::{Globals, Session};
use trierarch_why::{ObjectRef, Scope, Style};

use super::manifest::Manifest;
use crate::cluster::topology::Topology;
use crate::machine::join_command::quoted;

const REQUEST_TIMEOUT: &str = "30s";
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(10);
const DIAGNOSIS_ATTEMPTS: u32 = 20;
const DIAGNOSIS_INTERVAL: Duration = Duration::from_millis(250);

pub struct Target {
    pub session: Session,
    pub data_dir: PathBuf,
    pub kubeconfigs: Vec<PathBuf>,
    pub context: String,
    /// The cluster's layout, if it is the one in the data directory. Its nodes then read the images that are built.
    pub topology: Option<Topology>,
}

impl Target {
    pub async fn connect(mut globals: Globals, data_dir: PathBuf) -> anyhow::Result<Self> {
        let topology = crate::cluster::load(&data_dir)?;
        let mut kubeconfigs = kubeconfig::default_paths();
        if globals.kubeconfig.is_none() && !kubeconfigs.iter().any(|path| path.exists()) {
            let local = topology.as_ref().filter(|_| !crate::machine::is_kubeconfig_env_set());
            let local = local.context("found no kubeconfig: start a cluster with trierarch up, or set KUBECONFIG")?;
            globals.kubeconfig = Some(local.kubeconfig());
        }
        if let Some(path) = &globals.kubeconfig {
            kubeconfigs = vec![path.clone()];
        }
        REQUEST_TIMEOUT.clone_into(&mut globals.request_timeout);
        let session = Session::open(&globals)?;
        let mut config = kubeconfig::load_by(&kubeconfigs, |path| trierarch_console::text_file::read(path))?;
        if let Some(context) = &globals.context {
            config.current_context.clone_from(context);
        }
        let authority = config.authority()?;
        let topology = topology.filter(|topology| {
            let own = kubeconfig::load(&[topology.kubeconfig()]).ok();
            authority.is_some() && own.and_then(|own| own.authority().ok()?) == authority
        });
        let (server, context) = (session.client.server().to_owned(), config.current_context);
        if globals.context.is_none() && topology.is_none() {
            let advice = format!("to deploy to it anyway, pass --context {}", quoted(&context));
            let is_local = is_loopback(&server) && {
                let nodes = session.get("/api/v1/nodes").await;
                let nodes =
                    nodes.with_context(|| format!("cannot check that {server} is a local cluster ({advice})"))?;
                let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
                runs_on_kernel(&nodes, boot_id.trim())
            };
            ensure!(is_local, "the cluster at {server} is not local: {advice}");
        }
        let target = Self {
            session,
            data_dir,
            kubeconfigs,
            context,
            topology,
        };
        target.ensure_running()?;
        let discovery = target.session.discovery().await;
        discovery.with_context(|| format!("cannot reach the cluster at {server} (trierarch up starts a local one)"))?;
        Ok(target)
    }

    /// Fails if the cluster is the one in the data directory, and is stopped.
    pub fn ensure_running(&self) -> anyhow::Result<()> {
        ensure!(
            self.topology
                .as_ref()
                .is_none_or(|topology| crate::cluster::saved::supervisor(topology).is_some()),
            "the cluster is stopped: start it with {} up{}",
            crate::invocation::program(),
            crate::cluster::data_dir_option(&self.data_dir)
        );
        Ok(())
    }

    /// Returns a command line that deletes from this cluster.
    pub fn delete_command(&self, namespace: Option<&str>, arguments: &[&str]) -> String {
        let globals = &self.session.globals;
        let kubeconfig = globals.kubeconfig.as_ref().map(|path| path.to_string_lossy());
        let mut words = vec!["kubectl", "delete"];
        words.extend(arguments);
        for (flag, value) in [
            ("-n", namespace),
            ("--kubeconfig", kubeconfig.as_deref()),
            ("--context", globals.context.as_deref()),
        ] {
            words.extend(value.into_iter().flat_map(|value| [flag, value]));
        }
        let words = Vec::from_iter(words.into_iter().map(quoted));
        format!("{} {}", crate::invocation::program(), words.join(" "))
    }

    /// Returns what `why` says about a workload. If the caller `will_restore` it, the advice to undo the change is left
    /// out, because that would then bring the failed version back.
    pub async fn diagnose(&self, workload: &Manifest, will_restore: bool) -> anyhow::Result<String> {
        let id = &workload.id;
        let kind = trierarch_why::scope_kind(at(&workload.object, "/apiVersion"), &id.kind);
        let scope = Scope::Object(ObjectRef::new(&kind, &id.namespace, &id.name));
        let mut attempts = 1;
        let mut report = loop {
            let gather = Box::pin(trierarch_why::gather(&self.session.client, &scope));
            let mut snapshot = tokio::time::timeout(DIAGNOSIS_TIMEOUT, gather).await??;
            snapshot.caller = crate::commands::why::caller(&self.session.globals, &self.data_dir);
            let report = trierarch_why::diagnose(&snapshot, &scope, trierarch_console::clock::now());
            // A container is restarted at once after its first crash, and looks healthy until the second.
            if !report.findings.is_empty() || attempts == DIAGNOSIS_ATTEMPTS {
                break report;
            }
            attempts += 1;
            tokio::time::sleep(DIAGNOSIS_INTERVAL).await;
        };
        if will_restore {
            // The lines of a container's log start with a bar.
            let is_undo = |line: &str| !line.starts_with('|') && line.contains(" undo ");
            for finding in &mut report.findings {
                finding.evidence.retain(|line| !is_undo(line));
                finding.fix.take_if(|fix| is_undo(&fix.command));
            }
        }
        let style = Style {
            details: true,
            colour: false,
        };
        Ok(trierarch_why::render(&report, &scope, style))
    }
}

fn is_loopback(server: &str) -> bool {
    let uri = server.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns whether the ready nodes all run on the kernel with this boot ID, which is not so behind a tunnel.
fn runs_on_kernel(nodes: &Value, boot_id: &str) -> bool {
    let ready = Vec::from_iter(items(nodes, "items").filter(|node| node.is_ready()));
    !ready.is_empty() && ready.iter().all(|node| at(node, "/status/nodeInfo/bootID") == boot_id)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_local_cluster_has_a_loopback_address_and_nodes_on_this_kernel() {
        assert!(is_loopback("https://127.0.0.1:6443") && is_loopback("https://[::1]:6443"));
        assert!(!is_loopback("https://localhost.example:6443") && !is_loopback(""));
        let node = |boot_id: &str, ready: &str| json!({"status": {"nodeInfo": {"bootID": boot_id}, "conditions": [{"type": "Ready", "status": ready}]}});
        let is_local = |nodes: &[Value]| runs_on_kernel(&json!({"items": nodes}), "here");
        assert!(is_local(&[node("here", "True"), node("earlier", "Unknown")]));
        assert!(!is_local(&[node("here", "True"), node("elsewhere", "True")]));
        assert!(!is_local(&[]));
    }
}
