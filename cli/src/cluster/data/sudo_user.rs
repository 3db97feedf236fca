//! The user who ran `sudo trierarch up`. That user cannot read the data directory, and so gets a copy of the kubeconfig
//! in their home directory.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use nix::unistd::{Gid, Uid, User, setfsgid, setfsuid};

use crate::cluster::admin_config;
use crate::cluster::topology::Topology;

/// The prefix of the kubeconfig's file name, which is followed by the cluster name.
const PREFIX: &str = "trierarch-";

/// A user who became root through `sudo`.
#[derive(Debug)]
pub struct SudoUser {
    uid: Uid,
    gid: Gid,
    home: PathBuf,
}

fn kube_dir(home: &Path) -> PathBuf {
    home.join(".kube")
}

impl SudoUser {
    /// Looks up the user in `SUDO_UID`. Returns `None` if it is unset, unknown or root.
    pub fn find() -> Option<Self> {
        let uid = std::env::var("SUDO_UID")
            .ok()?
            .parse()
            .ok()
            .map(Uid::from_raw)
            .filter(|uid| !uid.is_root())?;
        let user = User::from_uid(uid).ok()??;
        Some(Self {
            uid,
            gid: user.gid,
            home: user.dir,
        })
    }

    /// Returns the path of the user's kubeconfig for a cluster.
    pub fn kubeconfig(&self, topology: &Topology) -> PathBuf {
        kube_dir(&self.home).join(format!("{PREFIX}{}", topology.name))
    }

    /// Runs `work` with the user's file permissions instead of root's, because the user may have planted links to other
    /// users' files.
    fn with_user_permissions<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        std::thread::scope(|scope| {
            let working = scope.spawn(|| {
                // these IDs apply only to this thread, which exits after `work`
                setfsgid(self.gid);
                setfsuid(self.uid);
                work()
            });
            working.join().unwrap_or_else(|_panic| {
                Err(io::Error::other(
                    "the thread that accesses files as the sudo user panicked",
                ))
            })
        })
    }

    /// Writes the administrator's kubeconfig to the user's home directory, keeping the user's additions to an earlier
    /// copy.
    ///
    /// # Errors
    /// Fails if the user has no home directory or cannot write to it.
    pub fn install_kubeconfig(&self, topology: &Topology) -> anyhow::Result<PathBuf> {
        let admin_kubeconfig = serde_yaml::from_str(&fs::read_to_string(topology.kubeconfig())?)?;
        let path = self.kubeconfig(topology);
        let written = self.with_user_permissions(|| {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o750)
                .create(kube_dir(&self.home))?;
            let merged = admin_config::merge_with_file(&path, &admin_kubeconfig)?;
            let text = serde_yaml::to_string(&merged).map_err(io::Error::other)?;
            let mut file = fs::OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&path)?;
            file.write_all(text.as_bytes())
        });
        written.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    /// Removes the user's copy of the kubeconfig, if it exists.
    pub fn remove_kubeconfig(&self, topology: &Topology) {
        let path = self.kubeconfig(topology);
        let _ignored = self.with_user_permissions(|| fs::remove_file(path));
    }
}

/// Returns the paths of the kubeconfigs that `sudo trierarch up` wrote for the user with this home directory.
pub fn kubeconfigs(home: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(kube_dir(home)).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .map(|entry| entry.path())
        .filter(|path| {
            !path
                .extension()
                .unwrap_or_default()
                .to_string_lossy()
                .starts_with(admin_config::UNREADABLE)
        })
        .collect();
    found.sort();
    found
}

/// Returns the path of the kubeconfig that `sudo trierarch up` wrote for the current non-root user.
///
/// # Errors
/// Fails if there is none, or if there are kubeconfigs of several clusters.
pub fn own_kubeconfig(home: &Path) -> anyhow::Result<PathBuf> {
    let found = kubeconfigs(home);
    match &found[..] {
        [one] => Ok(one.clone()),
        [] => bail!("no cluster found for this user: start one with trierarch up"),
        several => bail!(
            "several clusters: set KUBECONFIG to one of {}",
            several
                .iter()
                .map(|path| path.display().to_string())
                .collect::<Vec<_>>()
                .join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_users_kubeconfig_only_if_there_is_exactly_one() {
        let home = tempfile::tempdir().expect("a temporary directory");
        assert!(own_kubeconfig(home.path()).is_err());
        fs::create_dir(kube_dir(home.path())).expect("made");
        for (name, found) in [
            ("config", false),
            ("trierarch-main", true),
            ("trierarch-main.unreadable-1", true),
            ("trierarch-test", false),
        ] {
            fs::write(kube_dir(home.path()).join(name), "").expect("written");
            assert_eq!(own_kubeconfig(home.path()).is_ok(), found, "after {name}");
        }
    }
}
