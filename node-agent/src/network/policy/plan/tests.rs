use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::json;

use super::*;
use crate::network::policy::rules::{Cluster, table};

const NAMESPACES: usize = 200;

fn reflected<T: DeserializeOwned>(objects: &[Value]) -> Reflected<T> {
    let entry = |object: &Value| {
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
        let parsed = serde_json::from_value(object.clone()).unwrap();
        ((text("namespace"), text("name")), Arc::new(parsed))
    };
    objects.iter().map(entry).collect()
}

fn namespaces() -> Reflected<PartialObject> {
    reflected(&Vec::from_iter((0..NAMESPACES).map(|number| {
        let name = format!("n{number}");
        let labels = json!({"name": name, "pair": (number / 2).to_string(), "half": (number % 2).to_string()});
        json!({"metadata": {"name": name, "labels": labels}})
    })))
}

fn web(namespace: &str) -> Value {
    json!({"metadata": {"namespace": namespace, "name": "web", "labels": {"app": "web"}}})
}

fn policy(namespace: &str, subject: &str, rule: &Value) -> Value {
    let policy_type = if rule["from"].is_null() { "Egress" } else { "Ingress" };
    let spec =
        json!({"podSelector": with("app", subject), "policyTypes": [policy_type], "ingress": [rule], "egress": [rule]});
    json!({"metadata": {"namespace": namespace, "name": "p"}, "spec": spec})
}

fn with(key: &str, value: &str) -> Value {
    json!({"matchLabels": {key: value}})
}

fn planned(policies: &[Value], local_pods: &[Value]) -> Vec<String> {
    let scopes = scopes(&reflected(policies), &namespaces(), &reflected(local_pods));
    let describe = |scope: Scope| format!("{}/{}", scope.namespace.as_deref().unwrap_or("*"), scope.labels);
    scopes.into_iter().map(describe).collect()
}

fn planned_for(rule: &Value) -> Vec<String> {
    planned(&[policy("n0", "web", rule)], &[web("n0")])
}

#[test]
fn a_node_watches_only_the_peers_of_its_pods() {
    let (db, block) = (with("app", "db"), json!({"ipBlock": {"cidr": "10.0.0.0/8"}}));
    let named = json!([{"port": "http"}]);
    let long = json!({"key": "k", "operator": "In", "values": Vec::from_iter((0..500).map(|n| n.to_string()))});
    let from = |peer: Value| json!({"from": [peer]});
    for (rule, expected) in [
        (json!({"from": [], "ports": named}), ""),
        (from(block.clone()), ""),
        (from(json!({"podSelector": db})), "n0/app=db"),
        (json!({"from": [{"podSelector": db}, {"podSelector": {}}]}), "n0/"),
        (from(json!({"namespaceSelector": with("pair", "1")})), "n2/ n3/"),
        (from(json!({"namespaceSelector": with("pair", "none")})), ""),
        (from(json!({"namespaceSelector": {}, "podSelector": db})), "*/app=db"),
        (
            from(json!({"namespaceSelector": with("half", "1"), "podSelector": db})),
            "*/app=db",
        ),
        (
            from(json!({"podSelector": {"matchLabels": {"app": "db"}, "matchExpressions": [long]}})),
            "n0/app=db",
        ),
        (json!({"to": [{"podSelector": db}], "ports": named}), "n0/app=db"),
        (json!({"to": [], "ports": [{"port": 80}]}), ""),
        (json!({"to": [], "ports": named}), "*/"),
        (json!({"to": [block], "ports": named}), "*/"),
    ] {
        assert_eq!(planned_for(&rule).join(" "), expected, "{rule}");
    }
}

#[test]
fn a_policy_that_selects_no_local_pod_needs_no_watch() {
    let everyone = json!({"from": [{"namespaceSelector": {}}]});
    let policies = [("n0", "db"), ("n1", "web"), ("n2", "web")].map(|(name, app)| policy(name, app, &everyone));
    let mut on_host = web("n2");
    on_host["spec"] = json!({"hostNetwork": true, "containers": []});
    assert!(planned(&policies, &[web("n0"), on_host]).is_empty());
}

#[test]
fn too_many_watches_are_replaced_by_wider_ones() {
    let planned_for_peers = |peer: &dyn Fn(&str) -> Value| {
        let peers = Vec::from_iter((0..=SCOPES_MAX).map(|number| peer(&format!("n{number}"))));
        planned_for(&json!({"from": peers}))
    };
    assert_eq!(
        planned_for_peers(&|name| json!({"podSelector": with("app", name)})),
        ["n0/"]
    );
    assert_eq!(
        planned_for_peers(&|name| json!({"namespaceSelector": with("name", name)})),
        ["*/"]
    );
    let names = Vec::from_iter((0..=SCOPES_MAX).map(|number| format!("n{number}")));
    let rule = json!({"from": [{"podSelector": with("app", "db")}]});
    let policies = Vec::from_iter(names.iter().map(|name| policy(name, "web", &rule)));
    let pods = Vec::from_iter(names.iter().map(|name| web(name)));
    assert_eq!(planned(&policies[1..], &pods).len(), SCOPES_MAX);
    assert_eq!(planned(&policies, &pods), ["*/app=db"]);
}

/// Named ports are left out: their sets shrink to the watched pods, which are the only ones that a rule can match.
#[test]
fn the_watched_pods_give_the_same_rules_as_all_pods() {
    let pods = Vec::from_iter((0..NAMESPACES * 3).map(|number| {
        let labels = [json!({"app": "db"}), json!({"app": ""}), json!({})][number % 3].clone();
        let metadata = json!({"namespace": format!("n{}", number / 3), "name": number.to_string(), "labels": labels});
        json!({"metadata": metadata, "address": format!("10.0.{}.{}", number % 3, number / 3)})
    }));
    let (pods, namespaces) = (reflected::<PartialObject>(&pods), namespaces());
    let local_pods = reflected::<Pod>(&[web("n0")]);
    let local_pod = local_pods.values().next().map(|pod| &**pod);
    let local = [PartialObject::from_local_pod(local_pod, [10, 9, 0, 1].into())];
    let expression = |operator: &str, values: &[&str]| json!({"matchExpressions": [{"key": "app", "operator": operator, "values": values}]});
    let pod_selectors = [
        json!({}),
        with("app", "db"),
        with("app", ""),
        expression("In", &["db", ""]),
        expression("NotIn", &["db"]),
        expression("Exists", &[]),
        expression("DoesNotExist", &[]),
        expression("Unknown", &[]),
    ];
    let mut peers = Vec::new();
    for pods in &pod_selectors {
        peers.push(json!({"podSelector": pods}));
        let selectors = [json!({}), with("pair", "0"), with("half", "1")];
        peers.extend(selectors.map(|namespaces| json!({"podSelector": pods, "namespaceSelector": namespaces})));
    }
    let pairs = (0..peers.len()).flat_map(|first| (0..=first).step_by(3).map(move |second| (first, second)));
    for (first, second) in pairs {
        let rule = json!({"from": [peers[first], peers[second]]});
        let policies = reflected(&[policy("n0", "web", &rule)]);
        let mut watched = Vec::new();
        for scope in scopes(&policies, &namespaces, &local_pods) {
            let labels = LabelSelector::parse(&scope.labels).unwrap();
            let mut covered = pods.clone();
            covered.retain(|(namespace, _), pod| {
                scope.namespace.as_ref().is_none_or(|name| name == namespace) && pod.is_selected(&labels)
            });
            watched.push(Arc::new(covered));
        }
        let [of_watched, of_all] = [watched, vec![Arc::new(pods.clone())]].map(|pods| {
            table(&Cluster {
                policies: &policies,
                namespaces: &namespaces,
                pods: &pods,
                local: &local,
                dns: [10, 96, 0, 10].into(),
                node_sources: [Ipv4Addr::LOCALHOST; 2],
            })
        });
        assert_eq!(of_watched, of_all, "{rule}");
    }
}
