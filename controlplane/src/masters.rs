//! Each master announces itself in the store. It records the names and addresses in its certificate, so that no node is
//! issued a certificate for any of them, and the features of its release, so that the cluster turns a feature on only
//! when every master supports it.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trierarch_api::ApiError;
use trierarch_api::admission::network_settings::Master;
use trierarch_raft::{Cause, Member, NodeId, Op, Store, StoreError, Txn, TxnId, View};

use crate::bootstrap::ClusterSettings;
use crate::features::{ENCRYPTED_STORE_FORMAT, ENCRYPTION, NETWORK_SETTINGS, ROTATION};
use crate::identity::{Names, Reserved};
use crate::internal_record::{self, Undecodable};

/// The features of this release that every master must support before the cluster uses them.
pub const FEATURES: &[&str] = &[ENCRYPTION, NETWORK_SETTINGS, ROTATION];
/// The prefix of the keys that hold the announcements.
pub const KEY_PREFIX: &str = "~masters/";

/// The timeout of one write attempt.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed write attempt.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Names and addresses of masters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

/// The stored announcement of one master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Announcement {
    #[serde(flatten)]
    listed: Listed,
    #[serde(default)]
    features: Vec<String>,
}

impl Announcement {
    fn new(names: &Names) -> Self {
        let mut dns_names = names.dns_names.clone();
        // A release without features rewrites its announcement only if the names differ. The repeated name makes them
        // differ, so that a master that is downgraded withdraws the features.
        dns_names.push(names.master.clone());
        Self {
            listed: Listed {
                dns_names,
                addresses: names.addresses.clone(),
            },
            features: FEATURES.iter().map(|feature| (*feature).to_owned()).collect(),
        }
    }
}

fn key(id: NodeId) -> Bytes {
    Bytes::from(format!("{KEY_PREFIX}{id}"))
}

/// Records the names in this master's certificate and its [`FEATURES`], unless they are already stored. Retries until
/// the write is committed.
pub async fn announce(store: Store, names: Names) {
    let announcement = Announcement::new(&names);
    while let Err(error) = write(&store, &names.master, &announcement).await {
        if matches!(error, StoreError::Closed) {
            return;
        }
        tracing::debug!(%error, "Could not record this master's certificate names, retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn write(store: &Store, master: &str, announcement: &Announcement) -> Result<(), StoreError> {
    let key = key(store.node_id());
    if read(&store.linearizable_view(TIMEOUT).await?, store.node_id()).as_ref() == Some(announcement) {
        return Ok(());
    }
    let value = Bytes::from(serde_json::to_vec(announcement).expect("plain text always serializes"));
    let txn = announcing_txn(master, key, value, Vec::new());
    store.txn(txn, TIMEOUT).await.map(drop)
}

/// Returns the transaction with which a master stores one internal record.
pub(crate) fn announcing_txn(master: &str, key: Bytes, value: Bytes, guards: Vec<trierarch_raft::Guard>) -> Txn {
    Txn {
        id: TxnId::random(),
        guards,
        ops: vec![Op::Put {
            key,
            value,
            split: 0,
            terms: Vec::new(),
        }],
        cause: Cause {
            user: "system:master".to_owned(),
            agent: format!("trierarch-master/{master}"),
            verb: "announce".to_owned(),
            time_unix_ms: crate::clock::now().as_millisecond(),
        },
    }
}

/// Returns a master's announcement if it is readable. Without one, a master counts as lacking all features, and writes
/// it again when it starts.
fn read(view: &View, id: NodeId) -> Option<Announcement> {
    internal_record::read(view, &key(id)).ok()?
}

/// Fails if [`reserved`] lacks the names or addresses in a record that cannot be decoded.
pub(crate) fn ensure_readable(store: &Store) -> Result<(), Undecodable> {
    let view = store.view();
    for member in store.status().members {
        internal_record::read::<Announcement>(&view, &key(member.id))?;
    }
    crate::api_address::ensure_readable(&view)
}

/// Returns the names and addresses in the certificates of the current masters.
pub fn listed(store: &Store) -> Listed {
    let view = store.view();
    gather(&store.status().members, |id| Some(read(&view, id)?.listed))
}

/// Returns the members, including learners, that have not announced `feature` according to this master's local state.
pub fn lacking(store: &Store, feature: &str) -> Vec<Member> {
    let (view, mut members) = (store.view(), store.status().members);
    members.retain(|member| !read(&view, member.id).is_some_and(|found| found.features.iter().any(|f| f == feature)));
    members
}

/// Returns whether every member has announced `feature`.
pub fn all_support(store: &Store, feature: &str) -> bool {
    !store.status().members.is_empty() && lacking(store, feature).is_empty()
}

/// Describes the members for a check of new network settings.
pub(crate) fn network_members(store: &Store) -> Vec<Master> {
    let (view, older) = (store.view(), lacking(store, NETWORK_SETTINGS));
    let describe = |member: &Member| {
        let mut master = Master::default();
        master.name = format!("{} ({})", member.id, member.api_address);
        master.is_upgraded = older.iter().all(|other| other.id != member.id);
        master.addresses = gather(std::slice::from_ref(member), |id| Some(read(&view, id)?.listed)).addresses;
        master
    };
    store.status().members.iter().map(describe).collect()
}

/// Returns the query string with which a joining master names its features.
pub(crate) fn joiner_query() -> String {
    format!("features={}", FEATURES.join(","))
}

/// Checks the query string of a join request.
///
/// # Errors
/// Returns 400 if the joining master could not read the store. The Raft handshake would refuse it too, but only after
/// it has become a member.
pub(crate) fn check_joiner(store: &Store, query: &str) -> Result<(), ApiError> {
    let mut features = query.split(['=', ',', '&']);
    if store.required_format() >= Some(ENCRYPTED_STORE_FORMAT) && !features.any(|name| name == ENCRYPTION) {
        return Err(ApiError::bad_request(
            "this cluster encrypts its Secrets, which the release of the joining master cannot read: upgrade that master first",
        ));
    }
    Ok(())
}

/// Returns the names and addresses that no node may claim, except those that can only be determined from API objects.
pub fn reserved(store: &Store, settings: &ClusterSettings) -> Reserved {
    let mut listed = listed(store);
    let floating = crate::api_address::stored(&store.view());
    listed.addresses.extend(floating.map(|address| address.ip()));
    Reserved {
        master_names: listed.dns_names,
        master_addresses: listed.addresses,
        networks: vec![settings.pod_cidr, settings.service_cidr],
        domain: settings.cluster_domain.clone(),
        ..Reserved::default()
    }
}

/// Collects the names of all members. A member that has recorded nothing contributes only its API and peer addresses.
fn gather(members: &[Member], read: impl Fn(NodeId) -> Option<Listed>) -> Listed {
    let mut all = Listed::default();
    for member in members {
        let member_addresses = [&member.api_address, &member.peer_address];
        all.addresses.extend(
            member_addresses
                .iter()
                .filter_map(|address| address.parse::<SocketAddr>().ok())
                .map(|address| address.ip()),
        );
        let recorded = read(member.id).unwrap_or_default();
        all.dns_names.extend(recorded.dns_names);
        all.addresses.extend(recorded.addresses);
    }
    all.dns_names.sort_unstable();
    all.dns_names.dedup();
    all.addresses.sort_unstable();
    all.addresses.dedup();
    all
}

#[cfg(test)]
mod tests {
    use trierarch_raft::MemberRole;

    use super::*;

    #[test]
    fn lists_recorded_names_and_member_addresses() {
        let member = |id: NodeId, api: &str, peer: &str| Member {
            id,
            peer_address: peer.to_owned(),
            api_address: api.to_owned(),
            role: MemberRole::Voter,
        };
        let members = [
            member(1, "10.0.0.1:6443", "10.0.0.1:6444"),
            member(2, "m2.example.com:6443", "10.1.0.2:6444"),
        ];
        let written = Listed {
            dns_names: vec!["m1".to_owned()],
            addresses: vec![IpAddr::from([10, 0, 0, 100]), IpAddr::from([10, 0, 0, 1])],
        };
        let all = gather(&members, |id| (id == 1).then(|| written.clone()));
        assert_eq!(all.dns_names, ["m1"]);
        let addresses: Vec<String> = all.addresses.iter().map(IpAddr::to_string).collect();
        assert_eq!(addresses, ["10.0.0.1", "10.0.0.100", "10.1.0.2"]);
    }

    #[test]
    fn an_older_release_reads_the_announcement_and_replaces_it() {
        let names = Names::new("m1", vec![IpAddr::from([10, 0, 0, 1])], "cluster.local");
        let stored = serde_json::to_vec(&Announcement::new(&names)).expect("serialized");
        let mut older: Listed = serde_json::from_slice(&stored).expect("readable");
        assert_ne!(older.dns_names, names.dns_names);
        older.dns_names = names.dns_names;
        let stored = serde_json::to_vec(&older).expect("serialized");
        let replaced: Announcement = serde_json::from_slice(&stored).expect("readable");
        assert_eq!((replaced.listed, replaced.features.len()), (older, 0));
    }

    #[tokio::test]
    async fn a_master_records_its_names_only_once() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = Store::open(trierarch_raft::StoreConfig::new(1, dir.path().join("store")))
            .await
            .expect("opened");
        store.initialize().await.expect("the first of a cluster");
        let names = Names::new("m1", vec![IpAddr::from([10, 0, 0, 1])], "cluster.local");
        announce(store.clone(), names.clone()).await;
        let found = listed(&store);
        assert!(
            found.dns_names.contains(&"m1".to_owned()) && found.addresses.contains(&IpAddr::from([10, 0, 0, 1])),
            "{found:?}"
        );
        assert!(FEATURES.iter().all(|feature| all_support(&store, feature)));
        assert_eq!(lacking(&store, "a-later-feature").len(), 1);
        let revision = store.view().revision();
        announce(store.clone(), names).await;
        assert_eq!(store.view().revision(), revision, "nothing has changed");
        store.close().await;
    }

    #[tokio::test]
    async fn an_undecodable_announcement_is_an_error_until_its_master_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(trierarch_raft::StoreConfig::new(1, dir.path().join("store")))
            .await
            .unwrap();
        store.initialize().await.unwrap();

        internal_record::put_undecodable(&store, &key(1)).await;
        assert!(ensure_readable(&store).is_err());
        assert!(!all_support(&store, ENCRYPTION));

        announce(store.clone(), Names::new("m1", Vec::new(), "cluster.local")).await;
        ensure_readable(&store).unwrap();
        store.close().await;
    }
}
