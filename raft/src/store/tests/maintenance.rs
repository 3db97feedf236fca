//! Tests of background maintenance: the log stays small, and ticks pause when they are not needed.

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;

use super::*;
use crate::events::Event as Happened;
use crate::experiment::FaultKind;

/// The size of a value that dwarfs the metadata written with it.
const LARGE_BYTES: usize = 16 << 10;

#[tokio::test]
async fn the_retained_log_is_bounded_in_bytes() {
    // The limit on the number of entries alone would retain the whole log.
    let cluster = Cluster::start_with(1, |config| config.log_bytes_max = 1 << 20).await;
    let store = cluster.store(1);
    let value = "v".repeat(LARGE_BYTES);
    for number in 0..400 {
        store
            .txn(put(&format!("n/{:02}", number % 4), &value), TIMEOUT)
            .await
            .unwrap();
    }
    let kept_bytes = || {
        let status = store.status();
        (status.last_log - status.purged) * LARGE_BYTES as u64
    };
    // The log retains the entries after the last snapshot, plus some for lagging members.
    until("the log is purged", || (kept_bytes() < 2 << 20).then_some(())).await;
    assert!(kept_bytes() > 128 << 10, "nothing is left for members that lag");
    cluster.close_all().await;
}

#[tokio::test]
async fn another_snapshot_follows_if_the_log_exceeds_its_limit_during_a_snapshot() {
    let cluster = Cluster::start_with(1, |config| config.log_bytes_max = 1 << 20).await;
    let store = cluster.store(1);
    let value = "v".repeat(LARGE_BYTES);
    let mut writes = tokio::task::JoinSet::new();
    // far more than the limit at once, and nothing afterwards
    for number in 0..800 {
        let (store, write) = (store.clone(), put(&format!("n/{:02}", number % 4), &value));
        writes.spawn(async move { store.txn(write, TIMEOUT).await });
    }
    writes
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()
        .unwrap();
    until("the log is purged", || {
        let status = store.status();
        ((status.last_log - status.purged) * (LARGE_BYTES as u64) < 2 << 20).then_some(())
    })
    .await;
    cluster.close_all().await;
}

/// On a busy host, the followers can be silent for so long that the leader gives up a write.
async fn write_with_retries(store: &Store, txn: Txn) -> Revision {
    let deadline = clock::deadline(TIMEOUT);
    loop {
        match store.txn(txn.clone(), TIMEOUT).await {
            Ok(committed) => return revision(committed),
            Err(error) => assert!(clock::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn compactions_are_proposed_while_earlier_ones_are_uncommitted() {
    const BATCHES: u64 = 30;
    const HISTORY_BYTES: usize = 900 << 10;
    let cluster = Cluster::start_with(3, |config| {
        // Delayed responses must not cause an election.
        (config.election_min, config.election_max) = (TIMEOUT * 10, TIMEOUT * 20);
        config.history_bytes_max = HISTORY_BYTES as u64;
    })
    .await;
    let leader = cluster.leader().await;
    let store = cluster.store(leader);

    let mut last = 0;
    for batch in 0..BATCHES {
        let ops = (0..100).flat_map(|number| put(&format!("n/{batch}/{number}"), "v").ops);
        let txn = Txn {
            ops: ops.collect(),
            ..put("", "")
        };
        last = write_with_retries(store, txn).await;
    }
    assert!(store.core().shared.compacted() <= last - BATCHES);

    // A round trip takes longer than proposing three compactions, but stays below the timeouts between members.
    let slow = Fault {
        delay_ms: Some(200),
        ..Fault::new(FaultKind::Delay, TIMEOUT)
    };
    store.begin_fault(slow, "a test").await.unwrap();

    // This write makes all the others due at once, however long they took.
    let large = put("large", &"x".repeat(HISTORY_BYTES));
    write_with_retries(store, large).await;
    until("three compactions are in flight at once", || {
        let status = store.status();
        let committed = status
            .matched
            .iter()
            .filter(|(id, _)| **id != leader)
            .map(|(_, matched)| *matched)
            .max()?;
        (status.last_log >= committed + 3).then_some(())
    })
    .await;
    store.end_faults("a test");
    until("the whole history is compacted", || {
        (store.core().shared.compacted() >= last).then_some(())
    })
    .await;
    cluster.close_all().await;
}

#[tokio::test]
async fn election_timers_pause_while_the_leader_is_reachable_and_resume_without_it() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let may_elect = |store: &Store| store.core().raft().runtime_config().is_elect_enabled();
    let ticking = |cluster: &Cluster| cluster.stores.values().filter(|store| may_elect(store)).count();
    until("only the leader has its election timer enabled", || {
        (ticking(&cluster) == 1 && may_elect(cluster.store(leader))).then_some(())
    })
    .await;
    let term = cluster.store(leader).status().term;
    // Sleep for longer than any election timeout: the absence of an event cannot be awaited.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.store(leader).status().term, term);
    // A member that has no leader and no reachable peer runs its timers.
    for id in [1, 2, 3].into_iter().filter(|id| *id != leader).take(2) {
        cluster.close(id).await;
    }
    let (id, _) = cluster
        .stores
        .iter()
        .next()
        .map(|(id, store)| (*id, store.clone()))
        .unwrap();
    assert_eq!(id, leader);
    cluster.close(leader).await;
    cluster.open(leader).await;
    until("the election timer is enabled", || {
        may_elect(cluster.store(leader)).then_some(())
    })
    .await;
    cluster.close_all().await;
}

/// Waits until a follower has received several consecutive heartbeats at intervals within `wanted`.
async fn until_heartbeat_interval(store: &Store, what: &str, wanted: std::ops::Range<Duration>) {
    let (mut last_contact, mut in_a_row) = (*store.core().last_leader_contact.lock(), 0);
    until(what, || {
        let now = *store.core().last_leader_contact.lock();
        if now != last_contact {
            in_a_row = if wanted.contains(&now.saturating_duration_since(last_contact)) {
                in_a_row + 1
            } else {
                0
            };
            last_contact = now;
        }
        (in_a_row >= 4).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_idle_leader_sends_fewer_heartbeats_and_its_failure_is_still_detected() {
    let cluster = Cluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (normal_interval, idle_interval) = (
        Duration::from_millis(50)..Duration::from_millis(200),
        Duration::from_millis(200)..TIMEOUT,
    );
    until_heartbeat_interval(
        cluster.store(follower),
        "heartbeats arrive at the idle interval",
        idle_interval.clone(),
    )
    .await;
    let writing = async {
        loop {
            cluster.store(leader).txn(put("k", "v"), TIMEOUT).await.unwrap();
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
    };
    tokio::select! {
        () = until_heartbeat_interval(cluster.store(follower), "heartbeats arrive at the normal interval", normal_interval) => {}
        () = writing => {}
    }
    until_heartbeat_interval(
        cluster.store(follower),
        "heartbeats arrive at the idle interval again",
        idle_interval,
    )
    .await;
    cluster
        .store(leader)
        .begin_fault(Fault::new(FaultKind::Pause, TIMEOUT), "a test")
        .await
        .unwrap();
    let leadership = cluster.store(follower).leadership();
    until("another member is the leader", || {
        leadership.borrow().leader.filter(|other| *other != leader)
    })
    .await;
    cluster.close_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_needs_one_snapshot_however_much_is_written_meanwhile() {
    let mut cluster = Cluster::start_with(1, |config| config.snapshot_after_entries = 20).await;
    let writer = {
        let store = cluster.store(1).clone();
        tokio::spawn(async move {
            // Some values are large enough for blob files.
            for number in 0_u64.. {
                let value = if number % 4 == 0 {
                    "v".repeat(LARGE_BYTES)
                } else {
                    "v".into()
                };
                store
                    .txn(put(&format!("n/{}", number % 10), &value), TIMEOUT)
                    .await
                    .unwrap();
            }
        })
    };
    until("the log is purged", || {
        (cluster.store(1).status().purged > 0).then_some(())
    })
    .await;
    // Delay messages, so that more is written during the snapshot transfer than the log usually retains.
    let slow = Fault {
        delay_ms: Some(30),
        ..Fault::new(FaultKind::Delay, TIMEOUT)
    };
    cluster.store(1).begin_fault(slow, "a test").await.unwrap();
    cluster.open(2).await;
    let mut events = cluster.store(2).raft_events();
    cluster.join(1, 2).await;
    let mut snapshots = Vec::new();
    let mut goal = None;
    let following = async {
        loop {
            if let Ok(Some(raft_event)) = tokio::time::timeout(Duration::from_millis(5), events.recv()).await
                && let Happened::SnapshotReceived { index } = raft_event.event
            {
                snapshots.push(index);
                goal.get_or_insert(cluster.store(1).status().applied + 200);
            }
            if goal.is_some_and(|goal| cluster.store(2).status().applied >= goal) {
                return;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, following)
        .await
        .expect("the new member catches up");
    writer.abort();
    assert_eq!(
        snapshots.len(),
        1,
        "the new member needed several snapshots: {snapshots:?}"
    );
    cluster.store(1).end_faults("a test");
    cluster.until_equal().await;
    cluster.close_all().await;
}

#[tokio::test]
async fn an_idle_leader_repeats_its_heartbeats_and_accepts_a_write_immediately() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.store(cluster.leader().await);
    let (core, term) = (leader.core(), leader.status().term);
    let since_openraft_ack = || {
        core.raft()
            .metrics()
            .borrow_watched()
            .last_quorum_acked
            .map(|sent| sent.elapsed())
    };
    until(
        "repeated heartbeats are acknowledged while openraft has sent none for three intervals",
        || {
            let is_acknowledged = crate::election::quorum::silence(core, &core.metrics()) < Duration::from_millis(700);
            since_openraft_ack().filter(|silence| is_acknowledged && *silence > Duration::from_millis(1500))
        },
    )
    .await;
    assert_eq!((leader.responsive_voters().len(), leader.status().term), (3, term));
    // Make a single attempt, which would be rejected if the leader had no lease.
    let command = crate::command::Command::new(put("k", "v"), Durability::Disk, core.applied_index(), 0);
    let response = core
        .propose_as_leader(crate::records::encode(&command).into(), core.applied_index(), true)
        .await;
    assert!(
        matches!(response, crate::network::messages::Response::Proposed { .. }),
        "{response:?}"
    );
    cluster.close_all().await;
}

#[tokio::test]
async fn old_data_is_evicted_from_memory_and_lagging_readers_get_it_from_disk() {
    use crate::idle_memory::{EvictionProgress, evict_once};
    let mut cluster = Cluster::start(3).await;
    let (store, offline) = (cluster.store(cluster.leader().await).clone(), cluster.follower().await);
    cluster.close(offline).await;
    let (mut current_watcher, mut lagging_watcher) = (
        store.watch(b"g/things/", 0).await.unwrap(),
        store.watch(b"g/things/", 0).await.unwrap(),
    );
    let (mut mark, mut events, mut written) = (EvictionProgress::default(), Vec::new(), Vec::new());
    for value in ["old", "new"] {
        written.push(revision(store.txn(put("g/things/a", value), TIMEOUT).await.unwrap()));
        events.extend(current_watcher.next().await.unwrap().iter().map(Arc::downgrade));
        mark = evict_once(store.core(), mark).await;
    }
    assert_eq!(
        Vec::from_iter(events.iter().map(|event| event.strong_count() > 0)),
        [false, true]
    );
    let mut seen = Vec::new();
    while seen.len() < written.len() {
        seen.extend(lagging_watcher.next().await.unwrap().iter().map(|event| event.revision));
    }
    assert_eq!(seen, written);
    cluster.open(offline).await;
    until("the follower has both", || {
        (cluster.store(offline).view().revision() == written[1]).then_some(())
    })
    .await;
    cluster.close_all().await;
}
