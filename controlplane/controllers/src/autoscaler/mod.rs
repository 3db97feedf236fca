//! The HorizontalPodAutoscaler controller (`Spec:` Kubernetes "Horizontal Pod Autoscaling", algorithm details).

mod behavior;
mod metric;
mod responses;
mod selectors;
mod startup;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_api::json::{items, str_field};
use trierarch_api::resources::AUTOSCALERS;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Registry, Snapshot, Uid};

use self::behavior::Recommendations;
use self::metric::Workload;
use self::responses::Responses;
pub use self::responses::{MetricRequest, MetricSource, Reading, Readings};
use self::selectors::Selectors;
use crate::action::{Action, Plan, Report, StatusWrite};
use crate::children::as_count;
pub use crate::deprecated::autoscaler::*;
use crate::events::seconds;
use crate::framework::decision::{Decision, FollowUp, Job};
use crate::framework::reconciler::Reconciler;
use crate::pod_facts::is_true;
use crate::runner::Context;
use crate::scalable::Scalable;
use crate::{conditions, keys};

/// The interval at which each autoscaler is reconciled.
pub const PERIOD: Duration = Duration::from_secs(5);
const PENDING_METRICS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Internal: the controller.
#[doc(hidden)]
pub struct Autoscaling {
    registry: Arc<Registry>,
    responses: Responses,
    recommendations: HashMap<Uid, Recommendations>,
    selectors: Selectors,
}

impl Reconciler for Autoscaling {
    fn name(&self) -> &'static str {
        "horizontal-pod-autoscaler"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        // A resync follows dropped changes, which may have included deletions.
        let existing_uids: HashSet<Uid> = view
            .list(&AUTOSCALERS, None)
            .iter()
            .map(|autoscaler| autoscaler.uid.clone())
            .collect();
        self.recommendations.retain(|uid, _| existing_uids.contains(uid));
        self.selectors
            .retain(|namespace, name| view.get(&AUTOSCALERS, namespace, name).is_some());
        keys::all(view, &AUTOSCALERS, None)
    }

    fn remembered(&self) -> usize {
        self.recommendations.len() + self.selectors.count()
    }

    fn wake(&mut self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        match (&change.old, &change.new) {
            _ if change.resource != AUTOSCALERS => {}
            (Some(old), None) => {
                self.recommendations.remove(&old.uid);
                self.selectors.remove(old);
            }
            (Some(old), Some(new)) if old.generation == new.generation => {}
            _ => keys.extend(keys::changed(change, &AUTOSCALERS)),
        }
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let Some(autoscaler) = context.get(key) else {
            return Decision::default();
        };
        let mut status = json!({"observedGeneration": autoscaler.generation, "conditions": autoscaler.value()["status"]["conditions"]});
        let plan = match self.scale(&autoscaler, &mut status, context) {
            Some(actions) => Plan {
                actions,
                status: StatusWrite::with(&autoscaler, status),
                requeue_after: Some(PERIOD),
            },
            None => Plan {
                requeue_after: Some(PENDING_METRICS_POLL_INTERVAL),
                ..Plan::nothing()
            },
        };

        let queries = self.responses.take_queries().into_iter().map(|(request, query)| {
            let ended = |this: &mut Self, reading| this.query_ended(request, reading);
            FollowUp::Start(Job::new(|_| query, ended))
        });
        Decision {
            plan,
            follow_ups: queries.collect(),
        }
    }
}

/// A replica count with its explanation, or else the reason and message of a failure.
type Recommended = Result<(usize, String), (&'static str, String)>;

impl Autoscaling {
    pub fn new(registry: Arc<Registry>, source: MetricSource) -> Self {
        Self {
            registry,
            responses: Responses::new(source),
            recommendations: HashMap::new(),
            selectors: Selectors::default(),
        }
    }

    fn query_ended(&mut self, request: MetricRequest, reading: Option<Reading>) -> Vec<FollowUp> {
        let reading = reading.unwrap_or_else(|| Err("internal error: see the leader's log".to_owned()));
        self.responses.insert(request.clone(), reading);

        let expired = move |this: &mut Self, _: Option<()>| {
            this.responses.remove(&request);
            Vec::new()
        };
        // Keeps the result for longer than the slowest query takes, but evicts it before the same autoscaler's next
        // period.
        vec![FollowUp::Start(Job::new(
            |_| tokio::time::sleep(PERIOD * 4 / 5),
            expired,
        ))]
    }

    /// Updates `status` and returns the actions, or `None` while any metrics request is pending.
    fn scale(&mut self, autoscaler: &Object, status: &mut Value, context: &Context<'_>) -> Option<Vec<Action>> {
        let (value, now, namespace) = (autoscaler.value(), context.now, autoscaler.namespace.as_str());
        let (spec, reference) = (&value["spec"], &value["spec"]["scaleTargetRef"]);
        let report_failure = |status: &mut Value, name, reason, message: String| {
            conditions::set(status, name, false, (reason, &message), now);
            let has_changed = status["conditions"] != value["status"]["conditions"];
            Some(Vec::from_iter(
                has_changed.then(|| Action::Record(Report::warning(autoscaler, reason, message))),
            ))
        };
        let Some(target) = Scalable::find(reference, namespace, context.view, &self.registry) else {
            self.selectors.remove(autoscaler);
            return report_failure(
                status,
                "AbleToScale",
                "FailedGetScale",
                format!(
                    "{} {:?} was not found or has no scale subresource",
                    str_field(reference, "kind"),
                    str_field(reference, "name")
                ),
            );
        };
        self.selectors.set(autoscaler, &target.selector);
        let (current, min_replicas, max_replicas) = (
            target.replicas,
            as_count(&spec["minReplicas"]).unwrap_or(1),
            as_count(&spec["maxReplicas"]).unwrap_or(1),
        );
        status["currentReplicas"] = current.into();
        conditions::set(
            status,
            "AbleToScale",
            true,
            (
                "ReadyForNewScale",
                "the HPA controller was able to get the target's current scale",
            ),
            now,
        );
        // A replica count of zero disables autoscaling if a user set it, but not if the autoscaler did.
        if current == 0 && !is_true(&value, "ScaledToZero") {
            return report_failure(
                status,
                "ScalingActive",
                "ScalingDisabled",
                "scaling is disabled since the replica count of the target is zero".to_owned(),
            );
        }
        let is_idle = trierarch_api::scale_to_zero::is_scaled_to_zero(&target.object.value());
        if is_idle
            && target.object.kind.is(&crate::resources::DEPLOYMENTS)
            && (min_replicas..=max_replicas).contains(&current)
        {
            let reason = ("ScalingDisabled", "the target has no pods until its next request");
            conditions::set(status, "ScalingActive", false, reason, now);
            return Some(Vec::new());
        }
        let mut pods = crate::index::pods_matching(context.view, namespace, &target.selector);
        pods.retain(|pod| target.selector.matches(&pod.labels));
        let overlapping = self.selectors.overlapping(autoscaler, &pods);
        // As in Kubernetes, the bounds are enforced even then.
        if let Some(other) = overlapping.filter(|_| (min_replicas..=max_replicas).contains(&current)) {
            let message = format!(
                "pods by selector {} are controlled by more than one HPA (e.g. [{namespace}/{} {namespace}/{other}])",
                target.selector, autoscaler.name
            );
            return report_failure(status, "ScalingActive", "AmbiguousSelector", message);
        }
        let registry = Arc::clone(&self.registry);
        let workload = Workload {
            namespace,
            target: &target,
            pods: &pods,
            behavior: &spec["behavior"],
            registry: &registry,
            view: context.view,
            now,
        };
        let is_within_bounds = (min_replicas..=max_replicas).contains(&current);
        let (wanted, rescale_reason) = match self.recommend(autoscaler, spec, &workload, is_within_bounds, status)? {
            Ok(recommendation) => recommendation,
            Err((reason, message)) => return report_failure(status, "ScalingActive", reason, message),
        };
        let desired = wanted.min(max_replicas).max(min_replicas);
        conditions::set(
            status,
            "ScalingLimited",
            wanted != desired,
            limit_reason(wanted, desired),
            now,
        );
        let was_zero = is_true(&value, "ScaledToZero");
        Some(rescale(
            autoscaler,
            &target,
            desired,
            &rescale_reason,
            was_zero,
            status,
            now,
        ))
    }

    /// Returns the replica count that the metrics call for, or `None` while any metrics request is pending.
    fn recommend(
        &mut self,
        autoscaler: &Object,
        spec: &Value,
        workload: &Workload<'_>,
        is_within_bounds: bool,
        status: &mut Value,
    ) -> Option<Recommended> {
        let current = workload.target.replicas;
        let now = workload.now;
        let pending_proposals: Vec<_> = items(spec, "metrics")
            .map(|metric| workload.propose(metric, &mut self.responses))
            .collect();
        let proposals: Vec<_> = pending_proposals.into_iter().collect::<Option<_>>()?;
        status["currentMetrics"] = proposals
            .iter()
            .map(|proposal| {
                proposal
                    .as_ref()
                    .map_or_else(|_| json!({"type": ""}), |valid_proposal| valid_proposal.status.clone())
            })
            .collect();
        let highest = proposals.iter().flatten().max_by_key(|proposal| proposal.replicas);
        let recommendation = match (highest, proposals.iter().find_map(|proposal| proposal.as_ref().err())) {
            _ if !is_within_bounds => (
                current,
                "Current number of replicas outside of Spec.MinReplicas and Spec.MaxReplicas".to_owned(),
            ),
            // A missing metric could raise the replica count but never lower it, so it blocks only scaling down.
            (Some(highest), failure) if failure.is_none() || highest.replicas >= current => {
                conditions::set(
                    status,
                    "ScalingActive",
                    true,
                    (
                        "ValidMetricFound",
                        &format!("the replica count was calculated from the metric {}", highest.name),
                    ),
                    now,
                );
                let explanation = if highest.replicas > current {
                    format!("{} above target", highest.name)
                } else {
                    "All metrics below target".to_owned()
                };
                (
                    self.recommendations
                        .entry(autoscaler.uid.clone())
                        .or_default()
                        .stabilize(&spec["behavior"], current, highest.replicas, now),
                    explanation,
                )
            }
            (_, failure) => {
                let failure = failure
                    .cloned()
                    .unwrap_or(("InvalidMetricSourceType", "the autoscaler has no metrics".to_owned()));
                return Some(Err(failure));
            }
        };
        Some(Ok(recommendation))
    }
}

/// Returns the reason and message of the condition `ScalingLimited`.
fn limit_reason(wanted: usize, desired: usize) -> (&'static str, &'static str) {
    match wanted.cmp(&desired) {
        std::cmp::Ordering::Less => (
            "TooFewReplicas",
            "the desired replica count is less than the minimum replica count",
        ),
        std::cmp::Ordering::Equal => ("DesiredWithinRange", "the desired count is within the acceptable range"),
        std::cmp::Ordering::Greater => (
            "TooManyReplicas",
            "the desired replica count is more than the maximum replica count",
        ),
    }
}

/// Records the `desired` replica count in `status`, and returns the actions that apply it. `was_zero` is the stored
/// condition `ScaledToZero`.
fn rescale(
    autoscaler: &Object,
    target: &Scalable,
    desired: usize,
    rescale_reason: &str,
    was_zero: bool,
    status: &mut Value,
    now: jiff::Timestamp,
) -> Vec<Action> {
    let current = target.replicas;
    status["desiredReplicas"] = desired.into();
    let is_zero = desired == 0 || current == 0;
    if is_zero != was_zero {
        // Record this before the last pod is removed. Otherwise a new leader would assume that a user scaled to
        // zero.
        conditions::set(
            status,
            "ScaledToZero",
            is_zero,
            (if is_zero { "ScaledToZero" } else { "NotScaledToZero" }, ""),
            now,
        );
    } else if desired != current {
        status["lastScaleTime"] = seconds(now).into();
        return vec![
            target.scale(desired),
            Action::Record(Report::normal(
                autoscaler,
                "SuccessfulRescale",
                format!("New size: {desired}; reason: {rescale_reason}"),
            )),
        ];
    }
    Vec::new()
}
