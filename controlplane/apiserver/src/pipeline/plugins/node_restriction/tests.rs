//! Tests of the writes that `NodeRestriction` allows.

use std::sync::Arc;

use serde_json::json;
use trierarch_api::{GroupResource, IndexTerm, Registry};

use super::*;

#[test]
fn a_node_cannot_set_restricted_labels() {
    for (key, expected) in [
        ("kubernetes.io/hostname", true),
        ("node.kubernetes.io/instance-type", true),
        ("kubelet.kubernetes.io/x", true),
        ("topology.kubernetes.io/zone", true),
        ("example.com/x", true),
        ("plain", true),
        ("node-restriction.kubernetes.io/x", false),
        ("a.node-restriction.kubernetes.io/x", false),
        ("node-role.kubernetes.io/control-plane", false),
        ("topology.kubernetes.io/other", false),
        ("foo.k8s.io/x", false),
    ] {
        assert_eq!(node_may_set(key), expected, "{key}");
    }
    let node = |labels: Value| json!({"metadata": {"name": "n1", "labels": labels}});
    let old = node(json!({"a": "1", "node-role.kubernetes.io/worker": ""}));
    assert_eq!(
        forbidden_labels(&node(json!({"b": "1"})), &old),
        ["node-role.kubernetes.io/worker"],
        "removing a restricted label is also forbidden"
    );
    assert_eq!(
        forbidden_labels(
            &node(json!({"node-role.kubernetes.io/worker": "", "x.k8s.io/y": ""})),
            &old
        ),
        ["x.k8s.io/y"]
    );
}

#[test]
fn a_node_registers_itself_but_cannot_set_restricted_fields() {
    let plain = json!({"metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "n1"}}, "spec": {"taints": [{"key": "a"}]}});
    check_new_node("n1", &plain).expect("a node may create its own Node object");
    assert!(check_new_node("n2", &plain).is_err());
    for (path, value) in [
        ("/spec/podCIDR", json!("10.244.0.0/24")),
        ("/spec/podCIDRs", json!(["10.244.0.0/24"])),
        ("/spec/configSource", json!({})),
        ("/metadata/labels/node-role.kubernetes.io~1control-plane", json!("")),
    ] {
        let (parent, field) = path.rsplit_once('/').expect("a path");
        let mut object = plain.clone();
        object.pointer_mut(parent).expect("the parent field exists")[field.replace("~1", "/")] = value;
        assert!(check_new_node("n1", &object).is_err(), "{path}");
        assert!(
            path.contains("configSource") || check_node_update("n1", &object, &plain).is_err(),
            "{path}"
        );
    }
    let mut untainted = plain.clone();
    untainted["spec"]["taints"] = json!([]);
    assert!(check_node_update("n1", &untainted, &plain).is_err());
    let mut owned = plain.clone();
    owned["metadata"]["ownerReferences"] = json!([{"uid": "gone"}]);
    assert!(
        check_node_update("n1", &owned, &plain).is_err(),
        "it would be collected as garbage, and come back with other labels"
    );
    let mut reported = plain.clone();
    reported["status"] = json!({"addresses": []});
    check_node_update("n1", &reported, &plain).expect("a node may update its own status");
}

/// Returns a mirror pod of node n1 (UID u1) with the given spec fields.
fn mirror(spec: &Value) -> Value {
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "u1", "controller": true});
    let mut pod = json!({"metadata": {"name": "p", "annotations": {MIRROR: ""}, "ownerReferences": [owner]}, "spec": {"nodeName": "n1"}});
    for (field, value) in spec.as_object().into_iter().flatten() {
        pod["spec"][field] = value.clone();
    }
    pod
}

#[test]
fn a_mirror_pod_refers_to_nothing() {
    let check = |spec: Value| check_mirror_pod("n1", "u1", &mirror(&spec));
    check(json!({"containers": [{"env": [{"name": "a", "value": "b"}]}], "volumes": [{"hostPath": {"path": "/"}}]}))
        .expect("plain");
    for spec in [
        json!({"serviceAccountName": "a"}),
        json!({"serviceAccount": "a"}),
        json!({"imagePullSecrets": [{"name": "s"}]}),
        json!({"resourceClaims": [{"name": "c", "resourceClaimName": "c"}]}),
        json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]}]}),
        json!({"initContainers": [{"envFrom": [{"secretRef": {"name": "s"}}]}]}),
        json!({"containers": [{"envFrom": [{"configMapRef": {"name": "s"}}]}]}),
        json!({"ephemeralContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]}]}),
        json!({"volumes": [{"secret": {"secretName": "s"}}]}),
        json!({"volumes": [{"persistentVolumeClaim": {"claimName": "s"}}]}),
        json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}]}),
    ] {
        assert!(
            check(spec.clone())
                .expect_err("refused")
                .contains("can not create pods that reference"),
            "{spec}"
        );
    }
}

#[test]
fn a_mirror_pod_belongs_to_its_node() {
    check_mirror_pod("n1", "u1", &mirror(&json!({}))).expect("a node may create its own mirror pod");
    assert!(check_mirror_pod("n2", "u2", &mirror(&json!({}))).is_err());
    assert!(
        check_mirror_pod("n1", "u9", &mirror(&json!({}))).is_err(),
        "the owner is an earlier node with the same name"
    );
    let changed = |change: fn(&mut Value)| {
        let mut pod = mirror(&json!({}));
        change(&mut pod);
        check_mirror_pod("n1", "u1", &pod)
    };
    assert!(changed(|pod| pod["metadata"]["annotations"] = json!({})).is_err());
    assert!(changed(|pod| pod["metadata"]["ownerReferences"] = json!([])).is_err());
    assert!(changed(|pod| pod["metadata"]["ownerReferences"][0]["controller"] = json!(false)).is_err());
    assert!(changed(|pod| pod["spec"]["nodeName"] = json!("n2")).is_err());
}

#[test]
fn a_node_writes_the_status_of_its_own_pods_only() {
    let old = json!({"metadata": {"name": "p", "labels": {"a": "b"}}, "spec": {"nodeName": "n1"}});
    let mut new = old.clone();
    new["status"] = json!({"phase": "Running"});
    check_pod_update("n1", Some(Subresource::Status), &new, &old).expect("its own pod");
    assert!(check_pod_update("n2", Some(Subresource::Status), &new, &old).is_err());
    for sub in [
        None,
        Some(Subresource::EphemeralContainers),
        Some(Subresource::Binding),
        Some(Subresource::Resize),
    ] {
        assert!(check_pod_update("n1", sub, &new, &old).is_err(), "{sub:?}");
    }
    new["metadata"]["labels"] = json!({"a": "c"});
    assert!(
        check_pod_update("n1", Some(Subresource::Status), &new, &old).is_err(),
        "Services select by labels"
    );
}

#[test]
fn a_node_confirms_a_directory_and_cannot_revert_that() {
    let allows = |phase: &str, state: Option<&str>, patch: Value| {
        let source = json!({"driver": trierarch_api::volumes::BUILT_IN, "volumeAttributes": {"node": "n1"}});
        let spec = json!({"csi": source, "claimRef": {"uid": "u"}, "persistentVolumeReclaimPolicy": "Delete"});
        let annotations = state.map(|state| json!({DIRECTORY_STATE: state}));
        let old = json!({"metadata": {"annotations": annotations}, "spec": spec, "status": {"phase": phase}});
        let mut new = old.clone();
        trierarch_api::merge::json::merge(&mut new, &patch);
        check_volume_update("n1", &new, &old).is_ok()
    };
    let set = |key: &str, value: &str| json!({"metadata": {"annotations": {key: value}}});
    let removed = || json!({"status": {"reason": "DataRemoved"}});
    assert!(
        allows("Bound", None, set(DIRECTORY_STATE, "Created"))
            && allows("Bound", Some("Pending"), set(DIRECTORY_STATE, "Created"))
    );
    assert!(
        !allows("Bound", Some("Created"), set(DIRECTORY_STATE, "Pending"))
            && !allows("Bound", None, set("other", "Created"))
    );
    assert!(allows("Released", None, removed()) && allows("Released", Some("Created"), removed()));
    assert!(!allows("Bound", Some("Pending"), removed()));
}

#[test]
fn a_node_may_begin_to_remove_a_kept_volume_unless_it_has_been_restored() {
    let allows = |node: &str, claim_uid: &str| {
        let source = json!({"driver": trierarch_api::volumes::BUILT_IN, "volumeAttributes": {"node": "n1"}});
        let former = json!({"spec": {"csi": source, "claimRef": {"uid": "deleted"}}});
        let mut old = trierarch_api::kept::successor(&former, jiff::Timestamp::UNIX_EPOCH);
        old["spec"]["claimRef"]["uid"] = claim_uid.into();
        old["status"]["phase"] = "Released".into();
        let mut new = old.clone();
        new["status"]["reason"] = "RemovingData".into();
        check_volume_update(node, &new, &old).is_ok()
    };
    assert!(allows("n1", "deleted") && !allows("n2", "deleted") && !allows("n1", "restored"));
}

#[test]
fn a_node_may_request_only_its_own_certificates() {
    let encode = |pem: &str| base64::engine::general_purpose::STANDARD.encode(pem);
    let request = |signer: &str, pem: &str| json!({"spec": {"signerName": signer, "request": encode(pem)}});
    let pem = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params
            .serialize_request(&rcgen::KeyPair::generate().expect("a key"))
            .and_then(|request| request.pem())
            .expect("a request")
    };
    for signer in NODE_SIGNERS {
        check_signing_request("n1", &request(signer, &pem("system:node:n1")))
            .expect("a node may request its own certificate");
        assert!(check_signing_request("n1", &request(signer, &pem("system:node:n2"))).is_err());
        assert!(check_signing_request("n1", &request(signer, "nonsense")).is_err());
    }
    check_signing_request("n1", &request("example.com/other", "nonsense")).expect("not a node's certificate");
}

/// A snapshot that contains one pod.
struct SinglePod(Arc<Object>);

impl Snapshot for SinglePod {
    fn revision(&self) -> u64 {
        1
    }

    fn get(&self, _: &GroupResource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        (self.0.namespace == namespace && self.0.name == name).then(|| Arc::clone(&self.0))
    }

    fn list(&self, _: &GroupResource, _: Option<&str>) -> Vec<Arc<Object>> {
        vec![Arc::clone(&self.0)]
    }

    fn by_term(&self, _: &GroupResource, _: Option<&str>, _: &IndexTerm) -> Vec<Arc<Object>> {
        vec![Arc::clone(&self.0)]
    }
}

#[test]
fn a_token_must_be_bound_to_a_pod_on_the_node_and_match_its_audiences() {
    let pod = |audiences: &[&str]| {
        let sources: Vec<Value> = audiences
            .iter()
            .map(|audience| json!({"serviceAccountToken": {"audience": audience, "path": "t"}}))
            .collect();
        let value = json!({
            "metadata": {"name": "p", "namespace": "shop", "uid": "u"},
            "spec": {"nodeName": "n1", "serviceAccountName": "a", "volumes": [{"name": "t", "projected": {"sources": sources}}]},
        });
        let kind = Registry::with_builtins()
            .by_resource("", "v1", "pods")
            .expect("a registered kind");
        SinglePod(Arc::new(Object::from_value(kind, &value, 1).expect("an object")))
    };
    let is_allowed = |view: &SinglePod, node: &str, bound: Value, audiences: &[&str]| {
        let audiences: Vec<String> = audiences.iter().map(|audience| (*audience).to_owned()).collect();
        let token_request = NodeTokenRequest {
            namespace: "shop",
            account: "a",
            bound: &bound,
            audiences: &audiences,
        };
        token(view, node, &token_request, &["api".to_owned()], |audience| {
            audience == "granted"
        })
        .is_ok()
    };
    let bound = |name: &str, uid: &str| json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid});
    let (plain, vault) = (pod(&[""]), pod(&["vault"]));
    assert!(is_allowed(&plain, "n1", bound("p", "u"), &[]));
    assert!(
        is_allowed(&plain, "n1", bound("p", "u"), &["api"]),
        "the default audience, named explicitly"
    );
    assert!(is_allowed(&vault, "n1", bound("p", "u"), &["vault"]));
    assert!(
        is_allowed(&vault, "n1", bound("p", "u"), &["granted"]),
        "an administrator may allow more"
    );
    for (view, node, bound, audiences) in [
        (&plain, "n2", bound("p", "u"), &[][..]),
        (&plain, "n1", Value::Null, &[]),
        (&plain, "n1", bound("p", ""), &[]),
        (&plain, "n1", bound("p", "other"), &[]),
        (&plain, "n1", bound("q", "u"), &[]),
        (
            &plain,
            "n1",
            json!({"apiVersion": "v1", "kind": "Secret", "name": "p", "uid": "u"}),
            &[],
        ),
        (
            &plain,
            "n1",
            json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "u"}),
            &[],
        ),
        (&plain, "n1", bound("p", "u"), &["vault"]),
        (&vault, "n1", bound("p", "u"), &[]),
        (&vault, "n1", bound("p", "u"), &["vault", "api"]),
        (&pod(&[]), "n1", bound("p", "u"), &[]),
    ] {
        assert!(
            !is_allowed(view, node, bound.clone(), audiences),
            "{node} {bound} {audiences:?}"
        );
    }
}
