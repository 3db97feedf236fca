//! `debug`: starts a container for troubleshooting in a pod, in a copy of a pod, or on a node.

mod args;
mod plan;
mod profile;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use trierarch_api::json::{at, has, items, str_field};
use trierarch_client::PatchKind;
use trierarch_console::output::{line, note};
use trierarch_console::terminal::escaped;
use trierarch_console::text_file;
use trierarch_session::Session;
use trierarch_session::manifest::{FileArgs, documents};

pub use self::args::Args;
use self::plan::{Plan, Planner};
use self::profile::Profile;
use super::exec;
use crate::deletion::Deletion;
use crate::remote::RemoteRequest;
use crate::select::FetchedObject;
use crate::waiting::{self, CheckOutcome};
use crate::{errors, mutate, named};

const START_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const NON_ROOT_WARNING: &str = "Warning: Non-root user is configured for the entire target Pod, and some capabilities \
    granted by debug profile may not work. Please consider using \"--custom\" with a custom profile that specifies \
    \"securityContext.runAsUser: 0\".";

/// Runs `kubectl debug`.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the flags conflict or a request fails.
pub async fn run(session: &Session, mut args: Args) -> anyhow::Result<()> {
    args.complete();
    let planner = Planner {
        args: &args,
        profile: args.validate()?,
        custom: args.custom.as_deref().map(read_custom).transpose()?,
    };
    if planner.profile == Profile::Legacy {
        note("--profile=legacy is deprecated: use --profile=general");
    }
    if let Some(target) = &args.target {
        inform(&args, &format!("Targeting container {target:?}."))?;
    }

    let files = FileArgs {
        filename: args.filename.clone(),
        ..FileArgs::default()
    };
    let (found, failures) = named::find(session, "pods", &args.names, &files).await?;
    errors::aggregate(failures)?;

    for target in &found {
        let (pod, plan) = match target.resource.group_resource().as_str() {
            "pods" => Box::pin(debug_pod(session, &planner, target)).await?,
            "nodes" => Box::pin(debug_node(session, &planner, &target.name)).await?,
            _ => bail!("{:?} not supported by debug", target.title()),
        };
        if let Some(container) = plan.container.filter(|_| args.attach.unwrap_or(args.stdin)) {
            Box::pin(attach(session, &args, pod, &container)).await?;
        }
    }
    Ok(())
}

fn read_custom(path: &str) -> anyhow::Result<Value> {
    let invalid = || format!("{path} does not contain a valid container spec");
    let text = text_file::read(path).with_context(|| format!("cannot read the custom profile {path}"))?;
    let first = documents(&text).with_context(invalid)?.into_iter().next();
    let custom = first.filter(Value::is_object).with_context(invalid)?;

    let fixed = ["name", "command", "image", "lifecycle", "volumeDevices"];
    ensure!(
        !fixed.iter().any(|field| has(&custom, field)),
        "name, command, image, lifecycle and volume devices are not modifiable via custom profile"
    );
    Ok(custom)
}

async fn debug_pod(session: &Session, planner: &Planner<'_>, target: &FetchedObject) -> anyhow::Result<(Value, Plan)> {
    let args = planner.args;
    let name = args.container.clone().unwrap_or_else(|| random_name("debugger"));
    let plan = match args.copy_to {
        Some(_) => planner.copy(&target.object, &name)?,
        None => planner.ephemeral(&target.object, &name)?,
    };

    if let Some(container) = &plan.container {
        if args.container.is_none() {
            inform(args, &format!("Defaulting debug container name to {name}."))?;
        }
        if profile::lacks_root(&target.object, container) {
            note(NON_ROOT_WARNING);
        }
    }

    if args.copy_to.is_none() {
        let path = format!("{}/ephemeralcontainers", target.path());
        let pod = mutate::patch(session, &path, "", PatchKind::Strategic, &plan.body).await?;
        return Ok((pod, plan));
    }

    let copy = mutate::create(session, &target.collection_path(), "", &plan.body).await?;
    if args.replace {
        let deletion = Deletion {
            grace_period_seconds: 0,
            uid: target.object["metadata"]["uid"].as_str(),
            ..Deletion::default()
        };
        session.send(deletion.request(target)).await?;
    }
    Ok((copy, plan))
}

async fn debug_node(session: &Session, planner: &Planner<'_>, node: &str) -> anyhow::Result<(Value, Plan)> {
    let name = random_name(&format!("node-debugger-{node}"));
    let container = planner.args.container.as_deref().unwrap_or("debugger");
    let plan = planner.on_node(node, &name, container)?;
    inform(
        planner.args,
        &format!("Creating debugging pod {name} with container {container} on node {node}."),
    )?;

    let collection = format!("/api/v1/namespaces/{}/pods", session.namespace);
    let pod = mutate::create(session, &collection, "", &plan.body).await?;
    Ok((pod, plan))
}

/// Waits for the container to start, and attaches to it.
async fn attach(session: &Session, args: &Args, pod: Value, container: &Value) -> anyhow::Result<()> {
    let name = str_field(container, "name");
    let target = FetchedObject::new(session.discovery().await?.resource("pods")?, pod)?;
    let mut last_message = String::new();
    let pod = waiting::until(session, &target, START_TIMEOUT, |pod| {
        let pod = pod.with_context(|| format!("{} was deleted", target.title()))?;
        let state = state_of(pod, name);
        if has(state, "running") || has(state, "terminated") {
            return Ok(CheckOutcome::Done);
        }
        crate::pods::refuse_completed(pod, "attach")?;

        let message = at(state, "/waiting/message");
        if !args.quiet && !message.is_empty() && message != last_message {
            note(format!("Warning: container {name}: {message}"));
            message.clone_into(&mut last_message);
        }
        Ok(CheckOutcome::Wait)
    })
    .await?;

    let request = RemoteRequest {
        verb: "attach",
        pod: target.name.to_string(),
        namespace: at(&pod, "/metadata/namespace").to_owned(),
        container: name.to_owned(),
        command: Vec::new(),
        stdin: args.stdin,
        tty: container["tty"] == true,
    };
    let keys = exec::DetachKeys::parse(exec::DEFAULT_KEYS)?;
    exec::attach_from_start(
        session,
        &request,
        has(state_of(&pod, name), "running"),
        args.quiet,
        keys,
    )
    .await
}

fn state_of<'a>(pod: &'a Value, container: &str) -> &'a Value {
    [
        "initContainerStatuses",
        "containerStatuses",
        "ephemeralContainerStatuses",
    ]
    .into_iter()
    .flat_map(|list| items(&pod["status"], list))
    .find(|status| status["name"] == container)
    .map_or(&Value::Null, |status| &status["state"])
}

fn random_name(prefix: &str) -> String {
    format!("{prefix}-{:05x}", rand::random::<u32>() >> 12)
}

fn inform(args: &Args, message: &str) -> anyhow::Result<()> {
    if args.quiet { Ok(()) } else { line(escaped(message)) }
}
