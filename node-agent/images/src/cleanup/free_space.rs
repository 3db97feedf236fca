//! Removes the images that [`crate::to_remove`] chooses when the disk fills up.

use std::collections::HashSet;
use std::time::SystemTime;

use crate::error::{IoContext, StoreError};
use crate::store::Store;
use crate::to_remove::{DiskUse, ImageUse, Policy, to_remove};

impl Store {
    /// Removes unused images, least recently used first, until disk usage is below the policy's low threshold. Returns
    /// the removed names.
    ///
    /// Does nothing if this store backs the cluster's registry, because it may hold the only copy of an image.
    ///
    /// # Errors
    /// Fails if a file system operation fails. A later call removes the remaining images.
    pub fn reclaim_space(&self, disk: DiskUse, policy: &Policy, now: SystemTime) -> Result<Vec<String>, StoreError> {
        let registry_marker = self.path("agreed");
        let nothing_to_collect = disk.with_capped_capacity().used_percent() < u64::from(policy.high_threshold_percent)
            && policy.maximum_age.is_none();
        if nothing_to_collect || registry_marker.try_exists().during("check for", &registry_marker)? {
            return Ok(Vec::new());
        }
        self.release_archives()?;
        let manifests_in_use: HashSet<_> = self.pins()?.into_iter().map(|pin| pin.manifest).collect();
        let images = self.list()?;
        let in_use = images
            .iter()
            .filter(|image| manifests_in_use.contains(&image.manifest))
            .map(|image| image.target.to_string())
            .collect();
        let uses = images.iter().map(|image| ImageUse {
            id: image.target.to_string(),
            size_bytes: image.size_bytes,
            first_detected: image.tagged.unwrap_or(now),
            last_used: image.last_used,
            pinned: false,
        });
        let mut names = Vec::new();
        for target in to_remove(&uses.collect::<Vec<_>>(), &in_use, disk, policy, now).ids {
            match self.remove_unused(&target) {
                Ok(removed) => names.extend(removed.into_iter().flat_map(|removed| removed.untagged)),
                // A container has started from the image in the meantime.
                Err(StoreError::InUse { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        if !names.is_empty() {
            self.gc(now)?;
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::clock;
    use crate::lease::Pin;
    use crate::testing::{archive, file, store_with};

    const FULL: DiskUse = DiskUse {
        capacity_bytes: 1 << 30,
        available_bytes: 0,
    };
    const EMPTY: DiskUse = DiskUse {
        capacity_bytes: 1 << 30,
        available_bytes: 1 << 30,
    };
    const HOUR: Duration = Duration::from_secs(3600);

    fn removed(store: &Store, disk: DiskUse, after: Duration) -> Vec<String> {
        store
            .reclaim_space(disk, &Policy::default(), clock::now() + after)
            .unwrap()
    }

    #[test]
    fn an_image_is_removed_only_if_old_and_unused_and_the_disk_is_full() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let image = store.find("a:1").unwrap().unwrap();
        assert!(removed(&store, EMPTY, HOUR).is_empty() && removed(&store, FULL, Duration::ZERO).is_empty());
        store
            .pin(&Pin {
                owner: "n1".into(),
                id: "c1".into(),
                manifest: image.manifest.clone(),
            })
            .unwrap();
        assert!(removed(&store, FULL, HOUR).is_empty());
        store.unpin("n1", "c1").unwrap();
        assert!(removed(&store, FULL, 2 * HOUR).contains(&"docker.io/library/a:1".to_owned()));
        assert!(store.list().unwrap().is_empty() && !store.has_blob(&image.layers[0].digest, None));
    }

    #[test]
    fn a_store_that_masters_serve_keeps_its_images() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        store.serve_cluster("one").unwrap();
        assert!(removed(&store, FULL, HOUR).is_empty() && store.find("a:1").unwrap().is_some());
    }

    #[test]
    fn neither_a_clock_jump_nor_a_disk_without_a_size_removes_an_image() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let no_size = DiskUse {
            capacity_bytes: 0,
            available_bytes: 0,
        };
        assert!(removed(&store, no_size, HOUR).is_empty());
        assert!(removed(&store, EMPTY, 100_000 * HOUR).is_empty());

        let in_the_past = store.reclaim_space(FULL, &Policy::default(), SystemTime::UNIX_EPOCH);
        assert!(in_the_past.unwrap().is_empty());

        assert!(!removed(&store, FULL, HOUR).is_empty());
        assert!(removed(&store, FULL, HOUR).is_empty(), "the store is empty");
    }

    #[test]
    fn no_image_is_removed_while_a_pin_cannot_be_read() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let pin = store.path("pins/n1/c1");
        std::fs::create_dir_all(store.path("pins/n1")).unwrap();
        std::os::unix::fs::symlink(&pin, &pin).unwrap();

        store
            .reclaim_space(FULL, &Policy::default(), clock::now() + HOUR)
            .unwrap_err();
        // `image prune` and `rmi` make these calls.
        store.remove_unused("a:1").unwrap_err();
        store.remove("a:1").unwrap_err();

        std::fs::remove_file(&pin).unwrap();
        assert!(!removed(&store, FULL, HOUR).is_empty());
    }
}
