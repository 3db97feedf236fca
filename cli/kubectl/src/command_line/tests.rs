//! Tests of whole command lines.

use std::ffi::OsString;

use clap::{ArgAction, FromArgMatches as _};
use serde_json::json;

use super::grammar::{Args, command, root};
use super::start::{called_as_kubectl, prepare};
use super::words::Line;
use crate::fallback;
use crate::kuberc::Preferences;

fn words(text: &str) -> Vec<OsString> {
    text.split(' ').map(OsString::from).collect()
}

fn parse(text: &str) -> (Line, Result<Args, clap::Error>) {
    let (root, line) = prepare(root(), &words(text), &Preferences::default()).unwrap();
    let matches = root.try_get_matches_from(line.words());
    (line, matches.and_then(|matches| Args::from_arg_matches(&matches)))
}

#[test]
fn the_command_line_is_consistent() {
    command().debug_assert();
}

#[test]
fn kubectl_mode_depends_on_the_program_name() {
    assert_eq!(
        called_as_kubectl(&words("/usr/bin/kubectl get pods")),
        Some(words("get pods"))
    );
    assert_eq!(called_as_kubectl(&words("trierarch kubectl get")), Some(words("get")));
    assert_eq!(called_as_kubectl(&words("trierarch up kubectl")), None);
}

#[test]
fn command_lines_of_the_real_kubectl_are_accepted() {
    for line in [
        "-n shop get pods -o=wide --show-labels",
        "get pods,svc -A -l app=x --sort-by=.metadata.name --no-headers",
        "get --raw /healthz",
        "apply -f - --server-side --force-conflicts --dry-run=server",
        "apply -R -f dir --validate=false",
        "delete pod a --grace-period=0 --force --wait=false --ignore-not-found",
        "delete pods --all --cascade=orphan",
        "logs -f a -c b --tail=5 --since=1m --timestamps",
        "exec -it a -c b -- sh -c ls",
        "exec a -i -t -n shop -- cat /x",
        "run x --image=i --restart=Never --rm -it --command -- sh -c ls",
        "run x --image=i --env=A=b -- arg1 --arg2",
        "create deployment x --image=a --replicas=2 -- cmd",
        "create rolebinding x --role=r --user=u --serviceaccount=a:b",
        "create secret generic x --from-literal=a=b --dry-run=client -o yaml",
        "label pods a x=y z- --overwrite",
        "rollout undo deploy/x --to-revision=2",
        "rollout status deploy x --watch=false",
        "scale --replicas=3 rc/x",
        "wait --for=condition=Ready pod/x --timeout=-1s",
        "patch node n --type=json -p [{}]",
        "port-forward svc/x 8080:80 --address 0.0.0.0",
        "config set-context --current --namespace=x",
        "config set-cluster c --server=https://x",
        "auth can-i get pods --as=system:serviceaccount:a:b",
        "taint nodes n k=v:NoSchedule k2-",
        "top pods --containers",
        "expose deploy x --port=80 --target-port=http",
        "explain pod.spec --recursive",
        "api-resources --verbs=list --namespaced=false -o name",
        "set image deploy/x a=b",
        "cp a b:/c",
        "create -n shop secret --from-literal a=b generic x",
        "debug web --image=i --profile=general",
        "--profile=none --kubeconfig= get pods",
    ] {
        parse(line).1.expect(line);
    }
}

#[test]
fn every_boolean_flag_of_kubectl_takes_a_value() {
    let mut pending = vec![command()];
    while let Some(command) = pending.pop() {
        for flag in command.get_arguments() {
            let is_plain = matches!(flag.get_action(), ArgAction::SetTrue | ArgAction::SetFalse);
            assert!(!is_plain, "{flag:?} of {} needs bool_flag", command.get_name());
        }
        pending.extend(command.get_subcommands().cloned());
    }
}

#[test]
fn the_last_value_of_a_repeated_flag_counts() {
    let matches = command().get_matches_from(["kubectl", "get", "pods", "-Aw", "--watch=false"]);
    let get = matches.subcommand_matches("get").unwrap();
    assert_eq!(
        ["watch", "all_namespaces"].map(|flag| get.get_flag(flag)),
        [false, true]
    );
}

#[test]
fn flags_move_behind_the_command_and_join_their_values() {
    for (given, expected) in [
        ("-o name -n get get pods", "get --output=name --namespace=get pods"),
        (
            "create -nshop cm a --from_literal -b=c",
            "create configmap --namespace=shop a --from-literal=-b=c",
        ),
        (
            "exec -itc app web -- ls -n a",
            "exec --stdin --tty --container=app web -- ls -n a",
        ),
        ("apply -f -", "apply --filename=-"),
        ("help rollout undo", "rollout undo --help"),
    ] {
        assert_eq!(parse(given).0.words()[1..], words(expected));
    }
}

#[test]
fn a_missing_value_does_not_consume_a_dry_run() {
    assert!(parse("apply -f a --field-manager --dry-run=server").1.is_err());
}

#[test]
fn rewriting_twice_equals_rewriting_once() {
    let root = command();
    let parts = ["", "-", "--", "-n", "-Aw", "-o=", "--watch", "--other", "-é", "pods"];
    for number in 0..1000 {
        let text = format!("get {}", [1, 10, 100].map(|digit| parts[number / digit % 10]).join(" "));
        let once = Line::read(&root, &words(&text));
        assert_eq!(Line::read(&root, &once.words()[1..]), once, "{text}");
    }
}

#[test]
fn typed_flags_take_precedence_over_preferences() {
    let output = |format: &str| json!([{"name": "output", "default": format}]);
    let preferences: Preferences = serde_json::from_value(json!({
        "defaults": [
            {"command": "get", "options": output("wide")},
            {"command": "create ns", "options": output("name")},
        ],
        "aliases": [
            {"name": "pods", "command": "get", "prependArgs": ["pods"], "options": output("json")},
            {"name": "get", "command": "delete"},
        ],
    }))
    .unwrap();

    for (given, expected) in [
        ("get pods", "get --output=wide pods"),
        ("get pods -oyaml", "get pods --output=yaml"),
        ("create namespace a", "create namespace --output=name a"),
        ("-n shop pods web", "get --output=json --namespace=shop pods web"),
    ] {
        let (_, line) = prepare(root(), &words(given), &preferences).unwrap();
        assert_eq!(line.words()[1..], words(expected));
    }
}

#[test]
fn only_unknown_flags_and_subcommands_need_the_real_kubectl() {
    for (text, expected) in [
        ("get pods --newer", true),
        ("-n shop rollout newer", true),
        ("alpha newer", true),
        ("apply -k . --prune", false),
        ("exec web -- ls --newer", false),
        ("history deploy/web --mistake", false),
        ("mistake", false),
        ("get --help", false),
    ] {
        let (line, parsed) = parse(text);
        assert_eq!(
            parsed.is_err_and(|error| fallback::is_needed(&line.path, &error)),
            expected,
            "{text}"
        );
    }
}
