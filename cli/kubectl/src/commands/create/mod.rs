//! `create`: creates objects from files or, for the most common kinds, from command-line arguments.

mod config_map;
mod creation;
mod hash;
mod ingress;
mod rbac;
mod secret;
mod service;
mod sources;
mod token;
pub mod values;
mod workload;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::{FileArgs, Loaded, resolve_object};

pub use self::creation::{Common, Creation};
pub use self::rbac::subjects;
pub use self::workload::job_from_cron_job;
use crate::commands::edit::{self, LineEndingArgs};
use crate::errors::{self, with_source};
use crate::mutate::{DryRun, RecordArgs};
use crate::select;

/// The kinds of the subcommands that have no namespace. A client-side dry run must know them without the server.
const CLUSTER_SCOPED: [&str; 4] = ["Namespace", "ClusterRole", "ClusterRoleBinding", "PriorityClass"];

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
    /// Open the objects in an editor before creating them
    #[arg(long, bool_flag(false))]
    pub edit: bool,
    #[command(flatten)]
    pub line_endings: LineEndingArgs,
    #[command(flatten)]
    pub record: RecordArgs,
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
    Token(token::Args),
    /// Create a Role, which defines permissions in a namespace
    Role(rbac::RoleArgs),
    /// Create a ClusterRole, which defines cluster-wide permissions
    Clusterrole(rbac::ClusterRoleArgs),
    /// Create a RoleBinding, which grants a Role or ClusterRole in a namespace
    Rolebinding(rbac::RoleBindingArgs),
    /// Create a ClusterRoleBinding, which grants a ClusterRole in the whole cluster
    Clusterrolebinding(rbac::ClusterRoleBindingArgs),
    /// Create a ResourceQuota, which limits resource usage in a namespace
    #[command(visible_alias = "resourcequota")]
    Quota(workload::QuotaArgs),
    /// Create a PriorityClass, which sets the scheduling priority of pods
    #[command(visible_alias = "pc")]
    Priorityclass(workload::PriorityClassArgs),
    /// Create a PodDisruptionBudget, which limits how many pods can be evicted at once
    #[command(visible_alias = "pdb")]
    Poddisruptionbudget(workload::BudgetArgs),
    /// Create an Ingress, which routes HTTP requests to Services
    #[command(visible_alias = "ing")]
    Ingress(ingress::Args),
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
        CreateCommand::Token(args) => return token::run(session, args).await,
        CreateCommand::Role(args) => (rbac::role(session, args).await?, &args.common),
        CreateCommand::Clusterrole(args) => (rbac::cluster_role(session, args).await?, &args.common),
        CreateCommand::Rolebinding(args) => (rbac::role_binding(args)?, &args.common),
        CreateCommand::Clusterrolebinding(args) => (rbac::cluster_role_binding(args)?, &args.common),
        CreateCommand::Quota(args) => (workload::quota(args)?, &args.common),
        CreateCommand::Priorityclass(args) => (workload::priority_class(args)?, &args.common),
        CreateCommand::Poddisruptionbudget(args) => (workload::budget(args)?, &args.common),
        CreateCommand::Ingress(args) => (ingress::object(args)?, &args.common),
    };
    create_generated(session, object, common).await
}

/// Creates an object that was generated from command-line arguments.
///
/// # Errors
/// Returns an error if a flag is invalid or the server rejects the request.
async fn create_generated(session: &Session, mut object: Value, common: &Common) -> anyhow::Result<()> {
    let creation = Creation::new(common)?;
    anyhow::ensure!(object["metadata"]["name"] != "", "name must be specified");
    if session.namespace_given && !CLUSTER_SCOPED.iter().any(|kind| object["kind"] == *kind) {
        object["metadata"]["namespace"] = json!(session.namespace);
    }

    let mut manifest = Loaded {
        object,
        source: String::new(),
    };
    let collection = match creation.dry_run {
        DryRun::Client => String::new(),
        _ => collection_of(session, &mut manifest).await?,
    };

    let stored = creation
        .send(session, &collection, manifest.object.clone())
        .await
        .map_err(|error| failed_to_create(error, &manifest.object))?;
    creation.report.show(&stored, "created")
}

/// Sets the namespace of an object and returns the path of its collection.
async fn collection_of(session: &Session, manifest: &mut Loaded) -> anyhow::Result<String> {
    let discovery = session.discovery().await?;
    let (resource, namespace) = resolve_object(&discovery, manifest, &session.namespace, session.namespace_given)?;
    Ok(resource.collection_path(namespace.as_deref()))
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
        | "Ingress" | "ServiceAccount" => kind.to_lowercase(),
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
    let creation = Creation::new(common)?;
    if let Some(path) = &args.raw {
        anyhow::ensure!(!args.edit, "--raw and --edit are mutually exclusive");
        let path = common.validate.add_to(path)?;
        return crate::raw::send(session, http::Method::POST, &path, &args.files, creation.dry_run).await;
    }

    let labels = args.selector.as_deref().and_then(select::Selector::labels);
    let (mut loaded, mut failures) = select::load_each(&args.files, labels.as_ref())?;
    if loaded.is_empty() {
        errors::aggregate(failures)?;
        bail!("no objects passed to create");
    }

    // An unreachable server is reported once, and before the user starts to edit.
    session.discovery().await?;
    if args.edit {
        loaded = edit::before_creation(loaded, &common.output, &args.line_endings)?;
    }

    for mut manifest in loaded {
        let collection = match collection_of(session, &mut manifest).await {
            Ok(collection) => collection,
            Err(error) => {
                failures.push(error);
                continue;
            }
        };

        args.record.stamp(&mut manifest.object);
        match creation.send(session, &collection, manifest.object).await {
            Ok(stored) => creation.report.show(&stored, "created")?,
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
