//! Tests writes, restarts and damaged files with a single member.

use super::*;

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
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_full_disk_refuses_writes_and_recovers_as_root() {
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
                // On a busy machine, that check may have run already, and would keep the writes from the disk.
                store.core().disk_full.lock().take();
                let is_running = store.core().metrics().running_state.is_ok();
                match store.txn(put("d", &"x".repeat(1 << 20)), TIMEOUT).await {
                    // A write that was in flight may have reached the disk.
                    Ok(_) | Err(StoreError::OutcomeUnknown) => {}
                    Err(StoreError::ReadOnly(_)) if is_running => tokio::task::yield_now().await,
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
