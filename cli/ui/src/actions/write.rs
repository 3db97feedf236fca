//! Performs an operation on one object, but only if it still has the UID that the user has seen.

use anyhow::ensure;
use serde_json::{Value, json};
use trierarch_api::json::{at, unset};
use trierarch_client::{Client, Error, PatchKind};
use trierarch_console::clock;
use trierarch_kubectl::{escape, job_from_cron_job};

use super::step::FIELD_MANAGER;
use crate::model::object_id::ObjectId;
use crate::model::operation::Operation;

/// Returns a sentence that confirms the change.
pub async fn perform(client: &Client, operation: Operation, id: &ObjectId, uid: &str) -> anyhow::Result<String> {
    ensure!(
        operation.applies_to(&id.resource),
        "cannot {} a {}",
        operation.step(),
        id.resource.kind
    );
    let (verb, spec) = match operation {
        Operation::Delete => {
            let options = json!({"propagationPolicy": "Background", "preconditions": {"uid": uid}});
            client.delete(&id.api_path(), Some(&options)).await?;
            return Ok(format!("Deleted {id}."));
        }
        Operation::Run => return run(client, id, uid).await,
        Operation::Restart => {
            let object: Value = client.get(&id.api_path()).await?;
            ensure!(
                object["spec"]["paused"] != true,
                "cannot restart {id} while its rollout is paused"
            );
            let annotations = json!({"kubectl.kubernetes.io/restartedAt": format!("{:.3}", clock::now())});
            let spec = json!({"template": {"metadata": {"annotations": annotations}}});
            ("Started to replace the pods of", spec)
        }
        Operation::Cordon => ("Cordoned", json!({"unschedulable": true})),
        Operation::Uncordon => ("Uncordoned", json!({"unschedulable": null})),
        Operation::Suspend => ("Suspended", json!({"suspend": true})),
        Operation::Resume => ("Resumed", json!({"suspend": false})),
    };
    // The server rejects a patch that would change the UID.
    let patch = json!({"metadata": {"uid": uid}, "spec": spec});
    let path = format!("{}?{FIELD_MANAGER}", id.api_path());
    match client.patch::<Value>(&path, PatchKind::Merge, &patch).await {
        Err(error) if is_about_uid(&error) => Err(replaced(id)),
        Err(error) => Err(error.into()),
        Ok(_) => Ok(format!("{verb} {id}.")),
    }
}

fn is_about_uid(error: &Error) -> bool {
    matches!(error, Error::Api(error) if error.causes.iter().any(|cause| cause.field == "metadata.uid"))
}

/// Reads an object, and fails if it has another UID.
pub async fn read_same(client: &Client, id: &ObjectId, uid: &str) -> anyhow::Result<Value> {
    let object: Value = client.get(&id.api_path()).await?;
    if at(&object, "/metadata/uid") != uid {
        return Err(replaced(id));
    }
    Ok(object)
}

fn replaced(id: &ObjectId) -> anyhow::Error {
    anyhow::anyhow!("{id} has been replaced by another object with the same name and a new UID")
}

async fn run(client: &Client, id: &ObjectId, uid: &str) -> anyhow::Result<String> {
    let mut job = job_from_cron_job("", &read_same(client, id, uid).await?);
    unset(&mut job["metadata"], "name");
    job["metadata"]["generateName"] = format!("{}-manual-", id.name).into();
    let path = format!(
        "/apis/batch/v1/namespaces/{}/jobs?{FIELD_MANAGER}",
        escape(&id.namespace)
    );
    let job: Value = client.create(&path, &job).await?;
    Ok(format!("Started Job {}.", at(&job, "/metadata/name")))
}

#[cfg(test)]
mod tests {
    use trierarch_api::ApiError;

    use super::*;

    #[test]
    fn a_replaced_object_is_recognised_by_the_field_and_not_by_the_message() {
        let rejection = |field: &str, message: &str| {
            let cause = json!({"reason": "FieldValueInvalid", "field": field, "message": message});
            let status =
                json!({"kind": "Status", "reason": "Invalid", "message": message, "details": {"causes": [cause]}});
            Error::Api(ApiError::from_status(&status, 422))
        };
        assert!(is_about_uid(&rejection("metadata.uid", "any text")));
        assert!(!is_about_uid(&rejection(
            "spec",
            "a policy forbids a fieldRef to metadata.uid"
        )));
    }
}
