//! Prefers nodes that already have the pod's images (ImageLocality).

use super::MAX;
use super::fingerprints::Fingerprints;

const MEBI: i64 = 1024 * 1024;
const MIN_BYTES: i64 = 23 * MEBI;
const MAX_BYTES_PER_CONTAINER: i64 = 1000 * MEBI;

/// Returns a score that grows with the number of bytes that need not be pulled.
pub(super) fn score(images: &[u64], node: &Fingerprints) -> i64 {
    if node.has_no_images() {
        return 0;
    }
    let sizes = images.iter().map(|image| node.image_bytes(*image));
    let present_bytes = sizes.fold(0, i64::saturating_add);
    if present_bytes <= MIN_BYTES {
        return 0;
    }
    let max_bytes = MAX_BYTES_PER_CONTAINER * i64::try_from(images.len()).unwrap_or(1).max(1);
    MAX * (present_bytes.min(max_bytes) - MIN_BYTES) / (max_bytes - MIN_BYTES)
}
