//! `run` and `expose`: create a pod from an image, or a Service for existing pods.

use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_api::attach::FROM_START_ALLOWED;
use trierarch_client::Request;
use trierarch_console::exit::Exit;
use trierarch_console::output::{line, note};
use trierarch_console::{duration, terminal};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use crate::commands::create::Common;
use crate::mutate::{self, DryRun, Report};
use crate::remote::{self, RemoteRequest, Sink, StdioSink};
use crate::select::{FetchedObject, ListFilter, Targets};
use crate::{errors, last_applied, pods};

/// Arguments of `run`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl run web --image=shop:1 --port=8080
  kubectl run shell --image=busybox -it --rm --restart=Never -- sh     a shell in a pod that is deleted on exit
  kubectl run web --image=shop:1 --env=MODE=fast --labels=app=web
  kubectl run web --image=shop:1 --dry-run=client -o yaml")]
#[command(mut_arg("field_manager", |flag| flag.default_value("kubectl-run")))]
pub struct RunArgs {
    /// Name of the pod
    pub name: String,
    /// Container image to run
    #[arg(long)]
    pub image: String,
    /// Image pull policy: Always, IfNotPresent or Never
    #[arg(long)]
    pub image_pull_policy: Option<String>,
    /// Restart policy of the pod: Always, OnFailure or Never
    #[arg(long, default_value = "Always")]
    pub restart: String,
    /// Environment variable, as NAME=VALUE (may be repeated)
    #[arg(long)]
    pub env: Vec<String>,
    /// Port that the container exposes
    #[arg(long)]
    pub port: Option<u16>,
    /// Comma-separated labels for the pod, such as app=web,tier=front
    #[arg(short = 'l', long)]
    pub labels: Option<String>,
    /// Annotation for the pod, as KEY=VALUE (may be repeated)
    #[arg(long)]
    pub annotations: Vec<String>,
    /// Use the arguments after -- as the container's command (replacing the entrypoint) instead of as its args
    #[arg(long, bool_flag(false))]
    pub command: bool,
    /// Keep standard input open, and attach to it
    #[arg(short = 'i', long, bool_flag(false))]
    pub stdin: bool,
    /// Allocate a terminal (TTY) for the container; requires -i
    #[arg(short, long, bool_flag(false))]
    pub tty: bool,
    /// Wait for the pod to start, then attach to it [default: true with -i]
    #[arg(long, optional_bool_flag())]
    pub attach: Option<bool>,
    /// Delete the pod when the attached session ends
    #[arg(long, bool_flag(false))]
    pub rm: bool,
    /// Print only the output of the pod
    #[arg(short, long, bool_flag(false))]
    pub quiet: bool,
    /// Also create a Service for --port
    #[arg(long, bool_flag(false))]
    pub expose: bool,
    /// Run the container in privileged mode
    #[arg(long, bool_flag(false))]
    pub privileged: bool,
    /// JSON patch to apply to the generated pod
    #[arg(long)]
    pub overrides: Option<String>,
    /// Patch type of --overrides: merge, strategic or json
    #[arg(long, default_value = "merge")]
    pub override_type: String,
    /// Maximum time to wait for the pod to run, such as 30s or 5m
    #[arg(long, default_value = "1m")]
    pub pod_running_timeout: String,
    #[command(flatten)]
    pub common: Common,
    /// Arguments for the container, or its command if --command is set
    pub words: Vec<String>,
}

/// Returns the value of a flag, unless it is empty. The real kubectl then uses the flag's default.
fn non_empty(flag: &Option<String>) -> Option<&String> {
    flag.as_ref().filter(|text| !text.is_empty())
}

impl RunArgs {
    fn pod(&self) -> anyhow::Result<Value> {
        let labels = match non_empty(&self.labels) {
            Some(labels) => crate::commands::label::parse_pairs(labels)?,
            None => json!({"run": self.name}),
        };
        let mut container = json!({"name": self.name, "image": self.image, "resources": {}});
        if let Some(policy) = &self.image_pull_policy {
            container["imagePullPolicy"] = json!(policy);
        }
        if !self.words.is_empty() {
            container[if self.command { "command" } else { "args" }] = json!(self.words);
        }
        let mut variables = Vec::new();
        for variable in &self.env {
            let Some((name, value)) = variable
                .split_once('=')
                .filter(|(name, _)| super::set::is_variable_name(name))
            else {
                bail!("invalid env: {variable}")
            };
            variables.push(json!({"name": name, "value": value}));
        }
        if !variables.is_empty() {
            container["env"] = json!(variables);
        }
        if let Some(port) = self.port {
            container["ports"] = json!([{"containerPort": port}]);
        }
        if self.stdin {
            container["stdin"] = json!(true);
            container["stdinOnce"] = json!(true);
        }
        if self.tty {
            container["tty"] = json!(true);
        }
        if self.privileged {
            container["securityContext"] = json!({"privileged": true});
        }
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": self.name, "labels": labels},
            "spec": {"containers": [container], "dnsPolicy": "ClusterFirst", "restartPolicy": self.restart}, "status": {}});
        if !self.annotations.is_empty() {
            pod["metadata"]["annotations"] = crate::commands::label::parse_pairs(&self.annotations.join(","))?;
        }
        match (non_empty(&self.overrides), self.override_type.as_str()) {
            (None, _) => Ok(pod),
            (Some(text), kind) => {
                let patch: Value =
                    serde_json::from_str(text).map_err(|error| anyhow::anyhow!("invalid --overrides: {error}"))?;
                match kind {
                    "merge" => {
                        trierarch_api::merge::json::merge(&mut pod, &patch);
                        Ok(pod)
                    }
                    "strategic" => {
                        let Some(schema) = crate::three_way::schema_of("", "v1", "Pod") else {
                            bail!("the schema of pods is missing")
                        };
                        trierarch_api::merge::strategic::apply(&schema, &pod, &patch)
                            .map_err(|error| anyhow::anyhow!("{}", error.message))
                    }
                    "json" => trierarch_api::merge::json::patch(&pod, text.as_bytes())
                        .map_err(|error| anyhow::anyhow!("{}", error.message)),
                    other => bail!("invalid override type: {other}"),
                }
            }
        }
    }
}

/// Creates a pod and optionally attaches to it.
///
/// # Errors
/// Returns [`Exit`] with the container's exit code if an attached pod fails. Other errors are worded as in
/// kubectl.
pub async fn run(session: &Session, args: RunArgs) -> anyhow::Result<()> {
    let dry_run = args.common.dry_run.parse()?;
    let attach = args.attach.unwrap_or(args.stdin);
    if args.rm && !attach {
        bail!("--rm should only be used for attached containers");
    }
    if attach && dry_run != DryRun::No {
        bail!("--dry-run=[server|client] can't be used with attached containers options (--attach, --stdin, or --tty)");
    }
    if args.tty && !args.stdin {
        bail!("-i/--stdin is required for containers with -t/--tty=true");
    }
    if !["Always", "OnFailure", "Never"].contains(&args.restart.as_str()) {
        bail!("invalid restart policy: {}", args.restart);
    }
    if args.expose && args.port.is_none() {
        bail!("--port must be set when exposing a service");
    }
    // An unset variable leaves the registry, the tag or the digest empty.
    if args
        .image
        .split(['/', '@'])
        .any(|part| part.is_empty() || part.starts_with(':') || part.ends_with(':'))
    {
        bail!("invalid image name {:?}: invalid reference format", args.image);
    }
    duration::parse(&args.pod_running_timeout)?;
    let mut pod = args.pod()?;
    anyhow::ensure!(
        pod["metadata"].is_object(),
        "invalid --overrides: the pod has no metadata"
    );
    if session.namespace_given {
        pod["metadata"]["namespace"] = json!(session.namespace);
    }
    if attach {
        trierarch_api::merge::json::merge(
            &mut pod,
            &json!({"metadata": {"annotations": {FROM_START_ALLOWED: "true"}}}),
        );
    }
    let report = Report::new(&args.common.output, dry_run)?;
    let query = mutate::query(dry_run, &args.common.field_manager, args.common.validate.parse()?);
    let mut objects = vec![("pods", pod)];
    if args.expose {
        let port = args.port.unwrap_or(0);
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": args.name},
            "spec": {"ports": [{"port": port, "protocol": "TCP", "targetPort": port}], "selector": objects[0].1["metadata"]["labels"]},
            "status": {"loadBalancer": {}}});
        objects.push(("services", service));
    }

    // The pod comes first, so that a name that is taken does not expose another pod.
    let mut created = Vec::new();
    for (plural, mut object) in objects {
        if args.common.save_config {
            object = last_applied::with_annotation(&object);
        }
        if dry_run != DryRun::Client {
            let collection = format!("/api/v1/namespaces/{}/{plural}", session.namespace);
            object = mutate::create(session, &collection, &query, &object).await?;
        }
        if !attach {
            report.show(&object, "created")?;
        }
        created.push((plural, object));
    }
    if !attach {
        return Ok(());
    }

    let outcome = Box::pin(attach_to_pod(session, &args, &created[0].1)).await;
    for (plural, object) in created.into_iter().filter(|_| args.rm) {
        let target = FetchedObject::new(session.discovery().await?.resource(plural)?, object)?;
        crate::commands::delete::delete_and_wait(session, &target).await?;
        if !args.quiet {
            line(format!(
                "{} {:?} deleted from {} namespace",
                target.resource.kind_name(),
                target.name,
                session.namespace
            ))?;
        }
    }
    outcome
}

/// A sink that writes a container's output to the user's standard streams, including the output from before attaching.
struct FromStartSink {
    /// The container's log from before attaching.
    early_output: Vec<u8>,
    /// The number of bytes printed so far, which is the log offset to resume from if attaching fails.
    shown_bytes: usize,
}

impl Sink for FromStartSink {
    fn stdout(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.shown_bytes += bytes.len();
        StdioSink.stdout(bytes)
    }

    fn stderr(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.shown_bytes += bytes.len();
        StdioSink.stderr(bytes)
    }

    fn earlier(&self) -> Option<Vec<u8>> {
        Some(self.early_output.clone())
    }
}

async fn attach_to_pod(session: &Session, args: &RunArgs, pod: &Value) -> anyhow::Result<()> {
    let timeout = duration::parse(&args.pod_running_timeout)?.max(Duration::from_secs(1));
    let pod = pods::until_running(session, pod, timeout, true).await?;
    let is_running = pod["status"]["phase"] == "Running";
    // Fetch the output from before attaching. A user who may attach does not necessarily have permission to read logs.
    let log_path = format!(
        "/api/v1/namespaces/{}/pods/{}/log?container={}",
        session.namespace, args.name, args.name
    );
    let early = match session.send(Request::get(log_path.clone())).await {
        Err(error) if is_running => {
            note(format!("warning: couldn't fetch pre-attach logs: {error:#}"));
            Vec::new()
        }
        answer => answer?.body.to_vec(),
    };
    let mut output = FromStartSink {
        early_output: early,
        shown_bytes: 0,
    };
    if !is_running {
        StdioSink.stdout(&output.early_output)?;
    } else {
        let mut tty = args.tty;
        if tty && !terminal::is_terminal() {
            note("Unable to use a TTY - input is not a terminal or the right kind of file");
            tty = false;
        }
        if !args.quiet && args.stdin && tty {
            note("If you don't see a command prompt, try pressing enter.");
        }
        let request = RemoteRequest {
            verb: "attach",
            pod: args.name.clone(),
            namespace: session.namespace.clone(),
            container: args.name.clone(),
            command: Vec::new(),
            stdin: args.stdin,
            tty: args.tty,
        };
        let raw = if request.tty { terminal::Raw::enter()? } else { None };
        let outcome = remote::stream(session, &request, tokio::io::stdin(), &mut output).await;
        drop(raw);
        if let Err(error) = outcome {
            if error.downcast_ref::<Exit>().is_some() {
                return Err(error);
            }
            note(format!(
                "warning: couldn't attach to pod/{}, falling back to streaming logs: {error:#}",
                args.name
            ));
            let full_log = session.send(Request::get(log_path)).await?.body;
            StdioSink.stdout(full_log.get(output.shown_bytes..).unwrap_or_default())?;
        }
    }
    if args.restart != "Never" {
        return Ok(());
    }
    let target = FetchedObject::new(session.discovery().await?.resource("pods")?, pod)?;
    let completed_pod = crate::waiting::until(session, &target, timeout, |current| {
        Ok(
            match current.map(|pod| pod["status"]["phase"].as_str().unwrap_or_default()) {
                Some("Succeeded" | "Failed") | None => crate::waiting::CheckOutcome::Done,
                Some(_) => crate::waiting::CheckOutcome::Wait,
            },
        )
    })
    .await?;
    let code = completed_pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"]
        .as_u64()
        .unwrap_or(0);
    if code != 0 {
        note(format!(
            "pod {}/{} terminated ({})",
            session.namespace,
            args.name,
            completed_pod["status"]["containerStatuses"][0]["state"]["terminated"]["reason"]
                .as_str()
                .unwrap_or("Error")
        ));
        return Err(Exit(u8::try_from(code).unwrap_or(1)).into());
    }
    Ok(())
}

/// Arguments of `expose`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl expose deploy/web --port=80 --target-port=8080
  kubectl expose pod web-1 --name=front --port=80
  kubectl expose rc/store --port=6379 --type=NodePort")]
#[command(mut_arg("field_manager", |flag| flag.default_value("kubectl-expose")))]
pub struct ExposeArgs {
    /// Object to expose: TYPE NAME or TYPE/NAME
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: trierarch_session::manifest::FileArgs,
    /// Name of the Service [default: the name of the exposed object]
    #[arg(long)]
    pub name: Option<String>,
    /// Comma-separated ports of the Service [default: the containers' ports]
    #[arg(long)]
    pub port: Option<String>,
    /// Number or name of the container port that the Service forwards to [default: the Service's port]
    #[arg(long)]
    pub target_port: Option<String>,
    /// Protocol of the Service: TCP, UDP or SCTP
    #[arg(long)]
    pub protocol: Option<String>,
    /// Type of the Service: ClusterIP, NodePort, LoadBalancer or ExternalName
    #[arg(long = "type")]
    pub kind: Option<String>,
    /// Cluster IP of the Service; None creates a headless Service
    #[arg(long)]
    pub cluster_ip: Option<String>,
    /// Additional external IP address for the Service
    #[arg(long)]
    pub external_ip: Option<String>,
    /// IP address to request from the load balancer
    #[arg(long)]
    pub load_balancer_ip: Option<String>,
    /// Session affinity of the Service: None or ClientIP
    #[arg(long)]
    pub session_affinity: Option<String>,
    /// Label selector for the Service's pods [default: the selector of the exposed object]
    #[arg(long)]
    pub selector: Option<String>,
    /// Comma-separated labels for the Service [default: the labels of the exposed object]
    #[arg(short = 'l', long)]
    pub labels: Option<String>,
    /// JSON merge patch to apply to the generated Service
    #[arg(long)]
    pub overrides: Option<String>,
    #[command(flatten)]
    pub common: Common,
}

fn build_service(args: &ExposeArgs, object: &Value) -> anyhow::Result<Value> {
    let selector = service_selector(args, object)?;
    let ports = service_ports(args, &declared_ports(object))?;
    let name = args
        .name
        .clone()
        .unwrap_or_else(|| object["metadata"]["name"].as_str().unwrap_or_default().to_owned());
    let mut spec = json!({"ports": ports, "selector": selector});
    for (field, value) in [
        ("type", &args.kind),
        ("clusterIP", &args.cluster_ip),
        ("loadBalancerIP", &args.load_balancer_ip),
        ("sessionAffinity", &args.session_affinity),
    ] {
        if let Some(value) = value {
            spec[field] = json!(value);
        }
    }
    if let Some(address) = &args.external_ip {
        spec["externalIPs"] = json!([address]);
    }
    let labels = match non_empty(&args.labels) {
        Some(labels) => crate::commands::label::parse_pairs(labels)?,
        None => object["metadata"]["labels"].clone(),
    };
    let mut service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec, "status": {"loadBalancer": {}}});
    if labels.as_object().is_some_and(|labels| !labels.is_empty()) {
        service["metadata"]["labels"] = labels;
    }
    if let Some(text) = &args.overrides {
        let patch: Value =
            serde_json::from_str(text).map_err(|error| anyhow::anyhow!("invalid --overrides: {error}"))?;
        trierarch_api::merge::json::merge(&mut service, &patch);
    }
    Ok(service)
}

/// Returns the selector from `--selector`, or else the one that matches the pods of `object`.
fn service_selector(args: &ExposeArgs, object: &Value) -> anyhow::Result<Value> {
    let kind = object["kind"].as_str().unwrap_or_default();
    let selector = match (non_empty(&args.selector), kind) {
        (Some(text), _) => crate::commands::label::parse_pairs(text)?,
        (None, "Pod") => match &object["metadata"]["labels"] {
            Value::Object(labels) if !labels.is_empty() => Value::Object(labels.clone()),
            _ => bail!(
                "couldn't retrieve selectors via --selector flag or introspection: the pod has no labels and cannot be exposed"
            ),
        },
        (None, "Service" | "ReplicationController") => match &object["spec"]["selector"] {
            Value::Object(selector) if !selector.is_empty() => Value::Object(selector.clone()),
            _ => bail!(
                "couldn't retrieve selectors via --selector flag or introspection: the {kind} has no pod selector set"
            ),
        },
        (None, "Deployment" | "ReplicaSet") => {
            if object["spec"]["selector"]["matchExpressions"]
                .as_array()
                .is_some_and(|terms| !terms.is_empty())
            {
                bail!(
                    "couldn't retrieve selectors via --selector flag or introspection: couldn't convert expressions - \"{}\" to map-based selector format",
                    object["spec"]["selector"]["matchExpressions"]
                );
            }
            object["spec"]["selector"]["matchLabels"].clone()
        }
        (None, other) => bail!("cannot expose a {other}"),
    };
    Ok(selector)
}

/// Returns the number and protocol of each port that a Service, a pod or a pod template declares.
fn declared_ports(object: &Value) -> Vec<(u64, String)> {
    let kind = object["kind"].as_str().unwrap_or_default();
    let template = if kind == "Pod" {
        object
    } else {
        &object["spec"]["template"]
    };
    if kind == "Service" {
        object["spec"]["ports"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|port| {
                (
                    port["port"].as_u64().unwrap_or(0),
                    port["protocol"].as_str().unwrap_or("TCP").to_owned(),
                )
            })
            .collect()
    } else {
        template["spec"]["containers"]
            .as_array()
            .into_iter()
            .flatten()
            .flat_map(|container| container["ports"].as_array().into_iter().flatten())
            .map(|port| {
                (
                    port["containerPort"].as_u64().unwrap_or(0),
                    port["protocol"].as_str().unwrap_or("TCP").to_owned(),
                )
            })
            .collect()
    }
}

/// Returns the Service's ports: those in `--port`, or else all that are `declared`.
fn service_ports(args: &ExposeArgs, declared: &[(u64, String)]) -> anyhow::Result<Vec<Value>> {
    let numbers: Vec<u64> = match non_empty(&args.port) {
        Some(text) => text
            .split(',')
            .map(|port| {
                port.parse()
                    .map_err(|error| anyhow::anyhow!("invalid port {port:?}: {error}"))
            })
            .collect::<anyhow::Result<_>>()?,
        None => declared.iter().map(|(port, _)| *port).collect(),
    };
    if numbers.is_empty() {
        bail!("couldn't find port via --port flag or introspection");
    }
    let mut ports = Vec::new();
    for (at, number) in numbers.iter().enumerate() {
        let protocol = args
            .protocol
            .clone()
            .or_else(|| {
                declared
                    .iter()
                    .find(|(port, _)| port == number)
                    .map(|(_, protocol)| protocol.clone())
            })
            .unwrap_or_else(|| "TCP".to_owned());
        let target = match non_empty(&args.target_port) {
            Some(text) => text.parse::<u64>().map_or_else(|_name| json!(text), |port| json!(port)),
            None => json!(number),
        };
        let mut port = json!({"port": number, "protocol": protocol, "targetPort": target});
        if numbers.len() > 1 {
            port["name"] = json!(format!("port-{}", at + 1));
        }
        ports.push(port);
    }
    Ok(ports)
}

/// Creates a Service for the pods of each selected object.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl.
pub async fn expose(session: &Session, args: ExposeArgs) -> anyhow::Result<()> {
    let (found, mut failures) = Targets::new(&args.what, &args.files, &ListFilter::default())
        .find(session)
        .await?;
    let dry_run = args.common.dry_run.parse()?;
    let report = Report::new(&args.common.output, dry_run)?;
    let query = mutate::query(dry_run, &args.common.field_manager, args.common.validate.parse()?);
    for exposed in found {
        let outcome = async {
            let mut object = build_service(&args, &exposed.object)?;
            if session.namespace_given {
                object["metadata"]["namespace"] = json!(session.namespace);
            }
            if args.common.save_config {
                object = last_applied::with_annotation(&object);
            }
            if dry_run == DryRun::Client {
                return Ok(object);
            }
            let path = format!(
                "/api/v1/namespaces/{}/services{query}",
                exposed.namespace.as_deref().unwrap_or(&session.namespace)
            );
            session.json(Request::json(http::Method::POST, path, &object)).await
        }
        .await;
        match outcome {
            Ok(object) => report.show(&object, "exposed")?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: ExposeArgs,
    }

    #[test]
    fn service_defaults_come_from_the_workload() {
        let deployment = json!({"kind": "Deployment", "metadata": {"name": "web", "labels": {"app": "web"}},
            "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {"spec": {"containers": [{"ports": [{"containerPort": 53, "protocol": "UDP"}]}]}}}});
        let make = |words: &str| {
            build_service(
                &Line::try_parse_from(words.split(' ')).expect("flags").args,
                &deployment,
            )
        };
        let plain = make("expose deploy/web").expect("a service");
        assert_eq!(
            plain["spec"],
            json!({"ports": [{"port": 53, "protocol": "UDP", "targetPort": 53}], "selector": {"app": "web"}})
        );
        let customized =
            make("expose deploy/web --port=80 --target-port=http --type=NodePort --name=front").expect("a service");
        assert_eq!(
            (
                &customized["metadata"]["name"],
                &customized["spec"]["ports"][0]["targetPort"],
                &customized["spec"]["type"]
            ),
            (&json!("front"), &json!("http"), &json!("NodePort"))
        );
        let two = make("expose deploy/web --port=80,81").expect("a service");
        assert_eq!(two["spec"]["ports"][1]["name"], "port-2");
    }
}
