//! Computes `usageNanoCores` from the difference to an earlier summary. Samples are taken only when a client requests a
//! summary.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use serde_json::Value;
use trierarch_api::json::{at, items_mut, str_field};

/// The minimum time between two samples. The first client after an idle period waits this long for a second sample.
pub(crate) const WINDOW_MIN: Duration = Duration::from_millis(500);
const WINDOW: Duration = Duration::from_secs(4);
const WINDOW_MAX: Duration = Duration::from_secs(90);

/// Earlier counters, oldest first.
#[derive(Default)]
pub(crate) struct Rates(VecDeque<(Instant, HashMap<String, u64>)>);

impl Rates {
    /// Records a summary's counters and adds rates to it. Returns `false` if no earlier sample was old enough to
    /// compute rates.
    pub(crate) fn add(&mut self, summary: &mut Value, now: Instant) -> bool {
        self.0.retain(|(then, _)| now - *then <= WINDOW_MAX);
        while self.0.get(1).is_some_and(|(then, _)| now - *then >= WINDOW) {
            self.0.pop_front();
        }
        let (base, mut counters) = (
            self.0
                .front()
                .map(|(then, counters)| (now - *then, counters))
                .filter(|(window, _)| *window >= WINDOW_MIN),
            HashMap::new(),
        );
        let mut add_rate = |key: String, stats: &mut Value| {
            let used = stats["cpu"]["usageCoreNanoSeconds"].as_u64().unwrap_or(0);
            if let Some((window, before)) = base {
                // A pod or container that started after the earlier sample counts from zero.
                let rate = u128::from(used.saturating_sub(*before.get(&key).unwrap_or(&0))) * 1000 / window.as_millis();
                stats["cpu"]["usageNanoCores"] = u64::try_from(rate).ok().into();
            }
            counters.insert(key, used);
        };
        add_rate(String::new(), &mut summary["node"]);
        for pod in items_mut(summary, "pods") {
            let uid = at(pod, "/podRef/uid").to_owned();
            items_mut(pod, "containers").for_each(|container| {
                add_rate(
                    [&uid, str_field(container, "name"), str_field(container, "startTime")].join(" "),
                    container,
                )
            });
            add_rate(uid, pod);
        }
        let window = base.and_then(|(window, _)| u64::try_from(window.as_millis()).ok());
        summary["windowMillis"] = window.into();
        if self.0.back().is_none_or(|(then, _)| now - *then >= WINDOW_MIN) {
            self.0.push_back((now, counters));
        }
        window.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_spans_a_few_seconds_and_never_a_long_idle_period() {
        let (mut rates, start) = (Rates::default(), crate::clock::instant_now());
        let rate = |(second, used): (u64, u64)| {
            let mut summary = serde_json::json!({"node": {"cpu": {"usageCoreNanoSeconds": used}}});
            rates.add(&mut summary, start + Duration::from_secs(second));
            summary["node"]["cpu"]["usageNanoCores"].as_u64()
        };
        assert_eq!(
            [(0, 0), (1, 100), (2, 100), (6, 140), (600, 200)].map(rate),
            [None, Some(100), Some(50), Some(10), None]
        );
    }
}
