//! Runs the same commands with our kubectl and the real one on one cluster. Output, errors and exit codes must match.
//!
//! Commands that modify objects run in a separate namespace for each client. Environment variables: `KUBECTL` (the real
//! kubectl), `TRIERARCH_BINARY` (the binary under test) and `COMPATIBLE_KUBECONFIG` (a running cluster of any
//! distribution; if unset, the test starts a cluster, which needs root). The messages of the real kubectl change
//! between versions, so each group of commands specifies the first minor version whose messages match ours.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test runner prints its results"
)]

mod copies;
mod descriptions;
mod fallback;
mod mistakes;
mod running_pod;

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use trierarch_integration::cluster::{Cluster, binary, succeed, text};
use trierarch_integration::steps::Steps;

const NAME: &str = "kc";
const NETWORK: &str = "10.131.78.0";
const PORT: &str = "16644";

/// The namespaces in which the real kubectl and ours modify objects.
const NAMESPACES: [&str; 2] = ["compare-real", "compare-ours"];

/// Commands whose output is the same in every supported kubectl version.
const OUTPUT_FORMATS: &[&str] = &[
    "get ns -o name",
    "get ns default -o yaml",
    "get svc kubernetes -o json",
    "get svc,endpoints -o name",
    "get svc kubernetes -o jsonpath={.spec.ports[*].port}",
    "get svc kubernetes -o jsonpath='{range .spec.ports[*]}{.name}={.port}{\"\\n\"}{end}'",
    "get svc kubernetes -o jsonpath={.spec.nothing}",
    "get svc -A -o custom-columns=NAME:.metadata.name,IP:.spec.clusterIP,NO:.nothing",
    "get svc kubernetes -o go-template='{{range .spec.ports}}{{.name}} {{.port}}{{end}} {{len .spec.ports}} {{.nothing}}'",
    "get clusterrole view -o yaml",
    "get svc kubernetes --no-headers",
    "get svc -A --show-labels",
    "get svc -A -L component",
    "get svc -A --sort-by=.metadata.name",
    "get pods nothing",
    "get pods nothing nobody",
    "get nothing",
    "get pods -l nobody=here",
    "get pods nothing --ignore-not-found",
    "get --raw /healthz",
    "config current-context",
    "config get-contexts",
    "auth can-i get pods",
    "auth can-i get pods --as=system:serviceaccount:compare-real:default",
];

/// Commands whose messages differ between kubectl versions.
const MESSAGES: &[&str] = &[
    // Before 1.37, kubectl prints an empty `preferences` field.
    "config view",
    "get",
    "get --nothing",
    "get pods -l !!",
    "get svc/kubernetes ns/default",
    "get --raw /nothing",
    "api-resources -o name",
    "api-resources --api-group=apps",
    "api-versions",
    "auth whoami",
    "auth can-i get nodes",
    "describe svc kubernetes",
    "describe ns default kube-system",
    "describe clusterrole view",
    "describe clusterrolebinding cluster-admin",
    "describe pod nothing",
    "describe",
    "explain pods.nothing",
    "explain nothing",
    "exec",
    "exec nothing",
    "attach",
    "nothing",
    "version --client -o nothing",
];

/// Commands that modify objects, in the order in which they run. The text after `<<<` is standard input.
const CHANGES: &[&str] = &[
    "create deployment web --image=shop:1 --replicas=0 --port=80",
    "create deployment web --image=shop:1",
    "create deployment two --image=a:1 --image=b/c:2 --dry-run=client -o yaml",
    "create configmap conf --from-literal=a=b --from-literal=c=d",
    "create configmap conf --from-literal=a=b",
    "create configmap conf2 --from-literal=a --dry-run=client",
    "create secret generic key --from-literal=a=b",
    "create secret generic key2 --from-literal=a=b --type=x --dry-run=client -o yaml",
    "create service clusterip front --tcp=80:8080",
    "create service clusterip front2 --dry-run=client",
    "create service nodeport front3 --tcp=80 --dry-run=client -o yaml",
    "create serviceaccount me",
    "create role reader --verb=get,list --resource=pods,deployments.apps,pods/log",
    "create role reader2 --verb=get",
    "create rolebinding readers --role=reader --user=u --serviceaccount=a:b --group=g",
    "create rolebinding readers2",
    "create namespace other --dry-run=client -o yaml",
    "expose deploy web --port=80 --target-port=8080",
    "expose cm conf --port=80",
    "scale deploy web --replicas=0",
    "scale deploy/web --replicas=3 --current-replicas=9",
    "scale deploy/web",
    "label cm conf a=b",
    "label cm conf a=b",
    "label cm conf a=c",
    "label cm conf a=c --overwrite",
    "label cm conf a-",
    "label cm conf z-",
    "label cm conf",
    "label cm conf 'a b=c'",
    "annotate cm conf a=b",
    "annotate cm conf a=c",
    "annotate cm conf a=c --overwrite",
    "annotate cm conf a-",
    "patch cm conf -p '{\"data\":{\"x\":\"y\"}}'",
    "patch cm conf -p '{\"data\":{\"x\":\"y\"}}'",
    "patch cm conf --type=json -p '[{\"op\":\"remove\",\"path\":\"/data/x\"}]'",
    "patch cm conf",
    "set image deploy/web shop=shop:2",
    "set image deploy/web nothing=shop:2",
    "rollout pause deploy/web",
    "rollout pause deploy/web",
    "rollout resume deploy/web",
    "rollout restart deploy/web",
    "rollout undo cm/conf",
    "wait --for=jsonpath='{.data.a}'=b cm/conf",
    "wait --for=create cm/conf",
    "wait --for=condition=Ready pod/nothing",
    "apply -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"file\"},\"data\":{\"a\":\"b\"}}",
    "apply -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"file\"},\"data\":{\"a\":\"b\"}}",
    "diff -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"file\"},\"data\":{\"a\":\"b\"}}",
    "apply -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"file\"},\"data\":{\"c\":\"d\"}}",
    "get cm file -o jsonpath={.data}",
    "apply view-last-applied cm/file",
    "apply -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"conf\"},\"data\":{\"a\":\"b\"}}",
    "apply -f - <<< a: b",
    "apply -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"x\"},\"unknown\":1}",
    "apply -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"A_B\"}}",
    "apply -f - --dry-run=server <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"dry\"}}",
    "apply -f - --dry-run=client <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"dry\"}}",
    "apply -f /nothing.yaml",
    "apply",
    "create -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"file\"}}",
    "create -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"metadata\":{\"name\":\"bad\"},\"spec\":{\"containers\":[]}}",
    "replace -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"file\"},\"data\":{\"e\":\"f\"}}",
    "replace -f - <<< {\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"nothing\"}}",
    "describe cm conf",
    "describe secret key",
    "describe role reader",
    "logs nothing",
    "delete cm conf",
    "delete cm conf",
    "delete cm conf --ignore-not-found",
    "delete cm",
    "delete",
    "delete cm,secret -l nobody=here",
    "delete deploy/web svc/front --wait=false",
];

/// Objects that contain terminal escape sequences, as another user could have written them.
const ESCAPE_OBJECTS: &str = r#"{"apiVersion":"v1","kind":"List","items":[
    {"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"loud","annotations":{"a":"x\u001b[31my\rz"}},"data":{"k":"\u001b[0m"}},
    {"apiVersion":"v1","kind":"Event","metadata":{"name":"loud","namespace":"default"},"type":"Normal","reason":"x\u001b[1m",
     "message":"\u001b[2Jgone","involvedObject":{"kind":"ConfigMap","name":"loud","namespace":"default"}}]}"#;

/// Commands that print those sequences. Human-readable formats escape them, and machine-readable formats preserve them.
const ESCAPES: &[&str] = &[
    "get cm loud -o custom-columns=A:.metadata.annotations.a,ALL:.metadata.annotations",
    "get events --field-selector involvedObject.name=loud",
    "get events --field-selector involvedObject.name=loud -o wide",
    "get cm loud -o jsonpath={.metadata.annotations.a}",
    "get cm loud -o go-template={{.metadata.annotations.a}}",
    "get cm loud -o json",
    "get cm loud -o yaml",
    "annotate cm loud --list",
];

struct World {
    // Dropping the cluster at the end of the test takes it down.
    cluster: Option<Cluster>,
    kubeconfig: PathBuf,
    real: PathBuf,
    ours: PathBuf,
    minor: u32,
}

/// The output and exit code of a command.
#[derive(Debug, PartialEq)]
struct Outcome {
    stdout: String,
    stderr: String,
    code: Option<i32>,
}

impl World {
    fn run(&self, program: &PathBuf, leading: &[&str], line: &str) -> Result<Outcome> {
        let outcome = self.run_exact(program, leading, line)?;
        Ok(Outcome {
            stdout: normalize(&outcome.stdout),
            stderr: normalize(&outcome.stderr),
            code: outcome.code,
        })
    }

    /// Runs a command and returns its output without normalizing it.
    fn run_exact(&self, program: &PathBuf, leading: &[&str], line: &str) -> Result<Outcome> {
        let (words, input) = line.split_once(" <<< ").unwrap_or((line, ""));
        let words = shell_words(words);
        let mut command = Command::new(program);
        if *program == self.ours {
            // Otherwise a missing feature would make the test compare the real kubectl with itself.
            command.arg("kubectl").env("TRIERARCH_KUBECTL_FALLBACK", "off");
        }
        let mut child = command
            .args(leading)
            .args(&words)
            .env("KUBECONFIG", &self.kubeconfig)
            .env("HOME", "/nonexistent")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        if let Some(mut stdin) = child.stdin.take() {
            // The write fails if the command does not read its standard input and has closed it.
            let _ignored = stdin.write_all(input.as_bytes());
        }
        let output = child.wait_with_output()?;
        Ok(Outcome {
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
            code: output.status.code(),
        })
    }

    /// Runs each command with both clients and compares the results. Skips the commands if the real kubectl is older
    /// than 1.`since`.
    fn compare(&self, lines: &[&str], since: u32, modifies_objects: bool) -> Result<()> {
        if self.minor < since {
            println!(
                "     kubectl 1.{} is older than 1.{since}, whose messages ours matches: {} commands not compared",
                self.minor,
                lines.len()
            );
            return Ok(());
        }
        let mut problems = Vec::new();
        for line in lines {
            let leading = |namespace: &'static str| {
                if modifies_objects {
                    vec!["-n", namespace]
                } else {
                    Vec::new()
                }
            };
            let expected = self.run(&self.real, &leading(NAMESPACES[0]), line)?;
            let found = self.run(&self.ours, &leading(NAMESPACES[1]), line)?;
            if expected != found {
                problems.push(format!("kubectl {line}\n  real: {expected:?}\n  ours: {found:?}"));
            }
        }
        if !problems.is_empty() {
            bail!(
                "{} of {} commands differ:\n{}",
                problems.len(),
                lines.len(),
                problems.join("\n")
            );
        }
        Ok(())
    }
}

/// Splits a line into arguments like a shell. Single quotes group text that contains spaces, and `\n` is not
/// interpreted.
fn shell_words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for character in line.chars() {
        match character {
            '\'' => quoted = !quoted,
            ' ' if !quoted => words.push(String::new()),
            _ => {
                if let Some(word) = words.last_mut() {
                    word.push(character);
                }
            }
        }
    }
    words
}

/// Removes what differs between two objects that were created one after the other: namespace, age, UID, resource
/// version and column padding.
fn normalize(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let words: Vec<&str> = line
            .split_whitespace()
            .map(|word| if is_age(word) { "AGE" } else { word })
            .collect();
        let first = words.first().copied().unwrap_or_default();
        if ["uid:", "resourceVersion:", "creationTimestamp:"].contains(&first.trim_matches('"')) {
            continue;
        }
        out.push_str(&words.join(" "));
        out.push('\n');
    }
    NAMESPACES
        .iter()
        .fold(out, |text, namespace| text.replace(namespace, "NAMESPACE"))
}

/// Returns whether a word is an age, such as `5s`, `3m2s` or `2d`.
fn is_age(word: &str) -> bool {
    word.ends_with(['s', 'm', 'h', 'd', 'y'])
        && word.starts_with(|letter: char| letter.is_ascii_digit())
        && word
            .chars()
            .all(|letter| letter.is_ascii_digit() || "smhdy".contains(letter))
}

fn real_client() -> PathBuf {
    std::env::var_os("KUBECTL").map_or_else(|| PathBuf::from("kubectl"), PathBuf::from)
}

fn minor_version(client: &PathBuf) -> Result<u32> {
    let version: Value = serde_json::from_str(&succeed(
        Command::new(client).args(["version", "--client", "-o", "json"]),
    )?)?;
    version["clientVersion"]["minor"]
        .as_str()
        .unwrap_or_default()
        .trim_end_matches('+')
        .parse()
        .context("cannot parse the kubectl version")
}

fn world() -> Result<World> {
    let ours = binary()?;
    let real = real_client();
    let minor = minor_version(&real)?;
    let (cluster, kubeconfig) = match std::env::var_os("COMPATIBLE_KUBECONFIG") {
        Some(path) => (None, PathBuf::from(path)),
        None => {
            let data_dir = PathBuf::from("/var/tmp/trierarch-test").join(NAME);
            let cluster = Cluster::up(NAME, &data_dir, &["--network", NETWORK, "--port", PORT])?;
            let kubeconfig = cluster.kubeconfig();
            (Some(cluster), kubeconfig)
        }
    };
    let world = World {
        cluster,
        kubeconfig,
        real,
        ours,
        minor,
    };
    for namespace in NAMESPACES {
        succeed(
            Command::new(&world.real)
                .args(["create", "namespace", namespace])
                .env("KUBECONFIG", &world.kubeconfig),
        )?;
    }
    // The masters write this object shortly after they have started, and one of the compared commands lists it.
    succeed(
        Command::new(&world.real)
            .args(["wait", "--for=create", "endpoints/kubernetes", "--timeout=60s"])
            .env("KUBECONFIG", &world.kubeconfig),
    )?;
    Ok(world)
}

/// The oldest minor version of kubectl to compare with. Almost all messages differ in older versions.
const OLDEST_MINOR: u32 = 32;

fn main() -> ExitCode {
    if std::env::args().any(|word| word == "--mistakes") {
        let mut steps = Steps::with_filter((), None);
        steps.step("mistakes", |()| mistakes::main());
        return steps.finish();
    }
    match minor_version(&real_client()) {
        Ok(minor) if minor < OLDEST_MINOR => {
            println!(
                "kubectl 1.{minor} is older than 1.{OLDEST_MINOR}: skipping the comparison; set KUBECTL to a newer version\ntest result: ok. 0 passed; 0 failed"
            );
            return ExitCode::SUCCESS;
        }
        _ => {}
    }
    let world = match world() {
        Ok(world) => world,
        Err(error) => {
            println!("test up ... FAILED\n     {error:#}\ntest result: FAILED. 0 passed; 1 failed");
            return ExitCode::FAILURE;
        }
    };
    let mut steps = Steps::new(world);
    steps
        .step("output_formats", |world| {
            world.compare(OUTPUT_FORMATS, OLDEST_MINOR, false)
        })
        .step("escape_sequences", |world| {
            let created = world.run(&world.real, &[], &format!("create -f - <<< {ESCAPE_OBJECTS}"))?;
            let compared = world.compare(ESCAPES, OLDEST_MINOR, false);
            world.run(&world.real, &[], "delete cm/loud event/loud")?;
            compared.with_context(|| format!("{created:?}"))
        })
        .step("messages_and_errors", |world| world.compare(MESSAGES, 37, false))
        .step("changes", |world| world.compare(CHANGES, 37, true))
        .step("descriptions_and_events", |world| descriptions::compare(world))
        .step("mistakes", |_| mistakes::replay())
        .step("copies", |world| {
            if world.cluster.is_none() {
                println!("     cannot build an image for an external cluster: skipping the comparison of cp");
                return Ok(());
            }
            copies::compare(world)
        })
        .step("proxy_and_debug", |world| running_pod::proxy_and_debug(world))
.step("top", |world| {
    let shape = |outcome: Outcome| Outcome { stdout: outcome.stdout.replace(char::is_numeric, ""), ..outcome };
    for line in ["top nodes", "top no --no-headers", "top pods -l nobody=here", "top pod nothing"] {
        let (real, ours) = (shape(world.run(&world.real, &[], line)?), shape(world.run(&world.ours, &[], line)?));
        ensure!(real == ours, "kubectl {line}\n  real: {real:?}\n  ours: {ours:?}");
    }
    Ok(())
})
.step("a_raw_watch_is_printed_while_it_is_open", |world| {
    let mut child = Command::new(&world.ours)
        .args(["kubectl", "get", "--raw", "/api/v1/namespaces?watch=true", "--request-timeout=60s"])
        .env("KUBECONFIG", &world.kubeconfig)
        .stdout(Stdio::piped())
        .spawn()?;
    let (mut line, stdout) = (String::new(), child.stdout.take().context("the output is piped")?);
    let mut reader = BufReader::new(stdout);
    reader.read_line(&mut line)?;
    child.kill()?;
    child.wait()?;
    ensure!(line.contains("ADDED"), "got {line:?}");
    Ok(())
})
.step("missing_features_run_in_the_real_kubectl", fallback::check)
.step("a_file_that_starts_with_its_namespaces_is_deleted", |world| {
    let namespaces = NAMESPACES.map(|name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}));
    let accounts = NAMESPACES.map(|name| json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": name}}));
    let list = json!({"apiVersion": "v1", "kind": "List", "items": ([namespaces, accounts].concat())});
    let outcome = world.run(&world.ours, &[], &format!("delete -f - <<< {list}"))?;
    ensure!(outcome.code == Some(0), "{outcome:?}");
    Ok(())
});
    steps.finish()
}
