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
mod history;
mod leader_exit;
mod leadership_transfer;
mod maintenance;
mod membership;
mod one_member;
mod replication;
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
        Self::start_in(TempDir::new().unwrap(), members, adjust).await
    }

    async fn start_in(dir: TempDir, members: u64, adjust: fn(&mut StoreConfig)) -> Self {
        let mut cluster = Self {
            dir,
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
