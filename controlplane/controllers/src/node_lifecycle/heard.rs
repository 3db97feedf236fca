//! When each node last gave a sign of life, by the leader's clock: clocks of nodes may differ.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use trierarch_api::ObjectKey;

use crate::clock::Clock;
use crate::resources::NODES;

/// Clones share it.
#[derive(Clone)]
pub struct Heard {
    clock: Clock,
    known: Arc<Mutex<Known>>,
}

#[derive(Default)]
struct Known {
    signs: HashMap<String, Sign>,
    alarms: Option<mpsc::UnboundedSender<ObjectKey>>,
}

struct Sign {
    at: Timestamp,
    /// Somebody will say when the next one does not come, so no timer need look.
    is_vouched: bool,
}

impl Heard {
    pub fn new(clock: Clock) -> Self {
        Self { clock, known: Arc::default() }
    }

    /// Notes that a node lives.
    pub fn of(&self, node: &str) {
        self.note(node, Duration::ZERO, false);
    }

    /// Notes that a node lived so long ago. It counts as living until the caller has [`Heard::missed`] it.
    pub fn vouch(&self, node: &str, ago: Duration) {
        self.note(node, ago, true);
    }

    /// From its last sign on, the node is silent.
    pub fn missed(&self, node: &str) {
        let mut known = self.known.lock();
        if known.signs.get_mut(node).is_some_and(|sign| std::mem::take(&mut sign.is_vouched))
            && let Some(alarms) = &known.alarms
        {
            let _the_controller_has_ended = alarms.send(ObjectKey::new(NODES, "", node));
        }
    }

    fn note(&self, node: &str, ago: Duration, is_vouched: bool) {
        let at = (self.clock)() - ago;
        let mut known = self.known.lock();
        let sign = known.signs.entry(node.to_owned()).or_insert(Sign { at, is_vouched });
        *sign = Sign { at: at.max(sign.at), is_vouched: is_vouched || sign.is_vouched };
    }

    /// Since when a node is silent, `at_first` if it was never heard; `None` while somebody vouches for it.
    pub(super) fn silent_since(&self, node: &str, at_first: Timestamp) -> Option<Timestamp> {
        self.known.lock().signs.get(node).map_or(Some(at_first), |sign| (!sign.is_vouched).then_some(sign.at))
    }

    pub(super) fn forget(&self, node: &str) {
        self.known.lock().signs.remove(node);
    }

    /// The nodes that are missed from now on.
    pub(super) fn alarms(&self) -> mpsc::UnboundedReceiver<ObjectKey> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.known.lock().alarms = Some(sender);
        receiver
    }
}
