//! Tests that a leader transfers leadership only to a member that is ready for it.

use super::*;
use crate::election::idle_heartbeat::Activity;
use crate::election::log_recovery::refresh_voting_right;
use crate::election::log_trust::VotingRight;
use crate::records::PossibleLogLoss;

/// A member that forwards the request may see the new leader before the old leader responds. It must not send the
/// request to the new leader as well.
#[tokio::test]
async fn a_transfer_without_a_target_causes_one_election() {
    let cluster = Cluster::start(3).await;
    for asked in [1, 2, 3, 1, 2, 3] {
        let old = cluster.leader().await;
        let before = *cluster.store(old).leadership().borrow();
        cluster.store(asked).transfer_leadership(None).await.unwrap();
        let new = until("a new leader is established", || {
            let now: Vec<_> = cluster
                .stores
                .values()
                .map(|store| *store.leadership().borrow())
                .collect();
            let agreed = now
                .iter()
                .all(|leadership| (leadership.term, leadership.leader) == (now[0].term, now[0].leader));
            now.into_iter().find(|leadership| agreed && leadership.established)
        })
        .await;
        assert_eq!(new.term, before.term + 1, "the request was sent to member {asked}");
        assert_ne!(new.leader, before.leader);
    }
    cluster.close_all().await;
}

#[tokio::test]
async fn leadership_transfers_to_a_member_that_just_started() {
    // With this interval, the new member would time out waiting for an idle leader's heartbeat.
    let mut cluster = Cluster::start_with(3, |config| config.heartbeat = Duration::from_millis(200)).await;
    let (old, successor) = (cluster.leader().await, cluster.follower().await);
    until("the leader is idle", || {
        (*cluster.store(old).core().activity.lock() == Activity::Quiet).then_some(())
    })
    .await;
    cluster.close(successor).await;
    cluster.open(successor).await;
    cluster.store(old).transfer_leadership(Some(successor)).await.unwrap();
    assert_eq!(cluster.store(old).leadership().borrow().leader, Some(successor));
    cluster.close_all().await;
}

#[tokio::test]
async fn a_transfer_to_a_stopped_member_fails_without_ending_the_term() {
    let mut cluster = Cluster::start(3).await;
    let (old, down) = (cluster.leader().await, cluster.follower().await);
    cluster.until_equal().await;
    cluster.close(down).await;
    let term = cluster.store(old).leadership().borrow().term;
    let refusal = cluster.store(old).transfer_leadership(Some(down)).await.unwrap_err();
    assert!(
        refusal.to_string().ends_with(&format!("member {down} is unreachable")),
        "{refusal}"
    );
    revision(
        cluster
            .store(old)
            .txn(
                Txn {
                    guards: vec![Guard::Term(term)],
                    ..put("a", "1")
                },
                TIMEOUT,
            )
            .await
            .unwrap(),
    );
    cluster.store(old).step_down().await.unwrap();
    assert_eq!(cluster.store(old).leadership().borrow().term, term + 1);
    cluster.close_all().await;
}

#[tokio::test]
async fn members_with_possible_log_loss_that_caught_up_replace_a_leader_after_a_failed_transfer() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    cluster.until_equal().await;
    let others: Vec<_> = cluster
        .stores
        .iter()
        .filter(|(id, _)| **id != old)
        .map(|(_, store)| store.core())
        .collect();
    // Simulate members that learned the minimum log position for a candidate while their own log was still shorter.
    for core in &others {
        *core.possible_log_loss.lock() = Some(PossibleLogLoss::Tail);
        *core.voting_right.lock() = VotingRight::AtLeast(core.log.last());
        core.raft().runtime_config().elect(false);
    }
    let leader = cluster.store(old).core();
    leader.raft().runtime_config().elect(false);
    leader.raft().trigger().transfer_leader(99).await.unwrap();
    leader.peers.repeats.lock().stop();
    let refreshing = async {
        let mut rounds = tokio::time::interval(Duration::from_millis(100));
        loop {
            rounds.tick().await;
            futures::future::join_all(
                others
                    .iter()
                    .map(|core| refresh_voting_right(core, crate::runtime::clock::now())),
            )
            .await;
        }
    };
    tokio::select! {
        _ = until("another member leads", || cluster.store(old).leadership().borrow().leader.filter(|leader| *leader != old)) => {}
        () = refreshing => {}
    }
    revision(cluster.store(old).txn(put("a", "1"), TIMEOUT).await.unwrap());
    cluster.close_all().await;
}

/// This happens if the other members lose power during the transfer, and with it their last entries.
#[tokio::test]
async fn a_leader_is_reelected_after_a_failed_transfer_if_no_other_member_is_eligible() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let written = revision(cluster.store(old).txn(put("a", "1"), TIMEOUT).await.unwrap());
    let term = cluster.store(old).leadership().borrow().term;
    let others: Vec<_> = cluster
        .stores
        .iter()
        .filter(|(id, _)| **id != old)
        .map(|(_, store)| store.core())
        .collect();
    for core in &others {
        *core.voting_right.lock() = VotingRight::Abstains;
        core.enable_elections_if_allowed();
    }
    let refusal = cluster.store(old).step_down().await.unwrap_err();
    assert!(refusal.to_string().ends_with("did not take over"), "{refusal}");
    // The other members now vote, but still do not become candidates.
    others
        .iter()
        .for_each(|core| *core.voting_right.lock() = VotingRight::Full);
    let leads_again = |now: &Leadership| now.established && now.term > term;
    until("the old leader is reelected", || {
        leads_again(&cluster.store(old).leadership().borrow()).then_some(())
    })
    .await;
    let next = async {
        // The leader may notice the restored quorum a moment later.
        let mut attempts = tokio::time::interval(Duration::from_millis(20));
        loop {
            attempts.tick().await;
            match cluster.store(old).txn(put("a", "2"), TIMEOUT).await {
                Err(StoreError::Unavailable(_)) => {}
                result => return revision(result.unwrap()),
            }
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, next).await.unwrap() > written);
    cluster.close_all().await;
}
