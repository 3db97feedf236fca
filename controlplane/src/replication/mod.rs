//! Replicates images between masters. The mapping from names to digests is committed to the replicated store
//! ([`agreed`]), so changes have a single order that survives partitions and restarts. A push is acknowledged once a
//! quorum has committed the name and two masters have the content. Every master keeps the content of all names and
//! fetches missing content from the others.
//!
//! Names that were set directly in a master's content store (`trierarch import`) are published from there. Names that
//! were never committed belong to pulled images: the master that has them serves them, and the other masters fetch them
//! on demand.
//!
//! Without a quorum, committed images are still served, but pushes are rejected. Masters that share a content store
//! have nothing to fetch.

pub mod agreed;
mod arrivals;
mod claims;
mod content;
mod follower;
mod names;
mod peers;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpRequest, HttpResponse, web};
use anyhow::{Context as _, bail};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::json;
use trierarch_apiserver::{ApiServer, User};
use trierarch_images::{Claim, Digest, Image, Progress, PullError, Reference, RegistryOptions, Store, StoreError};
use trierarch_raft::{Cause, Committed, Guard, Member, MemberRole, Op, Txn, TxnId, View};
use trierarch_supervision::Reporter;

use self::agreed::Entry;
pub(crate) use self::claims::ClaimPublisher;
pub(crate) use self::content::ContentFetcher;
pub(crate) use self::follower::NameFollower;
pub use self::names::ClusterNames;
pub use self::peers::{ACCOUNT, Fetch, Peers};
use self::peers::{FETCH_PATH, TlsPeers};
use crate::identity::Bundle;
use crate::short_periods::ShortPeriods;

/// The timeout for committing a change.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a read waits for a linearizable view before it falls back to the local view.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a push checks for the loss of quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of claims committed in one transaction.
const CLAIMS_AT_ONCE: usize = 256;
/// The interval of the full reconciliation.
const REPAIR_INTERVAL: Duration = Duration::from_secs(600);

/// A name and its new entry.
type Change = (Reference, Entry);

/// Replicates images between this master and the others.
pub struct Replication {
    images: Store,
    pub(crate) raft: trierarch_raft::Store,
    peers: Box<dyn Peers>,
    /// The cluster ID. It distinguishes this cluster from others that have used the content store, and from itself
    /// before a restore.
    cluster_id: String,
    /// Notified when the content of a committed name may be missing locally.
    content_missing: tokio::sync::Notify,
    /// Held from reading committed entries until they are in the content store. Without it, a task that has read an
    /// older entry could apply it last.
    applying: Arc<parking_lot::Mutex<()>>,
    periods: ShortPeriods,
}

/// Returns the API addresses of the other voting masters.
fn other_voter_addresses(members: &[Member], me: u64) -> Vec<String> {
    let all = members
        .iter()
        .filter(|member| member.id != me && member.role == MemberRole::Voter);
    all.map(|member| member.api_address.clone())
        .filter(|address| !address.is_empty())
        .collect()
}

/// Returns true if the caller is another master. Its lookups are not forwarded when an image is missing here.
pub fn is_replica(user: &User) -> bool {
    user.name == format!("system:serviceaccount:kube-system:{ACCOUNT}")
}

fn now_ms() -> u64 {
    u64::try_from(crate::clock::now().as_millisecond()).unwrap_or(0)
}

impl Replication {
    /// Creates the replication of `images` among the members of `raft`.
    pub fn new(
        images: Store,
        raft: trierarch_raft::Store,
        tls: Arc<arc_swap::ArcSwap<rustls::ClientConfig>>,
        bundle: &Bundle,
    ) -> Self {
        Self::following(
            images,
            raft,
            tls,
            tokio::sync::watch::channel(Arc::new(bundle.clone())).1,
        )
    }

    /// Creates a replication that trusts the CAs of the newest bundle.
    pub(crate) fn following(
        images: Store,
        raft: trierarch_raft::Store,
        tls: Arc<arc_swap::ArcSwap<rustls::ClientConfig>>,
        bundles: tokio::sync::watch::Receiver<Arc<Bundle>>,
    ) -> Self {
        let cluster_id = bundles.borrow().cluster_id.clone();
        Self::with_peers(images, raft, Box::new(TlsPeers { tls, bundles }), cluster_id)
    }

    fn with_peers(images: Store, raft: trierarch_raft::Store, peers: Box<dyn Peers>, cluster: String) -> Self {
        Self {
            images,
            raft,
            peers,
            cluster_id: cluster,
            content_missing: tokio::sync::Notify::new(),
            applying: Arc::default(),
            periods: ShortPeriods::default(),
        }
    }

    /// Shortens the times after which unused content and the records of deleted names are removed.
    pub(crate) fn with_periods(self, periods: ShortPeriods) -> Self {
        Self { periods, ..self }
    }

    /// Adds the route on which masters receive fetch requests.
    pub fn mount(self: &Arc<Self>, config: &mut web::ServiceConfig, api: &Arc<ApiServer>) {
        let resource = web::resource(FETCH_PATH)
            .app_data(web::Data::from(Arc::clone(api)))
            .app_data(web::Data::from(Arc::clone(self)));
        config.service(resource.route(web::post().to(fetch)));
    }

    fn peer_addresses(&self) -> Vec<String> {
        other_voter_addresses(&self.raft.status().members, self.raft.node_id())
    }

    fn own_api_address(&self) -> Option<String> {
        let me = self.raft.node_id();
        self.raft
            .status()
            .members
            .into_iter()
            .find(|member| member.id == me)
            .map(|member| member.api_address)
    }

    /// Returns a view with all acknowledged changes. Without a quorum, returns the local view, which may be stale.
    async fn view(&self) -> View {
        if self.raft.status().no_quorum.is_some() {
            return self.raft.view();
        }
        self.raft
            .linearizable_view(READ_TIMEOUT)
            .await
            .unwrap_or_else(|_no_answer| self.raft.view())
    }

    /// Waits until the quorum is lost and returns the reason.
    async fn wait_for_quorum_loss(&self) -> String {
        loop {
            if let Some(reason) = self.raft.status().no_quorum {
                return reason;
            }
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    /// Commits the changes that `decide` computes from the current view. After a conflict with another master, calls
    /// `decide` again.
    async fn commit(&self, decide: impl Fn(&View) -> Vec<Change> + Send) -> anyhow::Result<Vec<Change>> {
        let mut view = self.raft.view();
        loop {
            let changes = decide(&view);
            if changes.is_empty() {
                return Ok(changes);
            }
            let mut txn = Txn {
                id: TxnId::random(),
                guards: Vec::new(),
                ops: Vec::new(),
                cause: cause(),
            };
            for (name, entry) in &changes {
                let key = agreed::key(name);
                txn.guards.push(match view.get(&key) {
                    Some(record) => Guard::Revision {
                        key: key.clone(),
                        revision: record.revision,
                    },
                    None => Guard::Absent { key: key.clone() },
                });
                txn.ops.push(Op::Put {
                    key,
                    value: serde_json::to_vec(entry)?.into(),
                    split: 0,
                    terms: Vec::new(),
                });
            }
            match self.raft.txn(txn, WRITE_TIMEOUT).await? {
                Committed::At(_) => return Ok(changes),
                Committed::Refused(_) => view = self.raft.linearizable_view(WRITE_TIMEOUT).await?,
            }
        }
    }

    /// Applies a change to this master's content store, or the later change of the same name if there is one. Returns
    /// `false` and triggers a fetch if the content is missing.
    async fn apply_locally(&self, (name, entry): Change) -> anyhow::Result<bool> {
        let now = crate::clock::now().into();
        let applying = self.with_latest_view(move |images, view| {
            let entry = agreed::entry(view, &name).into_iter().fold(entry, Ord::max);
            if entry.digest.as_ref().is_some_and(|digest| !images.is_complete(digest)) {
                return Ok(false);
            }
            images.apply_cluster_name(&name, entry.digest.as_ref(), entry.time)?;
            // Content deleted by digest is discarded unless it has another committed name, which this store may not
            // have applied yet.
            let has_other_name = |digest: &Digest| {
                let entries = agreed::entries(view);
                entries.iter().any(|(_, entry)| entry.digest.as_ref() == Some(digest))
            };
            name.digest()
                .filter(|digest| entry.digest.is_none() && !has_other_name(digest))
                .map_or(Ok(()), |digest| images.discard(digest, now))
                .map(|()| true)
        });
        let is_applied = applying.await?;
        if !is_applied {
            self.content_missing.notify_one();
        }
        Ok(is_applied)
    }

    /// Applies all committed entries to this master's content store. Returns the names whose content is missing.
    async fn apply_all_locally(&self) -> anyhow::Result<Vec<(Reference, Digest)>> {
        // Waits until the local view has all acknowledged changes.
        self.view().await;
        self.with_latest_view(move |images, view| {
            let agreed = agreed::entries(view);
            let latest = agreed.iter().map(|(_, entry)| entry.time).max().unwrap_or(0);
            let mut missing = Vec::new();
            let live_names: BTreeSet<&Reference> = agreed
                .iter()
                .filter(|(_, entry)| entry.digest.is_some())
                .map(|(name, _)| name)
                .collect();
            // Names that an older version replicated are not marked as pushed yet.
            let marked = images
                .names()?
                .into_iter()
                .filter(|record| record.pushed || record.name.digest().is_none() || !live_names.contains(&record.name));
            let local = marked.map(|record| (record.name, record.digest)).collect();
            for (name, entry) in agreed::differences(agreed, &local) {
                match entry.digest {
                    Some(digest) if !images.is_complete(&digest) => missing.push((name, digest)),
                    digest => images.apply_cluster_name(&name, digest.as_ref(), entry.time)?,
                }
            }
            images.caught_up(latest)?;
            Ok(missing)
        })
        .await
    }

    /// Commits name changes that were made directly in this master's content store.
    async fn publish_claims(&self, claims: &[Claim]) -> anyhow::Result<()> {
        let entry_for_claim = |view: &View, claim: &Claim| match agreed::read(view, &claim.name) {
            Ok(before) => Entry::claimed(before.as_ref(), claim),
            Err(error) => {
                tracing::error!(image = %claim.name, %error, "Could not publish a local change to an image name");
                None
            }
        };
        self.commit(|view| {
            claims
                .iter()
                .filter_map(|claim| Some((claim.name.clone(), entry_for_claim(view, claim)?)))
                .collect()
        })
        .await?;
        let published = claims.to_vec();
        self.on_disk(move |images| published.iter().try_for_each(|claim| images.acknowledge_claim(claim)))
            .await?;
        let view = self.raft.view();
        for claim in claims {
            let Some(entry) = agreed::entry(&view, &claim.name) else {
                continue;
            };
            if entry.digest != claim.digest {
                tracing::info!(image = %claim.name, "A local change to an image name was superseded by a newer change on another master");
            }
            self.apply_locally((claim.name.clone(), entry)).await?;
        }
        Ok(())
    }

    /// Publishes all pending claims and returns whether there were any.
    async fn publish_all_claims(&self) -> anyhow::Result<bool> {
        let claims = self.on_disk(|images| images.claims()).await?;
        // Claims stay pending until there is a quorum.
        if !claims.is_empty() && self.raft.status().no_quorum.is_none() {
            for claims in claims.chunks(CLAIMS_AT_ONCE) {
                self.publish_claims(claims).await?;
            }
        }
        Ok(!claims.is_empty())
    }

    /// Waits until a second master has the content. Returns immediately if there is no other master.
    async fn replicate_content(self: &Arc<Self>, name: &Reference, digest: &Digest) -> anyhow::Result<()> {
        let others = self.peer_addresses();
        if others.is_empty() {
            return Ok(());
        }
        let from = self
            .own_api_address()
            .context("this master is not a cluster member yet")?;
        let request = Fetch {
            name: name.with_digest(digest.clone()),
            digest: digest.clone(),
            from,
        };
        let mut transfers: FuturesUnordered<_> = others
            .into_iter()
            .map(|address| {
                let (replication, order) = (Arc::clone(self), request.clone());
                // Spawned so that the remaining copies continue after the push is acknowledged.
                tokio::spawn(async move { replication.peers.order(&address, &order).await })
            })
            .collect();
        let mut errors = Vec::new();
        while let Some(outcome) = transfers.next().await {
            match outcome {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => errors.push(format!("{error:#}")),
                Err(error) => errors.push(error.to_string()),
            }
        }
        bail!("cannot copy {name} to a second master: {}", errors.join("; "))
    }

    /// Fetches content from another master. Returns `false` if all of them report that they do not have it.
    async fn fetch(&self, name: &Reference, digest: &Digest) -> anyhow::Result<bool> {
        let mut last_error = None;
        for address in self.peer_addresses() {
            match self.fetch_from(name, digest, &address).await {
                Ok(()) => return Ok(true),
                Err(error) if matches!(error.downcast_ref(), Some(PullError::NotFound { .. })) => {}
                Err(error) => last_error = Some(error.context(format!("master {address}"))),
            }
        }
        last_error.map_or(Ok(false), Err)
    }

    async fn fetch_from(&self, name: &Reference, digest: &Digest, address: &String) -> anyhow::Result<()> {
        let options = self.options(std::slice::from_ref(address)).await?;
        Ok(trierarch_images::fetch_content(&self.images, name, digest, &options).await?)
    }

    /// Pulls an image that another master has already pulled.
    async fn pull(&self, name: &Reference, from: &[String]) -> anyhow::Result<Image> {
        let options = self.options(from).await?;
        Ok(trierarch_images::pull(&self.images, name, &options, Progress::none()).await?)
    }

    async fn options(&self, from: &[String]) -> anyhow::Result<RegistryOptions> {
        if from.is_empty() {
            bail!("there is no other master");
        }
        Ok(RegistryOptions {
            mirrors: self.peers.mirrors(from).await?,
            mirrors_only: true,
            ..RegistryOptions::default()
        })
    }

    /// Handles a fetch request: fetches the content unless this master already has it.
    ///
    /// # Errors
    /// Fails if the content cannot be fetched from the master named in the request.
    pub async fn handle_fetch(&self, request: &Fetch) -> anyhow::Result<()> {
        let digest = request.digest.clone();
        if self.on_disk(move |images| Ok(images.is_complete(&digest))).await? {
            return Ok(());
        }
        self.fetch_from(&request.name, &request.digest, &request.from).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> anyhow::Result<T> {
        let images = self.images.clone();
        Ok(trierarch_supervision::spawn_blocking(move || work(&images)).await??)
    }

    /// Like [`Replication::on_disk`], for work that applies committed entries. Only one runs at a time, and each gets a
    /// view that is at least as new as that of the one before it.
    async fn with_latest_view<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store, &View) -> Result<T, StoreError> + Send + 'static,
    ) -> anyhow::Result<T> {
        let (raft, applying) = (self.raft.clone(), Arc::clone(&self.applying));
        self.on_disk(move |images| {
            let _alone = applying.lock();
            work(images, &raft.view())
        })
        .await
    }

    /// Records an outcome, and logs `message` as a warning if it is an error. The operation is retried later.
    fn report<T>(&self, reporter: &Reporter, outcome: &anyhow::Result<T>, message: &'static str) {
        crate::store::record_outcome(&self.raft, reporter, outcome);
        if let Err(error) = outcome {
            tracing::warn!(error = format!("{error:#}"), "{message}");
        }
    }

    /// Deletes expired tombstones, which every master should have applied long ago.
    async fn delete_expired_tombstones(&self) -> anyhow::Result<()> {
        let view = self.raft.view();
        let skipped = self
            .periods
            .clock_offset(Duration::from_millis(agreed::TOMBSTONE_TTL_MS));
        let now_ms = now_ms() + u64::try_from(skipped.as_millis()).unwrap_or(0);
        for (name, _) in agreed::entries(&view)
            .iter()
            .filter(|(_, entry)| entry.is_expired_tombstone(now_ms))
        {
            let key = agreed::key(name);
            let Some(record) = view.get(&key) else { continue };
            let guards = vec![Guard::Revision {
                key: key.clone(),
                revision: record.revision,
            }];
            // The transaction is rejected if another master changed the key first, which is harmless.
            let _refused = self
                .raft
                .txn(
                    Txn {
                        id: TxnId::random(),
                        guards,
                        ops: vec![Op::Delete { key }],
                        cause: cause(),
                    },
                    WRITE_TIMEOUT,
                )
                .await?;
        }
        Ok(())
    }
}

fn cause() -> Cause {
    Cause {
        user: "system:master".to_owned(),
        agent: "trierarch-registry".to_owned(),
        verb: "update".to_owned(),
        time_unix_ms: crate::clock::now().as_millisecond(),
    }
}

/// Returns the names in a content store with their digests.
fn local_names(images: &Store) -> Result<BTreeMap<Reference, Digest>, StoreError> {
    Ok(images
        .names()?
        .into_iter()
        .map(|record| (record.name, record.digest))
        .collect())
}

async fn fetch(
    request: HttpRequest,
    fetch_request: web::Json<Fetch>,
    api: web::Data<ApiServer>,
    replication: web::Data<Replication>,
) -> HttpResponse {
    let refuse = |status: actix_web::http::StatusCode, reason: &str| {
        HttpResponse::build(status).json(json!({ "message": reason }))
    };
    match api.with_external(|| api.authenticate_http(&request)).await {
        Ok(user) if user.in_group("system:masters") => {}
        Ok(_) => {
            return refuse(
                actix_web::http::StatusCode::FORBIDDEN,
                "only masters may send image fetch requests",
            );
        }
        Err(_invalid) => return refuse(actix_web::http::StatusCode::UNAUTHORIZED, "Unauthorized"),
    }
    match replication.handle_fetch(&fetch_request).await {
        Ok(()) => HttpResponse::Ok().json(json!({})),
        Err(error) => {
            tracing::warn!(image = %fetch_request.name, error = format!("{error:#}"), "Could not fetch an image from another master");
            refuse(actix_web::http::StatusCode::SERVICE_UNAVAILABLE, &format!("{error:#}"))
        }
    }
}
