//! One writing client for each member. It never changes its member, so it shows where writes succeed.

use std::collections::BTreeMap;
use std::time::Duration;

use trierarch_raft::NodeId;

use crate::clients::{self, PendingRequest};
use crate::event::{Request, Response};
use crate::run::Scenario;

const TIMEOUT: Duration = Duration::from_millis(500);
/// The shortest time between two writes of one client.
const INTERVAL_MS: u64 = 200;

#[derive(Default)]
pub(super) struct Writers(BTreeMap<NodeId, Writer>);

#[derive(Default)]
struct Writer {
    pending: Option<PendingRequest>,
    sent_ms: u64,
    /// When the last write was sent that has been acknowledged.
    acknowledged_ms: Option<u64>,
    /// When the last write was sent that has failed.
    failed_ms: Option<u64>,
}

impl Writers {
    /// Collects responses, and sends new writes if `is_writing` is set.
    pub(super) fn step(&mut self, scenario: &mut Scenario, is_writing: bool) {
        let world = &scenario.world;
        for id in 1..=world.plan.members {
            let writer = self.0.entry(id).or_default();
            if let Some(pending) = &writer.pending
                && let Some(response) = pending.poll()
            {
                world.record_response(pending.question, &response);
                writer.pending = None;
                match response {
                    Response::Written(_) => writer.acknowledged_ms = Some(writer.sent_ms),
                    _ => writer.failed_ms = Some(writer.sent_ms),
                }
            }

            if is_writing && writer.pending.is_none() && world.now_ms() >= writer.sent_ms + INTERVAL_MS {
                let request_id = scenario.clients.new_request_id();
                let write = scenario.clients.plain_write(&format!("group/kind/ns1/member-{id}"));
                writer.pending = clients::send_request(world, id, request_id, Request::Write(write), TIMEOUT);
                writer.sent_ms = world.now_ms();
            }
        }
    }

    /// Returns whether `member` has acknowledged a write that was sent at or after `since_ms`.
    pub(super) fn has_succeeded(&self, member: NodeId, since_ms: u64) -> bool {
        self.0.get(&member).and_then(|writer| writer.acknowledged_ms) >= Some(since_ms)
    }

    /// Returns whether a write has failed that was sent to `member` at or after `since_ms`.
    pub(super) fn has_failed(&self, member: NodeId, since_ms: u64) -> bool {
        self.0.get(&member).and_then(|writer| writer.failed_ms) >= Some(since_ms)
    }
}
