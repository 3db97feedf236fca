//! A container of a pod, with its spec and status.

use std::fmt;

use serde::Deserialize as _;
use serde_json::Value;
use trierarch_api::diagnostics::{STOP_REASONS, StopReason};
use trierarch_api::json::{items, number, str_field};
use trierarch_api::pod_resources::is_sidecar;

use crate::checks::delays::SLOW_SECONDS;
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::snapshot::{Query, kinds};
use crate::view::{Event, View};

const LOG_LINES_READ: usize = 50;
const LOG_LINES_SHOWN: usize = 10;
const LOG_BYTES_MAX: usize = 80 << 10;

#[derive(Clone, Copy)]
pub(super) struct Container<'a> {
    pub pod: &'a Item,
    pub name: &'a str,
    pub spec: &'a Value,
    /// Null until the node has reported it.
    pub status: &'a Value,
    pub is_init: bool,
}

impl<'a> Container<'a> {
    /// Iterates over the containers in the order in which they start.
    pub(super) fn all(pod: &'a Item) -> impl Iterator<Item = Self> {
        let lists = [
            ("initContainers", "initContainerStatuses", true),
            ("containers", "containerStatuses", false),
        ];
        lists.into_iter().flat_map(move |(specs, statuses, is_init)| {
            items(pod.spec(), specs).enumerate().map(move |(index, spec)| {
                let mut candidates = pod.status()[statuses]
                    .get(index)
                    .into_iter()
                    .chain(items(pod.status(), statuses));
                let status = candidates
                    .find(|status| status["name"] == spec["name"])
                    .unwrap_or(&Value::Null);
                Self {
                    pod,
                    name: str_field(spec, "name"),
                    spec,
                    status,
                    is_init,
                }
            })
        })
    }

    /// Returns whether this is an init container other than a sidecar.
    pub(super) fn runs_once(self) -> bool {
        self.is_init && !is_sidecar(self.spec)
    }

    pub(super) fn image(self) -> &'a str {
        str_field(self.spec, "image")
    }

    pub(super) fn waiting_reason(self) -> &'a str {
        str_field(&self.status["state"]["waiting"], "reason")
    }

    pub(super) fn waiting_message(self) -> &'a str {
        str_field(&self.status["state"]["waiting"], "message")
    }

    /// Returns the start time if the container is running.
    pub(super) fn started_at(self) -> Option<&'a str> {
        self.status["state"]["running"]["startedAt"].as_str()
    }

    /// Returns the latest run that has ended, or null.
    pub(super) fn last_run(self) -> &'a Value {
        self.status["state"]
            .get("terminated")
            .unwrap_or(&self.status["lastState"]["terminated"])
    }

    /// Returns whether the container's own probes still give it time to start.
    pub(super) fn is_within_probe_delay(self, view: &View<'_>) -> bool {
        let delay = number(&self.spec["readinessProbe"], "initialDelaySeconds") + SLOW_SECONDS;
        self.started_at()
            .is_some_and(|start| self.status["started"] == false || view.age(start) < delay)
    }

    /// Returns the container's latest event that contains a text and is not older than `since`.
    pub(super) fn event(self, view: &View<'a>, reason: &str, text: &str, since: &str) -> Option<Event<'a>> {
        view.events(self.pod, reason)
            .find(|event| event.container == self.name && event.time >= since && event.message.contains(text))
    }

    /// Returns why the node stopped the last run, if that reason contains `text`. Unlike an event, this record is
    /// complete before the run ends. Older agents do not keep it.
    pub(super) fn stop_reason(self, view: &View<'a>, text: &str) -> Option<StopReason> {
        let stored = &view.diagnostics_json(self.pod)[STOP_REASONS];
        let reasons = Vec::<StopReason>::deserialize(stored).unwrap_or_default();
        reasons
            .into_iter()
            .find(|reason| self.last_run()["containerID"] == reason.container_id && reason.message.contains(text))
    }

    /// Returns the end of the log of the current or the previous run, if it is known.
    pub(super) fn log_text(self, view: &View<'a>, previous: bool) -> Option<&'a str> {
        let path = format!(
            "{}/{}/log?container={}&previous={previous}&tailLines={LOG_LINES_READ}&limitBytes={LOG_BYTES_MAX}",
            kinds::path("Pod", &self.pod.namespace),
            self.pod.name,
            self.name
        );
        view.document(Query::Text(path), "logs").found().and_then(Value::as_str)
    }

    /// Returns the last lines of that log as evidence.
    pub(super) fn log(self, view: &View<'a>, previous: bool) -> Vec<String> {
        match self.log_text(view, previous) {
            None => Vec::new(),
            Some("") => vec!["Its log is empty.".to_owned()],
            Some(log) => {
                let earlier = log.lines().count().saturating_sub(LOG_LINES_SHOWN);
                let lines = log.lines().skip(earlier).map(|line| format!("| {line}"));
                std::iter::once("Its log ends with:".to_owned()).chain(lines).collect()
            }
        }
    }

    /// Returns a finding that must be fixed in the pod's workload.
    pub(super) fn finding(self, view: &View<'a>, cause: Cause, summary: String) -> Finding {
        Finding::new(cause, view.workload(self.pod).reference(), summary)
    }

    /// Returns a fix that applies a strategic merge patch to this container.
    pub(super) fn change(self, view: &View<'a>, description: &str, patch: &Value) -> Option<Fix> {
        view.change_containers(self.pod, description, &|container| {
            (container["name"] == self.name).then(|| patch.clone())
        })
    }
}

impl fmt::Display for Container<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}container {:?}",
            if self.runs_once() { "init " } else { "" },
            self.name
        )
    }
}
