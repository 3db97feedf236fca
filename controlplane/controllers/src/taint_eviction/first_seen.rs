//! Remembers when this leader first saw each taint that has no `timeAdded`, such as one from `kubectl taint`.
//!
//! As in Kubernetes, the time is not stored, so a new leader starts to count again.

use std::collections::HashMap;

use jiff::Timestamp;
use serde_json::Value;

/// The taints without a time, by the name of their node.
#[derive(Default)]
pub(crate) struct FirstSeen(HashMap<String, Vec<(Value, Timestamp)>>);

impl FirstSeen {
    /// Sets `timeAdded` in those of a node's taints that lack it.
    pub(super) fn fill(&mut self, node: &str, taints: &mut [Value], now: Timestamp) {
        for taint in taints.iter_mut().filter(|taint| taint["timeAdded"].is_null()) {
            let known = self.0.entry(node.to_owned()).or_default();
            let since = known.iter().find(|(other, _)| other == taint).map(|(_, since)| *since);
            if since.is_none() {
                known.push((taint.clone(), now));
            }
            taint["timeAdded"] = since.unwrap_or(now).to_string().into();
        }
    }

    /// Returns the names of the nodes of which a taint is remembered.
    pub(super) fn nodes(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Forgets all taints of a node except the `current` ones.
    pub(super) fn retain(&mut self, node: &str, current: &[Value]) {
        let Some(known) = self.0.get_mut(node) else { return };
        known.retain(|(taint, _)| current.contains(taint));
        if known.is_empty() {
            self.0.remove(node);
        }
    }
}
