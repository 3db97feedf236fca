//! Plans which pods a Job creates and deletes, and computes its status.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{flag, items, items_mut, push};
use trierarch_api::{Object, Snapshot};
use trierarch_primitives::backoff;

use super::ledger::{
    self, COMPLETION_INDEX, FAILURE_COUNT, FINALIZER, IGNORED_FAILURE_COUNT, Ledger, annotation, has_failed,
    is_tracked, untrack,
};
use super::verdict::{self, Verdict};
use crate::action::{Action, Plan, Report, StatusWrite};
use crate::children::{self, BURST, as_count};
use crate::events::seconds;
use crate::pod_facts::{finished_at, is_active, is_true, time};
use crate::resources::PODS;
use crate::{conditions, names};

struct Job<'a> {
    object: &'a Object,
    spec: &'a Value,
    pods: &'a [Arc<Object>],
    /// The active pods: ready ones first, then scheduled ones, then by age.
    active: Vec<&'a Object>,
    terminating: Vec<&'a Object>,
    ledger: Ledger<'a>,
    revision: u64,
    now: Timestamp,
}

pub(super) fn plan(object: &Object, view: &dyn Snapshot, now: Timestamp) -> Result<Plan, Box<Plan>> {
    let (value, pods, mut plan) = (
        object.value(),
        children::claim(view, object, &PODS, &|_| true)?,
        Plan::nothing(),
    );
    let (mut active, terminating): (Vec<&Object>, _) = pods
        .iter()
        .map(|pod| &**pod)
        .filter(|pod| !pod.pod().is_finished())
        .partition(|pod| is_active(pod));
    active.sort_by_cached_key(|pod| (!pod.pod().is_ready, pod.pod().node.is_empty(), pod.creation_timestamp));
    let job = Job {
        object,
        spec: &value["spec"],
        pods: &pods,
        active,
        terminating,
        ledger: Ledger::from_job(&value, &pods),
        revision: view.revision(),
        now,
    };
    let is_suspended = flag(job.spec, "suspend");
    let started = (!is_suspended).then(|| time(&value["status"]["startTime"]).unwrap_or(now));
    let is_past_deadline = job.spec["activeDeadlineSeconds"]
        .as_i64()
        .is_some_and(|limit| started.is_some() && plan.has_passed(started, limit, now));
    let verdict = verdict::evaluate(&value, &job.ledger, &job.active, is_past_deadline);

    let mut status = job.ledger.status(job.spec);
    status["conditions"] = value["status"]["conditions"].clone();
    status["startTime"] = json!(started.map(seconds));
    status["active"] = job.active.len().into();
    status["terminating"] = job.terminating.len().into();
    status["ready"] = job.active.iter().filter(|pod| pod.pod().is_ready).count().into();
    // The latest pod of an index is the only record of how often that index has failed.
    let is_needed = |pod: &Object| {
        verdict.is_none()
            && annotation(pod, COMPLETION_INDEX)
                .and_then(|index| job.ledger.latest_pod_by_index.get(&index))
                .is_some_and(|latest| latest.uid == pod.uid)
    };
    plan.actions.extend(
        job.ledger
            .accounted_pods
            .iter()
            .filter(|pod| !is_needed(pod))
            .take(BURST)
            .map(|pod| untrack(pod)),
    );
    if let Some(verdict) = verdict {
        job.finish(&verdict, &mut status, &mut plan);
    } else {
        if is_suspended != is_true(&value, "Suspended") {
            let (event, message) = if is_suspended {
                ("Suspended", "Job suspended")
            } else {
                ("Resumed", "Job resumed")
            };
            conditions::set(
                &mut status,
                "Suspended",
                is_suspended,
                (&format!("Job{event}"), message),
                now,
            );
            plan.actions
                .push(Action::Record(Report::normal(object, event, message.to_owned())));
        }
        job.scale(&mut plan);
    }
    plan.status = StatusWrite::with(object, status);
    Ok(plan)
}

/// Deletes a finished Job once `ttlSecondsAfterFinished` has passed. As in Kubernetes, a Job without a finish time stays.
pub(super) fn expire(job: &Object, finish_time: Option<Timestamp>, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    if job.value()["spec"]["ttlSecondsAfterFinished"]
        .as_i64()
        .is_some_and(|ttl| finish_time.is_some() && plan.has_passed(finish_time, ttl, now))
    {
        plan.actions.push(Action::delete_with_dependents(job));
    }
    plan
}

/// Returns the backoff delay: 10 s after the first failure, doubling up to 10 minutes.
fn backoff_seconds(failures: usize) -> i64 {
    backoff::exponential(5, u32::try_from(failures).unwrap_or(u32::MAX), 600)
}

impl Job<'_> {
    fn finish(&self, verdict: &Verdict, status: &mut Value, plan: &mut Plan) {
        let ([interim_condition, terminal_condition], reason_and_message) = (
            verdict::conditions(verdict.is_success),
            (verdict.reason.as_str(), verdict.message.as_str()),
        );
        conditions::set(status, interim_condition, true, reason_and_message, self.now);
        if !is_true(&self.object.value(), interim_condition) {
            return;
        }
        if verdict.is_success {
            self.delete_uncounted(&self.active, plan);
        } else {
            plan.actions
                .extend(self.active.iter().map(|pod| children::delete(self.object, pod)));
        }
        if self.pods.iter().all(|pod| pod.pod().is_finished() && !is_tracked(pod)) {
            conditions::set(status, terminal_condition, true, reason_and_message, self.now);
            // The API requires a finished Job to have started, and not after its completion. A suspended Job has no
            // start time, and the clock of an earlier leader may have been ahead.
            let started = time(&status["startTime"]).unwrap_or(self.now);
            status["startTime"] = seconds(started).into();
            let report = if verdict.is_success {
                status["completionTime"] = seconds(self.now.max(started)).into();
                Report::normal(self.object, "Completed", "Job completed".to_owned())
            } else {
                let reasons = [
                    "BackoffLimitExceeded",
                    "DeadlineExceeded",
                    "PodFailurePolicy",
                    "FailedIndexes",
                    "MaxFailedIndexesExceeded",
                ];
                Report::warning(
                    self.object,
                    reasons
                        .into_iter()
                        .find(|known| *known == reason_and_message.0)
                        .unwrap_or("Failed"),
                    verdict.message.clone(),
                )
            };
            plan.actions.push(Action::Record(report));
        }
    }

    /// Deletes pods without counting them as failed.
    fn delete_uncounted(&self, pods: &[&Object], plan: &mut Plan) {
        plan.actions
            .extend(pods.iter().filter(|pod| is_tracked(pod)).map(|pod| untrack(pod)));
        plan.actions
            .extend(pods.iter().map(|pod| children::delete(self.object, pod)));
    }

    fn scale(&self, plan: &mut Plan) {
        let (completions, succeeded) = (as_count(&self.spec["completions"]), self.ledger.succeeded.total());
        let wanted = as_count(&self.spec["parallelism"]).unwrap_or(1).min(match completions {
            _ if flag(self.spec, "suspend") => 0,
            Some(completions) => completions.saturating_sub(succeeded),
            // Without `completions`, the first success means that the work queue is empty.
            None if succeeded > 0 => self.active.len(),
            None => usize::MAX,
        });
        let (is_indexed, finished_indexes) = (
            self.spec["completionMode"] == "Indexed",
            self.ledger.completed_indexes.union(&self.ledger.failed_indexes),
        );
        let mut running_indexes = BTreeSet::new();
        let (needed_pods, mut surplus): (Vec<&Object>, Vec<_>) = self.active.iter().partition(|pod| {
            !is_indexed
                || annotation(pod, COMPLETION_INDEX).is_some_and(|index| {
                    Some(index) < completions && !finished_indexes.contains(index) && running_indexes.insert(index)
                })
        });
        surplus.extend(needed_pods.iter().skip(wanted));
        // Add the finalizer to pods that were adopted, or that lost it in an interrupted `delete_uncounted`.
        for pod in needed_pods.iter().take(wanted).filter(|pod| !is_tracked(pod)) {
            plan.actions.push(Action::merge(
                pod,
                json!({"metadata": {"finalizers": ([&pod.finalizers[..], &[FINALIZER.to_owned()]].concat())}}),
            ));
        }
        self.delete_uncounted(&surplus, plan);

        let awaited_pods = if self.spec["podReplacementPolicy"] == "Failed" {
            &self.terminating[..]
        } else {
            &[]
        };
        running_indexes.extend(awaited_pods.iter().filter_map(|pod| annotation(pod, COMPLETION_INDEX)));
        let missing = wanted.saturating_sub(needed_pods.len() + awaited_pods.len()).min(BURST);
        if missing == 0 || (self.spec.get("backoffLimitPerIndex").is_none() && !self.has_backoff_elapsed(plan)) {
            return;
        }
        let pods: Vec<Value> = if is_indexed {
            let unfinished_indexes = finished_indexes
                .gaps(completions.unwrap_or(0))
                .filter(|index| !running_indexes.contains(index));
            unfinished_indexes
                .filter_map(|index| self.indexed_pod(index, plan))
                .take(missing)
                .collect()
        } else {
            (0..missing)
                .map(|serial| self.pod(&format!("{}-", self.object.name), serial))
                .collect()
        };
        plan.actions
            .extend(pods.into_iter().map(|pod| children::create(self.object, PODS, pod)));
    }

    /// Returns whether the backoff for the failures since the last success has elapsed.
    fn has_backoff_elapsed(&self, plan: &mut Plan) -> bool {
        let is_counted_failure =
            |pod: &Object| has_failed(self.spec, pod) && (is_tracked(pod) || pod.deletion_timestamp.is_none());
        let mut failures: Vec<_> = self
            .pods
            .iter()
            .filter(|pod| is_counted_failure(pod))
            .map(|pod| finished_at(pod))
            .collect();
        if !failures.is_empty() {
            let last_success = self
                .pods
                .iter()
                .filter(|pod| pod.pod().phase == "Succeeded")
                .filter_map(|pod| finished_at(pod))
                .max();
            failures.retain(|failure| *failure > last_success);
        }
        failures
            .iter()
            .max()
            .is_none_or(|last| plan.has_passed(*last, backoff_seconds(failures.len()), self.now))
    }

    fn pod(&self, prefix: &str, serial: usize) -> Value {
        let name = names::derived(
            prefix,
            &[&self.object.uid.0, &self.revision.to_string(), &serial.to_string()],
        );
        let mut pod = children::pod(self.object, &self.spec["template"], prefix, &name);
        push(&mut pod["metadata"], "finalizers", FINALIZER);
        pod
    }

    /// Builds the pod for an index. Returns `None` while the index is in backoff after a failure.
    fn indexed_pod(&self, index: usize, plan: &mut Plan) -> Option<Value> {
        let previous_pod = self
            .ledger
            .latest_pod_by_index
            .get(&index)
            .filter(|pod| is_tracked(pod));
        if previous_pod.is_some_and(|pod| {
            !plan.has_passed(
                finished_at(pod),
                backoff_seconds(ledger::predecessors(pod) + 1),
                self.now,
            )
        }) {
            return None;
        }
        let mut pod = self.pod(
            &format!("{:.1$}-{index}-", self.object.name, 56 - index.to_string().len()),
            index,
        );
        pod["spec"]["hostname"] = format!("{}-{index}", self.object.name).into();
        ["labels", "annotations"]
            .iter()
            .for_each(|map| pod["metadata"][map][COMPLETION_INDEX] = index.to_string().into());
        if self.spec.get("backoffLimitPerIndex").is_some() {
            for name in [FAILURE_COUNT, IGNORED_FAILURE_COUNT] {
                let increments_count = |pod: &Object| {
                    matches!(ledger::matching_failure_rule(self.spec, pod), Some(("Ignore", _)))
                        == (name == IGNORED_FAILURE_COUNT)
                };
                let count = previous_pod.map_or(0, |pod| {
                    annotation(pod, name).unwrap_or(0) + usize::from(increments_count(pod))
                });
                pod["metadata"]["annotations"][name] = count.to_string().into();
            }
        }
        let variable = json!({"name": "JOB_COMPLETION_INDEX", "valueFrom": {"fieldRef": {"fieldPath": format!("metadata.labels['{COMPLETION_INDEX}']")}}});
        for list in ["initContainers", "containers"] {
            for container in items_mut(&mut pod["spec"], list)
                .filter(|container| items(container, "env").all(|existing| existing["name"] != variable["name"]))
            {
                push(container, "env", variable.clone());
            }
        }
        Some(pod)
    }
}
