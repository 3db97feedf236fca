//! Maintains the endpoints of the `kubernetes` Service, which list exactly the reachable masters.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::resources::{ENDPOINT_SLICES, ENDPOINTS};
use trierarch_api::{ApiError, GroupResource, ObjectKey, Reason};
use trierarch_controllers::Cluster;
use trierarch_primitives::ip::Family;
use trierarch_raft::{Member, MemberRole, NodeId, Revision, Store};
use trierarch_supervision::{Component, Context, StartError};

pub use crate::deprecated::endpoints::*;
use crate::rounds::{Round, Rounds};

/// The number of checks that a new leader skips before it treats a master as down, because it has not received any
/// heartbeat responses yet.
const INITIAL_CHECKS_SKIPPED: usize = 1;

/// Builds the EndpointSlice that lists these masters. It uses the first master's port for all of them. Different ports
/// would need several slices, and no Trierarch deployment uses them.
pub fn slice(masters: &[SocketAddr]) -> Value {
    let mut addresses: Vec<IpAddr> = masters.iter().map(SocketAddr::ip).collect();
    addresses.sort_unstable();
    let port = masters.first().map_or(6443, SocketAddr::port);
    // Masters have addresses of the cluster's primary family. One that does not must not invalidate the slice.
    let family = addresses.first().copied().map_or(Family::V4, Family::of);
    addresses.retain(|address| Family::of(*address) == family);
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"}},
        "addressType": family.name(),
        "endpoints": addresses.iter().map(|address| json!({"addresses": [address], "conditions": {"ready": true}})).collect::<Vec<_>>(),
        "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
    })
}

/// Builds the legacy Endpoints object that lists these masters.
pub fn endpoints(masters: &[SocketAddr]) -> Value {
    let mut addresses: Vec<IpAddr> = masters.iter().map(SocketAddr::ip).collect();
    addresses.sort_unstable();
    let port = masters.first().map_or(6443, SocketAddr::port);
    let subset = json!({
        "addresses": addresses.iter().map(|address| json!({"ip": address})).collect::<Vec<_>>(),
        "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
    });
    json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
        "subsets": if addresses.is_empty() { json!([]) } else { json!([subset]) },
    })
}

/// Returns the updated object, or `None` if `stored` is already up to date.
fn updated_object(stored: Option<&Value>, wanted: &Value) -> Option<Value> {
    let Some(stored) = stored else {
        return Some(wanted.clone());
    };
    let mut next = stored.clone();
    for field in ["endpoints", "ports", "subsets", "addressType"] {
        if let Some(value) = wanted.get(field) {
            next[field] = value.clone();
        }
    }
    (next != *stored).then_some(next)
}

/// The component that keeps the EndpointSlice and the Endpoints up to date on the leader. Liveness comes from Raft
/// heartbeats, so no extra requests are sent.
pub(crate) struct MasterEndpoints {
    cluster: Arc<dyn Cluster>,
    store: Store,
    checks_to_skip: usize,
    /// The responsive voters and the store's revision at the last successful check.
    written: Option<(BTreeSet<NodeId>, Revision)>,
    silent: BTreeSet<NodeId>,
}

impl Component for MasterEndpoints {
    type Input = (Arc<dyn Cluster>, Store, Rounds);
    type Message = Round;

    async fn start((cluster, store, rounds): Self::Input, context: &Context<Round>) -> Result<Self, StartError> {
        rounds.subscribe(context, || Round::Began);
        Ok(Self {
            cluster,
            store,
            checks_to_skip: INITIAL_CHECKS_SKIPPED,
            written: None,
            silent: BTreeSet::new(),
        })
    }

    async fn handle(&mut self, Round::Began: Round, context: &Context<Round>) {
        if self.checks_to_skip > 0 {
            self.checks_to_skip -= 1;
        } else {
            context.record(&self.check().await);
        }
    }
}

impl MasterEndpoints {
    async fn check(&mut self) -> Result<(), ApiError> {
        let responsive = self.store.responsive_voters();
        let current_state = Some((responsive.clone(), self.store.view().revision()));
        if self.written == current_state {
            return Ok(());
        }

        let members = self.store.status().members.into_iter();
        let (live, silent): (Vec<Member>, Vec<Member>) = members
            .filter(|member| member.role == MemberRole::Voter)
            .partition(|member| responsive.contains(&member.id));
        let addresses: Vec<SocketAddr> = live
            .iter()
            .filter_map(|member| member.api_address.parse().ok())
            .collect();
        if addresses.is_empty() {
            // This master has just lost leadership, so it has no liveness data to write.
            return Ok(());
        }
        self.log_changes(&live, &silent);

        let mut outcome = Ok(());
        for (resource, wanted) in [(ENDPOINT_SLICES, slice(&addresses)), (ENDPOINTS, endpoints(&addresses))] {
            if let Err(error) = write(&*self.cluster, &resource, &wanted).await {
                tracing::debug!(%resource, %error, "Could not write the endpoints of the masters");
                outcome = Err(error);
            }
        }
        self.written = current_state.filter(|_| outcome.is_ok());
        outcome
    }

    fn log_changes(&mut self, live: &[Member], silent: &[Member]) {
        for member in silent.iter().filter(|member| !self.silent.contains(&member.id)) {
            tracing::warn!(
                member = member.id,
                address = member.peer_address,
                "A master has stopped responding to the leader: check its process, its disk and the network to it"
            );
        }
        for member in live.iter().filter(|member| self.silent.contains(&member.id)) {
            tracing::info!(member = member.id, "A master responds to the leader again");
        }
        self.silent = silent.iter().map(|member| member.id).collect();
    }
}

async fn write(cluster: &dyn Cluster, resource: &GroupResource, wanted: &Value) -> Result<(), ApiError> {
    let key = ObjectKey::new(resource.clone(), "default", "kubernetes");
    let stored = cluster.snapshot().get(resource, "default", "kubernetes");
    let Some(next) = updated_object(stored.as_ref().map(|object| object.value()).as_deref(), wanted) else {
        return Ok(());
    };
    let outcome = if stored.is_some() {
        cluster.update(&key, next).await
    } else {
        cluster.create(resource, "default", next).await
    };
    match outcome {
        Err(error) if !matches!(error.reason, Reason::Conflict | Reason::AlreadyExists) => Err(error),
        // After a conflict with a concurrent write, the next tick checks again.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masters() -> Vec<SocketAddr> {
        ["10.0.0.2:6443", "10.0.0.1:6443"]
            .map(|text| text.parse().expect("an address"))
            .to_vec()
    }

    #[test]
    fn unchanged_endpoints_are_not_rewritten() {
        let wanted = slice(&masters());
        let mut stored = wanted.clone();
        stored["metadata"]["uid"] = json!("u");
        assert_eq!(updated_object(Some(&stored), &wanted), None);
        let fewer = slice(&masters()[1..]);
        let next = updated_object(Some(&stored), &fewer).expect("one is gone");
        assert_eq!(next["metadata"]["uid"], "u", "the object stays the same one");
        assert_eq!(next["endpoints"].as_array().map(Vec::len), Some(1));
        assert_eq!(updated_object(None, &wanted), Some(wanted));
    }

    #[test]
    fn addresses_are_sorted_so_that_nothing_flaps() {
        let mut reversed = masters();
        reversed.reverse();
        assert_eq!(slice(&masters()), slice(&reversed));
        assert_eq!(endpoints(&masters()), endpoints(&reversed));
    }

    #[test]
    fn the_slice_has_the_family_of_the_masters() {
        let ipv6: SocketAddr = "[fd00::1]:6443".parse().unwrap();
        assert_eq!(slice(&[ipv6])["addressType"], "IPv6");
        assert_eq!(slice(&[masters(), vec![ipv6]].concat()), slice(&masters()));
    }
}
