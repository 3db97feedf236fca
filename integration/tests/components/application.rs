//! The application under which components crash: pods that serve throughout, and rounds of new workloads.

use std::collections::BTreeSet;
use std::fs::File;
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_integration::traffic::Traffic;

use crate::{NODE, TIMEOUT, wait};

const NODES: [&str; 2] = [NODE, "n2"];
const REPLICAS: usize = 2;
/// Serves on two ports, of which the policy admits only the first.
const SERVER: &str = r"
mkdir /tmp/cgi-bin; printf '#!/bin/sh\necho; echo ok' >/tmp/cgi-bin/health; chmod +x /tmp/cgi-bin/health
echo ok >/tmp/index.html; httpd -p 8081 -h /tmp; exec httpd -f -p 8080 -h /tmp";
/// Waits until the round's Service, DNS name, Ingress and policy work, and writes to its volume.
const VISITOR: &str = r#"
ask() { timeout 1 wget -q -O /dev/null "$@"; }
until ask "http://$0" && ask --header "Host: $0.test" "http://$HOST_IP"; do usleep 200000; done
while ask "http://$0:8081"; do usleep 200000; done
touch /data/done"#;

pub(crate) struct Application<'a> {
    cluster: &'a Cluster,
    traffic: Traffic,
    /// Each container appends its pod's name to the file `starts` here.
    witness: TempDir,
    /// The result of [`lasting_pods`] before any crash.
    lasting_pods: String,
    rounds: usize,
}

/// A process that is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _may_have_exited = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl<'a> Application<'a> {
    pub(crate) fn deploy(cluster: &'a Cluster) -> Result<Self> {
        let shop = std::env::var("CARGO_MANIFEST_DIR")? + "/../docs/demo/shop";
        succeed(&mut Command::new(format!("{shop}/prepare")))?;
        succeed(&mut cluster.trierarch(&["image", "build", "-t", "shop:1", &shop]))?;

        let witness = tempfile::tempdir_in("/var/tmp")?;
        cluster.create(&list(&server("shop", &witness)))?;
        cluster.kubectl(&["rollout", "status", "deployment/shop", "--timeout=120s"])?;

        Ok(Self {
            cluster,
            traffic: Traffic::start(cluster, &NODES, TIMEOUT)?,
            witness,
            lasting_pods: lasting_pods(cluster)?,
            rounds: 0,
        })
    }

    /// Runs rounds while `crashes` runs, and one afterwards. Checks that each pod was created and started once.
    pub(crate) fn run_during(&mut self, crashes: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let watched = self.witness.path().join("watched");
        let mut watch = self.cluster.kubectl_command(&["get", "pods", "--watch", "-o", "name"]);
        let _watch = Running(watch.stdout(File::create(&watched)?).spawn()?);
        let earlier_rounds = self.rounds;

        std::thread::scope(|scope| {
            let crashing = scope.spawn(crashes);
            while !crashing.is_finished() {
                self.run_round()?;
            }
            crashing.join().expect("the crashes return their errors")
        })?;
        self.run_round()?;

        let watched = std::fs::read_to_string(watched)?;
        let created = BTreeSet::from_iter(watched.lines().filter(|name| name.starts_with("pod/round-")));
        let rounds = self.rounds - earlier_rounds;
        ensure!(
            created.len() == rounds * 2 * REPLICAS,
            "{rounds} rounds have created {created:#?}"
        );
        self.check_undisturbed()
    }

    /// Checks that no container has started twice, no lasting pod has been unready, and no request has failed.
    pub(crate) fn check_undisturbed(&self) -> Result<()> {
        let starts = std::fs::read_to_string(self.witness.path().join("starts"))?;
        let mut started = BTreeSet::new();
        for pod in starts.lines() {
            ensure!(started.insert(pod), "the container of {pod} has started twice");
        }

        let pods = lasting_pods(self.cluster)?;
        ensure!(
            pods == self.lasting_pods,
            "the pods were\n{}and are\n{pods}",
            self.lasting_pods
        );

        for node in NODES {
            self.traffic.wait_for_progress(self.cluster, node, 1, TIMEOUT)?;
            let failed = self.traffic.counts(self.cluster, node)?.failed();
            ensure!(
                failed == 0,
                "requests from {node} have failed:\n{}",
                self.traffic.failures(self.cluster, node)
            );
        }
        Ok(())
    }

    /// Creates a server and a Job that visits it, and deletes both once the Job is complete.
    fn run_round(&mut self) -> Result<()> {
        self.rounds += 1;
        let name = format!("round-{}", self.rounds);
        let cluster = self.cluster;
        cluster.create(&list(
            &[server(&name, &self.witness), visitor(&name, &self.witness)].concat(),
        ))?;

        cluster
            .kubectl(&["wait", "--for=condition=Complete", "--timeout=120s", "job", &name])
            .with_context(|| cluster.kubectl(&["get", "pods,events"]).unwrap_or_default())?;

        let kinds = "job,deployment,service,ingress,networkpolicy,persistentvolumeclaim";
        cluster.kubectl(&["delete", kinds, &name, "--wait=false"])?;
        wait("the removal of a round", || {
            let left = cluster.kubectl(&["get", "pods,persistentvolumeclaims", "-o", "name"])?;
            ensure!(!left.contains("round-"), "{left}");
            Ok(())
        })
    }
}

/// Describes the pods that run throughout, with everything that a restart or a time of unreadiness would change.
fn lasting_pods(cluster: &Cluster) -> Result<String> {
    let columns = "custom-columns=NAME:.metadata.name,CONTAINER:.status.containerStatuses[0].containerID,\
                   READY-SINCE:.status.conditions[?(@.type==\"Ready\")].lastTransitionTime";
    cluster.kubectl(&["get", "pods", "-l", "app in (shop, client)", "-o", columns])
}

fn list(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn pod_spec(name: &str, script: &str, witness: &TempDir, data: Value) -> Value {
    json!({
        "nodeSelector": {"kubernetes.io/hostname": NODE},
        "terminationGracePeriodSeconds": 1,
        "securityContext": {"runAsUser": 0},
        "containers": [{
            "name": "main",
            "image": "shop:1",
            "command": ["sh", "-c", format!("hostname >>/witness/starts; {script}"), name],
            "env": [{"name": "HOST_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}],
            "volumeMounts": [{"name": "witness", "mountPath": "/witness"}, {"name": "data", "mountPath": "/data"}],
        }],
        "volumes": [{"name": "witness", "hostPath": {"path": witness.path()}}, data],
    })
}

fn server(name: &str, witness: &TempDir) -> Vec<Value> {
    let labels = json!({"app": name});
    let mut pod = pod_spec(name, SERVER, witness, json!({"name": "data", "emptyDir": {}}));
    pod["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    let deployment = json!({"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template});

    let ports = json!([{"name": "open", "port": 80, "targetPort": 8080}, {"name": "closed", "port": 8081}]);
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
    let ingress = json!({"rules": [{"host": format!("{name}.test"), "http": {"paths": [path]}}]});
    let policy = json!({"podSelector": {"matchLabels": labels}, "ingress": [{"ports": [{"port": 8080}]}]});

    vec![
        object("apps/v1", "Deployment", name, deployment),
        object("v1", "Service", name, json!({"selector": labels, "ports": ports})),
        object("networking.k8s.io/v1", "Ingress", name, ingress),
        object("networking.k8s.io/v1", "NetworkPolicy", name, policy),
    ]
}

fn visitor(name: &str, witness: &TempDir) -> Vec<Value> {
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}});
    let data = json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
    let mut pod = pod_spec(name, VISITOR, witness, data);
    pod["restartPolicy"] = json!("Never");
    let job = json!({"completions": REPLICAS, "parallelism": REPLICAS, "template": {"spec": pod}});

    vec![
        object("v1", "PersistentVolumeClaim", name, claim),
        object("batch/v1", "Job", name, job),
    ]
}
