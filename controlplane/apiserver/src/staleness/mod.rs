//! Detects that this master cannot serve current data, and then makes its clients go to another master.
//!
//! A master can be alive and yet out of the group: cut off, removed, or unable to apply the log. Its watches would stay
//! open and silent. One test covers all these causes: a linearizable read succeeds only if a leader with a quorum
//! confirms it and this master has applied everything before it. See `docs/decisions/stale-masters.md`.

pub(crate) mod monitor;
mod plan;

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use trierarch_api::ApiError;
use trierarch_raft::{StoreError, View};

use self::plan::GROUPS;
use crate::apiserver::ApiServer;
use crate::storage::view::store_error;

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
