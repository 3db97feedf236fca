//! `create deployment|job|cronjob|quota|priorityclass|poddisruptionbudget`.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::{Session, escape};

use super::{Common, values};

/// Arguments of `create deployment`.
#[derive(clap::Args, Debug)]
pub struct DeploymentArgs {
    /// Name of the Deployment
    pub name: String,
    /// Container image to run (may be repeated, for one container per image)
    #[arg(long, required = true, value_delimiter = ',')]
    pub image: Vec<String>,
    /// Number of replicas
    #[arg(short, long, default_value_t = 1)]
    pub replicas: u32,
    /// Port that the first container exposes; a negative value means none
    #[arg(long, allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(..=65535))]
    pub port: Option<i32>,
    #[command(flatten)]
    pub common: Common,
    /// Command to run in the container
    #[arg(last = true)]
    pub command: Vec<String>,
}

/// Derives a container name from the last path component of an image name.
fn container_name(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or_default();
    let name = name.split(['@', ':']).next().unwrap_or_default();
    name.chars()
        .map(|letter| {
            if letter.is_ascii_alphanumeric() || letter == '-' {
                letter.to_ascii_lowercase()
            } else {
                '-'
            }
        })
        .collect()
}

/// Builds the Deployment.
///
/// # Errors
/// Returns an error if a command is combined with multiple images.
pub fn deployment(args: &DeploymentArgs) -> anyhow::Result<Value> {
    if args.image.len() > 1 && !args.command.is_empty() {
        bail!("cannot specify multiple --image options and command");
    }
    let labels = json!({"app": args.name});
    let mut containers: Vec<Value> = Vec::new();
    for image in &args.image {
        let mut container = json!({"name": container_name(image), "image": image, "resources": {}});
        if !args.command.is_empty() {
            container["command"] = json!(args.command);
        }
        containers.push(container);
    }
    if let Some(port @ 0..) = args.port
        && let Some(first) = containers.first_mut()
    {
        first["ports"] = json!([{"containerPort": port}]);
    }
    Ok(
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": args.name, "labels": labels},
        "spec": {"replicas": args.replicas, "selector": {"matchLabels": labels}, "strategy": {},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}}},
        "status": {}}),
    )
}

/// Arguments of `create job`.
#[derive(clap::Args, Debug)]
pub struct JobArgs {
    /// Name of the Job
    pub name: String,
    /// Container image to run
    #[arg(long)]
    pub image: Option<String>,
    /// CronJob whose job template to use, as cronjob/NAME
    #[arg(long)]
    pub from: Option<String>,
    #[command(flatten)]
    pub common: Common,
    /// Command to run in the container
    #[arg(last = true)]
    pub command: Vec<String>,
}

fn pod_template(name: &str, image: &str, command: &[String], restart: &str) -> Value {
    let mut container = json!({"name": name, "image": image, "resources": {}});
    if !command.is_empty() {
        container["command"] = json!(command);
    }
    json!({"metadata": {}, "spec": {"containers": [container], "restartPolicy": restart}})
}

/// Builds the Job.
///
/// # Errors
/// Returns an error if neither or both of `--image` and `--from` are set, or if the CronJob cannot be read.
pub async fn job(session: &Session, args: &JobArgs) -> anyhow::Result<Value> {
    match (&args.image, &args.from) {
        (Some(image), None) => Ok(
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": args.name},
            "spec": {"template": pod_template(&args.name, image, &args.command, "Never")}, "status": {}}),
        ),
        (None, Some(from)) => {
            let (kind, cron) = from.split_once('/').unwrap_or((from.as_str(), ""));
            if session.discovery().await?.resource(kind)?.group_resource() != "cronjobs.batch" {
                bail!("from must be an existing cronjob");
            }
            if !args.command.is_empty() {
                bail!("cannot specify --from and command");
            }
            let cron = escape(&trierarch_session::path_segment::Name::new(cron)?);
            let owner = session
                .get(&format!(
                    "/apis/batch/v1/namespaces/{}/cronjobs/{cron}",
                    session.namespace
                ))
                .await?;
            Ok(job_from_cron_job(&args.name, &owner))
        }
        _ => bail!("either --image or --from must be specified"),
    }
}

/// Builds a Job that runs the template of a CronJob outside its schedule.
pub fn job_from_cron_job(name: &str, cron_job: &Value) -> Value {
    let template = &cron_job["spec"]["jobTemplate"];
    let mut annotations = template["metadata"]["annotations"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    annotations.insert("cronjob.kubernetes.io/instantiate".to_owned(), json!("manual"));
    let mut object = json!({"apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": name, "annotations": annotations, "ownerReferences": [{"apiVersion": "batch/v1", "kind": "CronJob",
            "name": cron_job["metadata"]["name"], "uid": cron_job["metadata"]["uid"], "controller": true}]},
        "spec": template["spec"], "status": {}});
    if template["metadata"]["labels"].is_object() {
        object["metadata"]["labels"] = template["metadata"]["labels"].clone();
    }
    object
}

/// Arguments of `create cronjob`.
#[derive(clap::Args, Debug)]
pub struct CronJobArgs {
    /// Name of the CronJob
    pub name: String,
    /// Container image to run
    #[arg(long)]
    pub image: String,
    /// Schedule in cron format, such as */5 * * * *
    #[arg(long)]
    pub schedule: String,
    /// Restart policy of the pods: OnFailure or Never
    #[arg(long, default_value = "OnFailure")]
    pub restart: String,
    #[command(flatten)]
    pub common: Common,
    /// Command to run in the container
    #[arg(last = true)]
    pub command: Vec<String>,
}

/// Builds the CronJob.
pub fn cron_job(args: &CronJobArgs) -> Value {
    json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": args.name},
        "spec": {"schedule": args.schedule,
            "jobTemplate": {"metadata": {"name": args.name}, "spec": {"template": pod_template(&args.name, &args.image, &args.command, &args.restart)}}},
        "status": {}})
}

/// Arguments of `create quota`.
#[derive(clap::Args, Debug)]
pub struct QuotaArgs {
    /// Name of the ResourceQuota
    pub name: String,
    /// Comma-separated hard limits, such as cpu=1,memory=1Gi,pods=2
    #[arg(long, value_delimiter = ',')]
    pub hard: Vec<String>,
    /// Comma-separated scopes that select the objects the quota counts, such as BestEffort
    #[arg(long, value_delimiter = ',')]
    pub scopes: Vec<String>,
    #[command(flatten)]
    pub common: Common,
}

/// Builds the ResourceQuota.
///
/// # Errors
/// Returns an error if a limit is not of the form `RESOURCE=QUANTITY`.
pub fn quota(args: &QuotaArgs) -> anyhow::Result<Value> {
    let hard = values::quantities(args.hard.iter().map(String::as_str))?;
    let mut object =
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": args.name}, "spec": {}, "status": {}});
    if !hard.is_empty() {
        object["spec"]["hard"] = Value::Object(hard);
    }
    if !args.scopes.is_empty() {
        object["spec"]["scopes"] = json!(args.scopes);
    }
    Ok(object)
}

/// Arguments of `create priorityclass`.
#[derive(clap::Args, Debug)]
pub struct PriorityClassArgs {
    /// Name of the PriorityClass
    pub name: String,
    /// Priority value; pods with higher values are scheduled first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub value: i32,
    /// Use this class for pods that do not specify a priority class
    #[arg(long, bool_flag(false))]
    pub global_default: bool,
    /// Description of when to use this class
    #[arg(long, default_value = "")]
    pub description: String,
    /// Policy for preempting lower-priority pods: PreemptLowerPriority or Never
    #[arg(long, default_value = "PreemptLowerPriority")]
    pub preemption_policy: String,
    #[command(flatten)]
    pub common: Common,
}

/// Builds the PriorityClass.
///
/// # Errors
/// Returns an error if the preemption policy is invalid.
pub fn priority_class(args: &PriorityClassArgs) -> anyhow::Result<Value> {
    if !["PreemptLowerPriority", "Never"].contains(&args.preemption_policy.as_str()) {
        bail!(
            "invalid preemption policy {:?}: use PreemptLowerPriority or Never",
            args.preemption_policy
        );
    }
    let mut object = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": args.name},
        "value": args.value, "preemptionPolicy": args.preemption_policy});
    if args.global_default {
        object["globalDefault"] = json!(true);
    }
    if !args.description.is_empty() {
        object["description"] = json!(args.description);
    }
    Ok(object)
}

/// Arguments of `create poddisruptionbudget`.
#[derive(clap::Args, Debug)]
pub struct BudgetArgs {
    /// Name of the PodDisruptionBudget
    pub name: String,
    /// Label selector for the pods, such as app=shop
    #[arg(long)]
    pub selector: Option<String>,
    /// Minimum number or percentage of pods that must stay available
    #[arg(long)]
    pub min_available: Option<String>,
    /// Maximum number or percentage of pods that may be unavailable
    #[arg(long)]
    pub max_unavailable: Option<String>,
    #[command(flatten)]
    pub common: Common,
}

/// Builds the PodDisruptionBudget.
///
/// # Errors
/// Returns an error if the selector is missing or invalid, or if neither or both of `--min-available` and
/// `--max-unavailable` are set.
pub fn budget(args: &BudgetArgs) -> anyhow::Result<Value> {
    let Some(selector) = &args.selector else {
        bail!("a selector must be specified")
    };
    let amount = |text: &str| {
        text.parse::<i64>()
            .map_or_else(|_percentage| json!(text), |number| json!(number))
    };
    let (field, value) = match (&args.min_available, &args.max_unavailable) {
        (Some(value), None) => ("minAvailable", value),
        (None, Some(value)) => ("maxUnavailable", value),
        (None, None) => bail!("one of min-available or max-unavailable must be specified"),
        _ => bail!("min-available and max-unavailable cannot be both specified"),
    };
    let selector = values::label_selector(selector)?;
    Ok(
        json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": args.name},
        "spec": {field: amount(value), "selector": selector}, "status": {"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0}}),
    )
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn a_negative_port_means_none() {
        for (port, expected) in [("-1", Value::Null), ("80", json!([{"containerPort": 80}]))] {
            let matches = DeploymentArgs::augment_args(clap::Command::new("deployment")).get_matches_from([
                "deployment",
                "web",
                "--image=shop",
                "--port",
                port,
            ]);
            let object = deployment(&DeploymentArgs::from_arg_matches(&matches).unwrap()).unwrap();

            assert_eq!(object["spec"]["template"]["spec"]["containers"][0]["ports"], expected);
        }
    }

    #[test]
    fn containers_are_named_after_images() {
        for (image, expected) in [
            ("shop:1", "shop"),
            ("registry.k8s.io:5000/e2e/agnhost:2.47", "agnhost"),
            ("x@sha256:aa", "x"),
            ("a/My_App", "my-app"),
        ] {
            assert_eq!(container_name(image), expected, "{image}");
        }
    }
}
