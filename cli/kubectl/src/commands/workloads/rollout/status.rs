//! `rollout status`: reports the progress of a rollout.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use trierarch_console::output::line;
use trierarch_session::Session;

use super::revisions::REVISION_ANNOTATION;
use crate::select::FetchedObject;
use crate::waiting::{self, CheckOutcome};

/// Returns the status message of a rollout, and whether the rollout is complete.
fn progress(kind: &str, object: &Value) -> anyhow::Result<(String, bool)> {
    match kind {
        "Deployment" => deployment_progress(object),
        "DaemonSet" => daemon_set_progress(object),
        "StatefulSet" => stateful_set_progress(object),
        other => bail!("no status viewer has been implemented for {other}"),
    }
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Returns whether the object's status describes its current spec.
fn is_observed(object: &Value) -> bool {
    number(&object["metadata"]["generation"]) <= number(&object["status"]["observedGeneration"])
}

fn deployment_progress(object: &Value) -> anyhow::Result<(String, bool)> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let (spec, status) = (&object["spec"], &object["status"]);
    if !is_observed(object) {
        return Ok(("Waiting for deployment spec update to be observed...".to_owned(), false));
    }
    let deadline_exceeded = status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == "Progressing" && condition["reason"] == "ProgressDeadlineExceeded");
    if deadline_exceeded {
        bail!("deployment {name:?} exceeded its progress deadline");
    }
    let is_idle = trierarch_api::scale_to_zero::is_scaled_to_zero(object);
    let wanted = if is_idle {
        0
    } else {
        spec["replicas"].as_i64().unwrap_or(1)
    };
    let (total, updated, available) = (
        number(&status["replicas"]),
        number(&status["updatedReplicas"]),
        number(&status["availableReplicas"]),
    );
    let waiting = format!("Waiting for deployment {name:?} rollout to finish: ");
    Ok(if updated < wanted {
        (
            format!("{waiting}{updated} out of {wanted} new replicas have been updated..."),
            false,
        )
    } else if total > updated {
        (
            format!("{waiting}{} old replicas are pending termination...", total - updated),
            false,
        )
    } else if available < updated {
        (
            format!("{waiting}{available} of {updated} updated replicas are available..."),
            false,
        )
    } else {
        (format!("deployment {name:?} successfully rolled out"), true)
    })
}

fn daemon_set_progress(object: &Value) -> anyhow::Result<(String, bool)> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let (spec, status) = (&object["spec"], &object["status"]);
    if spec["updateStrategy"]["type"] == "OnDelete" {
        bail!("rollout status is only available for RollingUpdate strategy type");
    }
    if !is_observed(object) {
        return Ok(("Waiting for daemon set spec update to be observed...".to_owned(), false));
    }
    let (wanted, updated, available) = (
        number(&status["desiredNumberScheduled"]),
        number(&status["updatedNumberScheduled"]),
        number(&status["numberAvailable"]),
    );
    let waiting = format!("Waiting for daemon set {name:?} rollout to finish: ");
    Ok(if updated < wanted {
        (
            format!("{waiting}{updated} out of {wanted} new pods have been updated..."),
            false,
        )
    } else if available < wanted {
        (
            format!("{waiting}{available} of {wanted} updated pods are available..."),
            false,
        )
    } else {
        (format!("daemon set {name:?} successfully rolled out"), true)
    })
}

fn stateful_set_progress(object: &Value) -> anyhow::Result<(String, bool)> {
    let (spec, status) = (&object["spec"], &object["status"]);
    if spec["updateStrategy"]["type"] == "OnDelete" {
        bail!("rollout status is only available for RollingUpdate strategy type");
    }
    if !is_observed(object) {
        return Ok((
            "Waiting for statefulset spec update to be observed...".to_owned(),
            false,
        ));
    }
    let wanted = spec["replicas"].as_i64().unwrap_or(1);
    let (ready, updated) = (number(&status["readyReplicas"]), number(&status["updatedReplicas"]));
    if ready < wanted {
        return Ok((format!("Waiting for {} pods to be ready...", wanted - ready), false));
    }
    let partition = number(&spec["updateStrategy"]["rollingUpdate"]["partition"]);
    if partition > 0 {
        return Ok(if updated < wanted - partition {
            (
                format!(
                    "Waiting for partitioned roll out to finish: {updated} out of {} new pods have been updated...",
                    wanted - partition
                ),
                false,
            )
        } else {
            (
                format!("partitioned roll out complete: {updated} new pods have been updated..."),
                true,
            )
        });
    }
    let revision = status["updateRevision"].as_str().unwrap_or_default();
    Ok(if status["updateRevision"] == status["currentRevision"] {
        (
            format!(
                "statefulset rolling update complete {} pods at revision {revision}...",
                number(&status["currentReplicas"])
            ),
            true,
        )
    } else {
        (
            format!("waiting for statefulset rolling update to complete {updated} pods at revision {revision}..."),
            false,
        )
    })
}

/// Prints the progress once or, with `watch`, until the rollout is complete.
pub async fn status(
    session: &Session,
    workload: &FetchedObject,
    watch: bool,
    timeout: Duration,
    revision: i64,
) -> anyhow::Result<()> {
    let kind = workload.resource.kind.clone();
    let check = |object: &Value| -> anyhow::Result<(String, bool)> {
        let current = object["metadata"]["annotations"][REVISION_ANNOTATION]
            .as_str()
            .and_then(|text| text.parse::<i64>().ok());
        if revision > 0 && current.is_some_and(|current| current != revision) {
            bail!(
                "desired revision ({revision}) is different from the running revision ({})",
                current.unwrap_or(0)
            );
        }
        progress(&kind, object)
    };
    if !watch {
        return line(check(&workload.object)?.0);
    }
    // Print a message only if it differs from the previous one.
    let last_message = RefCell::new(String::new());
    waiting::until(session, workload, timeout, |latest| {
        let Some(object) = latest else {
            return Ok(CheckOutcome::Never("object has been deleted".to_owned()));
        };
        let (text, done) = check(object)?;
        if *last_message.borrow() != text {
            line(&text)?;
            last_message.replace(text);
        }
        Ok(if done { CheckOutcome::Done } else { CheckOutcome::Wait })
    })
    .await
    .map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deployment_rollout_progress_is_reported() {
        let deployment = |status: Value| json!({"metadata": {"name": "x", "generation": 2}, "spec": {"replicas": 3}, "status": status});
        let check = |status: Value, expected: &str, done: bool| {
            assert_eq!(
                progress("Deployment", &deployment(status)).expect("a status message"),
                (expected.to_owned(), done)
            );
        };
        check(
            json!({"observedGeneration": 1}),
            "Waiting for deployment spec update to be observed...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 1, "replicas": 3}),
            "Waiting for deployment \"x\" rollout to finish: 1 out of 3 new replicas have been updated...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 4}),
            "Waiting for deployment \"x\" rollout to finish: 1 old replicas are pending termination...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 3, "availableReplicas": 2}),
            "Waiting for deployment \"x\" rollout to finish: 2 of 3 updated replicas are available...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 3, "availableReplicas": 3}),
            "deployment \"x\" successfully rolled out",
            true,
        );
        let late = deployment(
            json!({"observedGeneration": 2, "conditions": [{"type": "Progressing", "reason": "ProgressDeadlineExceeded"}]}),
        );
        assert_eq!(
            progress("Deployment", &late).expect_err("late").to_string(),
            "deployment \"x\" exceeded its progress deadline"
        );
        assert!(progress("Pod", &json!({})).is_err());
    }
}
