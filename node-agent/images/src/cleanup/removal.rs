//! Removes images with Docker's semantics. Content that containers use is kept. A pushed image stays in the registry
//! that it was pushed to, even if that registry uses this same store.

use std::collections::BTreeSet;

use crate::clock;
use crate::digest::Digest;
use crate::error::StoreError;
use crate::image::{Image, NameRecord};
use crate::reference::Reference;
use crate::store::Store;

/// The result of [`Store::remove`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// The names that were removed.
    pub untagged: Vec<String>,
    /// Targets that have no name any more. `gc` frees their blobs unless something else uses them.
    pub deleted: Vec<Digest>,
    /// Targets that containers still use. Their content is kept until those containers no longer pin it.
    pub in_use: Vec<Digest>,
    /// The names in `untagged` that the cluster's registry still serves.
    pub kept_for_cluster: Vec<String>,
}

impl Store {
    /// Returns the cluster's view of this store. In that view, images that were pushed and then removed locally are
    /// still found, and removing an image also removes it from the cluster's registry.
    pub fn for_cluster(&self) -> Self {
        Self {
            for_cluster: true,
            ..self.clone()
        }
    }

    /// Removes image names. If `text` is one of several tags of an image, only that tag is removed. If it is an ID or
    /// the only tag, all the image's names are removed. A cluster whose masters serve this store loses the names too,
    /// unless they were pushed.
    ///
    /// Returns `None` if there is no such image. Call `gc` afterwards to free the disk space.
    ///
    /// # Errors
    /// Returns the errors of [`Store::find`], and fails if a file system operation fails.
    pub fn remove(&self, text: &str) -> Result<Option<Removed>, StoreError> {
        self.remove_names(text, true)
    }

    /// Like [`Store::remove`], but refuses to remove the last name of an image that a container uses.
    ///
    /// # Errors
    /// Returns [`StoreError::InUse`] in that case, and otherwise the errors of [`Store::remove`].
    pub fn remove_unused(&self, text: &str) -> Result<Option<Removed>, StoreError> {
        self.remove_names(text, false)
    }

    /// Cleans up after the cluster was deleted: removes the names that were kept only for its registry, and clears all
    /// `pushed` flags.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn detach_from_cluster(&self) -> Result<(), StoreError> {
        let _alone = self.lock_names()?;
        for record in self.names()? {
            if record.cluster_only {
                self.untag(&record.name)?;
            } else if record.pushed {
                self.amend_name(&NameRecord {
                    pushed: false,
                    ..record
                })?;
            }
        }
        Ok(())
    }

    fn remove_names(&self, text: &str, force: bool) -> Result<Option<Removed>, StoreError> {
        self.release_archives()?;
        let names_lock = self.lock_names()?;
        let Some(image) = self.find(text)? else { return Ok(None) };
        let single_tag = tag_if_not_the_only_one(&image, text);
        let removes_all_names = single_tag.is_none();
        let container_pin = self
            .pins()?
            .into_iter()
            .find(|pin| removes_all_names && pin.manifest == image.manifest);
        if let Some(pin) = container_pin.as_ref().filter(|_| !force) {
            return Err(StoreError::InUse {
                name: text.to_owned(),
                container: pin.id.clone(),
                image: image.id,
            });
        }
        let names_to_remove = single_tag.map_or_else(
            || image.names.iter().chain(&image.digests).cloned().collect(),
            |name| vec![name],
        );
        let mut removed = Removed::default();
        let mut changed = BTreeSet::new();
        for name in names_to_remove {
            let Some(record) = self.name(&name)?.filter(|record| self.is_visible(record)) else {
                continue;
            };
            let by_digest = name.with_digest(image.target.clone());
            removed.untagged.push(name.to_string());
            if !self.for_cluster && self.is_pushed(&by_digest)? {
                self.amend_name(&NameRecord {
                    cluster_only: true,
                    ..record
                })?;
                removed.kept_for_cluster.push(name.to_string());
            } else {
                self.untag(&name)?;
                // An image that loses all its names must not be available by digest either.
                changed.extend(removes_all_names.then_some(by_digest));
                changed.insert(name);
            }
        }
        changed
            .iter()
            .try_for_each(|name| self.claim_locked(&names_lock, name, clock::now()))?;
        if container_pin.is_some() {
            removed.in_use.push(image.target);
        } else if removes_all_names && !self.names()?.iter().any(|record| record.digest == image.target) {
            removed.deleted.push(image.target);
        }
        Ok(Some(removed))
    }
}

/// Returns the tag that `text` refers to, if the image also has other tags.
fn tag_if_not_the_only_one(image: &Image, text: &str) -> Option<Reference> {
    Reference::parse(text)
        .ok()
        .filter(|name| image.names.len() > 1 && image.names.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::Pin;
    use crate::testing::{archive, file, store_with};

    fn name(text: &str) -> Reference {
        Reference::parse(text).unwrap()
    }

    /// Returns a store that masters serve and to which `a:1` was pushed.
    fn store_with_pushed_image() -> (tempfile::TempDir, Store, Digest) {
        let (directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let target = store.find("a:1").unwrap().unwrap().target;
        store.serve_cluster("one").unwrap();
        store
            .acknowledge_claim(&store.claim_of(&name("a:1")).unwrap().unwrap())
            .unwrap();
        for name in [name("a:1"), name("a").with_digest(target.clone())] {
            store.apply_cluster_name(&name, Some(&target), 7000).unwrap();
        }
        (directory, store, target)
    }

    #[test]
    fn a_name_that_looks_like_an_id_removes_only_the_named_image() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let prefix = store.find("a:1").unwrap().unwrap().id.short().to_owned();
        let other = crate::testing::docker_archive(&[&prefix], &[&archive(&[file("b", b"2")])]);
        let options = crate::import::ImportOptions {
            no_unpack: true,
            ..Default::default()
        };
        crate::import::import(&store, &other[..], &options, &crate::progress::Progress::none()).unwrap();

        store.remove(&prefix).unwrap().unwrap();
        assert!(store.get(&name(&prefix)).unwrap().is_none());
        assert!(store.find("a:1").unwrap().is_some());
    }

    #[test]
    fn an_image_in_use_keeps_its_last_name() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let image = store.find("a:1").unwrap().unwrap();
        store.tag(&image, &name("b:2")).unwrap();
        store
            .pin(&Pin {
                owner: "run".into(),
                id: "c1".into(),
                manifest: image.manifest.clone(),
            })
            .unwrap();
        assert!(matches!(
            store.remove_unused(image.id.short()),
            Err(StoreError::InUse { .. })
        ));
        assert_eq!(
            store.remove_unused("b:2").unwrap().unwrap().untagged,
            ["docker.io/library/b:2"]
        );
        assert!(matches!(store.remove_unused("a:1"), Err(StoreError::InUse { container, .. }) if container == "c1"));
        assert_eq!(store.find("a:1").unwrap().unwrap().names, [name("a:1")]);
    }

    #[test]
    fn the_cluster_registry_keeps_pushed_images() {
        let (_directory, store, target) = store_with_pushed_image();
        let removed = store.remove("a:1").unwrap().unwrap();
        assert_eq!(
            (
                removed.kept_for_cluster.len(),
                removed.deleted.len(),
                store.claims().unwrap().len()
            ),
            (2, 0, 0)
        );
        // A master learns of the push late.
        store.apply_cluster_name(&name("a:1"), Some(&target), 9000).unwrap();
        store.gc(clock::now() + 2 * crate::UPLOAD_GRACE).unwrap();
        assert!(store.list().unwrap().is_empty() && store.find(&format!("a@{target}")).unwrap().is_none());
        assert!(
            store.is_complete(&target) && store.name(&name("a:1")).unwrap().is_some(),
            "the registry serves it"
        );
        // Pull the image again, then remove it again.
        store.set_name(&name("a:1"), &target, &store.lease().unwrap()).unwrap();
        assert_eq!(
            store.remove("a:1").unwrap().unwrap().kept_for_cluster,
            ["docker.io/library/a:1"]
        );
        assert_eq!(store.for_cluster().remove("a:1").unwrap().unwrap().deleted, [target]);
        assert_eq!(
            store
                .claims()
                .unwrap()
                .iter()
                .filter(|claim| claim.digest.is_none())
                .count(),
            2,
            "the tag and the digest"
        );
    }

    #[test]
    fn nothing_is_kept_for_a_deleted_cluster() {
        let (_directory, store, _) = store_with_pushed_image();
        store.remove("a:1").unwrap().unwrap();
        store.detach_from_cluster().unwrap();
        assert_eq!(store.names().unwrap(), []);
        let (_directory, store, target) = store_with_pushed_image();
        store.detach_from_cluster().unwrap();
        assert_eq!(store.remove("a:1").unwrap().unwrap().deleted, [target]);
    }
}
