//! `describe`: prints human-readable details of objects and related resources.

use anyhow::bail;
use trierarch_api::Reason;
use trierarch_console::output::{emit, note};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::select::{self, DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, ObjectSelection, Selector, Targets};
use crate::{describe, errors};

/// Arguments of `describe`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl describe pod web-1          with its containers, conditions and events
  kubectl describe pods -l app=web
  kubectl describe node/n1            with its pods and their resource requests")]
pub struct Args {
    /// Objects to describe: TYPE, TYPE NAME, TYPE NAME_PREFIX or TYPE/NAME
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Select objects in all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    pub all_namespaces: bool,
    /// Show related events [default: true for a single object]
    #[arg(long, optional_bool_flag())]
    pub show_events: Option<bool>,
    /// Maximum number of objects to fetch per list request
    #[arg(long, default_value_t = DEFAULT_PAGE_SIZE)]
    pub chunk_size: u32,
}

/// Runs `kubectl describe`.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    if args.what.is_empty() && args.files.is_empty() {
        bail!(
            "You must specify the type of resource to describe. Use \"kubectl api-resources\" for a complete list of supported resources."
        );
    }
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        all_namespaces: args.all_namespaces,
        chunk: args.chunk_size,
        ..ListFilter::default()
    };
    let (wanted, mut failures) = Targets::new(&args.what, &args.files, &filter)
        .type_selects_all(true)
        .by_file_labels()
        .resolve_each(session)
        .await?;
    let prefix = match wanted.as_slice() {
        [
            ObjectSelection::One {
                resource,
                namespace,
                name,
                ..
            },
        ] if args.files.is_empty() => Some((resource.clone(), namespace.clone(), name.clone())),
        _ => None,
    };
    let named = wanted.iter().any(|one| matches!(one, ObjectSelection::One { .. }));
    let (mut found, fetch_failures) = select::fetch(session, wanted, &filter).await;
    failures.extend(fetch_failures);

    let is_missing = matches!(failures.as_slice(), [error] if errors::has_reason(error, Reason::NotFound));
    let mut by_prefix = false;
    if is_missing && let Some((resource, namespace, name)) = prefix {
        by_prefix = true;
        found = find_by_name_prefix(session, resource, namespace, &name, &filter).await?;
        if !found.is_empty() {
            failures.clear();
        }
    }

    let show_events = args
        .show_events
        .unwrap_or(found.len() == 1 && failures.is_empty() && !by_prefix);
    let mut separator = "";
    for target in &found {
        match describe::describe(session, target, show_events, args.chunk_size).await {
            Ok(text) if by_prefix => emit(&format!("{text}\n"))?,
            Ok(text) => {
                emit(&format!("{separator}{text}"))?;
                separator = "\n\n";
            }
            Err(error) => failures.push(error),
        }
    }

    if found.is_empty() && failures.is_empty() && !named {
        if args.all_namespaces {
            note("No resources found");
        } else {
            note(format!("No resources found in {} namespace.", session.namespace));
        }
    }
    errors::aggregate(failures)
}

async fn find_by_name_prefix(
    session: &Session,
    resource: std::sync::Arc<trierarch_session::discovery::Resource>,
    namespace: Option<String>,
    prefix: &str,
    filter: &ListFilter,
) -> anyhow::Result<Vec<FetchedObject>> {
    let (found, failures) = select::fetch(session, vec![ObjectSelection::All { resource, namespace }], filter).await;
    errors::aggregate(failures)?;
    Ok(found.into_iter().filter(|one| one.name.starts_with(prefix)).collect())
}
