//! Performs a plan and returns the outcome. Writes run in order, and creates run in batches of growing size.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use trierarch_api::ApiError;
use trierarch_api::status::Reason;

use crate::action::{Action, Plan, Reports};
use crate::cluster::Cluster;
use crate::events::Recorder;

const WRITES_IN_FLIGHT: usize = 64;
const CREATE_RETRIES_MAX: u32 = 20;
const CREATE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The type of write that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Create,
    Delete,
    /// Any other write.
    Write,
}

/// The failure of the last plan for a key. It is passed to the next reconciliation, which may report it to users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The type of write that failed.
    pub step: Step,
    /// The API error message, worded as in Kubernetes.
    pub message: String,
}

/// The outcome of performing a plan.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All writes succeeded.
    Done,
    /// A write conflicted with a concurrent change, so the key should be reconciled again soon.
    Stale,
    /// The namespace is terminating, so a retry would not help.
    Pointless,
    /// A write was rejected or failed.
    Failed(Failure),
}

/// Performs a plan.
pub async fn perform(cluster: &Arc<dyn Cluster>, recorder: &Recorder, plan: Plan) -> Outcome {
    let mut outcome = perform_actions(cluster, recorder, plan.actions).await;
    if let Some(status) = plan.status {
        let written = cluster.update_status(&status.key, status.object).await.map(|_| ());
        let written = outcome_of(Step::Write, ignore_not_found(written));
        if outcome == Outcome::Done {
            outcome = written;
        }
    }
    outcome
}

async fn perform_actions(cluster: &Arc<dyn Cluster>, recorder: &Recorder, actions: Vec<Action>) -> Outcome {
    let mut actions = actions.into_iter().peekable();
    while let Some(action) = actions.next() {
        let outcome = match action {
            Action::Create { .. } => {
                let mut creates = vec![action];
                while let Some(next) = actions.next_if(|next| matches!(next, Action::Create { .. })) {
                    creates.push(next);
                }
                create_all(cluster, recorder, creates).await
            }
            Action::Delete { key, options, reports } => {
                let mut deletes = vec![(key, options, reports)];
                while let Some(next) = actions.next_if(|next| matches!(next, Action::Delete { .. })) {
                    if let Action::Delete { key, options, reports } = next {
                        deletes.push((key, options, reports));
                    }
                }
                let outcomes: Vec<Outcome> = stream::iter(deletes)
                    .map(|(key, options, reports)| async move {
                        let result = cluster.delete(&key, options).await;
                        // If another client has already deleted the object, there is nothing to report.
                        if !matches!(&result, Err(error) if error.reason == Reason::NotFound) {
                            report(recorder, reports, result.as_ref().err());
                        }
                        outcome_of(Step::Delete, ignore_not_found(result.map(|_| ())))
                    })
                    .buffer_unordered(WRITES_IN_FLIGHT)
                    .collect()
                    .await;
                worst(outcomes)
            }
            // Subnets for many nodes: a conflict on one node must not hold up the others.
            Action::Patch { .. } if assigns_subnet(&action) && actions.peek().is_some_and(assigns_subnet) => {
                let patches = Vec::from_iter(
                    [action]
                        .into_iter()
                        .chain(std::iter::from_fn(|| actions.next_if(assigns_subnet))),
                );
                let outcomes = stream::iter(patches).map(|action| async move {
                    let Action::Patch {
                        key,
                        kind,
                        patch,
                        subresource,
                    } = action
                    else {
                        return Outcome::Done;
                    };
                    outcome_of(
                        Step::Write,
                        ignore_not_found(cluster.patch(&key, kind, patch, subresource).await.map(drop)),
                    )
                });
                worst(outcomes.buffer_unordered(WRITES_IN_FLIGHT).collect().await)
            }
            Action::Update { key, object } => outcome_of(
                Step::Write,
                ignore_not_found(cluster.update(&key, object).await.map(|_| ())),
            ),
            Action::Patch {
                key,
                kind,
                patch,
                subresource,
            } => outcome_of(
                Step::Write,
                ignore_not_found(cluster.patch(&key, kind, patch, subresource).await.map(|_| ())),
            ),
            Action::Finalize { name, object } => outcome_of(
                Step::Write,
                ignore_not_found(cluster.finalize_namespace(&name, object).await),
            ),
            Action::Record(report) => {
                recorder.record(report);
                Outcome::Done
            }
        };
        if outcome != Outcome::Done {
            return outcome;
        }
    }
    Outcome::Done
}

fn assigns_subnet(action: &Action) -> bool {
    matches!(action, Action::Patch { patch, .. } if patch["spec"]["podCIDR"].is_string())
}

/// Creates objects in batches of 1, 2, 4, ... (slow start). If all creates would be rejected, for example by a quota,
/// only one request is wasted.
async fn create_all(cluster: &Arc<dyn Cluster>, recorder: &Recorder, creates: Vec<Action>) -> Outcome {
    let mut remaining = creates.into_iter();
    let mut batch_size = 1;
    loop {
        let batch: Vec<Action> = remaining.by_ref().take(batch_size).collect();
        if batch.is_empty() {
            return Outcome::Done;
        }
        let outcome = worst(join_all(batch.into_iter().map(|action| create(cluster, recorder, action))).await);
        if outcome != Outcome::Done {
            return outcome;
        }
        batch_size *= 2;
    }
}

async fn create(cluster: &Arc<dyn Cluster>, recorder: &Recorder, action: Action) -> Outcome {
    let Action::Create {
        resource,
        namespace,
        object,
        reports,
    } = action
    else {
        return Outcome::Done;
    };
    let mut tries = 0;
    let result = loop {
        let result = cluster.create(&resource, &namespace, object.clone()).await;
        match result {
            // The outcome is unknown. The name is fixed, so a retry cannot create a duplicate.
            Err(error)
                if matches!(error.reason, Reason::Timeout | Reason::ServiceUnavailable)
                    && tries < CREATE_RETRIES_MAX =>
            {
                tries += 1;
                tokio::time::sleep(CREATE_RETRY_DELAY).await;
            }
            Err(error) if error.reason == Reason::AlreadyExists && tries > 0 => break Ok(()),
            other => break other.map(|_| ()),
        }
    };
    match &result {
        Err(error) if error.reason == Reason::AlreadyExists => Outcome::Stale,
        Err(error) if namespace_is_terminating(error) => Outcome::Pointless,
        _ => {
            report(recorder, reports, result.as_ref().err());
            outcome_of(Step::Create, result)
        }
    }
}

fn namespace_is_terminating(error: &ApiError) -> bool {
    error.reason == Reason::Forbidden && error.causes.iter().any(|cause| cause.reason == "NamespaceTerminating")
}

fn report(recorder: &Recorder, reports: Reports, error: Option<&ApiError>) {
    match error {
        None => {
            if let Some(report) = reports.success {
                recorder.record(report);
            }
        }
        Some(error) => {
            if let Some(mut report) = reports.failure {
                report.message.push_str(&error.message);
                recorder.record(report);
            }
        }
    }
}

fn ignore_not_found(result: Result<(), ApiError>) -> Result<(), ApiError> {
    match result {
        Err(error) if error.reason == Reason::NotFound => Ok(()),
        other => other,
    }
}

fn outcome_of(step: Step, result: Result<(), ApiError>) -> Outcome {
    match result {
        Ok(()) => Outcome::Done,
        Err(error) if error.reason == Reason::Conflict => Outcome::Stale,
        Err(error) => Outcome::Failed(Failure {
            step,
            message: error.message,
        }),
    }
}

fn worst(outcomes: Vec<Outcome>) -> Outcome {
    let rank = |outcome: &Outcome| match outcome {
        Outcome::Done => 0,
        Outcome::Stale => 1,
        Outcome::Pointless => 2,
        Outcome::Failed(_) => 3,
    };
    outcomes.into_iter().max_by_key(rank).unwrap_or(Outcome::Done)
}
