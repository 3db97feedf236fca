use super::*;
use crate::message::request_info::Options;

/// Parses `METHOD PATH`. Any other first word is the verb of a non-resource request.
fn info(request: &str) -> RequestInfo {
    let (method, uri) = request.split_once(' ').unwrap();
    let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
    RequestInfo::parse(method, path, &Options::parse(query))
}

fn policy(rest: &str) -> Result<Policy, String> {
    Policy::parse(&format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{rest}")).map_err(|error| error.to_string())
}

#[test]
fn the_default_policy_records_people_and_not_routine_work() {
    let person = User::new("alice", &[]);
    let account = User::new("system:serviceaccount:shop:operator", &["system:serviceaccounts"]);
    let node = User::new("system:node:n1", &["system:nodes"]);
    let master = User::master("kubelet-client");
    let namesake = User::new("kubelet-client", &["developers"]);
    let lease = "PUT /apis/coordination.k8s.io/v1/namespaces/a/leases/b";
    for (user, request, is_recorded) in [
        (&person, "POST /api/v1/namespaces/a/pods", true),
        (&account, "DELETE /apis/apps/v1/namespaces/a/deployments", true),
        (&account, "GET /api/v1/secrets?watch=1", true),
        (&person, "GET /api/v1/namespaces/a/secrets/b", true),
        (&person, "GET /api/v1/namespaces/a/pods/b/exec", true),
        (&node, "POST /api/v1/namespaces/a/pods/b/attach", true),
        (&account, "GET /api/v1/nodes/n1/proxy/exec/a/b/c", true),
        (&account, "GET /api/v1/nodes/n1/proxy/metrics/../exec/a/b/c", true),
        (&person, "POST /api/v1/namespaces/a/serviceaccounts/b/token", true),
        (&person, "backup /raft/v1/backup", true),
        (&master, "operate /raft/v1/remove", true),
        (&person, "rotate /raft/v1/credentials/token", true),
        (&namesake, "GET /api/v1/namespaces/a/secrets/b", true),
        (&person, "audit /trierarch/v1/audit", true),
        (&person, "PUT /v2/shop/manifests/1", true),
        (&person, "experiment /components/v1/scheduler/crash", true),
        (&person, "GET /components/v1", false),
        (&person, "GET /raft/v1/status", false),
        (&person, "GET /api/v1/pods", false),
        (&person, "GET /readyz", false),
        (
            &person,
            "POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
            false,
        ),
        (&account, "POST /apis/authentication.k8s.io/v1/tokenreviews", false),
        (&account, "POST /apis/events.k8s.io/v1/namespaces/a/events", false),
        (&account, "GET /api/v1/nodes/n1/proxy/metrics/cadvisor", false),
        (&account, lease, false),
        (&node, lease, false),
        (&node, "PATCH /api/v1/nodes/n1/status", false),
        (&node, "GET /api/v1/namespaces/a/secrets/b", false),
        (&master, "POST /trierarch/v1/images/fetch", false),
    ] {
        let (policy, info) = (Policy::default(), info(request));
        let level = policy.decide(Some(user), &info).map(|recording| recording.level);
        assert_eq!(level, is_recorded.then_some(Level::Metadata), "{} {request}", user.name);
        assert!(!is_recorded || policy.may_record(&info), "{request}");
    }
}

#[test]
fn every_field_of_a_rule_restricts_it() {
    let user = User::new("alice", &["dev"]);
    let (pod, log, node) = (
        "GET /api/v1/namespaces/a/pods/b",
        "GET /api/v1/namespaces/a/pods/b/log",
        "GET /api/v1/nodes/b",
    );
    let (scale, health) = (
        "PUT /apis/apps/v1/namespaces/a/deployments/c/scale",
        "GET /healthz/ping",
    );
    let all = [pod, log, node, scale, health];
    for (condition, expected) in [
        ("users: [alice], userGroups: [ops, dev]", &all[..]),
        ("users: [bob]", &[]),
        ("userGroups: [ops]", &[]),
        ("verbs: [update]", &[scale]),
        ("namespaces: [a]", &[pod, log, scale]),
        ("namespaces: ['']", &[node]),
        ("resources: [{group: apps}]", &[scale]),
        ("resources: [{resources: [pods]}]", &[pod]),
        ("resources: [{resources: [pods/log]}]", &[log]),
        ("resources: [{resources: ['pods/*']}]", &[pod, log]),
        ("resources: [{resources: ['*']}]", &[pod, log, node]),
        ("resources: [{group: '*', resources: ['*/scale']}]", &[scale]),
        (
            "resources: [{group: '*', resources: ['*'], resourceNames: [c]}]",
            &[scale],
        ),
        ("nonResourceURLs: ['*']", &[health]),
        ("nonResourceURLs: ['/healthz*']", &[health]),
        ("nonResourceURLs: [/healthz]", &[]),
    ] {
        let policy = policy(&format!("rules: [{{level: Request, {condition}}}]")).unwrap();
        let is_recorded = |request: &&str| policy.decide(Some(&user), &info(request)).is_some();
        assert_eq!(
            all.into_iter().filter(is_recorded).collect::<Vec<_>>(),
            expected,
            "{condition}"
        );
    }
}

#[test]
fn the_first_rule_decides_and_inherits_the_omissions() {
    let text = "omitStages: [Panic]\nomitManagedFields: true\nrules:\n\
        - {level: None, users: [quiet]}\n\
        - {level: Request, verbs: [get], omitStages: [RequestReceived], omitManagedFields: false}\n\
        - {level: RequestResponse}";
    let mut policy = policy(text).unwrap();
    let (get, list) = (info("GET /api/v1/nodes/a"), info("GET /api/v1/nodes"));
    assert_eq!(policy.decide(Some(&User::new("quiet", &[])), &get), None);
    let summary = |info: &RequestInfo| {
        let recording = policy.decide(None, info).unwrap();
        let stages = [Stage::RequestReceived, Stage::ResponseComplete, Stage::Panic];
        (
            recording.level,
            recording.omit_managed_fields,
            stages.map(|stage| recording.has(stage)),
        )
    };
    assert_eq!(summary(&get), (Level::Request, false, [false, true, false]));
    assert_eq!(summary(&list), (Level::RequestResponse, true, [true, true, false]));
    for request in [
        "GET /api/v1/%73ecrets",
        "POST /api/v1/namespaces/a/serviceaccounts/b/token",
        "POST /apis/authentication.k8s.io/v1/tokenreviews",
    ] {
        assert_eq!(summary(&info(request)).0, Level::Metadata, "{request}");
    }
    assert!(!policy.require_request_received());
    assert!(Policy::default().require_request_received());
}

#[test]
fn invalid_policies_are_refused_with_all_their_problems() {
    for (text, expected) in [
        ("rules: []", &["no rules"][..]),
        ("rules: [{level: All}]", &["rules[0].level", "RequestResponse"]),
        ("rules: [{verbs: [get]}]", &["missing field `level`"]),
        ("rules: [{level: None, user: [a]}]", &["unknown field `user`"]),
        ("omitStages: [Start]", &["unknown variant `Start`"]),
        (
            "rules: [{level: None, nonResourceURLs: [a, '/*/b'], resources: [{group: apps/v1, resourceNames: [a]}]}]",
            &[
                "cannot be combined",
                "\"a\" must",
                "\"/*/b\" must",
                "\"apps/v1\"",
                "resourceNames",
            ],
        ),
    ] {
        let error = policy(text).unwrap_err();
        assert!(expected.iter().all(|part| error.contains(part)), "{text}: {error}");
    }
    let beta = Policy::parse("{apiVersion: audit.k8s.io/v1beta1, kind: Policy, rules: [{level: None}]}");
    assert!(beta.unwrap_err().to_string().contains("expected apiVersion"));
}
