//! The namespace of one case, and the steps that all cases take: break, diagnose, fix and recover.

use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use trierarch_client::PatchKind;
use trierarch_integration::cluster::{run, succeed, text};
use trierarch_integration::wait::{until, until_every};

use crate::Test;
use crate::fixture::Fixture;
use crate::objects::{WEB, deployment, pod};

/// Anything that takes longer than this is broken, even on a heavily loaded host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between checks that start a process.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Values for the placeholders of a suggested command.
pub(crate) type Placeholders<'a> = &'a [(&'a str, &'a str)];

pub(crate) struct Case<'a> {
    pub(crate) fixture: &'a Fixture,
    pub(crate) namespace: String,
    /// The working directory of the case's commands.
    pub(crate) files: TempDir,
}

pub(crate) fn eventually<T>(what: &str, check: impl FnMut() -> Result<T>) -> Result<T> {
    Ok(until_every(what, POLL_INTERVAL, TIMEOUT, check)?.0)
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn contains(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "{part:?} is not in: {text}");
    Ok(())
}

impl<'a> Case<'a> {
    /// Runs a test in a new namespace.
    pub(crate) fn run(fixture: &'a Fixture, (name, test): &Test) -> Result<()> {
        let namespace = name.replace("::", "-").replace('_', "-");
        let case = Self::new(fixture, namespace)?;
        test(&case).map_err(|error| {
            let state = case.kubectl("get pods,events --request-timeout=5s").unwrap_or_default();
            anyhow::anyhow!("{error:#}\n{state}")
        })
    }

    /// Creates a namespace, which is deleted when the result is dropped.
    pub(crate) fn new(fixture: &'a Fixture, namespace: String) -> Result<Self> {
        let case = Self {
            fixture,
            namespace,
            files: tempfile::tempdir()?,
        };
        case.create(&case.namespace_object(), json!({}))?;
        until("the default service account", TIMEOUT, || {
            case.get("serviceaccount/default")
        })?;
        Ok(case)
    }

    pub(crate) fn namespace_object(&self) -> String {
        format!("namespace/{}", self.namespace)
    }

    /// Returns the API path of `KIND/NAME`, or of all objects of `KIND`.
    pub(crate) fn path(&self, object: &str) -> String {
        let (kind, name) = object.split_at(object.find('/').unwrap_or(object.len()));
        let group = match kind {
            "deployment" | "statefulset" => "apis/apps",
            "job" => "apis/batch",
            "ingress" | "networkpolicy" => "apis/networking.k8s.io",
            "poddisruptionbudget" => "apis/policy",
            "horizontalpodautoscaler" => "apis/autoscaling",
            "validatingwebhookconfiguration" => "apis/admissionregistration.k8s.io",
            _ => "api",
        };
        let plural = format!("{kind}s").replace("sss", "sses").replace("ys", "ies");
        match kind {
            "namespace" | "node" | "validatingwebhookconfiguration" => format!("/{group}/v1/{plural}{name}"),
            _ => format!("/{group}/v1/namespaces/{}/{plural}{name}", self.namespace),
        }
    }

    pub(crate) fn create(&self, object: &str, mut body: Value) -> Result<Value> {
        let (kind, name) = object.split_once('/').context("expected KIND/NAME")?;
        body["metadata"]["name"] = name.into();
        let Fixture { runtime, client, .. } = self.fixture;
        Ok(runtime.block_on(client.create(&self.path(kind), &body))?)
    }

    pub(crate) fn get(&self, object: &str) -> Result<Value> {
        Ok(self
            .fixture
            .runtime
            .block_on(self.fixture.client.get(&self.path(object)))?)
    }

    pub(crate) fn patch(&self, object: &str, patch: Value) -> Result<Value> {
        let Fixture { runtime, client, .. } = self.fixture;
        Ok(runtime.block_on(client.patch(&self.path(object), PatchKind::Merge, &patch))?)
    }

    pub(crate) fn delete(&self, object: &str) -> Result<Value> {
        Ok(self
            .fixture
            .runtime
            .block_on(self.fixture.client.delete(&self.path(object), None))?)
    }

    /// Creates [`WEB`] with one replica, and with additional fields in its container and its pod spec.
    pub(crate) fn deploy(&self, container: Value, spec: Value) -> Result<Value> {
        self.create(WEB, deployment("web", 1, pod(container, spec)))
    }

    /// Returns a shell command that finds the real kubectl and the program under test.
    pub(crate) fn shell(&self, script: &str) -> Command {
        let cluster = &self.fixture.cluster;
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(self.files.path())
            .env("PATH", format!("{}:{path}", self.fixture.programs().display()))
            .env("HOME", cluster.data_dir())
            .env("KUBECONFIG", cluster.kubeconfig())
            .env("TRIERARCH_DATA_DIR", cluster.data_dir())
            // Over a WebSocket, older versions of kubectl discard output that arrives before they have set up their
            // streams, which happens on a busy machine.
            .env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false")
            .env("CONTEXT", self.fixture.build_context());
        command
    }

    pub(crate) fn sh(&self, script: &str) -> Result<String> {
        succeed(&mut self.shell(script))
    }

    pub(crate) fn kubectl(&self, arguments: &str) -> Result<String> {
        self.sh(&format!("kubectl -n {} {arguments}", self.namespace))
    }

    pub(crate) fn why(&self, arguments: &str) -> Result<Output> {
        let scope = if arguments.starts_with("-A") {
            String::new()
        } else {
            format!("-n {}", self.namespace)
        };
        run(&mut self.shell(&format!("exec trierarch why {scope} {arguments}")))
    }

    /// Returns the exit status and the JSON output of `trierarch why`.
    pub(crate) fn report(&self, arguments: &str) -> Result<(Option<i32>, Value)> {
        let output = self.why(&format!("{arguments} -o json"))?;
        let report = serde_json::from_slice(&output.stdout).with_context(|| text(&output.stderr))?;
        Ok((output.status.code(), report))
    }

    /// Waits until `cause` is the only finding, and its summary and evidence mention all `facts`. Returns the finding.
    /// No other cause may be reported in the meantime.
    pub(crate) fn diagnose(&self, arguments: &str, cause: &str, facts: &[&str]) -> Result<Value> {
        let mut wrong = None;
        let finding = eventually(cause, || {
            let (status, report) = self.report(arguments)?;
            if items(&report["findings"])
                .iter()
                .any(|finding| finding["cause"] != cause)
            {
                wrong = Some(report.clone());
            }
            let finding = &report["findings"][0];
            ensure!(
                items(&report["findings"]).len() == 1 && finding["cause"] == cause,
                "{report}"
            );
            ensure!(status == Some(1), "the exit status is {status:?}");
            ensure!(!items(&finding["evidence"]).is_empty(), "no evidence: {finding}");
            let said = format!("{} {}", finding["summary"], finding["evidence"]);
            facts.iter().try_for_each(|fact| contains(&said, fact))?;
            Ok(finding.clone())
        })?;
        if let Some(report) = wrong {
            anyhow::bail!("another cause was reported before {cause}: {report}");
        }
        if std::env::var_os("WHY_SHOW").is_some() {
            println!("--- {}\n{}", self.namespace, text(&self.why(arguments)?.stdout));
        }
        Ok(finding)
    }

    /// Runs the command that a finding suggests. `values` must cover its placeholders.
    pub(crate) fn fix(&self, finding: &Value, values: Placeholders<'_>) -> Result<()> {
        let fix = &finding["fix"];
        let mut command = fix["command"]
            .as_str()
            .with_context(|| format!("no fix: {finding}"))?
            .to_owned();
        for placeholder in items(&fix["placeholders"]) {
            let known = values.iter().find(|(name, _)| placeholder == name);
            let (name, value) = known.with_context(|| format!("unexpected placeholder {placeholder} in {command}"))?;
            command = command.replace(name, value);
        }
        self.sh(&command).map(drop)
    }

    /// Takes all steps for a problem of [`WEB`].
    pub(crate) fn repair(&self, cause: &str, facts: &[&str], values: Placeholders<'_>) -> Result<()> {
        // A node learns a pod's status a moment after the API has it, and events arrive later too. Until then, a fix may
        // lack a value from them, or be missing.
        let finding = eventually("a fix without unknown placeholders", || {
            let finding = self.diagnose(WEB, cause, facts);
            if let Ok(finding) = &finding {
                ensure!(finding["fix"].is_object(), "no fix: {finding}");
                let is_known = |placeholder: &Value| values.iter().any(|(name, _)| placeholder == name);
                ensure!(items(&finding["fix"]["placeholders"]).iter().all(is_known), "{finding}");
            }
            Ok(finding)
        })??;
        self.fix(&finding, values)?;
        self.rolled_out()
            .and_then(|()| self.healthy(""))
            .with_context(|| format!("after {}", finding["fix"]["command"]))
    }

    /// Waits until nothing is wrong and nothing is in progress.
    pub(crate) fn healthy(&self, arguments: &str) -> Result<()> {
        eventually("an empty report", || {
            let (status, report) = self.report(arguments)?;
            let empty = json!({"findings": [], "progress": [], "unchecked": []});
            ensure!(status == Some(0) && report == empty, "exit status {status:?}: {report}");
            Ok(())
        })
    }

    /// Succeeds if [`WEB`] has pods, and all of them are up to date and available.
    pub(crate) fn check_rollout(&self) -> Result<()> {
        let web = self.get(WEB)?;
        let (status, wanted) = (&web["status"], &web["spec"]["replicas"]);
        let has_all = ["replicas", "updatedReplicas", "availableReplicas"]
            .iter()
            .all(|count| status[count] == *wanted);
        ensure!(
            has_all && *wanted != 0 && status["observedGeneration"] == web["metadata"]["generation"],
            "{status}"
        );
        Ok(())
    }

    pub(crate) fn rolled_out(&self) -> Result<()> {
        until("the rollout", TIMEOUT, || self.check_rollout()).map(drop)
    }

    /// Waits until the JSON at `pointer` in an object contains `part`.
    pub(crate) fn wait_for(&self, object: &str, pointer: &str, part: &str) -> Result<()> {
        until_every(object, POLL_INTERVAL / 4, TIMEOUT, || {
            contains(
                &self.get(object)?.pointer(pointer).unwrap_or(&Value::Null).to_string(),
                part,
            )
        })
        .map(drop)
    }

    pub(crate) fn running(&self, pod: &str) -> Result<()> {
        self.wait_for(pod, "/status/containerStatuses/0/state", "\"running\"")
    }

    pub(crate) fn gone(&self, object: &str) -> Result<()> {
        eventually("the deletion", || {
            contains(&self.get(object).err().context("it exists")?.to_string(), "not found")
        })
    }

    /// Writes the kubeconfig of a user with a role in the namespace, and returns the option that selects it.
    pub(crate) fn user(&self, role: &str) -> Result<String> {
        self.sh(&format!(
            "trierarch user add {role}-{0} --role {role} -n {0} >{role}",
            self.namespace
        ))?;
        Ok(format!("--kubeconfig {role}"))
    }
}

impl Drop for Case<'_> {
    fn drop(&mut self) {
        // Some cases have already deleted their namespace.
        let _ignored = self.delete(&self.namespace_object());
    }
}
