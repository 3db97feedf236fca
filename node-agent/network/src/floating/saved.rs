//! The file from which a restarted process resumes its addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use trierarch_primitives::atomic_file::{self, Durability, Mode};

use super::frame::Candidate;

#[derive(Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct Saved {
    pub(super) candidates: BTreeMap<Ipv4Addr, Candidate>,
    pub(super) held: BTreeSet<Ipv4Addr>,
}

impl Saved {
    /// Reads the file, if it was written during this boot.
    pub(super) fn load(path: &Path) -> Option<Saved> {
        let (boot, saved): (String, Saved) = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        (boot == boot_id().ok()?).then_some(saved)
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec(&(boot_id()?, self))?;
        atomic_file::write(path, &bytes, Mode::Umask, Durability::Unsynced)
    }
}

/// Starts a thread that writes the latest state that it is sent, so that a slow disk delays no heartbeat.
pub(super) fn writer(path: PathBuf) -> io::Result<mpsc::Sender<Saved>> {
    let (sender, states) = mpsc::channel::<Saved>();
    std::thread::Builder::new()
        .name("floating-file".to_owned())
        .spawn(move || {
            for state in &states {
                let state = states.try_iter().last().unwrap_or(state);
                let warn = |error: &io::Error| tracing::warn!(%error, "Could not save the floating addresses");
                if state.candidates.is_empty() || state.write(&path).inspect_err(warn).is_err() {
                    let _may_be_missing = std::fs::remove_file(&path);
                }
            }
        })?;
    Ok(sender)
}

fn boot_id() -> io::Result<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
}
