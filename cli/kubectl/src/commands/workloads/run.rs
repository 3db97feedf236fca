//! `run`: creates a pod from an image, and optionally attaches to it.

use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::attach::FROM_START_ALLOWED;
use trierarch_api::json::{at, items};
use trierarch_console::duration;
use trierarch_console::exit::Exit;
use trierarch_console::output::{line, note};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use super::generated::{self, OverrideArgs};
use crate::commands::create::values::{annotations, is_variable_name, non_empty};
use crate::commands::create::{Common, Creation};
use crate::commands::exec;
use crate::deletion::{DeleteArgs, Deletion};
use crate::mutate::{DryRun, RecordArgs};
use crate::remote::RemoteRequest;
use crate::select::FetchedObject;
use crate::{errors, pods, waiting};

/// Arguments of `run`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl run web --image=shop:1 --port=8080
  kubectl run shell --image=busybox -it --rm --restart=Never -- sh     a shell in a pod that is deleted on exit
  kubectl run web --image=shop:1 --env=MODE=fast --labels=app=web
  kubectl run web --image=shop:1 --dry-run=client -o yaml")]
#[command(mut_arg("field_manager", |flag| flag.default_value("kubectl-run")))]
#[command(mut_arg("wait", |flag| flag.help("With --rm, wait until the pod no longer exists [default: true]")))]
#[command(mut_arg("force", |flag| flag.help("Has no effect, as in the real kubectl")))]
#[command(mut_arg("grace_period", |flag| flag.help("Has no effect, as in the real kubectl")))]
pub struct Args {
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
    #[command(flatten)]
    overrides: OverrideArgs,
    #[command(flatten)]
    record: RecordArgs,
    #[command(flatten)]
    deletion: DeleteArgs,
    /// Keep the container's standard input open after the first attached session ends
    #[arg(long, bool_flag(false))]
    pub leave_stdin_open: bool,
    /// Has no effect, as in the real kubectl
    #[arg(short = 'f', long = "filename", value_name = "FILE", hide = true)]
    _filename: Vec<String>,
    /// Has no effect, as in the real kubectl
    #[arg(short = 'k', long = "kustomize", value_name = "DIR")]
    _kustomize: Option<String>,
    /// Has no effect, as in the real kubectl
    #[arg(short = 'R', long = "recursive", bool_flag(false))]
    _recursive: bool,
    /// Maximum time to wait for the pod to run, such as 30s or 5m
    #[arg(long, default_value = "1m")]
    pub pod_running_timeout: String,
    /// Comma-separated keys that end a terminal session and leave the process running
    #[arg(long, value_name = "KEYS", default_value = exec::DEFAULT_KEYS)]
    pub detach_keys: String,
    #[command(flatten)]
    pub common: Common,
    /// Arguments for the container, or its command if --command is set
    pub words: Vec<String>,
}

impl Args {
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
            let Some((name, value)) = variable.split_once('=').filter(|(name, _)| is_variable_name(name)) else {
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
        }
        if self.stdin && !self.leave_stdin_open {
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
            pod["metadata"]["annotations"] = annotations(&self.annotations)?;
        }
        self.overrides.apply(pod)
    }

    /// Builds the Service for `--expose`.
    fn service(&self, pod: &Value) -> anyhow::Result<Value> {
        let mut metadata = json!({"name": self.name});
        if let Some(labels) = non_empty(&self.labels) {
            metadata["labels"] = crate::commands::label::parse_pairs(labels)?;
        }

        let port = json!({"port": self.port, "protocol": "TCP", "targetPort": self.port});
        Ok(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": metadata,
            "spec": {"ports": [port], "selector": pod["metadata"]["labels"]}, "status": {"loadBalancer": {}},
        }))
    }
}

/// Returns false for the usual mistakes in an image reference: upper case in the repository, and a registry, tag or
/// digest that an unset variable has left empty.
pub(crate) fn is_plausible_image(image: &str) -> bool {
    let without_registry = image.split_once('/').map_or(image, |(_, path)| path);
    let repository = without_registry.split([':', '@']).next().unwrap_or_default();
    let has_gap = image
        .split(['/', '@'])
        .any(|part| part.is_empty() || part.starts_with(':') || part.ends_with(':'));

    !(has_gap || repository.contains(char::is_uppercase) || image.contains(char::is_whitespace))
}

/// Creates a pod and optionally attaches to it.
///
/// # Errors
/// Returns [`Exit`] with the container's exit code if an attached pod fails. Other errors are worded as in
/// kubectl.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let creation = Creation::new(&args.common)?;
    let attach = args.attach.unwrap_or(args.stdin);
    if args.rm && !attach {
        bail!("--rm should only be used for attached containers");
    }
    if attach && creation.dry_run != DryRun::No {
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
    if !is_plausible_image(&args.image) {
        bail!("invalid image name {:?}: invalid reference format", args.image);
    }
    duration::parse(&args.pod_running_timeout)?;
    exec::DetachKeys::parse(&args.detach_keys)?;
    let policy = args.deletion.deletion(DryRun::No)?.policy;
    let deletion_timeout = args.deletion.timeout()?;

    let mut pod = args.pod()?;
    if attach {
        trierarch_api::merge::json::merge(
            &mut pod,
            &json!({"metadata": {"annotations": {FROM_START_ALLOWED: "true"}}}),
        );
    }
    let mut objects = vec![("pods", pod)];
    if args.expose {
        let service = args.service(&objects[0].1)?;
        objects.push(("services", service));
    }

    // The pod comes first, so that a name that is taken does not expose another pod.
    let mut created = Vec::new();
    for (plural, object) in objects {
        let collection = format!("/api/v1/namespaces/{}/{plural}", session.namespace);
        let object = generated::complete(session, &args.record, object);
        let object = creation.send(session, &collection, object).await?;
        if !attach {
            creation.report.show(&object, "created")?;
        }
        created.push((plural, object));
    }
    if !attach {
        return Ok(());
    }

    let outcome = Box::pin(attach_to_pod(session, &args, &created[0].1)).await;
    for (plural, object) in created.into_iter().filter(|_| args.rm) {
        let target = FetchedObject::new(session.discovery().await?.resource(plural)?, object)?;
        let uid = target.object["metadata"]["uid"].as_str();
        let deletion = Deletion {
            policy,
            uid,
            ..Deletion::default()
        };
        match session.send(deletion.request(&target)).await {
            Err(error) if errors::has_reason(&error, Reason::NotFound) => continue,
            response => response?,
        };
        if args.deletion.wait != Some(false) {
            waiting::until_gone(session, &target, uid, deletion_timeout).await?;
        }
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

async fn attach_to_pod(session: &Session, args: &Args, pod: &Value) -> anyhow::Result<()> {
    let timeout = duration::parse(&args.pod_running_timeout)?.max(Duration::from_secs(1));
    let pod = pods::until_running(session, pod, timeout, true).await?;
    let is_running = pod["status"]["phase"] == "Running";

    // `--overrides` may have renamed the pod or replaced its containers.
    let container = items(&pod["spec"], "containers")
        .find(|container| container["name"] == args.name)
        .unwrap_or(&pod["spec"]["containers"][0]);
    let request = RemoteRequest {
        verb: "attach",
        pod: at(&pod, "/metadata/name").to_owned(),
        namespace: session.namespace.clone(),
        container: at(container, "/name").to_owned(),
        command: Vec::new(),
        stdin: args.stdin,
        tty: args.tty,
    };
    let keys = exec::DetachKeys::parse(&args.detach_keys)?;
    exec::attach_from_start(session, &request, is_running, args.quiet, keys).await?;

    if args.restart != "Never" || args.leave_stdin_open {
        return Ok(());
    }
    let target = FetchedObject::new(session.discovery().await?.resource("pods")?, pod)?;
    let completed_pod = waiting::until(session, &target, timeout, |current| {
        Ok(
            match current.map(|pod| pod["status"]["phase"].as_str().unwrap_or_default()) {
                Some("Succeeded" | "Failed") | None => waiting::CheckOutcome::Done,
                Some(_) => waiting::CheckOutcome::Wait,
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
            request.pod,
            completed_pod["status"]["containerStatuses"][0]["state"]["terminated"]["reason"]
                .as_str()
                .unwrap_or("Error")
        ));
        return Err(Exit(u8::try_from(code).unwrap_or(1)).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_registries_and_tags_may_have_upper_case() {
        assert!(
            ["shop", "shop:RC1", "Host:5000/a/shop@sha256:AB"]
                .into_iter()
                .all(is_plausible_image)
        );
        assert!(
            !["", "Shop", "host/Team/shop", "shop:", "/shop"]
                .into_iter()
                .any(is_plausible_image)
        );
    }
}
