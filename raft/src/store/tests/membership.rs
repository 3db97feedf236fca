//! Tests of members that join, leave, fail and return while clients write.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use openraft::ChangeMembers;
use openraft::raft::Precondition;

use super::*;
use crate::network::messages::Response;

/// Spawns a task that writes continuously until `stop` is cancelled. The task returns the keys whose writes were
/// acknowledged.
fn writer(
    name: &'static str,
    store: Store,
    stop: tokio_util::sync::CancellationToken,
) -> tokio::task::JoinHandle<BTreeSet<String>> {
    tokio::spawn(async move {
        let mut acknowledged = BTreeSet::new();
        for number in 0_u64.. {
            if stop.is_cancelled() {
                break;
            }
            let key = format!("{name}/{number}");
            match store.txn(put(&key, "1"), TIMEOUT).await {
                Ok(committed) => {
                    revision(committed);
                    acknowledged.insert(key);
                }
                Err(StoreError::OutcomeUnknown | StoreError::Unavailable(_)) => {}
                Err(error) => panic!("{error:?}"),
            }
        }
        acknowledged
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_group_grows_to_five_and_shrinks_to_one_while_clients_write() {
    let mut cluster = Cluster::start(1).await;
    let stop = tokio_util::sync::CancellationToken::new();
    // The first member is never removed, because the clients use it.
    let writers = [
        writer("a", cluster.store(1).clone(), stop.clone()),
        writer("b", cluster.store(1).clone(), stop.clone()),
    ];
    for (last, members) in [(3, 3), (5, 5)] {
        for id in cluster.stores.len() as u64 + 1..=last {
            cluster.open(id).await;
            cluster.join(1, id).await;
        }
        cluster.until_voters(members).await;
    }
    // Make sure that the leader is among the removed members.
    cluster
        .store(cluster.leader().await)
        .transfer_leadership(Some(4))
        .await
        .unwrap();
    for (id, left) in [(4, 4), (5, 3), (3, 2), (2, 1)] {
        cluster.store(1).remove_member(id, TIMEOUT).await.unwrap();
        cluster.close(id).await;
        cluster.until_voters(left).await;
    }
    let before = cluster.store(1).view().revision();
    until("writes continue with one member", || {
        (cluster.store(1).view().revision() > before + 10).then_some(())
    })
    .await;
    stop.cancel();
    let mut acknowledged = BTreeSet::new();
    for writer in writers {
        acknowledged.extend(writer.await.unwrap());
    }
    assert!(acknowledged.len() > 100, "{}", acknowledged.len());
    cluster.close(1).await;
    cluster.open(1).await;
    let view = cluster.store(1).linearizable_view(TIMEOUT).await.unwrap();
    let lost: Vec<_> = acknowledged.iter().filter(|key| value(&view, key).is_none()).collect();
    assert!(lost.is_empty(), "{lost:?}");
    cluster.close_all().await;
}

#[tokio::test]
async fn a_removal_that_would_lose_the_quorum_is_refused_with_the_reason() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != leader).collect();
    cluster.close(others[0]).await;
    let refused = cluster
        .store(leader)
        .remove_member(others[1], TIMEOUT)
        .await
        .unwrap_err();
    let expected = format!(
        "without member {} only 1 of 2 voters would be reachable, 2 are needed",
        others[1]
    );
    assert_eq!(refused, StoreError::Unavailable(expected));
    // The dead member can be removed and replaced.
    cluster.store(leader).remove_member(others[0], TIMEOUT).await.unwrap();
    cluster.open(4).await;
    cluster.join(leader, 4).await;
    cluster.until_voters(3).await;
    cluster.close_all().await;
}

#[tokio::test]
async fn a_member_that_lost_its_log_cannot_vote() {
    let mut cluster = Cluster::start(3).await;
    revision(cluster.store(1).txn(put("a", "1"), TIMEOUT).await.unwrap());
    cluster.until_equal().await;
    cluster.close(3).await;
    let dir = cluster.dir.path().join("3");
    std::fs::remove_dir_all(&dir).unwrap();
    // The member knows from its configuration that it had joined.
    let mut config = StoreConfig::new(3, &dir);
    (config.cluster_id, config.joined) = ("test".into(), true);
    let error = Store::open(config).await.err().unwrap();
    assert!(error.to_string().contains("its log is missing"), "{error}");
    std::fs::remove_dir_all(&dir).unwrap();
    // If it has lost that too, the other members detect it.
    cluster.open(3).await;
    let leader = cluster.leader().await;
    let reason = until("the leader reports the refused peer", || {
        cluster.store(leader).status().refused.get(&3).cloned()
    })
    .await;
    assert!(reason.contains("member 3 came back with a different log"), "{reason}");
    // So it does not count towards the quorum.
    let other = if leader == 1 { 2 } else { 1 };
    cluster.close(other).await;
    until("the quorum is lost", || cluster.store(leader).status().no_quorum).await;
    assert!(matches!(
        cluster.store(leader).txn(put("b", "1"), TIMEOUT).await,
        Err(StoreError::Unavailable(_))
    ));
    assert_eq!(cluster.store(3).view().revision(), 0);
    cluster.open(other).await;
    // A member with a new ID replaces it.
    let removed = async {
        while cluster.store(other).remove_member(3, TIMEOUT).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, removed).await.expect("it is removed");
    cluster.close(3).await;
    cluster.open(4).await;
    cluster.join(other, 4).await;
    cluster.until_voters(3).await;
    cluster.until_equal().await;
    cluster.close_all().await;
}

#[tokio::test]
async fn a_removed_member_cannot_rejoin_with_the_same_id() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let removed_id = cluster.follower().await;
    cluster.store(leader).remove_member(removed_id, TIMEOUT).await.unwrap();
    until("the other members have applied the removal", || {
        let mut others = cluster.stores.iter().filter(|(id, _)| **id != removed_id);
        others
            .all(|(_, store)| store.core().shared.is_removed(removed_id))
            .then_some(())
    })
    .await;
    let term = cluster.store(leader).status().term;
    // The removed member restarts, and the others reject it.
    cluster.close(removed_id).await;
    cluster.open(removed_id).await;
    let rejoining = Member {
        id: removed_id,
        peer_address: cluster.store(removed_id).peer_address().to_string(),
        api_address: String::new(),
        role: MemberRole::Voter,
    };
    let refused = cluster.store(leader).add_member(rejoining, TIMEOUT).await.unwrap_err();
    assert!(
        matches!(&refused, StoreError::Unavailable(reason) if reason.contains(&format!("member {removed_id} was removed"))),
        "{refused:?}"
    );
    until("the removed member reports why it is refused", || {
        cluster.store(removed_id).status().is_refused_as_removed().then_some(())
    })
    .await;
    assert_eq!(cluster.store(leader).status().term, term);
    // The removal survives a restart of the remaining members.
    for id in cluster
        .stores
        .keys()
        .copied()
        .filter(|id| *id != removed_id)
        .collect::<Vec<_>>()
    {
        cluster.close(id).await;
        cluster.open(id).await;
        assert!(cluster.store(id).core().shared.is_removed(removed_id));
    }
    cluster.close_all().await;
}

#[tokio::test]
async fn a_member_announces_its_new_address() {
    let mut cluster = Cluster::start(1).await;
    cluster.close(1).await;
    cluster.adjust = |config| config.api_advertise = "moved:6443".into();
    cluster.open(1).await;
    until("the membership holds the new address", || {
        let members = cluster.store(1).status().members;
        members
            .first()
            .is_some_and(|member| member.api_address == "moved:6443")
            .then_some(())
    })
    .await;
    cluster.close_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_restart_at_new_addresses_while_one_keeps_its_address() {
    let mut cluster = Cluster::start(3).await;
    cluster.adjust = |config| (config.joined, config.peer_listen) = (true, ([127, 0, 0, 1], 0).into());
    for moving in [&[2][..], &[1], &[2, 3], &[1, 2]] {
        for id in moving {
            cluster.close(*id).await;
        }
        for id in moving {
            cluster.open(*id).await;
        }
        let is_right = |member: &Member| member.peer_address == cluster.store(member.id).peer_address().to_string();
        let knows = |store: &Store| {
            store.status().members.into_iter().filter(is_right).count() == 3 && store.status().no_quorum.is_none()
        };
        until("all members have the new addresses", || {
            cluster.stores.values().all(knows).then_some(())
        })
        .await;
        revision(
            cluster
                .store(moving[0])
                .txn(put("g/things/a", &format!("{moving:?}")), TIMEOUT)
                .await
                .unwrap(),
        );
        cluster.until_equal().await;
    }
    cluster.close_all().await;
}

/// A change made between the two joint consensus steps of a removal must not keep the member as a learner, which the
/// leader would promote again.
#[tokio::test]
async fn a_change_that_finishes_a_removal_does_not_keep_the_member() {
    // a new member, and a new address of a known one
    for newcomer in [Some(7), None] {
        let mut cluster = Cluster::start(3).await;
        cluster.open(7).await;
        let (leader, removed) = (cluster.leader().await, cluster.follower().await);
        let core = cluster.store(leader).core();
        let before = *core.metrics().membership_config.log_id();
        let first_half = async {
            while *core.metrics().membership_config.log_id() == before {
                core.renew_lease().await;
                let once = Precondition::LastMembershipLogId {
                    last_membership_log_id: before,
                };
                // The call would propose the second step, so drop it before that.
                drop(
                    core.raft()
                        .change_membership_if(ChangeMembers::RemoveVoters(BTreeSet::from([removed])), false, [once])
                        .now_or_never(),
                );
            }
        };
        tokio::time::timeout(TIMEOUT, first_half).await.unwrap();
        let id = newcomer.unwrap_or(6 - leader - removed);
        let member = Member {
            id,
            peer_address: cluster.store(id).peer_address().to_string(),
            api_address: "new".into(),
            role: MemberRole::Voter,
        };
        cluster.store(leader).add_member(member, TIMEOUT).await.unwrap();
        let members = until("the leader's status includes the change", || {
            Some(cluster.store(leader).status().members)
                .filter(|members| members.iter().any(|member| member.api_address == "new"))
        })
        .await;
        assert!(
            members.iter().all(|member| member.id != removed),
            "{newcomer:?}: {members:?}"
        );
        cluster.close_all().await;
    }
}

#[tokio::test]
async fn a_change_based_on_an_outdated_membership_is_rejected() {
    let cluster = Cluster::start(3).await;
    let (leader, removed) = (cluster.leader().await, cluster.follower().await);
    let core = cluster.store(leader).core();
    let before = core.metrics().membership_config;
    cluster.store(leader).remove_member(removed, TIMEOUT).await.unwrap();
    // An address update for the removed member, which would add it again.
    let late = ChangeMembers::SetNodes(BTreeMap::from([(removed, before.get_node(&removed).unwrap().clone())]));
    assert_ne!(core.apply_membership_change(&before, late).await, Response::Done);
    cluster.close_all().await;
}

#[tokio::test]
async fn a_follower_responds_to_a_removal_with_not_leader() {
    let cluster = Cluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let response = cluster.store(follower).core().remove_member_as_leader(leader).await;
    assert_eq!(response, Response::NotLeader { maybe_proposed: false });
    cluster.close_all().await;
}
