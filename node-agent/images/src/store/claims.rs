//! Claims: records of names that were set or removed directly in a store that a cluster's masters serve. `build`,
//! `import`, `tag` and `rm` do not contact the cluster. They write claims, which the masters pick up and agree on.
//!
//! Timestamps, in milliseconds since the Unix epoch, order the claims of different hosts. A claim's timestamp is always
//! later than every timestamp that this store has seen, so a slow clock cannot make a change look older than the state
//! that it replaces.

use std::fs::{self, File, FileTimes};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::records::{Records, read_record, read_records};
use crate::clock;
use crate::digest::Digest;
use crate::error::{IoContext, StoreError, if_exists};
use crate::file_lock;
use crate::image::{NameRecord, single_names};
use crate::lease::Lease;
use crate::reference::Reference;
use crate::store::Store;

/// A local change to a name that the cluster has not processed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// A name with either a tag or a digest.
    pub name: Reference,
    /// The manifest that the name points to, or `None` if the name was removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time: u64,
}

impl Claim {
    fn encoded(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("serialization cannot fail: all map keys are strings")
    }
}

/// The cluster whose masters serve this store, and the timestamp of the latest agreed change that the store has
/// applied.
#[derive(Serialize, Deserialize)]
struct ClusterRecord {
    cluster: String,
    time: u64,
}

/// An exclusive lock for changing the names that a cluster's masters track.
pub(crate) struct NamesLock {
    _file: File,
}

impl Store {
    /// Starts recording claims for this cluster. Existing tags become the first claims, timestamped with their
    /// modification times. Idempotent.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn serve_cluster(&self, cluster: &str) -> Result<(), StoreError> {
        let _alone = self.lock_names()?;
        let before = self.cluster_record()?;
        if before.as_ref().is_some_and(|agreed| agreed.cluster == cluster) {
            return Ok(());
        }
        let directory = self.claims_dir();
        fs::create_dir_all(&directory).during("create", &directory)?;
        for record in self.names()? {
            let path = self.claim_path(&record.name);
            if record.name.tag().is_some() && !path.exists() {
                let time = modified_millis(&self.name_path(&record.name)).unwrap_or(0);
                self.write_file_unsynced(
                    &path,
                    &Claim {
                        name: record.name,
                        digest: Some(record.digest),
                        time,
                    }
                    .encoded(),
                )?;
            }
        }
        // There may be thousands of claims, so sync them all at once.
        File::open(&directory)
            .and_then(|directory| Ok(nix::unistd::syncfs(directory)?))
            .during("sync", &directory)?;
        let agreed = ClusterRecord {
            cluster: cluster.to_owned(),
            time: before.map_or(0, |agreed| agreed.time),
        };
        self.write_file(
            &self.path("agreed"),
            &serde_json::to_vec(&agreed).expect("serialization cannot fail: all map keys are strings"),
        )
    }

    /// Points a name at a stored manifest or index and, if a cluster's masters serve this store, records a claim. Both
    /// happen under one lock, so that no master can restore the previous target in between.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::set_name`].
    pub fn set_and_claim(&self, name: &Reference, target: &Digest, lease: &Lease) -> Result<NameRecord, StoreError> {
        let names_lock = self.lock_names()?;
        let record = self.set_name(name, target, lease)?;
        self.claim_locked(&names_lock, name, clock::now())?;
        Ok(record)
    }

    /// Records a claim for the current state of a name that a user has just set or removed. Does nothing unless a
    /// cluster's masters serve this store.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn claim(&self, name: &Reference, now: SystemTime) -> Result<(), StoreError> {
        self.claim_locked(&self.lock_names()?, name, now)
    }

    /// Like [`Store::claim`], for callers that changed the name while holding the lock.
    pub(crate) fn claim_locked(&self, _alone: &NamesLock, name: &Reference, now: SystemTime) -> Result<(), StoreError> {
        // A damaged record also shows that masters serve this store. Without a claim, they would revert the change.
        let record_path = self.path("agreed");
        if !record_path.try_exists().during("check for", &record_path)? {
            return Ok(());
        }

        let agreed_time = self.cluster_record()?.map_or(0, |agreed| agreed.time);
        for single_name in single_names(name) {
            let previous_time = self.claim_of(&single_name)?.map_or(0, |claim| claim.time);
            let time = millis(now).max(agreed_time.max(previous_time) + 1);
            let digest = self.name(&single_name)?.map(|record| record.digest);
            self.write_claim(&Claim {
                name: single_name,
                digest,
                time,
            })?;
        }
        Ok(())
    }

    /// Returns the pending claims, sorted by name.
    ///
    /// # Errors
    /// Fails if the claims cannot be read.
    pub fn claims(&self) -> Result<Vec<Claim>, StoreError> {
        let mut claims = self.claim_records()?.readable;
        claims.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(claims)
    }

    /// Returns the directory into which each new claim is renamed.
    pub fn claims_dir(&self) -> std::path::PathBuf {
        self.path("claims")
    }

    pub(crate) fn claim_records(&self) -> Result<Records<Claim>, StoreError> {
        Ok(if_exists(read_records(&self.claims_dir()))?.unwrap_or_default())
    }

    /// Returns the pending claim for a name, if any.
    ///
    /// # Errors
    /// Fails if the claim cannot be read.
    pub fn claim_of(&self, name: &Reference) -> Result<Option<Claim>, StoreError> {
        read_record(&self.claim_path(name))
    }

    /// Removes a claim that the cluster has processed. A newer claim for the same name is kept.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn acknowledge_claim(&self, claim: &Claim) -> Result<(), StoreError> {
        let _alone = self.lock_names()?;
        if self.claim_of(&claim.name)?.as_ref() != Some(claim) {
            return Ok(());
        }
        self.advance_agreed_time(claim.time)?;
        let path = self.claim_path(&claim.name);
        fs::remove_file(&path).during("remove", &path)
    }

    /// Applies the state of a name that the cluster agreed on at `time`: `digest` is a stored manifest, or `None` if
    /// the name was removed. A pending claim for the name takes precedence. A name that was set after the removal
    /// belongs to another image, pulled from elsewhere, and is kept.
    ///
    /// # Errors
    /// Fails if the manifest is not stored or a file system operation fails.
    pub fn apply_cluster_name(&self, name: &Reference, digest: Option<&Digest>, time: u64) -> Result<(), StoreError> {
        let lease = self.lease()?;
        let _alone = self.lock_names()?;
        if self.claim_of(name)?.is_some() {
            return Ok(());
        }
        let path = self.name_path(name);
        let modified_before = modified_millis(&path);
        match digest {
            Some(digest) => {
                let mut record = match self.name(name)?.filter(|record| record.digest == *digest) {
                    Some(same) => same,
                    None => self.set_name(name, digest, &lease)?,
                };
                if name.digest().is_some() && !record.pushed {
                    record.pushed = true;
                    self.amend_name(&record)?;
                }
                // Some file systems store times in whole seconds only.
                if modified_millis(&path).map(|modified_after| modified_after / 1000) != Some(time / 1000)
                    || modified_before != modified_millis(&path)
                {
                    let times = FileTimes::new().set_modified(UNIX_EPOCH + Duration::from_millis(time));
                    File::open(&path)
                        .and_then(|file| file.set_times(times))
                        .during("set the time of", &path)?;
                }
            }
            None if modified_before.is_some_and(|since| since <= time) => {
                self.untag(name)?;
            }
            None => {}
        }
        self.advance_agreed_time(time)
    }

    /// Records that the store has applied everything that the cluster agreed on up to `time`. New claims get later
    /// timestamps.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn caught_up(&self, time: u64) -> Result<(), StoreError> {
        let _alone = self.lock_names()?;
        self.advance_agreed_time(time)
    }

    fn advance_agreed_time(&self, time: u64) -> Result<(), StoreError> {
        match self.cluster_record()? {
            Some(agreed) if agreed.time < time => {
                let agreed = ClusterRecord { time, ..agreed };
                self.write_file_unsynced(
                    &self.path("agreed"),
                    &serde_json::to_vec(&agreed).expect("serialization cannot fail: all map keys are strings"),
                )
            }
            _ => Ok(()),
        }
    }

    fn cluster_record(&self) -> Result<Option<ClusterRecord>, StoreError> {
        read_record(&self.path("agreed"))
    }

    fn claim_path(&self, name: &Reference) -> PathBuf {
        self.claims_dir().join(Digest::of(name.to_string().as_bytes()).hex())
    }

    fn write_claim(&self, claim: &Claim) -> Result<(), StoreError> {
        self.write_file(&self.claim_path(&claim.name), &claim.encoded())
    }

    /// Takes the lock for comparing and changing a name.
    pub(crate) fn lock_names(&self) -> Result<NamesLock, StoreError> {
        let path = self.path("names.lock");
        let file = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .during("open", &path)?;
        file_lock::acquire(&file, File::try_lock, file_lock::STORE_LIMIT).during("lock", &path)?;
        Ok(NamesLock { _file: file })
    }
}

fn modified_millis(path: &Path) -> Option<u64> {
    Some(millis(fs::metadata(path).ok()?.modified().ok()?))
}

fn millis(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::{ImportOptions, import};
    use crate::progress::Progress;
    use crate::testing::{archive, docker_archive, file, store_with};

    fn name(text: &str) -> Reference {
        Reference::parse(text).unwrap()
    }

    fn at(time: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(time)
    }

    #[test]
    fn existing_tags_are_claimed_once_with_their_modification_time() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let image = store.find("a:1").unwrap().unwrap();
        File::open(store.name_path(&name("a:1")))
            .unwrap()
            .set_times(FileTimes::new().set_modified(at(5000)))
            .unwrap();
        store.tag(&image, &name("a").with_digest(image.target.clone())).unwrap();
        store.claim(&name("b:1"), at(9)).unwrap();
        assert_eq!(
            store.claims().unwrap(),
            [],
            "no claims are recorded until a cluster serves the store"
        );
        store.serve_cluster("one").unwrap();
        let first = Claim {
            name: name("a:1"),
            digest: Some(image.target.clone()),
            time: 5000,
        };
        assert_eq!(store.claims().unwrap(), std::slice::from_ref(&first));
        store.acknowledge_claim(&first).unwrap();
        store.serve_cluster("one").unwrap();
        assert_eq!(store.claims().unwrap(), []);
        store.serve_cluster("two").unwrap();
        assert_eq!(
            store.claims().unwrap(),
            [first],
            "the tag is claimed again for a different cluster"
        );
    }

    #[test]
    fn a_claim_is_later_than_every_known_timestamp() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let target = store.find("a:1").unwrap().unwrap().target;
        store.serve_cluster("one").unwrap();
        store
            .acknowledge_claim(&store.claim_of(&name("a:1")).unwrap().unwrap())
            .unwrap();
        store.apply_cluster_name(&name("a:1"), None, u64::MAX / 4).unwrap();
        assert!(store.name(&name("a:1")).unwrap().is_none());
        store.set_name(&name("a:1"), &target, &store.lease().unwrap()).unwrap();
        store.claim(&name("a:1"), at(5)).unwrap();
        let claim = store.claim_of(&name("a:1")).unwrap().unwrap();
        assert_eq!(
            claim.time,
            u64::MAX / 4 + 1,
            "a slow clock makes it no older than the deletion"
        );
        let newer = Claim {
            time: claim.time + 1,
            ..claim.clone()
        };
        store.claim(&name("a:1"), at(newer.time)).unwrap();
        store.acknowledge_claim(&claim).unwrap();
        assert_eq!(
            store.claim_of(&name("a:1")).unwrap(),
            Some(newer),
            "acknowledging an older claim keeps the newer one"
        );
    }

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn masters_do_not_revert_local_name_changes_as_root() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let (old, one, two) = (store.find("a:1").unwrap().unwrap().target, name("a:1"), name("b:2"));
        store.serve_cluster("one").unwrap();
        store
            .acknowledge_claim(&store.claim_of(&one).unwrap().unwrap())
            .unwrap();
        let apply_old_target = |name: &Reference| {
            store.apply_cluster_name(name, Some(&old), 7000).unwrap();
            store.name(name).unwrap().map(|record| record.digest)
        };
        import(
            &store,
            &docker_archive(&["a:1"], &[&archive(&[file("a", b"2")])])[..],
            &ImportOptions::default(),
            &Progress::none(),
        )
        .unwrap();
        let image = store.find("a:1").unwrap().unwrap();
        assert_eq!(
            (image.target != old, apply_old_target(&one).as_ref()),
            (true, Some(&image.target)),
            "imported"
        );
        store.tag(&image, &two).unwrap();
        assert_eq!(apply_old_target(&two), Some(image.target.clone()), "tagged");
        store.remove("b:2").unwrap().unwrap();
        assert_eq!(apply_old_target(&two), None, "one of two names was removed");
        store.remove("a:1").unwrap().unwrap();
        assert_eq!(apply_old_target(&one), None, "the last name was removed");
        let by_digest = store.claim_of(&one.with_digest(image.target.clone())).unwrap();
        assert!(
            by_digest.is_some_and(|claim| claim.digest.is_none()),
            "the name with the digest is claimed as removed too"
        );
    }

    #[test]
    fn agreed_names_are_applied_unless_a_claim_is_pending() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        let target = store.find("a:1").unwrap().unwrap().target;
        let (one, two) = (name("a:1"), name("b:2"));
        store.serve_cluster("one").unwrap();
        store.apply_cluster_name(&one, None, u64::MAX / 4).unwrap();
        assert!(
            store.name(&one).unwrap().is_some(),
            "a pending claim takes precedence over the removal"
        );
        store.apply_cluster_name(&two, Some(&target), 7000).unwrap();
        assert_eq!(modified_millis(&store.name_path(&two)), Some(7000));
        store.apply_cluster_name(&two, None, 6999).unwrap();
        assert!(
            store.name(&two).unwrap().is_some(),
            "another image got the name after that"
        );
        store.apply_cluster_name(&two, None, 7000).unwrap();
        assert!(store.name(&two).unwrap().is_none());
    }

    #[test]
    fn a_change_is_claimed_although_the_record_of_the_cluster_is_damaged() {
        let (_directory, store) = store_with("a:1", &[&archive(&[file("a", b"1")])]);
        store.serve_cluster("one").unwrap();
        fs::write(store.path("agreed"), "").unwrap();

        store.claim(&name("b:1"), at(5)).unwrap();
        assert!(store.claim_of(&name("b:1")).unwrap().is_some());
    }
}
