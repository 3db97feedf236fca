//! Decides which peers this member communicates with: peers that use compatible formats, have not been removed, and
//! still have the same log as before.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::removal::removed_member_message;
use crate::command::NodeId;
use crate::format::Formats;
use crate::log::LogHandle;
use crate::state::shared::Shared;

/// The information that members exchange at the start of a connection. New fields may only be added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handshake {
    /// The unique ID of the member's log.
    pub(crate) log: u128,
    /// The formats that the member's binary reads and writes.
    pub(crate) formats: Formats,
}

/// Validates peers and tracks the connections that were refused.
pub(crate) struct KnownPeers {
    local_handshake: Handshake,
    log: LogHandle,
    shared: Arc<Shared>,
    /// The reason for the refused connection, by peer.
    refusals: parking_lot::Mutex<BTreeMap<NodeId, String>>,
}

impl KnownPeers {
    pub(crate) fn new(own: Handshake, log: LogHandle, shared: Arc<Shared>) -> Self {
        Self {
            local_handshake: own,
            log,
            shared,
            refusals: parking_lot::Mutex::default(),
        }
    }

    /// Returns the handshake that this member sends.
    pub(crate) fn local_handshake(&self) -> Handshake {
        let required = self.shared.db().ok().and_then(|db| db.required_format());
        Handshake {
            formats: self.local_handshake.formats.requiring(required),
            ..self.local_handshake
        }
    }

    /// Checks that this member may communicate with `peer`, given the peer's handshake.
    ///
    /// # Errors
    /// Returns the reason for refusing the peer, and how to fix it.
    pub(crate) fn check(&self, peer: NodeId, handshake: &Handshake) -> Result<(), String> {
        self.check_not_removed(peer)?;
        if let Some(conflict) = self.local_handshake().formats.conflict(peer, &handshake.formats) {
            return Err(conflict);
        }
        match self.log.verify_peer_identity(peer, handshake.log) {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!(
                "member {peer} came back with a different log: it has lost its vote and acknowledged entries and must not vote under that id; \
                 remove member {peer}, then join it again with an empty data directory under a new id"
            )),
            Err(error) => Err(format!("cannot look up member {peer}: {error}")),
        }
    }

    /// Checks that `peer` has not been removed from the group. A peer that the group does not know yet passes.
    ///
    /// # Errors
    /// Returns a message that says that the peer was removed, and how to fix it.
    pub(crate) fn check_not_removed(&self, peer: NodeId) -> Result<(), String> {
        if self.shared.is_removed(peer) {
            Err(removed_member_message(peer))
        } else {
            Ok(())
        }
    }

    /// Records whether a connection to `peer` was refused, by either side.
    pub(crate) fn record_connect_result<T>(&self, peer: NodeId, connected: &io::Result<T>) {
        let mut refusals = self.refusals.lock();
        match connected {
            Ok(_) => {
                refusals.remove(&peer);
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let reason = error.to_string();
                if refusals.get(&peer) != Some(&reason) {
                    tracing::warn!(peer, reason, "A connection between this member and a peer was refused");
                    refusals.insert(peer, reason);
                }
            }
            // unreachable, which is not a refusal
            Err(_) => {}
        }
    }

    /// Returns the reason for the refused connection, by peer.
    pub(crate) fn refusals(&self) -> BTreeMap<NodeId, String> {
        self.refusals.lock().clone()
    }
}
