//! Detects that this master cannot serve current data, and then makes its clients go to another master.
//!
//! A master can be alive and yet out of the group: cut off, removed, or unable to apply the log. Its watches would stay
//! open and silent. One test covers all these causes: a linearizable read succeeds only if a leader with a quorum
//! confirms it and this master has applied everything before it. See `docs/decisions/stale-masters.md`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use trierarch_api::ApiError;
use trierarch_raft::{StoreError, Timer, View};

use self::plan::{GROUPS, Probes};
use crate::apiserver::ApiServer;
use crate::clock;
use crate::storage::view::store_error;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits on a stale master, in case the master has just recovered.
const REQUEST_TIMEOUT_WHILE_STALE: Duration = Duration::from_millis(500);

/// Whether this master is stale, and the means to end its watches.
pub(crate) struct Staleness {
    /// The reason why this master is stale. Receivers are notified when it becomes stale or current.
    reason: watch::Sender<Option<String>>,
    /// The tokens that end the watches of each group of connections.
    groups: Mutex<[CancellationToken; GROUPS]>,
}

impl Staleness {
    pub(crate) fn new(stopping: &CancellationToken) -> Self {
        Self {
            reason: watch::Sender::new(None),
            groups: Mutex::new(std::array::from_fn(|_| stopping.child_token())),
        }
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.reason.borrow().is_some()
    }

    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Returns the token that ends a watch on the connection with this number. It is also cancelled when the server
    /// stops.
    pub(crate) fn end_of_watch(&self, connection: u64) -> CancellationToken {
        self.groups.lock()[plan::group_of(connection)].clone()
    }

    fn set(&self, reason: Option<String>) {
        self.reason.send_if_modified(|known| {
            let has_changed = known.is_some() != reason.is_some();
            match &reason {
                Some(reason) if has_changed => tracing::warn!(
                    reason,
                    "This master cannot serve current data, and sends its clients to other masters: run trierarch health"
                ),
                None if has_changed => tracing::info!("This master serves current data again"),
                _ => {}
            }
            *known = reason;
            has_changed
        });
    }
}

impl ApiServer {
    /// Returns the reason why this master cannot serve current data, or `None` while it can. The receiver is notified
    /// when one of these states changes to the other.
    pub fn staleness(&self) -> watch::Receiver<Option<String>> {
        self.staleness.reason.subscribe()
    }

    /// Tries a linearizable read on a stale master, and refuses the request quickly if the master is still stale.
    pub(crate) async fn view_if_recovered(&self) -> Result<View, ApiError> {
        let error = match self.store.linearizable_view(REQUEST_TIMEOUT_WHILE_STALE).await {
            Ok(view) => return Ok(view),
            Err(error) => error,
        };
        let status = self.store.status();
        Err(if status.no_quorum.is_some() || error == StoreError::Closed {
            store_error(&error)
        } else {
            ApiError::unavailable(format!(
                "this master cannot serve current data: {}",
                plan::reason(&status)
            ))
        })
    }
}

/// Keeps the server's staleness up to date until the server stops.
pub(crate) async fn monitor(server: Arc<ApiServer>) {
    tokio::select! {
        () = probe(&server) => {}
        () = end_watches(&server) => {}
        () = server.stopping.cancelled() => {}
    }
}

async fn probe(server: &ApiServer) {
    let (timer, mut probes) = (Timer::default(), Probes::default());
    loop {
        timer.after(probes.next_delay()).await;
        let began = clock::monotonic();
        match server.store.linearizable_view(PROBE_TIMEOUT).await {
            Ok(_) => probes = Probes::default(),
            Err(StoreError::Closed) => return std::future::pending().await,
            Err(_) => probes.record_failure(began.elapsed().min(PROBE_TIMEOUT)),
        }
        let reason = probes.is_stale().then(|| plan::reason(&server.store.status()));
        server.staleness.set(reason);
    }
}

/// Ends the watches, one group of connections at a time, whenever this master becomes stale.
async fn end_watches(server: &ApiServer) {
    let mut changes = server.staleness();
    while changes.changed().await.is_ok() {
        let pause = plan::pause_between_groups(server.connections.count());
        for group in 0..GROUPS {
            if !server.staleness.is_stale() {
                break;
            }
            std::mem::replace(
                &mut server.staleness.groups.lock()[group],
                server.stopping.child_token(),
            )
            .cancel();
            tokio::time::sleep(pause).await;
        }
    }
}
