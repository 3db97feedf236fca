//! Tracks the disk usage of the default storage class's volumes, now and before the node came under disk pressure.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use trierarch_runtime::trees;

use crate::config::AgentConfig;
use crate::node::status::{is_low_on_disk, read_memory_and_disk};

/// The usage of volumes, by the namespace and name of the claim.
pub(crate) type Usage = BTreeMap<[String; 2], ClaimUsage>;

/// The used and the total amounts of a volume.
pub(crate) struct ClaimUsage {
    pub(crate) bytes: (u64, u64),
    pub(crate) inodes: Option<(u64, u64)>,
}

/// The latest measurement of each bound volume, by its directory.
#[derive(Default)]
pub(crate) struct VolumeUsage(Mutex<BTreeMap<PathBuf, Measurement>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Measurement {
    /// The claim's namespace and name.
    pub(crate) claim: [String; 2],
    pub(crate) claimed_bytes: u64,
    pub(crate) used_bytes: u64,
    /// The usage from which growth is counted. It follows `used_bytes`, but does not rise under disk pressure.
    pub(crate) baseline_bytes: u64,
}

impl Measurement {
    /// Returns how much more than its size the volume holds.
    pub(crate) fn excess_bytes(&self) -> u64 {
        self.used_bytes.saturating_sub(self.claimed_bytes)
    }

    /// Returns the part of the excess that was added since the baseline.
    pub(crate) fn growth_bytes(&self) -> u64 {
        self.used_bytes
            .saturating_sub(self.claimed_bytes.max(self.baseline_bytes))
    }
}

impl VolumeUsage {
    pub(crate) fn by_claim(&self) -> Usage {
        let known = self.0.lock().clone();
        let usage = |(directory, volume): (PathBuf, Measurement)| {
            // A directory has no inode limit of its own, so that of its file system applies.
            let file_system = rustix::fs::statvfs(&directory).ok().filter(|stat| stat.f_files > 0);
            let inodes = file_system.map(|stat| (stat.f_files.saturating_sub(stat.f_ffree), stat.f_files));
            let bytes = (volume.used_bytes, volume.claimed_bytes);
            (volume.claim, ClaimUsage { bytes, inodes })
        };
        known.into_iter().map(usage).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Measures a volume. The first measurement is the baseline.
    pub(super) fn measure(
        &self,
        config: &AgentConfig,
        directory: &Path,
        claim: [String; 2],
        claimed_bytes: u64,
    ) -> Measurement {
        let used_bytes = trees::used_bytes(directory);
        // The disk is read second, so that a baseline never includes the writes that caused the pressure.
        let has_pressure = has_disk_pressure(config);
        let mut all = self.0.lock();
        let baseline_bytes = all
            .get(directory)
            .filter(|_| has_pressure)
            .map_or(used_bytes, |old| old.baseline_bytes.min(used_bytes));
        let measurement = Measurement {
            claim,
            claimed_bytes,
            used_bytes,
            baseline_bytes,
        };
        all.insert(directory.to_owned(), measurement.clone());
        measurement
    }

    /// Measures the volumes on the node's own file system again. Volumes on another one cannot fill it.
    pub(crate) fn measure_on_disk(&self, config: &AgentConfig) -> BTreeMap<PathBuf, Measurement> {
        let known = self.0.lock().clone();
        let on_disk = known
            .into_iter()
            .filter(|(directory, _)| shares_file_system(&config.data_dir, directory));
        on_disk
            .map(|(directory, old)| {
                (
                    directory.clone(),
                    self.measure(config, &directory, old.claim, old.claimed_bytes),
                )
            })
            .collect()
    }

    /// Applies a claim's expansion without waiting for the next measurement.
    pub(super) fn resize(&self, directory: &Path, claimed_bytes: u64) {
        if let Some(measurement) = self.0.lock().get_mut(directory) {
            measurement.claimed_bytes = claimed_bytes;
        }
    }

    pub(super) fn retain(&self, keep: impl Fn(&Path) -> bool) {
        self.0.lock().retain(|directory, _| keep(directory));
    }
}

pub(crate) fn has_disk_pressure(config: &AgentConfig) -> bool {
    is_low_on_disk(&config.reserves, &read_memory_and_disk(&config.data_dir))
}

/// Returns how much space must be freed to end the disk pressure.
pub(super) fn shortfall_bytes(config: &AgentConfig) -> u64 {
    let machine = read_memory_and_disk(&config.data_dir);
    if !is_low_on_disk(&config.reserves, &machine) {
        return 0;
    }
    config
        .reserves
        .disk_threshold(machine.disk_bytes)
        .abs_diff(machine.disk_free_bytes)
}

pub(super) fn shares_file_system(data_dir: &Path, directory: &Path) -> bool {
    matches!([data_dir, directory].map(Path::metadata), [Ok(node), Ok(volume)] if node.dev() == volume.dev())
}
