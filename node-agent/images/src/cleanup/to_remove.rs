//! Selects the images to remove when the disk fills up. This module does no I/O: the caller reads the disk usage and
//! the store, and removes the returned images in order.
//!
//! Spec: kubelet's image garbage collection (`imageGCHighThresholdPercent`, `imageGCLowThresholdPercent`,
//! `imageMinimumGCAge`, `imageMaximumGCAge`).

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

/// For the thresholds, a larger disk is treated as having this capacity: 15% of a large disk is far more free space
/// than a node needs.
const CAPACITY_CAP_BYTES: u64 = 20 << 30;

/// An image's size and when it was last used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageUse {
    pub id: String,
    /// The disk space that removing the image frees.
    pub size_bytes: u64,
    /// The time when the image was first seen on this node.
    pub first_detected: SystemTime,
    /// The last time a container used the image, if ever.
    pub last_used: Option<SystemTime>,
    /// Whether the image must never be removed, like the sandbox image.
    pub pinned: bool,
}

/// The usage of the file system that holds the images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUse {
    pub capacity_bytes: u64,
    pub available_bytes: u64,
}

/// The thresholds and ages that control image removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The disk usage at which removal starts.
    pub high_threshold_percent: u8,
    /// The disk usage at which removal stops.
    pub low_threshold_percent: u8,
    /// Images younger than this are not removed to free disk space.
    pub minimum_age: Duration,
    /// Images that are unused for longer than this are removed regardless of disk usage. `None` disables this.
    pub maximum_age: Option<Duration>,
}

/// The images selected for removal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removal {
    /// The image IDs, in the order of removal.
    pub ids: Vec<String>,
    /// The disk space that must be freed, or 0 if usage is below the high threshold.
    pub wanted_bytes: u64,
    /// The disk space that removing `ids` frees. If this is less than `wanted_bytes`, there were not enough removable
    /// images.
    pub freed_bytes: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            high_threshold_percent: 85,
            low_threshold_percent: 80,
            minimum_age: Duration::from_secs(120),
            maximum_age: None,
        }
    }
}

impl DiskUse {
    /// Returns the usage that the thresholds apply to, with the capacity capped at 20 GiB.
    pub fn with_capped_capacity(self) -> Self {
        Self {
            capacity_bytes: self.capacity_bytes.min(CAPACITY_CAP_BYTES),
            ..self
        }
    }

    /// Returns the usage in whole percent, rounded as the kubelet does.
    pub fn used_percent(&self) -> u64 {
        let free_percent = self
            .available_bytes
            .saturating_mul(100)
            .checked_div(self.capacity_bytes)
            .unwrap_or(100);
        100_u64.saturating_sub(free_percent)
    }
}

/// Selects the images to remove, least recently used first. Pinned images and those in `in_use` are never selected.
pub fn to_remove(
    images: &[ImageUse],
    in_use: &HashSet<String>,
    disk: DiskUse,
    policy: &Policy,
    now: SystemTime,
) -> Removal {
    let mut unused: Vec<&ImageUse> = images
        .iter()
        .filter(|image| !image.pinned && !in_use.contains(&image.id))
        .collect();
    unused.sort_by_key(|image| {
        (
            image.last_used.unwrap_or(SystemTime::UNIX_EPOCH),
            image.first_detected,
            image.id.clone(),
        )
    });
    let mut removal = Removal {
        wanted_bytes: wanted_bytes(disk.with_capped_capacity(), policy),
        ..Removal::default()
    };
    for image in unused {
        let age = age(image.first_detected, now);
        let idle = age.min(image.last_used.map_or(age, |last_used| self::age(last_used, now)));
        let expired = policy.maximum_age.is_some_and(|maximum| idle > maximum);
        let evict_for_space = removal.freed_bytes < removal.wanted_bytes && age >= policy.minimum_age;
        if expired || evict_for_space {
            removal.freed_bytes += image.size_bytes;
            removal.ids.push(image.id.clone());
        }
    }
    removal
}

fn wanted_bytes(disk: DiskUse, policy: &Policy) -> u64 {
    if disk.capacity_bytes == 0 || disk.used_percent() < u64::from(policy.high_threshold_percent) {
        return 0;
    }
    let target_free_bytes = disk.capacity_bytes / 100 * (100 - u64::from(policy.low_threshold_percent.min(100)));
    target_free_bytes.saturating_sub(disk.available_bytes)
}

fn age(then: SystemTime, now: SystemTime) -> Duration {
    now.duration_since(then).unwrap_or(Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_large_disk_needs_no_cleanup_while_gigabytes_are_free() {
        let wanted = |available_bytes| {
            to_remove(
                &[],
                &HashSet::new(),
                DiskUse {
                    capacity_bytes: 1 << 40,
                    available_bytes,
                },
                &Policy::default(),
                at(0),
            )
            .wanted_bytes
        };
        assert_eq!(wanted(20 << 30), 0);
        assert!((1 << 30..=2 << 30).contains(&wanted(2 << 30)));
    }

    fn image(id: &str, size_bytes: u64, first_detected: u64, last_used: Option<u64>) -> ImageUse {
        ImageUse {
            id: id.to_owned(),
            size_bytes,
            first_detected: at(first_detected),
            last_used: last_used.map(at),
            pinned: false,
        }
    }

    fn check(images: &[ImageUse], in_use: &[&str], available_bytes: u64, expected: &[&str]) {
        let in_use = in_use.iter().map(|id| (*id).to_owned()).collect();
        let disk = DiskUse {
            capacity_bytes: 1000,
            available_bytes,
        };
        assert_eq!(
            to_remove(images, &in_use, disk, &Policy::default(), at(10_000)).ids,
            expected
        );
    }

    #[test]
    fn nothing_is_removed_below_the_threshold() {
        check(&[image("a", 100, 0, None)], &[], 160, &[]);
    }

    #[test]
    fn least_recently_used_images_are_removed_first_and_only_as_needed() {
        let images = [
            image("new", 60, 0, Some(9000)),
            image("never", 60, 5, None),
            image("old", 60, 0, Some(100)),
        ];
        check(&images, &[], 100, &["never", "old"]);
        check(&images, &[], 149, &["never"]);
        check(&images, &["never"], 149, &["old"]);
    }

    #[test]
    fn young_and_pinned_images_stay() {
        let mut images = [image("young", 500, 9_900, None), image("pinned", 500, 0, None)];
        images[1].pinned = true;
        check(&images, &[], 10, &[]);
    }

    #[test]
    fn expired_images_are_removed_regardless_of_disk_usage() {
        let policy = Policy {
            maximum_age: Some(Duration::from_secs(1000)),
            ..Policy::default()
        };
        let images = [
            image("a", 1, 0, Some(100)),
            image("b", 1, 0, Some(9500)),
            image("c", 1, 9500, None),
        ];
        let disk = DiskUse {
            capacity_bytes: 1000,
            available_bytes: 900,
        };
        assert_eq!(
            to_remove(&images, &HashSet::new(), disk, &policy, at(10_000)).ids,
            ["a"]
        );
    }

    proptest! {
        #[test]
        fn removes_no_image_in_use_and_no_more_than_needed(
            sizes in proptest::collection::vec((1_u64..200, 0_u64..9000, proptest::option::of(0_u64..10_000), any::<bool>()), 0..20),
            available_bytes in 0_u64..1000,
        ) {
            let images: Vec<ImageUse> = sizes.iter().enumerate().map(|(i, row)| image(&i.to_string(), row.0, row.1, row.2)).collect();
            let in_use: HashSet<String> = sizes.iter().enumerate().filter(|(_, row)| row.3).map(|(i, _)| i.to_string()).collect();
            let disk = DiskUse { capacity_bytes: 1000, available_bytes };
            let removal = to_remove(&images, &in_use, disk, &Policy::default(), at(10_000));
            prop_assert!(removal.ids.iter().all(|id| !in_use.contains(id)));
            let last = removal.ids.last().and_then(|id| images.iter().find(|image| image.id == *id)).map_or(0, |image| image.size_bytes);
            prop_assert!(removal.freed_bytes.saturating_sub(last) < removal.wanted_bytes.max(1));
            if removal.freed_bytes < removal.wanted_bytes {
                prop_assert_eq!(removal.ids.len(), images.len() - in_use.len());
            }
        }
    }
}
