//! Descriptions of workloads: Deployment, ReplicaSet, ReplicationController, DaemonSet and StatefulSet, and
//! of the budgets that limit their disruption.

pub(super) mod autoscaler;
pub(super) mod batch;

use serde_json::Value;

use super::parts::{self, display_text, number, text, time};
use super::pod;
use super::sheet::Sheet;
use crate::print::table::labels_text;

fn selector(object: &Value) -> String {
    let selector = &object["spec"]["selector"];
    if object["kind"] == "ReplicationController" {
        labels_text(selector)
    } else {
        parts::selector(selector)
    }
}

/// Describes a Deployment, without its events. `sets` are its ReplicaSets.
pub fn deployment(object: &Value, sets: &[Value]) -> String {
    let (spec, status) = (&object["spec"], &object["status"]);
    let mut out = parts::name_and_namespace(object);
    out.push_str(&format!(
        "CreationTimestamp:\t{}\n",
        time(&object["metadata"]["creationTimestamp"])
    ));
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    out.push_str(&format!("Selector:\t{}\n", selector(object)));
    out.push_str(&format!(
        "Replicas:\t{} desired | {} updated | {} total | {} available | {} unavailable\n",
        number(&spec["replicas"]),
        number(&status["updatedReplicas"]),
        number(&status["replicas"]),
        number(&status["availableReplicas"]),
        number(&status["unavailableReplicas"])
    ));
    out.push_str(&format!(
        "StrategyType:\t{}\nMinReadySeconds:\t{}\n",
        text(&spec["strategy"]["type"]),
        number(&spec["minReadySeconds"])
    ));
    let rolling = &spec["strategy"]["rollingUpdate"];
    if rolling.is_object() {
        out.push_str(&format!(
            "RollingUpdateStrategy:\t{} max unavailable, {} max surge\n",
            display_text(&rolling["maxUnavailable"]),
            display_text(&rolling["maxSurge"])
        ));
    }
    out.push_str(&pod::template_lines(&spec["template"]));
    out.push_str(&parts::conditions(object));
    let (new, old): (Vec<&Value>, Vec<&Value>) = sets.iter().partition(|set| is_current(object, set));
    if !sets.is_empty() {
        let names = |sets: &[&Value]| {
            let texts: Vec<String> = sets
                .iter()
                .map(|set| {
                    format!(
                        "{} ({}/{} replicas created)",
                        text(&set["metadata"]["name"]),
                        number(&set["status"]["replicas"]),
                        number(&set["spec"]["replicas"])
                    )
                })
                .collect();
            if texts.is_empty() {
                "<none>".to_owned()
            } else {
                texts.join(", ")
            }
        };
        out.push_str(&format!(
            "OldReplicaSets:\t{}\nNewReplicaSet:\t{}\n",
            names(&old),
            names(&new)
        ));
    }
    out
}

/// Whether a ReplicaSet has the Deployment's template.
fn is_current(deployment: &Value, set: &Value) -> bool {
    let without_hash = |template: &Value| {
        let mut template = template.clone();
        if let Some(labels) = template["metadata"]["labels"].as_object_mut() {
            labels.remove("pod-template-hash");
        }
        template
    };
    without_hash(&deployment["spec"]["template"]) == without_hash(&set["spec"]["template"])
}

/// Describes a workload that owns its pods directly, with pod counts by phase and without its events.
pub fn pod_controller(object: &Value, pods: &[Value]) -> String {
    let (kind, spec, status) = (text(&object["kind"]), &object["spec"], &object["status"]);
    let count = |phase: &str| pods.iter().filter(|pod| pod["status"]["phase"] == phase).count();
    let counts = format!(
        "{} Running / {} Waiting / {} Succeeded / {} Failed",
        count("Running"),
        count("Pending"),
        count("Succeeded"),
        count("Failed")
    );
    let mut out = parts::name_and_namespace(object);
    if kind == "StatefulSet" {
        out.push_str(&format!(
            "CreationTimestamp:\t{}\n",
            time(&object["metadata"]["creationTimestamp"])
        ));
    }
    out.push_str(&format!("Selector:\t{}\n", selector(object)));
    if kind == "DaemonSet" {
        out.push_str(&format!(
            "Node-Selector:\t{}\n",
            labels_text(&spec["template"]["spec"]["nodeSelector"])
        ));
    }
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    match kind {
        "DaemonSet" => {
            for (title, field) in [
                ("Desired Number of Nodes Scheduled", "desiredNumberScheduled"),
                ("Current Number of Nodes Scheduled", "currentNumberScheduled"),
                (
                    "Number of Nodes Scheduled with Up-to-date Pods",
                    "updatedNumberScheduled",
                ),
                ("Number of Nodes Scheduled with Available Pods", "numberAvailable"),
                ("Number of Nodes Misscheduled", "numberMisscheduled"),
            ] {
                out.push_str(&format!("{title}: {}\n", number(&status[field])));
            }
        }
        "StatefulSet" => {
            for (title, field) in [
                ("Service Name", "serviceName"),
                ("Pod Management Policy", "podManagementPolicy"),
            ] {
                if let Some(value) = spec[field].as_str().filter(|value| !value.is_empty()) {
                    out.push_str(&format!("{title}:\t{value}\n"));
                }
            }
            out.push_str(&format!(
                "Replicas:\t{} desired | {} total\n",
                number(&spec["replicas"]),
                number(&status["replicas"])
            ));
            out.push_str(&update_and_retention(spec));
        }
        _ => {
            out.push_str(&parts::controller(object));
            out.push_str(&format!(
                "Replicas:\t{} current / {} desired\n",
                number(&status["replicas"]),
                number(&spec["replicas"])
            ));
        }
    }
    out.push_str(&format!("Pods Status:\t{counts}\n"));
    out.push_str(&pod::template_lines(&spec["template"]));
    if kind == "StatefulSet" {
        out.push_str(&claims(&spec["volumeClaimTemplates"]));
    } else {
        out.push_str(&parts::conditions(object));
    }
    out
}

pub(super) fn disruption_budget(budget: &Value) -> String {
    let spec = &budget["spec"];
    let status = &budget["status"];

    let mut out = Sheet::named(budget);
    out.optional("Min available", &spec["minAvailable"]);
    out.optional("Max unavailable", &spec["maxUnavailable"]);
    out.field("Selector", parts::selector(&spec["selector"]));
    out.line("Status:");
    out.field("    Allowed disruptions", number(&status["disruptionsAllowed"]));
    out.field("    Current", number(&status["currentHealthy"]));
    out.field("    Desired", number(&status["desiredHealthy"]));
    out.field("    Total", number(&status["expectedPods"]));
    out.finish()
}

/// Formats how a StatefulSet replaces its pods and when it deletes their claims.
fn update_and_retention(spec: &Value) -> String {
    let strategy = &spec["updateStrategy"];

    let mut out = Sheet::default();
    out.value("Update Strategy", &strategy["type"]);
    out.optional("  Partition", &strategy["rollingUpdate"]["partition"]);
    out.optional("  MaxUnavailable", &strategy["rollingUpdate"]["maxUnavailable"]);

    if let Some(policy) = spec.get("persistentVolumeClaimRetentionPolicy") {
        out.line("Persistent Volume Claim Retention Policy:");
        out.value("  WhenDeleted", &policy["whenDeleted"]);
        out.value("  WhenScaled", &policy["whenScaled"]);
    }
    out.finish()
}

fn claims(list: &Value) -> String {
    let list = list.as_array().map(Vec::as_slice).unwrap_or_default();
    if list.is_empty() {
        return "Volume Claims:\t<none>\n".to_owned();
    }
    let mut out = "Volume Claims:\n".to_owned();
    for claim in list {
        out.push_str(&format!("  Name:\t{}\n", text(&claim["metadata"]["name"])));
        out.push_str(&format!(
            "  StorageClass:\t{}\n",
            trierarch_api::volumes::class_name(claim)
        ));
        out.push_str(&parts::map("  Labels", &claim["metadata"]["labels"]));
        out.push_str(&parts::map("  Annotations", &claim["metadata"]["annotations"]));
        out.push_str(&format!(
            "  Capacity:\t{}\n",
            display_text(&claim["spec"]["resources"]["requests"]["storage"])
        ));
        out.push_str(&format!(
            "  Access Modes:\t{}\n",
            trierarch_console::jsonpath::go_text(&claim["spec"]["accessModes"])
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deployment_separates_old_and_new_replica_sets() {
        let template = |image: &str, hash: Option<&str>| {
            let mut template =
                json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": image}]}});
            if let Some(hash) = hash {
                template["metadata"]["labels"]["pod-template-hash"] = json!(hash);
            }
            template
        };
        let set = |name: &str, image: &str| json!({"metadata": {"name": name}, "spec": {"replicas": 1, "template": template(image, Some("h"))}, "status": {"replicas": 1}});
        let object = json!({"metadata": {"name": "x", "namespace": "n"}, "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "x"}}, "template": template("i:2", None)}});
        let text = deployment(&object, &[set("x-old", "i:1"), set("x-new", "i:2")]);
        assert!(
            text.contains(
                "OldReplicaSets:\tx-old (1/1 replicas created)\nNewReplicaSet:\tx-new (1/1 replicas created)\n"
            ),
            "{text}"
        );
    }
}
