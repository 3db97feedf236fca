//! The committed image names: the replicated store has a record for each name and a tombstone for each deletion. A
//! master that was offline learns from them what has changed, and cannot resurrect old names. This module does no I/O.
//!
//! The key is `~images/names/NAME`, where NAME includes the tag or digest. The value is an [`Entry`] as JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trierarch_images::{Claim, Digest, Reference};
use trierarch_raft::{Revision, View};

use crate::internal_record::{self, Undecodable};

/// The key prefix of the records. It has two segments, so that other keys do not wake a watcher.
pub const PREFIX: &str = "~images/names/";
/// How long a tombstone is kept. A master that is offline for longer and has missed the deletion may resurrect the
/// name.
pub(super) const TOMBSTONE_TTL_MS: u64 = 180 * 24 * 3600 * 1000;

/// The target of an image name. Entries are ordered by time, and each is later than the one that it replaces, even if
/// clocks are skewed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entry {
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time: u64,
    /// The manifest's digest, or `None` if the name was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
}

impl Entry {
    /// Creates the entry that replaces `before`. Its time is `now_ms`, or just after `before` if that is later.
    pub fn after(before: Option<&Self>, digest: Option<Digest>, now_ms: u64) -> Self {
        let earliest = before.map_or(0, |before| before.time.saturating_add(1));
        Self {
            time: now_ms.max(earliest),
            digest,
        }
    }

    /// Converts a claim to an entry if it is newer than `before`. Removing a pulled image, which has no entry, does not
    /// affect the other masters.
    pub fn claimed(before: Option<&Self>, claim: &Claim) -> Option<Self> {
        let entry = Self {
            time: claim.time,
            digest: claim.digest.clone(),
        };
        let is_newer = before.map_or(entry.digest.is_some(), |before| entry > *before);
        is_newer.then_some(entry)
    }

    /// Returns true if the entry is a tombstone that is old enough to be deleted.
    pub fn is_expired_tombstone(&self, now_ms: u64) -> bool {
        self.digest.is_none() && self.time.saturating_add(TOMBSTONE_TTL_MS) < now_ms
    }
}

/// Returns the key of a name's record.
pub fn key(name: &Reference) -> Bytes {
    Bytes::from(format!("{PREFIX}{name}"))
}

/// Parses the name from a record's key.
pub fn name(key: &[u8]) -> Option<Reference> {
    Reference::parse(std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?).ok()
}

/// Returns the committed entry for a name, if it has one that can be decoded.
pub fn entry(view: &View, name: &Reference) -> Option<Entry> {
    read(view, name).ok()?
}

/// Like [`entry`], for a caller that acts on the absence of an entry.
pub(super) fn read(view: &View, name: &Reference) -> Result<Option<Entry>, Undecodable> {
    internal_record::read(view, &key(name))
}

/// Returns all committed entries.
pub fn entries(view: &View) -> Vec<(Reference, Entry)> {
    let records = view.range(PREFIX.as_bytes(), None);
    records
        .filter_map(|record| Some((name(&record.key)?, serde_json::from_slice(&record.value).ok()?)))
        .collect()
}

/// Returns the digests that were given a name in `repository` after `revision`. Unlike timestamps, revisions are
/// unaffected by clock skew.
pub fn named_since(view: &View, repository: &str, revision: Revision) -> Vec<Digest> {
    let key_prefix = format!("{PREFIX}{repository}");
    let records = view
        .range(key_prefix.as_bytes(), None)
        .filter(|record| record.revision > revision);
    let entries =
        records.filter_map(|record| Some((name(&record.key)?, serde_json::from_slice::<Entry>(&record.value).ok()?)));
    entries
        .filter(|(name, _)| name.repository() == repository)
        .filter_map(|(_, entry)| entry.digest)
        .collect()
}

/// Returns the committed entries that differ from the names in `local`, which are the changes that this master must
/// apply.
pub fn differences(committed: Vec<(Reference, Entry)>, local: &BTreeMap<Reference, Digest>) -> Vec<(Reference, Entry)> {
    committed
        .into_iter()
        .filter(|(name, entry)| local.get(name) != entry.digest.as_ref())
        .collect()
}

/// Returns all names: the committed ones, and the local ones that have no entry, such as pulled images.
pub fn all(committed: Vec<(Reference, Entry)>, mut local: BTreeMap<Reference, Digest>) -> Vec<(Reference, Digest)> {
    for (name, entry) in committed {
        match entry.digest {
            Some(digest) => local.insert(name, digest),
            None => local.remove(&name),
        };
    }
    local.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use proptest::prelude::*;
    use tempfile::TempDir;
    use trierarch_images::Store;

    use super::*;

    fn digest(text: &str) -> Digest {
        Digest::of(text.as_bytes())
    }

    #[test]
    fn the_later_write_wins_despite_clock_skew() {
        let first = Entry::after(None, Some(digest("a")), 1000);
        let second = Entry::after(Some(&first), None, 10);
        assert!(second > first && second.time == 1001);
        let name = Reference::parse("app:v").expect("a name");
        let claim = |time, text: Option<&str>| Claim {
            name: name.clone(),
            digest: text.map(digest),
            time,
        };
        assert_eq!(Entry::claimed(Some(&second), &claim(1001, None)), None, "that is known");
        assert_eq!(
            Entry::claimed(Some(&second), &claim(900, Some("a"))),
            None,
            "it was deleted after that"
        );
        assert!(
            Entry::claimed(Some(&second), &claim(1002, Some("a"))).is_some()
                && Entry::claimed(None, &claim(0, Some("a"))).is_some()
        );
        assert_eq!(
            Entry::claimed(None, &claim(5, None)),
            None,
            "a pulled image was removed"
        );
        assert!(
            second.is_expired_tombstone(1002 + TOMBSTONE_TTL_MS)
                && !second.is_expired_tombstone(TOMBSTONE_TTL_MS)
                && !first.is_expired_tombstone(u64::MAX)
        );
    }

    #[test]
    fn keys_are_names() {
        for text in [
            "docker.io/library/app:v1",
            "localhost:5000/a/b:x",
            &format!("k.io/a@{}", digest("a")),
        ] {
            let reference = Reference::parse(text).expect("a name");
            assert_eq!(name(&key(&reference)), Some(reference));
        }
        assert_eq!(name(b"~node-ports/1"), None);
    }

    /// Simulated masters with separate disks, and their committed entries. A partitioned master can neither read nor
    /// write entries.
    struct World {
        _dir: TempDir,
        masters: Vec<Master>,
        committed: BTreeMap<Reference, Entry>,
        contents: Vec<Digest>,
        /// The last write to each name, and whether the writing master had seen all earlier writes.
        last: BTreeMap<Reference, (Option<Digest>, bool)>,
    }

    struct Master {
        images: Store,
        is_partitioned: bool,
        /// Whether this master has seen all writes so far.
        is_up_to_date: bool,
        /// The master's clock skew.
        offset_ms: u64,
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// Pushes or deletes through a master's registry.
        Registry {
            master: usize,
            name: usize,
            content: Option<usize>,
        },
        /// Imports or removes an image directly on a master's host.
        Direct {
            master: usize,
            name: usize,
            content: Option<usize>,
        },
        Cut {
            master: usize,
        },
        Heal {
            master: usize,
        },
        /// Loses all in-memory state.
        Restart {
            master: usize,
        },
        /// Catches up with the others.
        Sync {
            master: usize,
        },
    }

    /// A time later than any real clock shows while the test runs.
    const NOW_MS: u64 = 4_000_000_000_000;

    impl World {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let contents: Vec<Vec<u8>> = (0..3)
                .map(|number| {
                    format!(r#"{{"schemaVersion":2,"config":{{}},"layers":[],"number":{number}}}"#).into_bytes()
                })
                .collect();
            let masters = (0..3).map(|number| {
                let images = Store::open(dir.path().join(number.to_string())).expect("opened");
                let lease = images.lease().expect("taken");
                contents
                    .iter()
                    .for_each(|content| drop(images.write_blob(content, &lease).expect("written")));
                images.serve_cluster("test").expect("it serves");
                Master {
                    images,
                    is_partitioned: false,
                    is_up_to_date: true,
                    offset_ms: number * 3_600_000,
                }
            });
            Self {
                masters: masters.collect(),
                _dir: dir,
                committed: BTreeMap::new(),
                contents: contents.iter().map(|content| Digest::of(content)).collect(),
                last: BTreeMap::new(),
            }
        }

        fn sync(&mut self, number: usize) {
            let has_unpublished_claims = |(other, master): (usize, &Master)| {
                other != number && !master.images.claims().expect("listed").is_empty()
            };
            let current = !self.masters.iter().enumerate().any(has_unpublished_claims);
            let master = &mut self.masters[number];
            if master.is_partitioned {
                return;
            }
            master.is_up_to_date = current;
            for claim in master.images.claims().expect("listed") {
                if let Some(entry) = Entry::claimed(self.committed.get(&claim.name), &claim) {
                    self.committed.insert(claim.name.clone(), entry);
                }
                master.images.acknowledge_claim(&claim).expect("settled");
            }
            let agreed = self
                .committed
                .iter()
                .map(|(name, entry)| (name.clone(), entry.clone()))
                .collect();
            for (name, entry) in differences(agreed, &local_names(&master.images)) {
                master
                    .images
                    .apply_cluster_name(&name, entry.digest.as_ref(), entry.time)
                    .expect("followed");
            }
            master
                .images
                .caught_up(self.committed.values().map(|entry| entry.time).max().unwrap_or(0))
                .expect("noted");
        }

        /// Records a write by a master, and whether that master had seen all earlier writes.
        fn record_write(&mut self, master: usize, name: Reference, digest: Option<Digest>) {
            for (number, other) in self.masters.iter_mut().enumerate() {
                other.is_up_to_date &= number == master;
            }
            self.last.insert(name, (digest, self.masters[master].is_up_to_date));
        }

        fn step(&mut self, step: &Step, at_ms: u64) {
            let name = |number: usize| Reference::parse(&format!("app:{number}")).expect("a name");
            match *step {
                Step::Registry {
                    master,
                    name: number,
                    content,
                } => {
                    // Like the registry, first publishes pending claims for the name, and responds once the change is
                    // committed.
                    let (name, digest) = (name(number), content.map(|content| self.contents[content].clone()));
                    if !self.masters[master].is_partitioned {
                        self.sync(master);
                        let entry = Entry::after(
                            self.committed.get(&name),
                            digest.clone(),
                            at_ms + self.masters[master].offset_ms,
                        );
                        self.committed.insert(name.clone(), entry);
                        self.record_write(master, name, digest);
                        self.sync(master);
                    }
                }
                Step::Direct {
                    master,
                    name: number,
                    content,
                } => {
                    let (name, digest) = (name(number), content.map(|content| self.contents[content].clone()));
                    let Master { images, offset_ms, .. } = &self.masters[master];
                    match &digest {
                        Some(digest) => drop(
                            images
                                .set_name(&name, digest, &images.lease().expect("taken"))
                                .expect("named"),
                        ),
                        None => drop(images.untag(&name).expect("taken away")),
                    }
                    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms + offset_ms);
                    images.claim(&name, now).expect("claimed");
                    self.record_write(master, name, digest);
                }
                Step::Cut { master } => self.masters[master].is_partitioned = true,
                Step::Heal { master } => self.masters[master].is_partitioned = false,
                Step::Restart { master } => {
                    let root = self.masters[master].images.root().to_owned();
                    self.masters[master].images = Store::open(root).expect("opened");
                }
                Step::Sync { master } => self.sync(master),
            }
        }
    }

    fn local_names(images: &Store) -> BTreeMap<Reference, Digest> {
        images
            .names()
            .expect("listed")
            .into_iter()
            .map(|record| (record.name, record.digest))
            .collect()
    }

    fn step() -> impl Strategy<Value = Step> {
        let change = || (0..3_usize, 0..2_usize, proptest::option::weighted(0.7, 0..3_usize));
        prop_oneof![
            4 => change().prop_map(|(master, name, content)| Step::Registry { master, name, content }),
            2 => change().prop_map(|(master, name, content)| Step::Direct { master, name, content }),
            2 => (0..3_usize).prop_map(|master| Step::Cut { master }),
            2 => (0..3_usize).prop_map(|master| Step::Heal { master }),
            1 => (0..3_usize).prop_map(|master| Step::Restart { master }),
            4 => (0..3_usize).prop_map(|master| Step::Sync { master }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

        /// After any partitions, restarts and delayed claims, all masters converge on the same names. The last write to
        /// a name wins if its master had seen all earlier writes.
        #[test]
        fn the_last_write_wins_after_any_partition(steps in proptest::collection::vec(step(), 1..24), order in Just([0_usize, 1, 2]).prop_shuffle()) {
            let mut world = World::new();
            for (at_ms, step) in (NOW_MS..).step_by(1000).zip(&steps) {
                world.step(step, at_ms);
            }
            world.masters.iter_mut().for_each(|master| master.is_partitioned = false);
            // In the first pass every master publishes its claims, and in the second every master receives them.
            for master in order.into_iter().chain(order) {
                world.sync(master);
            }
            let expected: BTreeMap<Reference, Digest> =
                world.committed.iter().filter_map(|(name, entry)| Some((name.clone(), entry.digest.clone()?))).collect();
            for master in &world.masters {
                prop_assert_eq!(&local_names(&master.images), &expected);
                prop_assert_eq!(master.images.claims().expect("listed"), []);
            }
            for (name, (digest, was_up_to_date)) in &world.last {
                if *was_up_to_date {
                    prop_assert_eq!(expected.get(name), digest.as_ref(), "{}", name);
                }
            }
        }
    }
}
