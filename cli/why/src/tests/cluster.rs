//! A cluster in memory that responds to queries. It starts with a healthy Deployment on one of two nodes.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use trierarch_api::merge::json::merge;

use crate::gather::{ROUNDS_MAX, next_queries};
use crate::snapshot::{Failure, Query, kinds};
use crate::{Caller, Cause, Finding, ObjectRef, Report, Scope, Snapshot, Style, diagnose, render};

pub(super) const WEB: &str = "Deployment/web";
pub(super) const SET: &str = "ReplicaSet/web-1";
pub(super) const POD: &str = "Pod/web-1-a";
pub(super) const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);
/// The parts of the paths that the role `view` in one namespace may not read.
pub(super) const HIDDEN_FROM_VIEWERS: &[&str] = &[
    "/nodes",
    "/secrets",
    "classes",
    "webhook",
    "v1/persistentvolumes",
    "v1/ingresses",
    "/raft",
];

#[derive(Default)]
pub(super) struct Cluster {
    /// The keys are `Kind/name`, which is also the UID.
    pub objects: BTreeMap<String, Value>,
    /// The responses to other requests. The keys are parts of their paths.
    pub documents: BTreeMap<&'static str, Value>,
    pub forbidden: &'static [&'static str],
    pub no_quorum: Option<String>,
    pub caller: Caller,
}

pub(super) fn ago(seconds: i64) -> String {
    (NOW - SignedDuration::from_secs(seconds)).to_string()
}

pub(super) fn owned_by(owner: &str) -> Value {
    let (kind, name) = owner.split_once('/').unwrap();
    json!({"metadata": {"ownerReferences": [{"kind": kind, "name": name, "uid": owner, "controller": true}]}})
}

pub(super) fn condition(name: &str, status: &str, reason: &str, message: &str) -> Value {
    let condition =
        json!({"type": name, "status": status, "reason": reason, "message": message, "lastTransitionTime": ago(100)});
    json!({"status": {"conditions": [condition]}})
}

fn revision(number: &str) -> Value {
    json!({"metadata": {"annotations": {"deployment.kubernetes.io/revision": number}}})
}

fn reference(key: &str) -> ObjectRef {
    let (kind, name) = key.split_once('/').unwrap();
    let is_global = matches!(kind, "Node" | "Namespace" | "PersistentVolume")
        || kind.ends_with("Class")
        || kind.contains("Webhook");
    ObjectRef::new(kind, if is_global { "" } else { "shop" }, name)
}

/// Reads `Kind/name`, `-A`, or an empty string for the namespace.
pub(super) fn scope(target: &str) -> Scope {
    match target {
        "" => Scope::Namespace("shop".to_owned()),
        "-A" => Scope::Cluster,
        _ => Scope::Object(reference(target)),
    }
}

impl Cluster {
    pub(super) fn new() -> Self {
        let mut cluster = Self::default();
        cluster.put("Namespace/shop", json!({}));
        for (name, address) in [("n1", "10.0.0.1"), ("n2", "10.0.0.2")] {
            let node = format!("Node/{name}");
            cluster.put(&node, condition("Ready", "True", "", ""));
            cluster.put(&node, json!({"metadata": {"labels": {"host": name}}}));
            cluster.put(
                &node,
                json!({"status": {"addresses": [{"type": "InternalIP", "address": address}]}}),
            );
        }
        let labels = json!({"metadata": {"labels": {"app": "web"}}});
        let status = json!({"replicas": 1, "readyReplicas": 1, "updatedReplicas": 1});
        for key in [WEB, SET] {
            cluster
                .put(
                    key,
                    json!({"spec": {"replicas": 1, "template": labels}, "status": status}),
                )
                .put(key, revision("1"));
        }
        cluster.put(SET, owned_by(WEB)).put(POD, owned_by(SET)).put(POD, labels);
        cluster.put(POD, json!({"spec": {"nodeName": "n1"}, "status": {"phase": "Running"}}));
        cluster.spec(json!({"restartPolicy": "Always"})).container(json!({}));
        cluster.state(json!({"ready": true, "state": {"running": {"startedAt": ago(100)}}}));
        cluster
    }

    /// Creates an object if necessary, and applies a merge patch to it.
    pub(super) fn put(&mut self, key: &str, patch: Value) -> &mut Self {
        let ObjectRef { kind, namespace, name } = reference(key);
        let metadata = json!({"name": name, "namespace": namespace.unwrap_or_default(), "uid": key,
            "creationTimestamp": ago(100)});
        merge(
            self.objects
                .entry(key.to_owned())
                .or_insert(json!({"kind": kind, "metadata": metadata})),
            &patch,
        );
        self
    }

    pub(super) fn copy(&mut self, from: &str, to: &str) -> &mut Self {
        let ObjectRef { kind, name, .. } = reference(to);
        self.put(to, self.objects[from].clone())
            .put(to, json!({"kind": kind, "metadata": {"name": name, "uid": to}}))
    }

    pub(super) fn remove(&mut self, key: &str) -> &mut Self {
        self.objects.remove(key);
        self
    }

    /// Patches the spec of the pod and of its templates.
    pub(super) fn spec(&mut self, spec: Value) -> &mut Self {
        let template = json!({"spec": {"template": {"spec": spec}}});
        self.put(WEB, template.clone())
            .put(SET, template)
            .put(POD, json!({"spec": spec}))
    }

    pub(super) fn container(&mut self, fields: Value) -> &mut Self {
        let mut container = json!({"name": "app", "image": "store:1"});
        merge(&mut container, &fields);
        self.spec(json!({"containers": [container]}))
    }

    /// Sets the status of the pod's container.
    pub(super) fn state(&mut self, mut status: Value) -> &mut Self {
        status["name"] = "app".into();
        self.put(
            POD,
            condition("Ready", if status["ready"] == true { "True" } else { "False" }, "", ""),
        );
        self.put(POD, json!({"status": {"containerStatuses": [status]}}))
    }

    pub(super) fn waiting(&mut self, reason: &str, message: &str) -> &mut Self {
        self.state(json!({"state": {"waiting": {"reason": reason, "message": message}}}))
    }

    pub(super) fn crashed(&mut self, code: i32, reason: &str, message: Option<&str>) -> &mut Self {
        let run = json!({"exitCode": code, "reason": reason, "message": message,
            "containerID": "trierarch://3", "startedAt": ago(9), "finishedAt": ago(2)});
        self.state(
            json!({"restartCount": 3, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": run}}),
        )
    }

    /// Adds an earlier revision with a copy of the pod as it is now.
    pub(super) fn keep_old_revision(&mut self) -> &mut Self {
        self.copy(SET, "ReplicaSet/old")
            .copy(POD, "Pod/old")
            .put("Pod/old", owned_by("ReplicaSet/old"));
        self.put(WEB, revision("2"))
            .put(SET, revision("2"))
            .put(WEB, json!({"status": {"replicas": 2}}))
    }

    pub(super) fn event(&mut self, about: &str, reason: &str, message: &str) -> &mut Self {
        let kind = if reason == "Killing" {
            kinds::KILLINGS
        } else {
            kinds::WARNINGS
        };
        let object = json!({"uid": about, "fieldPath": "spec.containers{app}"});
        self.put(
            &format!("{kind}/{reason}"),
            json!({"involvedObject": object, "reason": reason, "message": message, "lastTimestamp": ago(3)}),
        )
    }

    pub(super) fn document(&mut self, path: &'static str, body: Value) -> &mut Self {
        self.documents.insert(path, body);
        self
    }

    pub(super) fn listen(&mut self, address: &str, port: u16) -> &mut Self {
        self.document(
            "diagnostics",
            json!({"listeners": [{"protocol": "TCP", "address": address, "port": port}]}),
        )
    }

    pub(super) fn forbid(&mut self, paths: &'static [&'static str]) -> &mut Self {
        self.forbidden = paths;
        self
    }

    fn respond(&self, query: &Query) -> Result<Value, Failure> {
        let path = query.path();
        if self.forbidden.iter().any(|part| path.contains(part)) {
            return Err(Failure::Forbidden);
        }
        if let Query::List(kind, _) = query {
            return Ok(
                json!({"items": Vec::from_iter(self.objects.values().filter(|object| object["kind"] == *kind))}),
            );
        }
        let object = ["Namespace", "ConfigMap", "Secret"].iter().find_map(|kind| {
            self.objects.get(&format!(
                "{kind}/{}",
                path.split_once(&format!("/{}/", kinds::plural(kind)))?.1
            ))
        });
        let document = self.documents.iter().rev().find(|(part, _)| path.contains(**part));
        object
            .or(document.map(|(_, body)| body))
            .cloned()
            .ok_or(Failure::NotFound)
    }

    pub(super) fn snapshot(&self, target: &str) -> Snapshot {
        let mut snapshot = Snapshot {
            no_quorum: self.no_quorum.clone(),
            is_stale: self.no_quorum.is_some(),
            ..Snapshot::default()
        };
        for _ in 0..ROUNDS_MAX {
            let queries = next_queries(&snapshot, &scope(target), NOW);
            if queries.is_empty() {
                return Snapshot {
                    caller: self.caller.clone(),
                    ..snapshot
                };
            }
            for query in queries {
                let response = self
                    .respond(&query)
                    .and_then(|body| query.decode(&crate::text::plain(&body).into()));
                snapshot.responses.insert(query, response);
            }
        }
        panic!("the diagnosis needs too many rounds");
    }

    pub(super) fn report(&self, target: &str) -> Report {
        diagnose(&self.snapshot(target), &scope(target), NOW)
    }

    /// Asserts that there is exactly one finding, and that its text contains all parts.
    #[track_caller]
    pub(super) fn finds(&self, target: &str, cause: Cause, parts: &[&str]) -> Finding {
        let mut report = self.report(target);
        let text = render(
            &report,
            &scope(target),
            Style {
                details: true,
                colour: false,
            },
        );
        assert_eq!(
            Vec::from_iter(report.findings.iter().map(|finding| finding.cause)),
            [cause],
            "{text}"
        );
        for part in parts {
            assert!(text.contains(part), "{part} is not in:\n{text}");
        }
        report.findings.remove(0)
    }

    #[track_caller]
    pub(super) fn finds_nothing(&self, target: &str) -> Report {
        let report = self.report(target);
        assert_eq!(report.findings, []);
        report
    }
}
