//! `auth reconcile`: makes roles and bindings grant at least what their manifests say.

mod plan;

use anyhow::ensure;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::json::str_field;
use trierarch_client::Request;
use trierarch_console::output::note;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::{FileArgs, Loaded};

use self::plan::{GROUP, Operation, Plan};
use crate::deletion::Deletion;
use crate::errors;
use crate::mutate::{self, DryRun, DryRunArgs, Report};
use crate::print::OutputArgs;
use crate::recreate::Recreation;
use crate::select::FetchedObject;
use crate::waiting::DELETION_TIMEOUT;

const RETRIES_MAX: u32 = 3;
/// The failures that a concurrent change of the object causes.
const RACES: [Reason; 3] = [Reason::Conflict, Reason::AlreadyExists, Reason::NotFound];

/// Arguments of `auth reconcile`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    files: FileArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    dry_run: DryRunArgs,
    /// Also remove the permissions of a role that its manifest lacks
    #[arg(long, bool_flag(false))]
    remove_extra_permissions: bool,
    /// Also remove the subjects of a binding that its manifest lacks
    #[arg(long, bool_flag(false))]
    remove_extra_subjects: bool,
}

/// Reconciles the RBAC objects in the files, and skips all others.
///
/// # Errors
/// Returns the errors for all objects. One failure does not stop the others.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    ensure!(!args.files.is_empty(), "must specify one of -f and -k");
    let dry_run = args.dry_run.parse()?;
    ensure!(
        dry_run != DryRun::Server,
        "--dry-run=server for command reconcile is not supported yet"
    );
    let report = Report::new(&args.output, dry_run)?;

    let (mut manifests, mut failures) = args.files.load_each()?;
    manifests.retain(|manifest| str_field(&manifest.object, "apiVersion").split('/').next() == Some(GROUP));

    for manifest in manifests {
        match Box::pin(reconcile(session, &args, manifest, dry_run)).await {
            Ok(plan) => {
                report.show(&plan.object, "reconciled")?;
                plan.explanation().into_iter().for_each(note);
            }
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

async fn reconcile(session: &Session, args: &Args, manifest: Loaded, dry_run: DryRun) -> anyhow::Result<Plan> {
    let kind = str_field(&manifest.object, "kind");
    let version = str_field(&manifest.object, "apiVersion")
        .rsplit('/')
        .next()
        .unwrap_or_default();
    ensure!(version == "v1", "only {GROUP}/v1 is supported: not *{version}.{kind}");
    let removes_extra = if plan::is_binding(&manifest.object) {
        args.remove_extra_subjects
    } else {
        args.remove_extra_permissions
    };

    let discovery = session.discovery().await?;
    let target = FetchedObject::from_manifest(&discovery, session, manifest)?;
    let mut retries = 0;
    loop {
        let live = match session.get(&target.path()).await {
            Err(error) if errors::has_reason(&error, Reason::NotFound) => Value::Null,
            outcome => outcome?,
        };
        let plan = Plan::new(&live, &target.object, removes_extra)?;
        if plan.is_protected || dry_run != DryRun::No {
            return Ok(plan);
        }

        match Box::pin(perform(session, &target, &live, &plan)).await {
            Ok(object) => return Ok(Plan { object, ..plan }),
            Err(error) if retries < RETRIES_MAX && is_race(&error) => retries += 1,
            Err(error) => return Err(error),
        }
    }
}

fn is_race(error: &anyhow::Error) -> bool {
    RACES.into_iter().any(|reason| errors::has_reason(error, reason))
}

async fn perform(session: &Session, target: &FetchedObject, live: &Value, plan: &Plan) -> anyhow::Result<Value> {
    match plan.operation {
        Operation::Keep => Ok(live.clone()),
        Operation::Update => {
            session
                .json(Request::json(http::Method::PUT, target.path(), &plan.object))
                .await
        }
        Operation::Create => {
            if let Some(namespace) = &target.namespace {
                Box::pin(ensure_namespace(session, namespace)).await?;
            }
            mutate::create(session, &target.collection_path(), "", &plan.object).await
        }
        Operation::Recreate => {
            let recreation = Recreation {
                target,
                live,
                new: &plan.object,
                field_manager: "",
                validation: "",
            };
            Box::pin(recreation.run(session, Deletion::default(), DELETION_TIMEOUT)).await
        }
    }
}

async fn ensure_namespace(session: &Session, name: &str) -> anyhow::Result<()> {
    if session.get(&format!("/api/v1/namespaces/{name}")).await.is_ok() {
        return Ok(());
    }

    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    match mutate::create(session, "/api/v1/namespaces", "", &namespace).await {
        // The administrator of an existing namespace may have no permissions for Namespace objects.
        Err(error) if errors::has_reason(&error, Reason::Forbidden) => Ok(()),
        outcome => outcome.map(drop),
    }
}
