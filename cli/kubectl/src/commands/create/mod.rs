//! `create`: creates objects from files or, for the most common kinds, from command-line arguments.

mod config_map;
mod rbac;
mod secret;
mod service;
mod sources;
mod workload;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::Request;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::{FileArgs, Loaded, resolve_object};

pub use self::workload::job_from_cron_job;
use crate::errors::{self, with_source};
use crate::mutate::{self, DryRun, DryRunArgs, Report, ValidateArgs};
use crate::print::OutputArgs;
use crate::{last_applied, select};

/// Arguments of `create`.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  kubectl create -f app.yaml
  kubectl create deployment web --image=shop:1 --replicas=3 --port=8080
  kubectl create configmap conf --from-literal=mode=fast --from-file=app.ini
  kubectl create secret generic keys --from-file=id=./id.pem
  kubectl create service clusterip web --tcp=80:8080
  kubectl create role reader --verb=get,list --resource=pods
  kubectl create rolebinding readers --role=reader --serviceaccount=shop:web
  kubectl create deployment web --image=shop:1 --dry-run=client -o yaml    print a manifest to use as a template"
)]
pub struct Args {
    #[command(subcommand)]
    pub what: Option<CreateCommand>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub common: Common,
    /// Create only the objects in the files that match this label selector, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Send the file unchanged in a POST request to this raw API path
    #[arg(long, value_name = "PATH")]
    #[arg(conflicts_with_all = ["selector", "output", "template", "save_config", "field_manager"])]
    pub raw: Option<String>,
}

/// Flags shared by `create` and its subcommands.
#[derive(clap::Args, Clone, Debug)]
pub struct Common {
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    pub validate: ValidateArgs,
    /// Save the configuration in the last-applied annotation, as apply does
    #[arg(long, bool_flag(false))]
    pub save_config: bool,
    /// Name of the field manager that owns the created fields
    #[arg(long, default_value = "kubectl-create")]
    pub field_manager: String,
}

/// The kinds that can be created without a manifest.
#[derive(clap::Subcommand, Debug)]
pub enum CreateCommand {
    /// Create a Deployment, which keeps a set of pods running
    #[command(visible_alias = "deploy")]
    Deployment(workload::DeploymentArgs),
    /// Create a Job, which runs a pod to completion
    Job(workload::JobArgs),
    /// Create a CronJob, which runs Jobs on a schedule
    #[command(visible_alias = "cj")]
    Cronjob(workload::CronJobArgs),
    /// Create a ConfigMap from files, directories or literal values
    #[command(visible_alias = "cm")]
    Configmap(config_map::Args),
    /// Create a Secret
    Secret(secret::Args),
    /// Create a namespace
    #[command(visible_alias = "ns")]
    Namespace(NameArgs),
    /// Create a Service
    #[command(visible_alias = "svc")]
    Service(service::Args),
    /// Create a service account
    #[command(visible_alias = "sa")]
    Serviceaccount(NameArgs),
    /// Request a token for a service account
    Token(rbac::TokenArgs),
    /// Create a Role, which defines permissions in a namespace
    Role(rbac::RoleArgs),
    /// Create a ClusterRole, which defines cluster-wide permissions
    Clusterrole(rbac::ClusterRoleArgs),
    /// Create a RoleBinding, which grants a Role or ClusterRole in a namespace
    Rolebinding(rbac::RoleBindingArgs),
    /// Create a ClusterRoleBinding, which grants a ClusterRole in the whole cluster
    Clusterrolebinding(rbac::ClusterRoleBindingArgs),
    /// Create a ResourceQuota, which limits resource usage in a namespace
    Quota(workload::QuotaArgs),
    /// Create a PriorityClass, which sets the scheduling priority of pods
    #[command(visible_alias = "pc")]
    Priorityclass(workload::PriorityClassArgs),
    /// Create a PodDisruptionBudget, which limits how many pods can be evicted at once
    #[command(visible_alias = "pdb")]
    Poddisruptionbudget(workload::BudgetArgs),
    /// Not supported: use a manifest or the upstream kubectl
    #[command(visible_alias = "ing", hide = true)]
    Ingress {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        words: Vec<String>,
    },
}

/// Arguments of the subcommands that need only a name.
#[derive(clap::Args, Debug)]
pub struct NameArgs {
    /// Name of the object to create
    pub name: String,
    #[command(flatten)]
    pub common: Common,
}

/// Runs `kubectl create`.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let Some(subcommand) = args.what else {
        return from_files(session, &args).await;
    };
    let (object, common) = match &subcommand {
        CreateCommand::Deployment(args) => (workload::deployment(args)?, &args.common),
        CreateCommand::Job(args) => (workload::job(session, args).await?, &args.common),
        CreateCommand::Cronjob(args) => (workload::cron_job(args), &args.common),
        CreateCommand::Configmap(args) => (config_map::object(args)?, &args.common),
        CreateCommand::Secret(args) => (secret::object(args)?, secret::common(args)),
        CreateCommand::Namespace(args) => (
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": args.name}, "spec": {}, "status": {}}),
            &args.common,
        ),
        CreateCommand::Service(args) => (service::object(args)?, service::common(args)),
        CreateCommand::Serviceaccount(args) => (
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": args.name}}),
            &args.common,
        ),
        CreateCommand::Token(args) => return rbac::token(session, args).await,
        CreateCommand::Role(args) => (rbac::role(session, args).await?, &args.common),
        CreateCommand::Clusterrole(args) => (rbac::cluster_role(session, args).await?, &args.common),
        CreateCommand::Rolebinding(args) => (rbac::role_binding(args)?, &args.common),
        CreateCommand::Clusterrolebinding(args) => (rbac::cluster_role_binding(args)?, &args.common),
        CreateCommand::Quota(args) => (workload::quota(args)?, &args.common),
        CreateCommand::Priorityclass(args) => (workload::priority_class(args)?, &args.common),
        CreateCommand::Poddisruptionbudget(args) => (workload::budget(args)?, &args.common),
        CreateCommand::Ingress { .. } => {
            bail!("create ingress is not supported: use a manifest with -f, or the upstream kubectl")
        }
    };
    create_generated(session, object, common).await
}

/// Creates an object that was generated from command-line arguments.
///
/// # Errors
/// Returns an error if a flag is invalid or the server rejects the request.
pub async fn create_generated(session: &Session, mut object: Value, common: &Common) -> anyhow::Result<()> {
    let dry_run = common.dry_run.parse()?;
    let report = Report::new(&common.output, dry_run)?;
    let query = mutate::query(dry_run, &common.field_manager, common.validate.parse()?);
    anyhow::ensure!(object["metadata"]["name"] != "", "name must be specified");
    // A client-side dry run without an explicit namespace does not need the server.
    let offline = dry_run == DryRun::Client && !session.namespace_given;
    let mut manifest = Loaded {
        object: object.clone(),
        source: String::new(),
    };
    let mut path = String::new();
    if !offline {
        let discovery = session.discovery().await?;
        let (resource, namespace) =
            resolve_object(&discovery, &mut manifest, &session.namespace, session.namespace_given)?;
        path = resource.collection_path(namespace.as_deref());
        if session.namespace_given || dry_run != DryRun::Client {
            object = manifest.object;
        }
    }
    if common.save_config {
        object = last_applied::with_annotation(&object);
    }
    if dry_run == DryRun::Client {
        return report.show(&object, "created");
    }
    let stored = session
        .json(Request::json(http::Method::POST, format!("{path}{query}"), &object))
        .await
        .map_err(|error| failed_to_create(error, &object))?;
    report.show(&stored, "created")
}

/// Adds "failed to create" to a server error, for the same kinds as upstream kubectl does.
fn failed_to_create(error: anyhow::Error, object: &Value) -> anyhow::Error {
    let kind = object["kind"].as_str().unwrap_or_default();
    let kind_label = match kind {
        "Secret" => return named_failure(error, "secret", ""),
        "Service" => format!("{} service", object["spec"]["type"].as_str().unwrap_or_default()),
        "ResourceQuota" => "quota".to_owned(),
        "PodDisruptionBudget" => "poddisruptionbudgets".to_owned(),
        "ConfigMap" | "CronJob" | "Deployment" | "Job" | "PriorityClass" | "RoleBinding" | "ClusterRoleBinding"
        | "ServiceAccount" => kind.to_lowercase(),
        _ => return error,
    };
    named_failure(error, &kind_label, ":")
}

fn named_failure(error: anyhow::Error, kind_label: &str, colon: &str) -> anyhow::Error {
    match errors::as_api_error(&error) {
        Some(api_error) => anyhow::anyhow!("failed to create {kind_label}{colon} {}", api_error.message),
        None => error,
    }
}

async fn from_files(session: &Session, args: &Args) -> anyhow::Result<()> {
    if args.files.is_empty() {
        bail!("must specify one of -f and -k");
    }
    let common = &args.common;
    let dry_run = common.dry_run.parse()?;
    let report = Report::new(&common.output, dry_run)?;
    let query = mutate::query(dry_run, &common.field_manager, common.validate.parse()?);
    if let Some(path) = &args.raw {
        return crate::raw::send(
            session,
            http::Method::POST,
            &common.validate.add_to(path)?,
            &args.files,
            dry_run,
        )
        .await;
    }
    let labels = args.selector.as_deref().and_then(select::Selector::labels);
    let loaded = select::load(&args.files, labels.as_ref())?;
    if loaded.is_empty() {
        bail!("no objects passed to create");
    }
    let discovery = session.discovery().await?;
    let mut failures = Vec::new();
    for mut manifest in loaded {
        let resolution = resolve_object(&discovery, &mut manifest, &session.namespace, session.namespace_given);
        let (resource, namespace) = match resolution {
            Ok(resolved) => resolved,
            Err(error) => {
                failures.push(error);
                continue;
            }
        };
        let object = if common.save_config {
            last_applied::with_annotation(&manifest.object)
        } else {
            manifest.object
        };
        if dry_run == DryRun::Client {
            report.show(&object, "created")?;
            continue;
        }
        match mutate::create(
            session,
            &resource.collection_path(namespace.as_deref()),
            &query,
            &object,
        )
        .await
        {
            Ok(stored) => report.show(&stored, "created")?,
            Err(error) => failures.push(with_source(error, "creating", Some(&manifest.source))),
        }
    }
    errors::aggregate(failures)
}

/// Moves the values of the global `--user` flag to the subjects of `create rolebinding` or `create clusterrolebinding`.
pub fn take_subjects(args: &mut Args, users: &mut Vec<String>) {
    let subjects = match &mut args.what {
        Some(CreateCommand::Rolebinding(args)) => &mut args.subjects,
        Some(CreateCommand::Clusterrolebinding(args)) => &mut args.subjects,
        _ => return,
    };
    subjects.user = std::mem::take(users)
        .iter()
        .flat_map(|user| user.split(',').map(str::to_owned))
        .collect();
}
