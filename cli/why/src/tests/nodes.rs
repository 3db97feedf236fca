//! Nodes and masters that are alive but cannot do their job, and reports that are incomplete.

use serde_json::{Value, json};

use super::cluster::{Cluster, NOW, POD, WEB, condition, scope};
use crate::snapshot::{Failure, Query};
use crate::{Cause, Style, diagnose, render};

fn ready_with(kind: &str, reason: &str, message: &str) -> Value {
    let problem = json!({"type": kind, "status": "True", "reason": reason, "message": message});
    json!({"status": {"conditions": [{"type": "Ready", "status": "True"}, problem]}})
}

fn causes(cluster: &Cluster, target: &str) -> Vec<Cause> {
    cluster
        .report(target)
        .findings
        .iter()
        .map(|finding| finding.cause)
        .collect()
}

#[test]
fn a_stale_node_explains_its_pods_and_their_policies() {
    let mut cluster = Cluster::new();
    cluster.put(
        "Node/n1",
        condition("Ready", "False", "StaleView", "the watch of pods fails"),
    );
    cluster.finds(
        "-A",
        Cause::NodeStale,
        &["the watch of pods fails", "ssh 10.0.0.1 sudo trierarch health"],
    );
    cluster.finds(WEB, Cause::NodeStale, &["pod/web-1-a -> node/n1"]);
    cluster.put(
        "NetworkPolicy/other",
        json!({"spec": {"podSelector": {"matchLabels": {"app": "db"}}}}),
    );
    assert_eq!(causes(&cluster, ""), [Cause::NodeStale]);
    cluster.put("NetworkPolicy/deny", json!({"spec": {"podSelector": {}}}));
    assert_eq!(causes(&cluster, ""), [Cause::NodeStale, Cause::PolicyNotEnforced]);
    cluster.remove("NetworkPolicy/deny").waiting("ContainerCreating", "");
    cluster.finds("", Cause::NodeStale, &[]);
}

#[test]
fn failed_policy_rules_explain_a_waiting_pod_but_not_a_crash() {
    let mut cluster = Cluster::new();
    cluster.put(
        "Node/n1",
        ready_with("NetworkUnavailable", "PolicyRulesFailed", "nft failed"),
    );
    cluster.crashed(1, "Error", None).finds("", Cause::Crashing, &[]);
    cluster
        .waiting("ContainerCreating", "")
        .put(POD, json!({"status": {"phase": "Pending"}}));
    cluster.finds(
        "",
        Cause::NodeNetworkUnavailable,
        &["cannot enforce network policies", "nft failed"],
    );
}

#[test]
fn a_namespace_reports_ready_pods_on_a_node_without_a_network() {
    let mut cluster = Cluster::new();
    cluster.put(
        "Node/n1",
        ready_with("NetworkUnavailable", "EncryptionFailed", "no module"),
    );
    cluster.finds("", Cause::NodeNetworkUnavailable, &["no module"]);
}

#[test]
fn a_skipped_object_affects_only_itself() {
    let mut cluster = Cluster::new();
    cluster.waiting("ContainerCreating", "");
    cluster.put(
        "Node/n1",
        ready_with("Degraded", "ObjectsSkipped", "cannot decode: pods/other/web-1-a"),
    );
    cluster.finds_nothing(WEB);
    cluster.finds("-A", Cause::NodeDegraded, &["pods/other/web-1-a"]);
    cluster.put(
        "Node/n1",
        ready_with("Degraded", "ObjectsSkipped", "cannot decode: pods/shop/web-1-a"),
    );
    cluster.finds(WEB, Cause::NodeDegraded, &["cannot decode some objects"]);
}

#[test]
fn the_problems_of_a_lost_node_are_out_of_date() {
    let mut lost = ready_with("NetworkUnavailable", "RoutesFailed", "");
    lost["status"]["conditions"][0]["status"] = "Unknown".into();
    Cluster::new().put("Node/n2", lost).finds("-A", Cause::NodeLost, &[]);
}

#[test]
fn a_revoked_node_is_not_to_be_started() {
    use trierarch_api::users;

    let name = format!("{}abcde", users::revocation_prefix(&users::of_node("n2")));
    let record = json!({"metadata": {"name": name, "creationTimestamp": NOW.to_string()}});
    Cluster::new()
        .put("Node/n2", condition("Ready", "Unknown", "", ""))
        .document(users::RECORDS_PATH, json!({"items": [record]}))
        .finds("-A", Cause::NodeLost, &["have been revoked", "delete node n2"]);
}

#[test]
fn a_master_that_responds_but_cannot_serve_is_named() {
    let mut cluster = Cluster::new();
    let members = [1, 2, 3].map(|id| json!({"id": id, "role": "Voter", "api_address": format!("10.1.0.{id}:6443")}));
    cluster
        .document("/raft", json!({"members": members}))
        .finds_nothing("-A");
    let mut snapshot = cluster.snapshot("-A");
    snapshot.bypassed = Some(("https://10.1.0.4:6443".to_owned(), "it was removed".to_owned()));
    assert_eq!(
        diagnose(&snapshot, &scope(""), NOW).findings[0].summary,
        "the master at https://10.1.0.4:6443 cannot serve: it was removed"
    );
    cluster.document("10.1.0.2:6443/readyz", "it lags".into());
    cluster.finds(
        "-A",
        Cause::MasterNotServing,
        &["master 2 at 10.1.0.2 cannot serve: it lags"],
    );
}

#[test]
fn an_incomplete_report_does_not_claim_success() {
    let mut cluster = Cluster::new();
    let text = |report| render(&report, &scope(""), Style::default());
    assert_eq!(text(cluster.report("")), "No problems found in the namespace shop.\n");

    let mut snapshot = cluster.snapshot("");
    let failure = Err(Failure::Other("no response".to_owned()));
    snapshot
        .responses
        .insert(Query::List("Service", "shop".to_owned()), failure);
    assert!(snapshot.has_failed_reads());
    let report = diagnose(&snapshot, &scope(""), NOW);
    assert_eq!(json!(report)["incomplete"], true);
    assert_eq!(
        text(report),
        "Could not check everything, so there may be problems in the namespace shop.\n\n\
         Not checked:\n  services (no response)\n"
    );

    cluster.forbid(&["services"]);
    assert!(!text(cluster.report("")).contains("No problems") && !cluster.snapshot("").has_failed_reads());
}

#[test]
fn only_a_node_of_root_is_started_as_root() {
    let mut cluster = Cluster::new();
    cluster.caller.local_addresses = vec!["10.0.0.1".to_owned()];
    cluster.put("Node/n1", condition("Ready", "Unknown", "", "")).finds(
        "-A",
        Cause::NodeLost,
        &["Start the node, as root."],
    );
    let rootless = json!({"metadata": {"labels": {"trierarch.io/rootless": "true"}}});
    cluster
        .put("Node/n1", rootless)
        .finds("-A", Cause::NodeLost, &["as the user who started the cluster."]);
}

#[test]
fn a_pair_of_running_nodes_that_cannot_reach_each_other_is_named() {
    let mut cluster = Cluster::new();
    for (path, other) in [("n1/proxy/podPaths", "n2"), ("n2/proxy/podPaths", "n1")] {
        cluster.document(path, json!([{"node": other, "port": 51871, "isEncrypted": true}]));
    }
    let annotations = json!({trierarch_api::cluster_network::SUPPORT_ANNOTATION: "{}"});
    let upgraded = json!({"metadata": {"annotations": annotations}, "spec": {"podCIDR": "10.244.0.0/24"}});
    cluster.put("Node/n1", upgraded.clone()).finds_nothing("-A");
    cluster.put("Node/n2", upgraded);
    for target in ["-A", "", WEB, "Node/n2"] {
        cluster.finds(target, Cause::NodesDisconnected, &["n1 and n2", "over IPv4", "51871"]);
    }
    assert!(cluster.forbid(&["proxy"]).finds_nothing("").unchecked.is_empty());
    assert!(!cluster.finds_nothing("-A").unchecked.is_empty());
    cluster
        .forbid(&[])
        .put("Node/n2", condition("Ready", "Unknown", "", ""));
    assert_eq!(causes(&cluster, "-A"), [Cause::NodeLost]);
}

#[test]
fn an_unhealthy_component_of_a_master_is_named() {
    let mut cluster = Cluster::new();
    let member = json!({"id": 1, "role": "Voter", "api_address": "10.1.0.1:6443"});
    let list = |state: &str| json!({"components": [{"name": "scheduler", "state": state}]});
    cluster.document("/raft", json!({"members": [member]}));
    cluster.document("/components", list("Restarting")).finds_nothing("-A");

    cluster.document("/components", list("Stalled"));
    cluster.finds(
        "-A",
        Cause::ComponentFailing,
        &[
            "master 1",
            "scheduler has stopped making progress",
            "trierarch components",
        ],
    );
}

#[test]
fn an_unhealthy_component_of_a_node_is_named() {
    let problem = trierarch_api::node_problems::Problem::ComponentsFailing;
    let message = "component dns keeps failing";
    let mut cluster = Cluster::new();
    cluster.put("Node/n1", ready_with(problem.condition(), problem.reason(), message));
    cluster.finds("-A", Cause::NodeDegraded, &[message]);
}
