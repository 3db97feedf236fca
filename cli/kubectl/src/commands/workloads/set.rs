//! `set image` and `set env`: update the images and environment variables of a workload's containers.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::PatchKind;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::mutate::{self, DryRun, DryRunArgs, Report};
use crate::print::OutputArgs;
use crate::select::{DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, Selector, Targets};
use crate::{errors, three_way};

/// Arguments of `set`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl set image deploy/web web=shop:2        set the image of one container
  kubectl set image deploy --all '*=shop:2'      set the image of all containers in all deployments
  kubectl set env deploy/web MODE=fast DEBUG-    set one variable, remove another")]
pub struct Args {
    #[command(subcommand)]
    what: SetCommand,
}

#[derive(clap::Subcommand, Debug)]
enum SetCommand {
    /// Update container images
    Image(Change),
    /// Update environment variables
    Env(Change),
    /// Not supported: use kubectl patch or the upstream kubectl
    #[command(hide = true)]
    Resources(UnsupportedArgs),
    /// Not supported: use kubectl patch or the upstream kubectl
    #[command(hide = true)]
    Selector(UnsupportedArgs),
    /// Not supported: use kubectl patch or the upstream kubectl
    #[command(hide = true)]
    Serviceaccount(UnsupportedArgs),
    /// Not supported: use kubectl patch or the upstream kubectl
    #[command(hide = true)]
    Subject(UnsupportedArgs),
}

#[derive(clap::Args, Debug)]
struct UnsupportedArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

#[derive(clap::Args, Debug)]
struct Change {
    /// Objects (TYPE NAME or TYPE/NAME), followed by changes as NAME=VALUE
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    dry_run: DryRunArgs,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    selector: Option<String>,
    /// Select all objects of the given type
    #[arg(long, bool_flag(false))]
    all: bool,
    /// For set env: comma-separated names of the containers to update, or * for all
    #[arg(short, long, default_value = "*")]
    containers: String,
    /// For set env: print the current environment variables
    #[arg(long, bool_flag(false))]
    list: bool,
}

/// Runs a `set` subcommand.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let (args, is_set_image) = match args.what {
        SetCommand::Image(change) => (change, true),
        SetCommand::Env(change) => (change, false),
        _ => bail!("only set image and set env are supported: use kubectl patch or the upstream kubectl"),
    };
    let dry_run = args.dry_run.parse()?;
    let report = Report::new(&args.output, dry_run)?;
    let (resource_args, changes) = split_arguments(&args.words, is_set_image)?;
    if is_set_image && (args.list || args.containers != "*") {
        bail!("--list and --containers work only with set env: name the container as in CONTAINER=IMAGE");
    }
    if args.list && args.output.output.as_ref().is_some_and(|format| !format.is_empty()) {
        bail!("--list and --output may not be specified together");
    }
    if resource_args.is_empty() && args.files.is_empty() {
        bail!("one or more resources must be specified as <resource> <name> or <resource>/<name>");
    }
    if changes.is_empty() && !args.list {
        bail!(
            "{}",
            if is_set_image {
                "at least one image update is required"
            } else {
                "at least one environment variable must be provided"
            }
        );
    }
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        all: args.all,
        chunk: DEFAULT_PAGE_SIZE,
        ..ListFilter::default()
    };
    let (found, failures) = Targets::new(resource_args, &args.files, &filter).find(session).await?;
    errors::aggregate(failures)?;
    let mut failures = Vec::new();
    for target in found {
        let outcome = async {
            let mut object = target.object.clone();
            if !pod_spec(&mut object.clone()).is_object() {
                bail!("{} is not a pod and does not have a pod template", target.title());
            }
            if is_set_image {
                set_images(&mut object, changes)?;
            } else {
                set_variables(&mut object, changes, &args.containers)?;
                if args.list {
                    return print_variables(&object, &target, &args.containers).map(|()| None);
                }
            }
            let schema = three_way::schema_of(&target.resource.group, &target.resource.version, &target.resource.kind);
            let patch = three_way::patch(schema.as_deref(), &target.object, &object, &target.object);
            if patch.as_object().is_some_and(serde_json::Map::is_empty) {
                return Ok(None);
            }
            if dry_run == DryRun::Client {
                return Ok(Some(object));
            }
            let kind = if schema.is_some() {
                PatchKind::Strategic
            } else {
                PatchKind::Merge
            };
            mutate::patch(
                session,
                &target.path(),
                &mutate::query(dry_run, "kubectl-set", ""),
                kind,
                &patch,
            )
            .await
            .map(Some)
        }
        .await;
        match outcome {
            Ok(Some(object)) => report.show(&object, if is_set_image { "image updated" } else { "env updated" })?,
            Ok(None) => {}
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

/// Splits the arguments into objects and changes, and refuses changes that contradict each other.
fn split_arguments(words: &[String], is_set_image: bool) -> anyhow::Result<(&[String], &[String])> {
    let is_change =
        |word: &String| word.contains('=') && !word.starts_with('=') || !is_set_image && word.ends_with('-');
    let (objects, changes) = words.split_at(words.iter().position(is_change).unwrap_or(words.len()));

    for change in changes {
        if !is_change(change) {
            bail!("all resources must be specified before the changes: {change}");
        }
        let Some((name, _)) = change.split_once('=') else {
            continue;
        };
        if is_set_image {
            if name == "*" && changes.iter().any(|other| !other.starts_with("*=")) {
                bail!(
                    "all containers are already specified by *, but saw more than one container_name=container_image pairs"
                );
            }
        } else if !is_variable_name(name) {
            bail!("{name:?} is not a valid key name: it is empty or has a space, so check the quotes");
        } else if changes.contains(&format!("{name}-")) {
            bail!("can not both modify and remove the same environment variable in the same command");
        }
    }
    Ok((objects, changes))
}

/// Returns false for the name of an environment variable that results from a script's mistake, such as several
/// arguments in one pair of quotes. The server checks all other names.
pub(super) fn is_variable_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(' ')
}

/// Returns whether `--containers` selects a container.
fn is_selected(container: &Value, patterns: &str) -> bool {
    patterns
        .split(',')
        .any(|pattern| matches_pattern(container["name"].as_str().unwrap_or_default(), pattern))
}

/// Returns whether a name matches a pattern in which `*` stands for any text.
fn matches_pattern(name: &str, pattern: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else {
        return name == pattern;
    };
    name.strip_prefix(prefix).is_some_and(|rest| {
        (0..=rest.len())
            .filter_map(|at| rest.get(at..))
            .any(|end| matches_pattern(end, pattern))
    })
}

/// Returns the pod spec of a pod or workload.
fn pod_spec(object: &mut Value) -> &mut Value {
    if object["kind"] == "Pod" {
        return &mut object["spec"];
    }
    if object["kind"] == "CronJob" {
        return &mut object["spec"]["jobTemplate"]["spec"]["template"]["spec"];
    }
    &mut object["spec"]["template"]["spec"]
}

fn set_images(object: &mut Value, changes: &[String]) -> anyhow::Result<()> {
    let spec = pod_spec(object);
    let mut missing = Vec::new();
    for change in changes {
        let Some((names, image)) = change.split_once('=') else {
            bail!("unknown image spec: {change}")
        };
        for name in names.split(',') {
            let mut set = false;
            for part in ["initContainers", "containers"] {
                for container in spec.get_mut(part).and_then(Value::as_array_mut).into_iter().flatten() {
                    if name == "*" || container["name"] == name {
                        container["image"] = json!(image);
                        set = true;
                    }
                }
            }
            if !set {
                missing.push(format!("unable to find container named {name:?}"));
            }
        }
    }
    if !missing.is_empty() {
        bail!("{}", missing.join("; "));
    }
    Ok(())
}

fn set_variables(object: &mut Value, changes: &[String], containers: &str) -> anyhow::Result<()> {
    let mut has_match = false;
    let spec = pod_spec(object);
    for part in ["initContainers", "containers"] {
        for container in spec.get_mut(part).and_then(Value::as_array_mut).into_iter().flatten() {
            if !is_selected(container, containers) {
                continue;
            }
            has_match = true;
            let mut variables = container["env"].as_array().cloned().unwrap_or_default();
            for (at, change) in changes.iter().enumerate() {
                match change.split_once('=') {
                    // As in the real kubectl, the first value of a repeated name counts.
                    Some((name, _))
                        if changes[..at]
                            .iter()
                            .any(|earlier| earlier.starts_with(&format!("{name}="))) => {}
                    Some((name, value)) => {
                        let variable = json!({"name": name, "value": value});
                        match variables.iter_mut().find(|have| have["name"] == name) {
                            Some(existing) => *existing = variable,
                            None => variables.push(variable),
                        }
                    }
                    None => variables.retain(|have| have["name"].as_str() != change.strip_suffix('-')),
                }
            }
            if !variables.is_empty() || container["env"].is_array() {
                container["env"] = json!(variables);
            }
        }
    }
    if !has_match {
        let title = crate::print::name::name(object);
        trierarch_console::output::note(format!(
            "Warning: {title} does not have any containers matching {containers:?}"
        ));
    }
    Ok(())
}

fn print_variables(object: &Value, target: &FetchedObject, containers: &str) -> anyhow::Result<()> {
    let mut object = object.clone();
    for container in pod_spec(&mut object)["containers"].as_array().into_iter().flatten() {
        if !is_selected(container, containers) {
            continue;
        }
        let name = container["name"].as_str().unwrap_or_default();
        trierarch_console::output::line(format!(
            "# {} {}, container {name}",
            target.resource.plural, target.name
        ))?;
        for variable in container["env"].as_array().into_iter().flatten() {
            let text = |field: &str| variable[field].as_str().unwrap_or_default().to_owned();
            trierarch_console::output::line(format!("{}={}", text("name"), text("value")))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_set_and_removed() {
        let mut deployment = json!({"kind": "Deployment", "spec": {"template": {"spec": {"containers": [{"name": "a", "env": [{"name": "X", "value": "1"}]}, {"name": "b"}]}}}});
        set_variables(&mut deployment, &["Y=2".to_owned(), "X-".to_owned()], "a").expect("set");
        let containers = &deployment["spec"]["template"]["spec"]["containers"];
        assert_eq!(
            (&containers[0]["env"], containers[1].get("env")),
            (&json!([{"name": "Y", "value": "2"}]), None)
        );
    }

    #[test]
    fn only_empty_names_and_names_with_spaces_are_refused() {
        assert!(["Logging:Level", "2FA", "hosts[0]"].into_iter().all(is_variable_name));
        assert!(!["", "deploy/web A"].into_iter().any(is_variable_name));
    }
}
