//! The files that a local cluster requires: its topology, its secrets and the administrator's kubeconfig. Writing them
//! again changes nothing that the cluster or its users rely on.

use std::path::PathBuf;

use anyhow::Context as _;
use trierarch_controlplane::identity::{Bundle, LeafRequest, Purpose, pki};
use trierarch_runtime::private;

use crate::cluster::admin_config;
use crate::cluster::saved::TOPOLOGY_BACKUP;
use crate::cluster::topology::Topology;

/// No master has a readable copy of the cluster's secrets, so the cluster in this directory cannot be resumed.
#[derive(Debug, thiserror::Error)]
#[error("no master's copy of the cluster's secrets can be read: {0}")]
pub struct SecretsLost(String);

/// Creates any missing files, including the first master's secrets bundle and the administrator's kubeconfig. Makes
/// everything inaccessible to other users of the host, including what an earlier version left readable.
///
/// # Errors
/// Returns an I/O error or [`SecretsLost`].
pub fn prepare(topology: &Topology) -> anyhow::Result<()> {
    crate::data_dir::prepare(&topology.data_dir)?;
    for folder in ["masters", "nodes", "images", "log", "run"] {
        let path = topology.data_dir.join(folder);
        private::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
    }
    let now = jiff::Timestamp::now();
    let bundle = match load_and_repair_bundle(topology)? {
        Some(bundle) => bundle,
        None => {
            let first = topology.masters.first().context("the cluster has no masters")?;
            let bundle = Bundle::create(now)?;
            pki::save_bundle(&topology.master_dir(first), &bundle)?;
            bundle
        }
    };
    write_credentials(topology, &bundle)?;
    save_topology(topology)
}

/// Writes the files that derive from the bundle: the join tokens, the CA certificates and the administrator's
/// kubeconfig.
///
/// # Errors
/// Fails if the bundle is damaged or a file cannot be written.
pub fn write_credentials(topology: &Topology, bundle: &Bundle) -> anyhow::Result<()> {
    let token = bundle.token().context("the bundle's join token is damaged")?;
    write(topology, "token", &format!("{token}\n"))?;
    write(topology, "agent-token", &format!("{}\n", token.for_agents()))?;
    write(topology, "authority.pem", &bundle.trusted_pem())?;
    let admin = bundle.issue(
        Purpose::Cluster,
        &LeafRequest::client("kubernetes-admin", Some("system:masters")),
        jiff::Timestamp::now(),
    )?;
    let admin_kubeconfig =
        admin_config::for_local_cluster(topology, &bundle.trusted_pem(), &admin.certificate_pem, &admin.key_pem);
    admin_config::write(&topology.kubeconfig(), &admin_kubeconfig)
}

/// Writes the topology to `cluster.json` and to its backup copy.
///
/// # Errors
/// Fails if either file cannot be written.
pub fn save_topology(topology: &Topology) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(topology)?;
    write(topology, TOPOLOGY_BACKUP, &text)?;
    write(topology, "cluster.json", &text)
}

fn write(topology: &Topology, name: &str, text: &str) -> anyhow::Result<()> {
    let path = topology.data_dir.join(name);
    pki::write_private(&path, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the newest readable bundle among the masters. A master that was down during a rotation has an older one.
pub fn newest_bundle(topology: &Topology) -> Option<Bundle> {
    let bundles = topology
        .masters
        .iter()
        .filter_map(|host| pki::load_bundle(&topology.master_dir(host)).ok()?);
    bundles.min_by_key(|bundle| std::cmp::Reverse(bundle.rotation.generation))
}

/// Loads the cluster's newest secrets, and replaces every damaged copy with them.
fn load_and_repair_bundle(topology: &Topology) -> anyhow::Result<Option<Bundle>> {
    let (intact, mut damaged): (_, Vec<(PathBuf, String)>) = (newest_bundle(topology), Vec::new());
    for host in &topology.masters {
        let directory = topology.master_dir(host);
        if let Err(error) = pki::load_bundle(&directory) {
            damaged.push((directory, error.to_string()));
        }
    }
    match (&intact, damaged.first()) {
        (None, Some((_, error))) => return Err(SecretsLost(error.clone()).into()),
        (None, None) => return Ok(None),
        (Some(bundle), _) => {
            for (directory, error) in &damaged {
                eprintln!("{error}: replacing it with another master's copy");
                let path = pki::bundle_path(directory);
                std::fs::rename(&path, path.with_extension("damaged"))
                    .with_context(|| format!("cannot rename {}", path.display()))?;
                pki::save_bundle(directory, bundle)?;
            }
        }
    }
    Ok(intact)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::cluster::resume::ClusterOverrides;
    use crate::cluster::topology::Machine;

    fn cluster(dir: &std::path::Path) -> Topology {
        ClusterOverrides::default()
            .new_cluster(
                &dir.join("data"),
                Machine {
                    cpu_millis: 1000,
                    memory_bytes: 1 << 30,
                },
            )
            .expect("possible")
    }

    fn join_token(topology: &Topology) -> String {
        std::fs::read_to_string(topology.data_dir.join("token")).expect("written")
    }

    #[test]
    fn secrets_stay_and_a_damaged_copy_is_replaced() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let topology = cluster(dir.path());
        prepare(&topology).expect("made");
        let token = join_token(&topology);
        prepare(&topology).expect("made again");
        assert_eq!(join_token(&topology), token);
        let [first, second] = [0, 1].map(|index| topology.master_dir(&topology.masters[index]));
        let bundle = pki::load_bundle(&first).expect("readable").expect("there");
        pki::save_bundle(&second, &bundle).expect("written");
        std::fs::write(pki::bundle_path(&first), "").expect("torn");
        prepare(&topology).expect("another master has it");
        assert_eq!(join_token(&topology), token);
        assert_eq!(
            pki::load_bundle(&first)
                .expect("whole again")
                .expect("there")
                .join_token,
            bundle.join_token
        );
        for directory in [&first, &second] {
            std::fs::write(pki::bundle_path(directory), "").expect("torn");
        }
        assert!(
            prepare(&topology)
                .expect_err("no master has an intact copy")
                .is::<SecretsLost>()
        );
    }

    #[test]
    fn world_readable_directories_of_an_earlier_version_are_made_private() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let topology = cluster(dir.path());
        for folder in ["log", "masters", "nodes"] {
            let path = topology.data_dir.join(folder);
            std::fs::create_dir_all(&path).expect("made");
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("opened");
        }
        prepare(&topology).expect("made");
        for folder in ["", "log", "masters", "nodes", "images", "run"] {
            let mode = std::fs::metadata(topology.data_dir.join(folder))
                .expect("there")
                .permissions()
                .mode();
            assert_eq!(mode & 0o077, 0, "{folder} is open: {mode:o}");
        }
    }
}
