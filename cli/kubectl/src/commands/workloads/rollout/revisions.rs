//! `rollout history` and `rollout undo`: list and restore the earlier pod templates of a workload.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::PatchKind;
use trierarch_console::output::{emit, note};
use trierarch_console::tabs;
use trierarch_console::terminal::escaped;
use trierarch_session::Session;

use crate::commands::create::values::non_empty;
use crate::mutate::{self, CHANGE_CAUSE_ANNOTATION, DryRun, Report};
use crate::print::OutputArgs;
use crate::select::{self, FetchedObject, ListFilter, Selector};
use crate::{last_applied, pods};

/// The annotation that has the revision number of a Deployment or ReplicaSet.
pub const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";

/// One version of a workload's pod template.
struct Revision {
    number: i64,
    cause: Option<String>,
    template: Value,
    /// The ReplicaSet or ControllerRevision that stores the version.
    object: Value,
}

/// Returns the revisions of a workload, oldest first.
async fn revisions(session: &Session, workload: &FetchedObject) -> anyhow::Result<Vec<Revision>> {
    let Some(labels) = pods::selector_of(&workload.object) else {
        bail!("the object has no selector")
    };
    let filter = ListFilter {
        labels: Selector::labels(&labels),
        ..ListFilter::default()
    };
    let namespace = workload.namespace.as_deref().unwrap_or_default();
    let is_deployment = workload.resource.kind == "Deployment";
    let path = format!(
        "/apis/apps/v1/namespaces/{namespace}/{}",
        if is_deployment {
            "replicasets"
        } else {
            "controllerrevisions"
        }
    );
    let list = select::list(session, &path, &filter, None, "").await?;
    let uid = &workload.object["metadata"]["uid"];
    let mut found = Vec::new();
    for entry in list["items"].as_array().into_iter().flatten() {
        let owned = entry["metadata"]["ownerReferences"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|owner| owner["uid"] == *uid);
        if !owned {
            continue;
        }
        let cause = entry["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION]
            .as_str()
            .map(str::to_owned);
        let (number, template) = if is_deployment {
            let number = entry["metadata"]["annotations"][REVISION_ANNOTATION]
                .as_str()
                .and_then(|text| text.parse().ok())
                .unwrap_or(0);
            (number, entry["spec"]["template"].clone())
        } else {
            (
                entry["revision"].as_i64().unwrap_or(0),
                entry["data"]["spec"]["template"].clone(),
            )
        };

        let mut object = entry.clone();
        object["apiVersion"] = json!("apps/v1");
        object["kind"] = json!(if is_deployment {
            "ReplicaSet"
        } else {
            "ControllerRevision"
        });
        found.push(Revision {
            number,
            cause,
            template,
            object,
        });
    }
    found.sort_by_key(|entry| entry.number);
    Ok(found)
}

/// Prints one revision, or all if `revision` is 0.
pub async fn history(
    session: &Session,
    workload: &FetchedObject,
    revision: i64,
    output: &OutputArgs,
    report: &Report,
) -> anyhow::Result<()> {
    if !["Deployment", "DaemonSet", "StatefulSet"].contains(&workload.resource.kind.as_str()) {
        bail!("no history viewer has been implemented for {}", workload.resource.kind);
    }
    let mut all = revisions(session, workload).await?;
    if revision > 0 {
        all.retain(|entry| entry.number == revision);
        anyhow::ensure!(!all.is_empty(), "unable to find the specified revision");
    }

    if non_empty(&output.output).is_some() {
        return all.iter().try_for_each(|entry| report.show(&entry.object, ""));
    }
    // As in the real kubectl, `--template` without `--output` applies to the workload itself.
    if report.shows_objects() {
        return report.show(&workload.object, "");
    }

    if revision > 0
        && let Some(Revision { cause, template, .. }) = all.first()
    {
        let mut text = format!("{} with revision #{revision}\n", workload.title());
        text.push_str(&crate::describe::pod::template(template, cause.as_deref()));
        return emit(&escaped(&text));
    }
    let mut text = "REVISION\tCHANGE-CAUSE\n".to_owned();
    for Revision { number, cause, .. } in &all {
        text.push_str(&format!("{number}\t{}\n", cause.as_deref().unwrap_or("<none>")));
    }
    emit(&format!("{} \n{}\n", workload.title(), tabs::describe(&text)))
}

/// Restores a revision, or the previous one for 0. Returns the workload and the text to print after its name.
pub async fn undo(
    session: &Session,
    workload: &FetchedObject,
    to_revision: i64,
    dry_run: DryRun,
) -> anyhow::Result<(Value, String)> {
    if !["Deployment", "DaemonSet", "StatefulSet"].contains(&workload.resource.kind.as_str()) {
        let group = &workload.resource.group;
        let kind = &workload.resource.kind;
        if ["CronJob", "Job", "Pod", "ReplicaSet", "ReplicationController"].contains(&kind.as_str()) {
            let name = format!("{kind}.{group}");
            bail!(
                "no rollbacker has been implemented for {:?}",
                name.trim_end_matches('.')
            );
        }
        bail!("error retrieving rollbacker for {kind:?}, no visitor method exists for {{{group} {kind}}}");
    }
    if workload.object["spec"]["paused"] == true && dry_run != DryRun::Client {
        bail!("you cannot rollback a paused deployment; resume it first with 'kubectl rollout resume' and try again");
    }
    let all = revisions(session, workload).await?;
    let chosen = if to_revision > 0 {
        all.iter().find(|entry| entry.number == to_revision)
    } else {
        all.len().checked_sub(2).and_then(|at| all.get(at))
    };
    let Some(Revision {
        number,
        cause,
        template,
        ..
    }) = chosen
    else {
        if to_revision > 0 {
            bail!("unable to find specified revision {to_revision} in history");
        }
        bail!(
            "no rollout history found for {} {:?}",
            workload.resource.kind.to_lowercase(),
            workload.name
        );
    };
    let target_template = without_hash(template);
    if dry_run == DryRun::Client {
        let mut object = workload.object.clone();
        object["spec"]["template"] = target_template;
        let lead = if workload.resource.kind == "Deployment" {
            ""
        } else {
            "will roll back to "
        };
        let description = crate::describe::pod::template(template, None);
        return Ok((object, format!("{lead}{}\n", escaped(description.trim_end()))));
    }
    if target_template == without_hash(&workload.object["spec"]["template"]) {
        return Ok((
            workload.object.clone(),
            format!("skipped rollback (current template already matches revision {number})"),
        ));
    }
    if workload.object["metadata"]["annotations"][last_applied::ANNOTATION].is_string() {
        note(format!(
            "Warning: resource {}/{} was previously managed with 'kubectl apply'. The rollback changes neither your \
             files nor the last applied configuration, so the next apply may undo it.",
            workload.resource.plural, workload.name
        ));
    }

    // Replace the whole template, so that fields added by newer revisions are removed.
    let mut operations = vec![json!({"op": "replace", "path": "/spec/template", "value": target_template})];
    if workload.object["metadata"]["annotations"].is_object() {
        let key = CHANGE_CAUSE_ANNOTATION.replace('/', "~1");
        let present = workload.object["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION].is_string();
        match cause {
            Some(cause) => {
                operations.push(json!({"op": "add", "path": format!("/metadata/annotations/{key}"), "value": cause}))
            }
            None if present => operations.push(json!({"op": "remove", "path": format!("/metadata/annotations/{key}")})),
            None => {}
        }
    }
    let query = mutate::query(dry_run, "kubectl-rollout", "");
    let object = mutate::patch(
        session,
        &workload.path(),
        &query,
        PatchKind::Json,
        &Value::Array(operations),
    )
    .await?;
    Ok((object, "rolled back".to_owned()))
}

fn without_hash(template: &Value) -> Value {
    let mut template = template.clone();
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove("pod-template-hash");
    }
    if let Some(map) = template.as_object_mut() {
        map.remove("$patch");
    }
    if let Some(metadata) = template.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|_, value| !value.is_null());
    }
    template
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_compared_without_its_hash() {
        let template = json!({"metadata": {"labels": {"a": "b", "pod-template-hash": "1"}, "creationTimestamp": null}, "spec": {}});
        assert_eq!(
            without_hash(&template),
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {}})
        );
    }
}
