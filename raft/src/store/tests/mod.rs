//! Tests of the whole store: one member, and three in one process over loopback.

use std::collections::BTreeMap;

use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::command::{Cause, Guard, Op, Refusal, TxnId};
use crate::state::hub::{Event, EventKind};

mod power_cut;

mod disaster;
mod experiments;
mod formats;
mod full_disk;
mod leader_exit;
mod leadership_transfer;
mod maintenance;
mod membership;
mod watches;

/// A generous timeout: on an idle host, the awaited events take milliseconds.
const TIMEOUT: Duration = Duration::from_secs(60);

fn put(key: &str, value: &str) -> Txn {
    let op = Op::Put {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from(value.to_owned()),
        split: 0,
        terms: Vec::new(),
    };
    Txn {
        id: TxnId::random(),
        guards: Vec::new(),
        ops: vec![op],
        cause: Cause::default(),
    }
}

fn delete(key: &str) -> Txn {
    Txn {
        ops: vec![Op::Delete {
            key: Bytes::from(key.to_owned()),
        }],
        ..put(key, "")
    }
}

fn revision(committed: Committed) -> Revision {
    match committed {
        Committed::At(revision) => revision,
        Committed::Refused(refusal) => panic!("refused: {refusal:?}"),
    }
}

fn value(view: &View, key: &str) -> Option<String> {
    view.get(key.as_bytes())
        .map(|record| String::from_utf8(record.value.to_vec()).unwrap())
}

/// Polls `condition` every 5 ms until it returns a value. Panics after `TIMEOUT`.
async fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(found) = condition() {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until: {what}"))
}

/// Members in one process, each in its own directory.
struct Cluster {
    dir: TempDir,
    stores: BTreeMap<NodeId, Store>,
    adjust: fn(&mut StoreConfig),
    /// The number of simulated host boots.
    boots: u32,
}

impl Cluster {
    async fn start(members: u64) -> Self {
        Self::start_with(members, |_| {}).await
    }

    async fn start_with(members: u64, adjust: fn(&mut StoreConfig)) -> Self {
        let mut cluster = Self {
            dir: TempDir::new().unwrap(),
            stores: BTreeMap::new(),
            adjust,
            boots: 1,
        };
        cluster.open(1).await;
        cluster.store(1).initialize().await.unwrap();
        for id in 2..=members {
            cluster.open(id).await;
            cluster.join(1, id).await;
        }
        cluster.until_voters(members).await;
        cluster
    }

    async fn open(&mut self, id: NodeId) {
        let mut config = StoreConfig::new(id, self.dir.path().join(id.to_string()));
        config.cluster_id = "test".into();
        config.boot_id = format!("boot {}", self.boots);
        // A busy test host must not cause elections.
        (config.election_min, config.election_max) = (Duration::from_millis(400), Duration::from_millis(800));
        // a member keeps its address over restarts
        let port_file = self.dir.path().join(format!("{id}.port"));
        if let Ok(address) = std::fs::read_to_string(&port_file) {
            config.peer_listen = address.parse().unwrap();
        }
        (self.adjust)(&mut config);
        let store = Store::open(config).await.unwrap();
        std::fs::write(&port_file, store.peer_address().to_string()).unwrap();
        self.stores.insert(id, store);
    }

    async fn join(&self, via: NodeId, id: NodeId) {
        let member = Member {
            id,
            peer_address: self.store(id).peer_address().to_string(),
            api_address: format!("api-{id}"),
            role: MemberRole::Voter,
        };
        self.store(via).add_member(member, TIMEOUT).await.unwrap();
    }

    async fn until_voters(&self, count: u64) {
        let voters = |store: &Store| {
            let metrics = store.core().metrics();
            let membership = metrics.membership_config.membership();
            // The membership change is incomplete while the configuration is joint.
            (membership.get_joint_config().len() == 1).then(|| membership.voter_ids().count() as u64)
        };
        until("all members vote", || {
            self.stores
                .values()
                .all(|store| voters(store) == Some(count))
                .then_some(())
        })
        .await;
    }

    fn store(&self, id: NodeId) -> &Store {
        &self.stores[&id]
    }

    async fn leader(&self) -> NodeId {
        until("a leader is established", || {
            self.stores
                .iter()
                .find(|(_, store)| store.leadership().borrow().established)
                .map(|(id, _)| *id)
        })
        .await
    }

    async fn follower(&self) -> NodeId {
        let leader = self.leader().await;
        *self.stores.keys().find(|id| **id != leader).unwrap()
    }

    async fn close(&mut self, id: NodeId) {
        self.stores.remove(&id).unwrap().close().await;
    }

    async fn close_all(mut self) {
        while let Some((_, store)) = self.stores.pop_first() {
            store.close().await;
        }
    }

    /// Waits until all members have the same records.
    async fn until_equal(&self) {
        let dump = |store: &Store| {
            let view = store.view();
            view.range(b"", None)
                .map(|record| (record.key.clone(), record.value.clone(), record.revision))
                .collect::<Vec<_>>()
        };
        until("all members agree", || {
            let dumps: Vec<_> = self.stores.values().map(dump).collect();
            dumps.windows(2).all(|pair| pair[0] == pair[1]).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn one_member_writes_reads_and_watches() {
    let cluster = Cluster::start(1).await;
    let store = cluster.store(1);
    assert_eq!(store.view().revision(), 0);
    let mut watcher = store.watch(b"g/things/", 0).await.unwrap();
    let first = revision(store.txn(put("g/things/a", "1"), TIMEOUT).await.unwrap());
    assert_eq!(first, 1);
    assert_eq!(value(&store.view(), "g/things/a").as_deref(), Some("1"));
    let second = revision(store.txn(put("g/things/a", "2"), TIMEOUT).await.unwrap());
    let third = revision(store.txn(delete("g/things/a"), TIMEOUT).await.unwrap());
    let mut events: Vec<Arc<Event>> = Vec::new();
    while events.len() < 3 {
        events.extend(tokio::time::timeout(TIMEOUT, watcher.next()).await.unwrap().unwrap());
    }
    let seen: Vec<_> = events
        .iter()
        .map(|event| {
            (
                event.kind,
                event.revision,
                event.record.value.clone(),
                event.previous.as_ref().map(|record| record.revision),
            )
        })
        .collect();
    assert_eq!(
        seen,
        [
            (EventKind::Put, first, Bytes::from("1"), None),
            (EventKind::Put, second, Bytes::from("2"), Some(first)),
            (EventKind::Delete, third, Bytes::from("2"), Some(second)),
        ]
    );
    assert_eq!(store.linearizable_view(TIMEOUT).await.unwrap().revision(), third);
    // Deleting a missing key does not advance the revision.
    assert_eq!(revision(store.txn(delete("g/things/a"), TIMEOUT).await.unwrap()), third);
    // Progress also advances with changes to other prefixes.
    let other = revision(store.txn(put("g/others/x", ""), TIMEOUT).await.unwrap());
    assert_eq!(watcher.progress(), other);
    cluster.close_all().await;
}

#[tokio::test]
async fn batched_transactions_have_separate_outcomes_and_share_syncs() {
    let cluster = Cluster::start(1).await;
    let store = cluster.store(1).clone();
    let propose = |key: u32| {
        let txn = Txn {
            guards: vec![Guard::Absent {
                key: format!("k/{key}").into(),
            }],
            ..put(&format!("k/{key}"), "v")
        };
        store.txn_batched(txn, crate::Durability::Disk, TIMEOUT)
    };
    let syncs = store.core().syncs();
    let outcomes = futures::future::try_join_all((0..100).map(|number| propose(number / 2)))
        .await
        .unwrap();
    assert_eq!(
        outcomes
            .iter()
            .filter(|outcome| matches!(outcome, Committed::At(_)))
            .count(),
        50
    );
    assert_eq!(store.view().count(b"k/"), 50);
    assert!(store.core().syncs() - syncs < 50);
    cluster.close_all().await;
    assert_eq!(propose(99).await, Err(StoreError::Closed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_does_not_wait_for_clients_that_have_finished() {
    let cluster = Cluster::start(1).await;
    // The clients finish one after another, so the last one writes alone.
    let callers = (1..=16).map(|caller| {
        let store = cluster.store(1).clone();
        tokio::spawn(async move {
            for turn in 0..caller * 5 {
                store
                    .txn_batched(
                        put(&format!("k/{caller}/{turn}"), "v"),
                        crate::Durability::Memory,
                        TIMEOUT,
                    )
                    .await
                    .unwrap();
            }
        })
    });
    tokio::time::timeout(TIMEOUT * 3, futures::future::try_join_all(callers))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(cluster.store(1).view().count(b"k/"), 680);
    cluster.close_all().await;
}

#[tokio::test]
async fn guards_are_all_or_nothing() {
    let cluster = Cluster::start(1).await;
    let store = cluster.store(1);
    let at = revision(store.txn(put("a", "1"), TIMEOUT).await.unwrap());
    let key = |key: &str| Bytes::from(key.to_owned());
    let guarded = |guards: Vec<Guard>| Txn {
        guards,
        ops: [put("a", "2").ops, put("b", "2").ops].concat(),
        ..put("", "")
    };
    for (guards, refused) in [
        (vec![Guard::Absent { key: key("a") }], Some((0, Some(at)))),
        (vec![Guard::Present { key: key("b") }], Some((0, None))),
        (
            vec![
                Guard::Revision {
                    key: key("a"),
                    revision: at,
                },
                Guard::Revision {
                    key: key("a"),
                    revision: at + 1,
                },
            ],
            Some((1, Some(at))),
        ),
        (vec![Guard::Term(99)], Some((0, None))),
        (
            vec![
                Guard::Present { key: key("a") },
                Guard::Absent { key: key("b") },
                Guard::Revision {
                    key: key("a"),
                    revision: at,
                },
            ],
            None,
        ),
    ] {
        let before = store.view().revision();
        match (store.txn(guarded(guards), TIMEOUT).await.unwrap(), refused) {
            (Committed::Refused(refusal), Some((guard, actual))) => {
                assert_eq!(refusal, Refusal { guard, actual });
                assert_eq!(store.view().revision(), before);
                assert_eq!(value(&store.view(), "b"), None);
            }
            (Committed::At(revision), None) => assert_eq!(revision, before + 1),
            (outcome, expected) => panic!("{outcome:?} instead of {expected:?}"),
        }
    }
    assert_eq!(value(&store.view(), "b").as_deref(), Some("2"));
    cluster.close_all().await;
}

#[tokio::test]
async fn a_restart_keeps_everything() {
    let mut cluster = Cluster::start(1).await;
    let same = put("b", "1");
    let at = {
        let store = cluster.store(1);
        store.txn(put("a", "1"), TIMEOUT).await.unwrap();
        revision(store.txn(same.clone(), TIMEOUT).await.unwrap())
    };
    cluster.close(1).await;
    cluster.open(1).await;
    let store = cluster.store(1);
    assert_eq!(store.view().revision(), at);
    assert_eq!(value(&store.view(), "a").as_deref(), Some("1"));
    cluster.leader().await;
    // The deduplication window survives the restart too.
    assert_eq!(revision(store.txn(same, TIMEOUT).await.unwrap()), at);
    // A new term starts after a revision gap.
    assert_eq!(
        revision(store.txn(put("c", "1"), TIMEOUT).await.unwrap()),
        at + crate::state::revision_gaps::GAP + 1
    );
    // The history survives the restart too.
    let mut watcher = store.watch(b"", 0).await.unwrap();
    let events = tokio::time::timeout(TIMEOUT, watcher.next()).await.unwrap().unwrap();
    assert_eq!(
        events.iter().map(|event| event.record.key.clone()).collect::<Vec<_>>(),
        ["a", "b", "c"]
    );
    cluster.close_all().await;
}

/// Copies a directory as a power failure would leave it now, except that the copy includes data the kernel has not
/// written back yet.
fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test]
async fn a_crash_loses_nothing_acknowledged() {
    let cluster = Cluster::start(1).await;
    let store = cluster.store(1);
    for number in 0..100 {
        store.txn(put(&format!("k/{number}"), "1"), TIMEOUT).await.unwrap();
    }
    // The copy contains nothing that exists only in this process's memory.
    let crashed = cluster.dir.path().join("crashed");
    copy(&cluster.dir.path().join("1"), &crashed);
    let mut config = StoreConfig::new(1, &crashed);
    config.cluster_id = "test".into();
    let reopened = Store::open(config).await.unwrap();
    let view = reopened.linearizable_view(TIMEOUT).await.unwrap();
    assert_eq!(
        (
            view.count(b"k/"),
            view.range(b"", None).map(|record| record.revision).max()
        ),
        (100, Some(100))
    );
    reopened.close().await;
    cluster.close_all().await;
}

#[tokio::test]
async fn a_full_disk_refuses_writes_and_recovers() {
    let dir = TempDir::with_prefix("tritest").unwrap();
    let mount = |arguments: &[&str]| {
        let status = std::process::Command::new(arguments[0])
            .args(&arguments[1..])
            .arg(dir.path())
            .status()
            .unwrap();
        assert!(status.success(), "{arguments:?} needs root");
    };
    mount(&["mount", "-t", "tmpfs", "-o", "size=160m", "tritest"]);
    let filled = dir.path().join("ballast");
    let result = tokio::spawn({
        let path = dir.path().join("store");
        let filled = filled.clone();
        async move {
            let store = Store::open(StoreConfig::new(1, path)).await.unwrap();
            store.initialize().await.unwrap();
            store.txn(put("a", "1"), TIMEOUT).await.unwrap();
            std::fs::write(&filled, vec![1_u8; 120 << 20]).unwrap();
            let refused = loop {
                match store.txn(put("b", "1"), TIMEOUT).await {
                    Ok(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                    Err(error) => break error,
                }
            };
            assert!(
                matches!(&refused, StoreError::ReadOnly(reason) if reason.contains("free up disk space")),
                "{refused:?}"
            );
            let unready = store.ready(TIMEOUT).await;
            assert!(
                matches!(&unready, Err(StoreError::ReadOnly(reason)) if reason.contains("free up disk space")),
                "{unready:?}"
            );
            // Reads still work.
            assert_eq!(
                value(&store.linearizable_view(TIMEOUT).await.unwrap(), "a").as_deref(),
                Some("1")
            );
            std::fs::remove_file(&filled).unwrap();
            while store.txn(put("c", "1"), TIMEOUT).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            // Fill the disk completely before the next free-space check: Raft stops on this member, but the process
            // keeps running.
            let mut ballast = std::fs::File::create(&filled).unwrap();
            let block = vec![1_u8; 1 << 16];
            while std::io::Write::write_all(&mut ballast, &block).is_ok() {}
            // An open file would keep its disk space after it is deleted.
            drop(ballast);
            let refused = loop {
                match store.txn(put("d", &"x".repeat(1 << 20)), TIMEOUT).await {
                    // A write that was in flight may have reached the disk.
                    Ok(_) | Err(StoreError::OutcomeUnknown) => {}
                    Err(error) => break error,
                }
            };
            assert!(matches!(refused, StoreError::ReadOnly(_)), "{refused:?}");
            assert_eq!(value(&store.view(), "a").as_deref(), Some("1"));
            // Restarting the process would help only once there is free space.
            let mut stopped = std::pin::pin!(store.stopped());
            assert!(futures::poll!(&mut stopped).is_pending());
            std::fs::remove_file(&filled).unwrap();
            assert!(!stopped.await.is_empty());
            store.close().await;
        }
    });
    let result = tokio::time::timeout(TIMEOUT, result).await;
    mount(&["umount", "-l"]);
    result.unwrap().unwrap();
}

#[tokio::test]
async fn opening_a_store_twice_fails_with_the_path() {
    let cluster = Cluster::start(1).await;
    let config = StoreConfig::new(1, cluster.dir.path().join("1"));
    let error = Store::open(config).await.err().unwrap();
    assert!(error.path.ends_with("1/log"), "{error}");
    assert!(error.reason.contains("another process is using it"), "{error}");
    cluster.close_all().await;
}

#[tokio::test]
async fn a_directory_of_another_member_or_cluster_is_refused() {
    let mut cluster = Cluster::start(1).await;
    cluster.close(1).await;
    for (node_id, cluster_id) in [(2, "test"), (1, "another")] {
        let mut config = StoreConfig::new(node_id, cluster.dir.path().join("1"));
        config.cluster_id = cluster_id.into();
        let error = Store::open(config).await.err().unwrap();
        assert!(error.path.ends_with("1/log"), "{error}");
        assert!(
            error.reason.contains("belongs to member 1 of cluster \"test\""),
            "{error}"
        );
    }
    cluster.open(1).await;
    cluster.leader().await;
    cluster.close_all().await;
}

/// Corrupts the start of every file with the extension `wanted_extension` under `dir`, and returns the number of files.
fn damage_files(dir: &std::path::Path, wanted_extension: &str) -> usize {
    let mut damaged = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            damaged += damage_files(&path, wanted_extension);
        } else if path.extension().is_some_and(|extension| extension == wanted_extension) {
            let mut bytes = std::fs::read(&path).unwrap();
            // Corrupt enough bytes to hit the first block, whatever its length.
            bytes.iter_mut().take(200).for_each(|byte| *byte ^= 0xff);
            std::fs::write(&path, bytes).unwrap();
            damaged += 1;
        }
    }
    damaged
}

#[tokio::test]
async fn a_corrupt_state_is_rebuilt_from_a_complete_log_or_rejected() {
    // Large values are in blob files.
    let cases = [
        (10_000, true, "sst", 100),
        (20, false, "sst", 100),
        (10_000, true, "blob", 5_000),
        (20, false, "blob", 5_000),
    ];
    for (snapshot_after_entries, rebuilt, extension, value_bytes) in cases {
        let mut cluster = Cluster::start(1).await;
        cluster.close(1).await;
        let config = |cluster: &Cluster| {
            let mut config = StoreConfig::new(1, cluster.dir.path().join("1"));
            (config.cluster_id, config.snapshot_after_entries) = ("test".into(), snapshot_after_entries);
            config
        };
        let store = Store::open(config(&cluster)).await.unwrap();
        for number in 0..200 {
            store
                .txn(put(&format!("k/{number:03}"), &"v".repeat(value_bytes)), TIMEOUT)
                .await
                .unwrap();
        }
        if !rebuilt {
            until("the log is purged", || (store.status().purged > 0).then_some(())).await;
        }
        let last = store.view().revision();
        store.close().await;
        assert!(damage_files(&cluster.dir.path().join("1/state"), extension) > 0);
        match Store::open(config(&cluster)).await {
            Ok(store) => {
                assert!(rebuilt, "damage was not noticed");
                let view = store.linearizable_view(TIMEOUT).await.unwrap();
                assert_eq!(
                    (
                        view.count(b"k/"),
                        view.range(b"", None).map(|record| record.revision).max()
                    ),
                    (200, Some(last))
                );
                store.close().await;
            }
            Err(error) => {
                assert!(!rebuilt, "{error}");
                assert!(
                    error.reason.contains("damaged") && error.reason.contains("remove this member"),
                    "{error}"
                );
            }
        }
    }
}

#[tokio::test]
async fn every_member_writes_and_reads_its_own_and_others_writes() {
    let cluster = Cluster::start(3).await;
    for round in 0..5 {
        for id in 1..=3 {
            let key = format!("k/{id}");
            revision(
                cluster
                    .store(id)
                    .txn(put(&key, &round.to_string()), TIMEOUT)
                    .await
                    .unwrap(),
            );
            // read your own write, locally
            assert_eq!(value(&cluster.store(id).view(), &key), Some(round.to_string()));
            for reader in 1..=3 {
                let view = cluster.store(reader).linearizable_view(TIMEOUT).await.unwrap();
                assert_eq!(
                    value(&view, &key),
                    Some(round.to_string()),
                    "member {reader} reads what member {id} wrote"
                );
            }
        }
    }
    let status = cluster.store(1).status();
    assert_eq!(status.members.len(), 3);
    assert!(status.members.iter().all(|member| member.role == MemberRole::Voter));
    cluster.until_equal().await;
    cluster.close_all().await;
}

#[tokio::test]
async fn writes_continue_after_the_leader_stops_and_it_catches_up_on_restart() {
    let mut cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    cluster.store(old).txn(put("before", "1"), TIMEOUT).await.unwrap();
    cluster.close(old).await;
    let survivor = *cluster.stores.keys().next().unwrap();
    for number in 0..20 {
        cluster
            .store(survivor)
            .txn(put(&format!("n/{number}"), "1"), TIMEOUT)
            .await
            .unwrap();
    }
    let view = cluster.store(survivor).linearizable_view(TIMEOUT).await.unwrap();
    assert_eq!(value(&view, "before").as_deref(), Some("1"));
    assert_eq!(view.count(b"n/"), 20);
    cluster.open(old).await;
    cluster.until_equal().await;
    assert_eq!(cluster.store(old).view().count(b"n/"), 20);
    cluster.close_all().await;
}

#[tokio::test]
async fn a_lagging_member_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::start_with(3, |config| config.snapshot_after_entries = 20).await;
    let lagging = cluster.follower().await;
    cluster.store(lagging).txn(put("first", "1"), TIMEOUT).await.unwrap();
    let mut watcher_start = 0;
    cluster.close(lagging).await;
    let writer = *cluster.stores.keys().next().unwrap();
    for number in 0..200 {
        let at = revision(
            cluster
                .store(writer)
                .txn(put(&format!("n/{:03}", number % 50), &number.to_string()), TIMEOUT)
                .await
                .unwrap(),
        );
        if number == 100 {
            watcher_start = at;
        }
    }
    let applied = cluster.store(writer).status().applied;
    until("the log is purged beyond what the absent member has", || {
        cluster
            .stores
            .values()
            .all(|store| store.status().purged > 50)
            .then_some(())
    })
    .await;
    cluster.open(lagging).await;
    until("the snapshot and the rest arrive", || {
        (cluster.store(lagging).status().applied >= applied).then_some(())
    })
    .await;
    cluster.until_equal().await;
    // The snapshot includes the history: a watch resumes from a revision that this member never applied itself.
    let mut watcher = cluster.store(lagging).watch(b"n/", watcher_start).await.unwrap();
    let mut revisions = Vec::new();
    while revisions.last() != Some(&(watcher_start + 99)) {
        let events = tokio::time::timeout(TIMEOUT, watcher.next()).await.unwrap().unwrap();
        revisions.extend(events.iter().map(|event| event.revision));
    }
    assert_eq!(revisions, (watcher_start + 1..=watcher_start + 99).collect::<Vec<_>>());
    // and it works after a restart from the installed snapshot
    cluster.close(lagging).await;
    cluster.open(lagging).await;
    cluster.until_equal().await;
    cluster.store(lagging).txn(put("last", "1"), TIMEOUT).await.unwrap();
    cluster.close_all().await;
}

#[tokio::test]
async fn a_retry_is_applied_once_wherever_it_is_sent() {
    let mut cluster = Cluster::start(3).await;
    let txn = put("a", "1");
    let first = cluster.store(1).txn(txn.clone(), TIMEOUT).await.unwrap();
    for id in 1..=3 {
        assert_eq!(cluster.store(id).txn(txn.clone(), TIMEOUT).await.unwrap(), first);
    }
    // A guard failure is remembered too: the retry gets the same outcome although the state has changed.
    let refused = Txn {
        guards: vec![Guard::Absent { key: Bytes::from("a") }],
        ..put("b", "1")
    };
    let response = cluster.store(2).txn(refused.clone(), TIMEOUT).await.unwrap();
    assert!(matches!(response, Committed::Refused(_)));
    cluster.store(2).txn(delete("a"), TIMEOUT).await.unwrap();
    assert_eq!(cluster.store(3).txn(refused, TIMEOUT).await.unwrap(), response);
    // A new leader deduplicates too.
    let leader = cluster.leader().await;
    cluster.close(leader).await;
    let survivor = *cluster.stores.keys().next().unwrap();
    assert_eq!(cluster.store(survivor).txn(txn, TIMEOUT).await.unwrap(), first);
    cluster.close_all().await;
}

#[tokio::test]
async fn leadership_moves_and_the_old_term_is_fenced() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let old_term = cluster.store(old).leadership().borrow().term;
    let fenced = |key: &str| Txn {
        guards: vec![Guard::Term(old_term)],
        ..put(key, "1")
    };
    revision(cluster.store(old).txn(fenced("in term"), TIMEOUT).await.unwrap());
    let successor = cluster.follower().await;
    // Send the request to a member that is neither the leader nor the successor.
    let bystander = *cluster
        .stores
        .keys()
        .find(|id| **id != old && **id != successor)
        .unwrap();
    cluster
        .store(bystander)
        .transfer_leadership(Some(successor))
        .await
        .unwrap();
    until("the successor is established", || {
        cluster.store(successor).leadership().borrow().established.then_some(())
    })
    .await;
    // the deposed leader's late write, under a new id
    let late = cluster.store(old).txn(fenced("late"), TIMEOUT).await.unwrap();
    assert_eq!(late, Committed::Refused(Refusal { guard: 0, actual: None }));
    assert_eq!(value(&cluster.store(old).view(), "late"), None);
    until("the old leader has stepped down", || {
        (!cluster.store(old).leadership().borrow().established).then_some(())
    })
    .await;
    cluster.close_all().await;
}

#[tokio::test]
async fn only_a_leader_returns_a_leader_view_and_a_term_guard_validates_it() {
    let cluster = Cluster::start(3).await;
    let (old, follower) = (cluster.leader().await, cluster.follower().await);
    assert!(cluster.store(follower).leader_view(TIMEOUT).await.is_none());
    let mut term = 0;
    for round in 0..50 {
        // acknowledged by a follower, which may have applied it before the leader
        let written = revision(
            cluster
                .store(follower)
                .txn(put("a", &round.to_string()), TIMEOUT)
                .await
                .unwrap(),
        );
        let (presumed, view) = cluster.store(old).leader_view(TIMEOUT).await.unwrap();
        assert_eq!(view.revision(), written);
        term = presumed;
    }
    cluster.store(old).transfer_leadership(Some(follower)).await.unwrap();
    let stale = cluster
        .store(old)
        .txn(
            Txn {
                guards: vec![Guard::Term(term)],
                ..put("a", "stale")
            },
            TIMEOUT,
        )
        .await
        .unwrap();
    assert!(matches!(stale, Committed::Refused(_)), "{stale:?}");
    cluster.close_all().await;
}

#[tokio::test]
async fn members_are_added_and_removed() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    // Remove the leader through a follower.
    let other = cluster.follower().await;
    cluster.store(other).remove_member(leader, TIMEOUT).await.unwrap();
    cluster.close(leader).await;
    cluster.until_voters(2).await;
    // In a group of two, the only live member cannot be removed, which would leave just the dead one.
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.close(follower).await;
    let refused = cluster
        .store(leader)
        .remove_member(leader, Duration::from_secs(5))
        .await
        .unwrap_err();
    // The error depends on whether the leader notices the lost quorum before it proposes the change.
    assert!(
        matches!(refused, StoreError::Unavailable(_) | StoreError::OutcomeUnknown),
        "{refused:?}"
    );
    cluster.open(follower).await;
    assert_eq!(cluster.store(leader).status().members.len(), 2);
    // The leader may only now notice that the follower was unreachable. It rejects writes immediately until the
    // follower responds again.
    let written = async {
        while let Err(error) = cluster.store(leader).txn(put("a", "1"), TIMEOUT).await {
            assert!(
                matches!(error, StoreError::Unavailable(_) | StoreError::OutcomeUnknown),
                "{error:?}"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, written)
        .await
        .expect("the group has a quorum again");
    // a new member under a new id, with its addresses changed afterwards
    cluster.open(7).await;
    cluster.join(follower, 7).await;
    cluster.until_voters(3).await;
    let moved = Member {
        id: 7,
        peer_address: cluster.store(7).peer_address().to_string(),
        api_address: "elsewhere".into(),
        role: MemberRole::Voter,
    };
    cluster
        .store(follower)
        .add_member(moved.clone(), TIMEOUT)
        .await
        .unwrap();
    until("all members have the new address", || {
        cluster
            .stores
            .values()
            .all(|store| store.status().members.contains(&moved))
            .then_some(())
    })
    .await;
    cluster.until_equal().await;
    cluster.close_all().await;
}

#[tokio::test]
async fn the_past_can_be_read_until_it_is_compacted() {
    let cluster = Cluster::start_with(1, |config| config.history_retention = Duration::from_secs(3600)).await;
    let store = cluster.store(1);
    // the state after every revision
    let mut states: Vec<BTreeMap<String, String>> = vec![BTreeMap::new()];
    for number in 0..60 {
        let mut state = states.last().unwrap().clone();
        let key = format!("k/{}", number % 6);
        if number % 4 == 3 && state.contains_key(&key) {
            state.remove(&key);
            store.txn(delete(&key), TIMEOUT).await.unwrap();
        } else {
            state.insert(key.clone(), number.to_string());
            store.txn(put(&key, &number.to_string()), TIMEOUT).await.unwrap();
        }
        states.push(state);
    }
    let check = |records: Vec<Arc<Record>>, at: usize| {
        let found: BTreeMap<String, String> = records
            .iter()
            .map(|record| {
                (
                    String::from_utf8(record.key.to_vec()).unwrap(),
                    String::from_utf8(record.value.to_vec()).unwrap(),
                )
            })
            .collect();
        assert_eq!(found, states[at], "at revision {at}");
    };
    for at in 0..states.len() {
        check(store.range_at(b"k/", at as u64).await.unwrap(), at);
    }
    let beyond = store.range_at(b"", 1000).await.unwrap_err();
    assert_eq!(
        beyond,
        StoreError::TooLarge {
            asked: 1000,
            current: 60
        }
    );
    // Compact in two steps, because the entries left by the first step affect the second.
    for upto in [25_u64, 47] {
        let command = records::encode(&Command::Compact { upto });
        store
            .core()
            .raft()
            .client_write(crate::raft_types::Payload(command.into()))
            .await
            .unwrap();
        assert_eq!(
            store.range_at(b"", upto - 1).await.unwrap_err(),
            StoreError::Compacted {
                asked: upto - 1,
                oldest: upto
            }
        );
        assert_eq!(
            store.watch(b"", upto - 1).await.err().unwrap(),
            WatchError::Compacted {
                asked: upto - 1,
                oldest: upto
            }
        );
        for at in usize::try_from(upto).unwrap()..states.len() {
            check(store.range_at(b"k/", at as u64).await.unwrap(), at);
        }
    }
    // A version that was current when its revision was compacted is still readable as history after the key changes.
    let at = store.view().revision();
    for number in 0..6 {
        store.txn(put(&format!("k/{number}"), "new"), TIMEOUT).await.unwrap();
    }
    check(store.range_at(b"k/", at).await.unwrap(), usize::try_from(at).unwrap());
    let mut watcher = store.watch(b"k/", at).await.unwrap();
    let events = tokio::time::timeout(TIMEOUT, watcher.next()).await.unwrap().unwrap();
    for event in events {
        let key = String::from_utf8(event.record.key.to_vec()).unwrap();
        let before = event
            .previous
            .as_ref()
            .map(|record| String::from_utf8(record.value.to_vec()).unwrap());
        assert_eq!(before.as_ref(), states.last().unwrap().get(&key));
    }
    cluster.close_all().await;
}

#[tokio::test]
async fn old_history_is_compacted_automatically() {
    let cluster = Cluster::start_with(1, |config| config.history_retention = Duration::from_millis(200)).await;
    let store = cluster.store(1);
    let at = revision(store.txn(put("a", "1"), TIMEOUT).await.unwrap());
    until("the history is compacted", || {
        (store.core().shared.compacted() >= at).then_some(())
    })
    .await;
    assert_eq!(
        store.watch(b"", 0).await.err().unwrap(),
        WatchError::Compacted { asked: 0, oldest: at }
    );
    assert_eq!(value(&store.view(), "a").as_deref(), Some("1"));
    cluster.close_all().await;
}

#[tokio::test]
async fn history_is_limited_in_size_and_keeps_the_newest_changes() {
    const MAX: u64 = 64 << 10;
    let cluster = Cluster::start_with(1, |config| {
        (config.history_bytes_max, config.history_retention) = (MAX, Duration::from_secs(2));
    })
    .await;
    let store = cluster.store(1);
    // A retention of two seconds makes the checks frequent. The changes have future timestamps, so none of them
    // expires.
    let future_unix_ms = clock::now_unix_ms() + 3_600_000;
    let mut last = 0;
    for number in 0..60 {
        let command = Command::new(
            put(&format!("k/{}", number % 7), &"x".repeat(4 << 10)),
            Durability::Disk,
            0,
            future_unix_ms,
        );
        let applied = store
            .core()
            .propose(records::encode(&command).into(), 0, clock::deadline(TIMEOUT))
            .await
            .unwrap();
        last = revision(applied);
    }
    assert!(store.core().shared.history_bytes() > 0);
    until("the history is small enough", || {
        (store.core().shared.history_bytes() <= MAX).then_some(())
    })
    .await;
    let oldest = store.core().shared.compacted();
    assert_eq!(
        store.watch(b"", oldest - 1).await.err().unwrap(),
        WatchError::Compacted {
            asked: oldest - 1,
            oldest
        }
    );
    // No more is compacted than necessary: about a dozen of the newest changes remain.
    assert!((last - 16..last - 10).contains(&oldest), "{oldest} of {last}");
    let mut watcher = store.watch(b"", oldest).await.unwrap();
    let first = tokio::time::timeout(TIMEOUT, watcher.next()).await.unwrap().unwrap()[0].revision;
    assert_eq!(first, oldest + 1);
    // The size counter matches the stored history.
    let counted = store.core().shared.history_bytes();
    let heads = store
        .core()
        .shared
        .db()
        .unwrap()
        .compacted_history(oldest, u64::MAX)
        .unwrap()
        .changes;
    assert_eq!(heads.iter().map(|head| head.size_bytes).sum::<u64>(), counted);
    cluster.close_all().await;
}

#[tokio::test]
async fn an_idle_group_syncs_nothing() {
    let cluster = Cluster::start(3).await;
    cluster.store(1).txn(put("a", "1"), TIMEOUT).await.unwrap();
    cluster.until_equal().await;
    // A committed entry may not have reached every member's disk yet.
    let leader = cluster.leader().await;
    until("all members have synced all entries", || {
        let status = cluster.store(leader).status();
        // The leader's own sync may finish last.
        (status.matched.len() == 3 && status.matched.values().all(|matched| *matched == status.last_log)).then_some(())
    })
    .await;
    let syncs = || {
        cluster
            .stores
            .values()
            .map(|store| store.status().log_syncs)
            .collect::<Vec<_>>()
    };
    let terms = || {
        cluster
            .stores
            .values()
            .map(|store| store.status().term)
            .collect::<Vec<_>>()
    };
    let before = (syncs(), terms());
    // thirty heartbeats
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!((syncs(), terms()), before);
    cluster.close_all().await;
}

#[tokio::test]
async fn without_a_quorum_reads_and_writes_fail() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    for id in 1..=3 {
        if id != follower {
            cluster.close(id).await;
        }
    }
    let store = cluster.store(follower);
    let error = store.txn(put("a", "1"), Duration::from_secs(1)).await.unwrap_err();
    assert!(
        matches!(error, StoreError::Unavailable(_) | StoreError::OutcomeUnknown),
        "{error:?}"
    );
    // Once the loss is detected, every request fails immediately with the missing members, whatever its timeout.
    until("the member detects the loss of quorum", || store.status().no_quorum).await;
    for id in 1..=3 {
        let expected = format!("member {id} (127.0.0.1:");
        let start = clock::now();
        let error = store.txn(put("a", "1"), TIMEOUT).await.unwrap_err();
        assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
        assert!(
            matches!(&error, StoreError::Unavailable(reason) if reason.contains(&expected) == (id != follower)),
            "{error:?}"
        );
        let error = store.linearizable_view(TIMEOUT).await.err().unwrap();
        assert!(
            matches!(&error, StoreError::Unavailable(reason) if reason.contains("1 of 3 voters")),
            "{error:?}"
        );
    }
    assert!(matches!(store.ready(TIMEOUT).await, Err(StoreError::Unavailable(_))));
    // one more makes a quorum
    let other = (1..=3).find(|id| *id != follower).unwrap();
    cluster.open(other).await;
    until("the member detects that the quorum is back", || {
        cluster.store(follower).status().no_quorum.is_none().then_some(())
    })
    .await;
    cluster.store(follower).ready(TIMEOUT).await.unwrap();
    revision(cluster.store(follower).txn(put("a", "1"), TIMEOUT).await.unwrap());
    cluster.close_all().await;
}

#[tokio::test]
async fn a_member_accepts_writes_as_soon_as_it_knows_a_new_leader() {
    let mut cluster = Cluster::start(3).await;
    let (leader, survivor) = (cluster.leader().await, cluster.follower().await);
    // Stop the leader last, so that no quorum is left to elect another.
    let other = (1..=3).find(|id| ![leader, survivor].contains(id)).unwrap();
    cluster.close(other).await;
    cluster.close(leader).await;
    until("the member detects the loss of quorum", || {
        cluster.store(survivor).status().no_quorum
    })
    .await;
    cluster.open(other).await;
    let store = cluster.store(survivor);
    let before = store.status().term;
    store.campaign().await.unwrap();
    let known = || {
        // Borrow only once: a concurrent writer would wait for the first borrow and block a second one.
        let known = *store.leadership().borrow();
        known.leader.filter(|_| known.term > before)
    };
    until("it knows a new leader", known).await;
    // The earlier loss of quorum does not fail the write.
    revision(store.txn(put("a", "1"), TIMEOUT).await.unwrap());
    cluster.close_all().await;
}

#[test]
fn a_leader_is_new_if_the_term_changed_or_none_was_known() {
    let at = |term, leader| Leadership {
        term,
        leader,
        established: false,
    };
    let check = |earlier, now: Leadership, expected| assert_eq!(now.has_new_leader_since(&earlier), expected);
    check(at(3, Some(1)), at(3, Some(1)), false);
    check(at(3, Some(1)), at(4, None), false);
    check(at(4, None), at(4, Some(2)), true);
    check(at(3, Some(1)), at(4, Some(1)), true);
}

#[tokio::test]
async fn a_leader_without_followers_fails_fast() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for id in 1..=3 {
        if id != leader {
            cluster.close(id).await;
        }
    }
    let store = cluster.store(leader);
    // The member was still the leader when this write arrived, so its outcome may be unknown.
    let start = clock::now();
    let error = store.txn(put("a", "1"), TIMEOUT).await.unwrap_err();
    assert!(
        matches!(error, StoreError::Unavailable(_) | StoreError::OutcomeUnknown),
        "{error:?}"
    );
    let error = store.txn(put("b", "1"), TIMEOUT).await.unwrap_err();
    assert!(
        matches!(&error, StoreError::Unavailable(reason) if reason.contains("missing: member")),
        "{error:?}"
    );
    assert!(start.elapsed() < Duration::from_secs(20), "{:?}", start.elapsed());
    cluster.close_all().await;
}

#[tokio::test]
async fn a_new_leader_does_not_treat_uncontacted_members_as_dead() {
    let cluster = Cluster::start(3).await;
    let voters = [1, 2, 3].into();
    for _ in 0..5 {
        let old = cluster.leader().await;
        let successor = cluster.follower().await;
        cluster.store(old).transfer_leadership(Some(successor)).await.unwrap();
        cluster
            .store(successor)
            .core()
            .keeps_quorum_without(&voters, old)
            .await
            .unwrap();
        until("the successor is established", || {
            cluster.store(successor).leadership().borrow().established.then_some(())
        })
        .await;
    }
    cluster.close_all().await;
}

#[tokio::test]
async fn a_closed_store_returns_closed_and_ends_watches() {
    let mut cluster = Cluster::start(1).await;
    let store = cluster.store(1).clone();
    let mut watcher = store.watch(b"", 0).await.unwrap();
    let waiting = tokio::spawn(async move { watcher.next().await });
    cluster.close(1).await;
    assert_eq!(
        tokio::time::timeout(TIMEOUT, waiting).await.unwrap().unwrap().err(),
        Some(WatchError::Closed)
    );
    assert_eq!(store.txn(put("a", "1"), TIMEOUT).await, Err(StoreError::Closed));
    assert_eq!(store.linearizable_view(TIMEOUT).await.err(), Some(StoreError::Closed));
    assert_eq!(store.watch(b"", 0).await.err(), Some(WatchError::Closed));
}

#[tokio::test]
async fn a_transaction_that_is_too_large_is_refused() {
    let cluster = Cluster::start(1).await;
    let error = cluster
        .store(1)
        .txn(put("a", &"x".repeat(TXN_BYTES_MAX)), TIMEOUT)
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            StoreError::RequestTooLarge {
                limit_bytes: TXN_BYTES_MAX,
                ..
            }
        ),
        "{error:?}"
    );
    cluster.close_all().await;
}

#[test]
fn the_store_works_from_a_runtime_without_timers() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let dir = TempDir::new().unwrap();
        let store = Store::open(StoreConfig::new(1, dir.path())).await.unwrap();
        store.initialize().await.unwrap();
        revision(store.txn(put("a", "1"), TIMEOUT).await.unwrap());
        assert_eq!(
            value(&store.linearizable_view(TIMEOUT).await.unwrap(), "a").as_deref(),
            Some("1")
        );
        assert!(matches!(
            store.view_at_least(99, Duration::from_millis(50)).await,
            Err(StoreError::TooLarge { asked: 99, current: 1 })
        ));
        store.close().await;
    });
}
