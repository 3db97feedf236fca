//! Hashes of the names that scoring compares. Each pod is scored on hundreds of nodes, and looking up a string in the
//! maps of each node takes several CPU cache misses. A collision can change a score, but never whether a pod fits.

use std::hash::{DefaultHasher, Hasher as _};

use crate::cache::node_row::NodeRow;

const ZONE: &str = "topology.kubernetes.io/zone";

/// The zone and the images of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fingerprints {
    pub(super) zone: Option<u64>,
    /// Each image and its size in bytes, sorted.
    images: Box<[(u64, i64)]>,
}

impl Fingerprints {
    pub(crate) fn of(row: &NodeRow) -> Self {
        let mut images = Box::from_iter(row.images.iter().map(|(name, bytes)| (fingerprint(name), *bytes)));
        images.sort_unstable();
        Self {
            zone: row.labels.get(ZONE).map(|zone| fingerprint(zone)),
            images,
        }
    }

    pub(super) fn has_no_images(&self) -> bool {
        self.images.is_empty()
    }

    /// Returns the size of an image, or 0 if the node does not have it.
    pub(super) fn image_bytes(&self, image: u64) -> i64 {
        let found = self.images.binary_search_by_key(&image, |(name, _)| *name);
        found.map_or(0, |index| self.images[index].1)
    }
}

pub(super) fn fingerprint(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name.as_bytes());
    hasher.finish()
}
