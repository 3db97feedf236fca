//! Tests of the plan of a restore.

use serde_json::{Value, json};
use trierarch_api::backups::{Backup, Contents};
use trierarch_api::volumes::BUILT_IN;

use super::identity::{FORMER_UIDS, preferred};
use super::model::{Cluster, Options, Plan, RESTORED_FROM, Step};
use super::write::{Uids, former_managers, holds_back, is_enforced, owner_references};
use crate::target::Target;

struct Case {
    contents: Contents,
    options: Options,
    cluster: Cluster,
}

/// Returns an object of the namespace `shop`. Its UID is `KIND/NAME`.
fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"]) = (json!(api_version), json!(kind));
    for (key, value) in [
        ("name", name),
        ("namespace", "shop"),
        ("uid", format!("{kind}/{name}").as_str()),
    ] {
        fields["metadata"][key] = json!(value);
    }
    fields
}

fn owned(mut object: Value, kind: &str, name: &str) -> Value {
    object["metadata"]["ownerReferences"] =
        json!([{"kind": kind, "name": name, "uid": format!("{kind}/{name}"), "controller": true}]);
    object
}

fn claim(name: &str) -> Value {
    let fields = json!({
        "metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes", "volume.kubernetes.io/selected-node": "a"}},
        "spec": {"volumeName": "pv", "storageClassName": "standard", "dataSource": {"name": "earlier"}},
    });
    object("v1", "PersistentVolumeClaim", name, fields)
}

fn deployment(name: &str, claim: &str) -> Value {
    let pod = json!({"volumes": [{"persistentVolumeClaim": {"claimName": claim}}]});
    object(
        "apps/v1",
        "Deployment",
        name,
        json!({"spec": {"template": {"spec": pod}}}),
    )
}

fn stateful_set(name: &str) -> Value {
    let spec =
        json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"storageClassName": "standard"}}]});
    object("apps/v1", "StatefulSet", name, json!({"spec": spec}))
}

fn class(name: &str, provisioner: &str) -> Value {
    let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    json!({"metadata": {"name": name, "annotations": annotations}, "provisioner": provisioner})
}

/// Returns the restore of `objects`, with the data of `claims`, into a cluster that serves their kinds.
fn case(objects: &[Value], claims: &[&str]) -> Case {
    let collection = |object: &Value| Target {
        api_version: object["apiVersion"].as_str().unwrap().to_owned(),
        ..Target::core(object["kind"].as_str().unwrap(), "things", "")
    };
    let labels = json!({"kubernetes.io/metadata.name": "shop", "team": "a"});
    let contents = json!({
        "backup": {"name": "b1", "namespace": "shop"}, "objects": objects,
        "namespace": {"metadata": {"name": "shop", "uid": "old", "labels": labels}},
        "claims": Vec::from_iter(claims.iter().map(|claim| json!({"claim": claim}))),
    });
    Case {
        contents: serde_json::from_value(contents).unwrap(),
        options: Options {
            namespace: "shop".to_owned(),
            ..Options::default()
        },
        cluster: Cluster {
            collections: objects.iter().map(collection).collect(),
            classes: Some(vec![class("standard", BUILT_IN)]),
            ..Cluster::default()
        },
    }
}

impl Case {
    fn plan(&self) -> Plan {
        super::plan::plan(&self.contents, &self.options, &self.cluster).unwrap()
    }

    fn refusal(&self) -> String {
        let refusals = super::plan::plan(&self.contents, &self.options, &self.cluster).unwrap_err();
        refusals.join("\n")
    }
}

fn names(plan: &Plan) -> Vec<&str> {
    plan.steps.iter().map(|step| step.target.name.as_str()).collect()
}

fn step<'a>(plan: &'a Plan, name: &str) -> &'a Step {
    plan.steps.iter().find(|step| step.target.name == name).unwrap()
}

#[test]
fn objects_follow_what_they_need_and_what_restricts_them() {
    let objects = [
        object("v1", "ResourceQuota", "quota", json!({})),
        deployment("web", "data"),
        object("v1", "Pod", "single", json!({})),
        object("example.com/v1", "Database", "custom", json!({})),
        object("v1", "LimitRange", "limits", json!({})),
        claim("data"),
        object("v1", "Secret", "secret", json!({})),
        object("v1", "ServiceAccount", "default", json!({})),
    ];
    let plan = case(&objects, &["data"]).plan();
    assert_eq!(
        names(&plan),
        [
            "default", "secret", "data", "limits", "quota", "custom", "single", "web"
        ]
    );
    assert_eq!(Vec::from_iter(&step(&plan, "web").needs), ["data"]);
    assert_eq!(plan.filled, ["data"]);
    let claim = &step(&plan, "data").object;
    assert_eq!(claim["spec"], json!({"storageClassName": "standard"}));
    assert_eq!(claim["metadata"]["annotations"], json!({RESTORED_FROM: "b1"}));
    assert!(plan.warnings.is_empty() && plan.failures.is_empty());
}

#[test]
fn a_missing_restriction_holds_back_later_stages() {
    let target = |kind: &str| Target::core(kind, "things", "a");
    for (missing, later, expected) in [
        ("NetworkPolicy", "Pod", true),
        ("LimitRange", "Pod", true),
        ("ResourceQuota", "Pod", true),
        ("LimitRange", "ResourceQuota", false),
        ("ResourceQuota", "Secret", false),
        ("PersistentVolumeClaim", "Pod", false),
        ("Secret", "Pod", false),
    ] {
        assert_eq!(
            holds_back(&target(missing), &target(later)),
            expected,
            "{missing} {later}"
        );
    }
    let limits = json!({"hard": {"pods": "0"}});
    assert!(!is_enforced(&json!({"spec": limits, "status": {}})));
    assert!(is_enforced(&json!({"spec": limits, "status": limits})));
    assert!(is_enforced(&json!({"spec": {}})));
}

#[test]
fn an_unrelated_namespace_of_the_same_name_needs_confirmation() {
    let mut case = case(&[claim("a")], &["a"]);
    case.cluster.namespace = Some(case.contents.namespace.clone());
    assert_eq!(case.plan().filled, ["a"]);
    case.cluster.namespace = Some(json!({"metadata": {"name": "shop", "uid": "unrelated"}}));
    assert!(case.refusal().contains("`--to-namespace shop`"));
    case.options.is_namespace_confirmed = true;
    assert_eq!(case.plan().filled, ["a"]);
    case.options.is_namespace_confirmed = false;
    (case.options.namespace, case.contents.backup.namespace) = ("default".to_owned(), "default".to_owned());
    case.cluster.namespace = Some(json!({"metadata": {"name": "default", "uid": "rebuilt"}}));
    assert_eq!(case.plan().filled, ["a"]);
}

#[test]
fn a_restored_namespace_accepts_all_backups_of_its_chain() {
    let mut case = case(&[claim("a")], &["a"]);
    let mut chain = vec![case.contents.namespace.clone()];
    for uid in ["second", "third"] {
        let mut restored = case.plan().namespace.unwrap().object;
        restored["metadata"]["uid"] = json!(uid);
        chain.push(restored.clone());
        case.contents.namespace = restored;
    }
    assert_eq!(chain[2]["metadata"]["annotations"][FORMER_UIDS], "old,second");
    for present in &chain {
        for saved in &chain {
            (case.cluster.namespace, case.contents.namespace) = (Some(present.clone()), saved.clone());
            assert_eq!(case.plan().filled, ["a"]);
        }
    }
}

#[test]
fn the_default_backup_is_one_of_the_present_namespace() {
    let backups: Vec<Backup> = serde_json::from_value(json!([
        {"name": "1", "namespaceUid": "a"}, {"name": "2", "namespaceUid": "a"},
        {"name": "3", "namespaceUid": "b"}, {"name": "4", "namespaceUid": "c"},
    ]))
    .unwrap();
    for (uid, former, expected) in [("a", "b", "2"), ("new", "a,b", "3"), ("new", "", "4"), ("", "", "4")] {
        let namespace = json!({"metadata": {"uid": uid, "annotations": {FORMER_UIDS: former}}});
        assert_eq!(preferred(&backups, &namespace).unwrap().name, expected);
    }
}

#[test]
fn a_weaker_pod_security_level_needs_force() {
    let mut case = case(&[claim("a")], &["a"]);
    let namespace = |level: Option<&str>| json!({"metadata": {"name": "shop", "uid": "old", "labels": {"pod-security.kubernetes.io/enforce": level}}});
    case.contents.namespace = namespace(Some("baseline"));
    for level in ["baseline", "restricted"] {
        case.cluster.namespace = Some(namespace(Some(level)));
        assert_eq!(case.plan().filled, ["a"]);
    }
    for level in [None, Some("privileged")] {
        case.cluster.namespace = Some(namespace(level));
        assert!(case.refusal().contains("enforce=baseline, or pass --force"));
    }
    case.options.force = true;
    assert_eq!(case.plan().filled, ["a"]);
}

#[test]
fn only_objects_without_state_are_left_to_controllers() {
    let finished = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    let objects = [
        owned(object("v1", "Pod", "pod", json!({})), "ReplicaSet", "set"),
        owned(object("apps/v1", "ReplicaSet", "set", json!({})), "Deployment", "web"),
        owned(object("batch/v1", "Job", "run", json!({})), "CronJob", "nightly"),
        owned(claim("scratch"), "Pod", "pod"),
        object("batch/v1", "Job", "migration", finished),
        object("v1", "ConfigMap", "kube-root-ca.crt", json!({})),
        object("coordination.k8s.io/v1", "Lease", "lock", json!({})),
        owned(object("v1", "Secret", "password", json!({})), "Database", "db"),
        owned(claim("data"), "Database", "db"),
        owned(stateful_set("server"), "Database", "db"),
        object("example.com/v1", "Database", "db", json!({"status": {"primary": 1}})),
    ];
    let plan = case(&objects, &["data"]).plan();
    assert_eq!(names(&plan), ["password", "data", "db", "server"]);
    assert_eq!(plan.warnings.len(), 1, "{:?}", plan.warnings);
    assert_eq!(step(&plan, "db").object["status"], json!({"primary": 1}));
    assert_eq!(Vec::from_iter(&step(&plan, "db").needs), ["data"]);
}

#[test]
fn no_reference_to_a_former_owner_is_written() {
    let plan = case(&[owned(claim("data"), "StatefulSet", "db")], &["data"]).plan();
    let claim = step(&plan, "data");
    assert!(claim.object["metadata"]["ownerReferences"].is_null());
    assert!(owner_references(claim, &Uids::new()).is_empty());
    let uids = Uids::from([("StatefulSet/db".to_owned(), "new".to_owned())]);
    assert_eq!(
        owner_references(claim, &uids),
        [json!({"kind": "StatefulSet", "name": "db", "uid": "new", "controller": true})]
    );
}

#[test]
fn an_owner_that_precedes_its_claim_does_not_wait_for_it() {
    let objects = [
        owned(claim("data"), "ConfigMap", "app"),
        object("v1", "ConfigMap", "app", json!({})),
    ];
    assert!(step(&case(&objects, &["data"]).plan(), "app").needs.is_empty());
}

#[test]
fn existing_data_is_replaced_only_on_request() {
    let mut case = case(&[claim("a"), claim("b")], &["a", "b"]);
    case.cluster.claims.insert("a".to_owned(), claim("a"));
    assert!(case.refusal().contains("\"a\" already exists"));
    case.options.overwrite_data = true;
    let plan = case.plan();
    assert_eq!(plan.overwritten, ["a"]);
    assert_eq!(plan.filled, ["b"]);
    assert!(step(&plan, "a").must_exist && !step(&plan, "b").must_exist);
    case.cluster.claims.get_mut("a").unwrap()["metadata"]["deletionTimestamp"] = json!("2030-01-01T00:00:00Z");
    assert!(case.refusal().contains("being deleted"));
}

#[test]
fn a_repeated_restore_continues() {
    let mut case = case(&[claim("a")], &["a"]);
    let mut created = step(&case.plan(), "a").object.clone();
    created["spec"]["dataSourceRef"] = json!({"name": "r1"});
    case.cluster.claims.insert("a".to_owned(), created);
    let complete = case.plan();
    assert!(complete.filled.is_empty() && complete.overwritten.is_empty() && complete.resumed.is_empty());
    assert!(complete.warnings[0].contains("keeps its present data"));
    case.options.overwrite_data = true;
    assert_eq!(case.plan().overwritten, ["a"]);
    case.cluster.unfilled.insert("a".to_owned());
    assert_eq!(case.plan().resumed["a"], "r1");
    (case.options.overwrite_data, case.contents.backup.name) = (false, "b2".to_owned());
    assert!(case.refusal().contains("already exists"));
}

#[test]
fn named_claims_are_restored_alone() {
    let mut case = case(&[claim("a"), claim("b"), deployment("web", "a")], &["a", "b"]);
    case.cluster.claims.insert("b".to_owned(), claim("b"));
    case.options.claims = vec!["a".to_owned()];
    assert_eq!(names(&case.plan()), ["a"]);
    case.options.claims = vec!["c".to_owned()];
    assert!(case.refusal().contains("no data of a claim \"c\""));
}

#[test]
fn a_claim_without_its_data_holds_back_its_workloads() {
    let objects = [
        claim("data-db-0"),
        owned(stateful_set("db"), "Database", "custom"),
        object("example.com/v1", "Database", "custom", json!({})),
        deployment("reader", "data-db-0"),
        stateful_set("d"),
    ];
    let mut case = case(&objects, &[]);
    let plan = case.plan();
    assert_eq!((names(&plan), plan.failures.len()), (vec!["d"], 4));
    case.options.force = true;
    let plan = case.plan();
    assert_eq!((plan.steps.len(), plan.failures.len(), plan.filled.len()), (5, 0, 0));
    assert!(plan.warnings[0].contains("created empty"));
}

#[test]
fn only_the_same_namespace_gets_a_retained_volume() {
    let mut case = case(&[claim("a")], &[]);
    let mut volume = json!({"spec": {
        "persistentVolumeReclaimPolicy": "Retain",
        "claimRef": {"namespace": "shop", "name": "a", "uid": "PersistentVolumeClaim/a"},
    }});
    case.cluster.volumes.insert("pv".to_owned(), volume.clone());
    let plan = case.plan();
    assert_eq!(step(&plan, "a").object["spec"]["volumeName"], "pv");
    assert_eq!(
        step(&plan, "a").volume.as_ref().unwrap()["spec"]["claimRef"],
        json!({"namespace": "shop", "name": "a"})
    );
    case.options.namespace = "copy".to_owned();
    assert!(case.plan().steps.is_empty());
    case.options.namespace = "shop".to_owned();
    volume["spec"]["claimRef"]["uid"] = json!("a later claim");
    case.cluster.volumes.insert("pv".to_owned(), volume);
    assert!(case.plan().steps.is_empty());
}

#[test]
fn a_missing_class_is_replaced_by_one_that_can_hold_the_data() {
    let mut case = case(&[claim("a"), stateful_set("db")], &["a"]);
    case.cluster.classes = Some(vec![class("nfs", "nfs.example.com"), class("local", BUILT_IN)]);
    let plan = case.plan();
    assert_eq!(step(&plan, "a").object["spec"]["storageClassName"], "local");
    let template = &step(&plan, "db").object["spec"]["volumeClaimTemplates"][0];
    assert_eq!(template["spec"]["storageClassName"], "nfs");
    assert_eq!(plan.warnings.len(), 2);
    case.cluster.classes = Some(vec![class("standard", "nfs.example.com")]);
    assert!(case.refusal().contains("no storage class"));
}

#[test]
fn only_missing_definitions_are_created() {
    let mut case = case(
        &["a", "b"].map(|name| object("example.com/v1", "Database", name, json!({}))),
        &[],
    );
    let spec = json!({"group": "example.com", "names": {"kind": "Database", "plural": "databases"}});
    case.contents.definitions = vec![json!({"metadata": {"name": "databases.example.com"}, "spec": spec})];
    assert!(case.plan().definitions.is_empty());
    case.cluster.collections.clear();
    let plan = case.plan();
    assert_eq!(plan.definitions.len(), 1);
    assert_eq!(
        step(&plan, "a").target.path(),
        "/apis/example.com/v1/namespaces/shop/databases/a"
    );
    case.contents.definitions.clear();
    assert_eq!(case.plan().failures.len(), 2);
}

#[test]
fn a_copy_takes_nothing_from_the_original() {
    let service = json!({"spec": {"clusterIP": "10.0.0.9", "externalIPs": ["192.0.2.1"], "ports": [{"port": 80, "nodePort": 30080}]}});
    let subjects = |namespace: &str| {
        json!([
            {"kind": "ServiceAccount", "name": "a", "namespace": namespace},
            {"kind": "ServiceAccount", "name": "a", "namespace": "other"},
            {"kind": "Group", "name": format!("system:serviceaccounts:{namespace}")},
            {"kind": "User", "name": format!("system:serviceaccount:{namespace}:a")},
        ])
    };
    let policy = |namespace: &str| {
        let key = "kubernetes.io/metadata.name";
        json!({
            "ingress": [{"from": [{"namespaceSelector": {"matchLabels": {key: namespace}}}]}],
            "egress": [{"to": [{"namespaceSelector": {"matchExpressions": [{"key": key, "values": [namespace, "x"]}]}}]}],
        })
    };
    let objects = [
        object("v1", "Service", "service", service),
        object("v1", "Service", "headless", json!({"spec": {"clusterIP": "None"}})),
        object(
            "rbac.authorization.k8s.io/v1",
            "RoleBinding",
            "binding",
            json!({"subjects": subjects("shop")}),
        ),
        object(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            "policy",
            json!({"spec": policy("shop")}),
        ),
        object("batch/v1", "CronJob", "nightly", json!({})),
        object("backup.trierarch.io/v1", "BackupSchedule", "schedule", json!({})),
        object("networking.k8s.io/v1", "Ingress", "ingress", json!({})),
        object("gateway.networking.k8s.io/v1", "HTTPRoute", "route", json!({})),
        object(
            "v1",
            "Secret",
            "sh.helm.release.v1.a.v1",
            json!({"metadata": {"labels": {"owner": "helm"}}}),
        ),
    ];
    let mut case = case(&objects, &[]);
    let same = case.plan();
    assert_eq!((same.steps.len(), same.warnings.len()), (objects.len(), 0));
    assert_eq!(step(&same, "service").object["spec"], objects[0]["spec"]);
    case.options.namespace = "copy".to_owned();
    case.contents.namespace["metadata"]["annotations"] =
        json!({"trierarch.io/hosts": "shop.test", FORMER_UIDS: "older"});
    let copy = case.plan();
    assert_eq!(
        names(&copy),
        ["policy", "binding", "headless", "service", "nightly", "schedule"]
    );
    assert_eq!(copy.warnings.len(), 7);
    assert!(
        copy.steps
            .iter()
            .all(|step| step.object["metadata"]["namespace"] == "copy")
    );
    assert_eq!(step(&copy, "service").object["spec"], json!({"ports": [{"port": 80}]}));
    assert_eq!(step(&copy, "headless").object["spec"]["clusterIP"], "None");
    assert_eq!(step(&copy, "binding").object["subjects"], subjects("copy"));
    assert_eq!(step(&copy, "policy").object["spec"], policy("copy"));
    for name in ["nightly", "schedule"] {
        assert_eq!(step(&copy, name).object["spec"]["suspend"], true);
    }
    assert_eq!(
        copy.namespace.unwrap().object["metadata"],
        json!({"name": "copy", "labels": {"team": "a"}})
    );
}

#[test]
fn fields_return_to_their_managers_if_the_backup_has_them() {
    let map = |manager: &str, operation: &str| {
        let entry = json!({
            "manager": manager, "operation": operation, "apiVersion": "v1", "fieldsType": "FieldsV1",
            "fieldsV1": {"f:data": {"f:a": {}}},
        });
        object("v1", "ConfigMap", "a", json!({"metadata": {"managedFields": [entry]}}))
    };
    let (saved, created) = (map("helm", "Apply"), map("trierarch-restore", "Update"));
    let plan = case(std::slice::from_ref(&saved), &[]).plan();
    let step = &plan.steps[0];
    assert!(step.object["metadata"]["managedFields"].is_null());
    assert_eq!(
        former_managers(step, &created).as_ref(),
        saved["metadata"].get("managedFields")
    );
    assert_eq!(former_managers(step, &saved), None);
    let plan = case(&[object("v1", "ConfigMap", "a", json!({}))], &[]).plan();
    assert_eq!(former_managers(&plan.steps[0], &created), None);
}

/// Returns a workload with two replicas that mounts a volume with this source.
fn mounting(kind: &str, name: &str, mut volume: Value, is_read_only: bool) -> Value {
    volume["name"] = "files".into();
    let container = json!({"volumeMounts": [{"name": "files", "readOnly": is_read_only}]});
    let pod = json!({"spec": {"volumes": [volume], "containers": [container]}});
    match kind {
        "Pod" => object("v1", kind, name, pod),
        _ => object("apps/v1", kind, name, json!({"spec": {"replicas": 2, "template": pod}})),
    }
}

#[test]
fn a_workload_that_can_write_to_the_originals_files_has_no_replicas_in_a_copy() {
    for (volume, is_read_only, replicas) in [
        (json!({"hostPath": {"path": "/photos"}}), false, 0),
        (json!({"nfs": {"path": "/photos"}}), false, 0),
        (json!({"csi": {"driver": "smb.example.com"}}), false, 0),
        (json!({"hostPath": {"path": "/photos"}}), true, 2),
        (json!({"nfs": {"readOnly": true}}), false, 2),
        (json!({"emptyDir": {}}), false, 2),
    ] {
        let mut case = case(&[mounting("Deployment", "web", volume.clone(), is_read_only)], &[]);
        assert_eq!(step(&case.plan(), "web").object["spec"]["replicas"], 2);

        case.options.namespace = "copy".to_owned();
        let plan = case.plan();
        assert_eq!(step(&plan, "web").object["spec"]["replicas"], replicas, "{volume}");
        assert_eq!(plan.warnings.concat().contains("the original's files"), replicas == 0);
    }
}

#[test]
fn a_copy_lacks_the_objects_that_would_start_such_pods_anyway() {
    let writer = |kind, name| mounting(kind, name, json!({"hostPath": {"path": "/photos"}}), false);
    let scales_db = json!({"spec": {"scaleTargetRef": {"name": "db"}}});
    let objects = [
        writer("Pod", "single"),
        writer("DaemonSet", "everywhere"),
        object("example.com/v1", "Database", "operated", json!({})),
        owned(writer("StatefulSet", "db"), "Database", "operated"),
        object("keda.sh/v1alpha1", "ScaledObject", "from-zero", scales_db.clone()),
        object("autoscaling/v2", "HorizontalPodAutoscaler", "from-one", scales_db),
        mounting("Deployment", "web", json!({"emptyDir": {}}), false),
        owned(writer("ReplicaSet", "earlier"), "Deployment", "web"),
    ];
    let mut case = case(&objects, &[]);
    case.options.namespace = "copy".to_owned();

    let plan = case.plan();
    let mut names = names(&plan);
    names.sort_unstable();
    assert_eq!(names, ["db", "from-one", "web"]);
    assert_eq!(step(&plan, "web").object["spec"]["replicas"], 2);
}
