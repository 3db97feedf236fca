//! The flags of `get`, and the options that follow from them.

use anyhow::bail;
use trierarch_console::jsonpath::{self, JsonPath};
use trierarch_console::output::note;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::discovery::Resource;
use trierarch_session::manifest::FileArgs;

use crate::errors::Usage;
use crate::print::OutputArgs;
use crate::print::table::TableOptions;
use crate::select::{DEFAULT_PAGE_SIZE, ListFilter, Selector};

/// Arguments of `get`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl get pods -o wide                                 pods in the namespace, with node names and IP addresses
  kubectl get deploy,svc -l app=shop                       several types, by label
  kubectl get pod/a svc/b                                  named objects of different types
  kubectl get pods -A --field-selector spec.nodeName=n1    the pods on one node
  kubectl get pods -w                                      list pods, then watch for changes
  kubectl get pods -o jsonpath='{.items[*].status.podIP}'
  kubectl get nodes -o custom-columns=NAME:.metadata.name,CPU:.status.capacity.cpu")]
pub struct Args {
    /// Objects to get: TYPE, TYPE NAME..., TYPE/NAME..., or a comma-separated list of types
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    /// Label selector to filter on, such as app=shop,tier!=db
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Field selector to filter on, such as status.phase=Running
    #[arg(long)]
    pub field_selector: Option<String>,
    /// List objects in all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    pub all_namespaces: bool,
    /// Print the objects, then watch for changes
    #[arg(short, long, bool_flag(false))]
    pub watch: bool,
    /// Watch for changes without printing the objects first
    #[arg(long, bool_flag(false))]
    pub watch_only: bool,
    /// With --watch or --watch-only, print the event type of each change
    #[arg(long, bool_flag(false))]
    pub output_watch_events: bool,
    /// Do not fail if a requested object does not exist
    #[arg(long, bool_flag(false))]
    pub ignore_not_found: bool,
    /// Do not print column headers
    #[arg(long, bool_flag(false))]
    pub no_headers: bool,
    /// Show all labels in the last column
    #[arg(long, bool_flag(false))]
    pub show_labels: bool,
    /// Comma-separated label keys to show as additional columns
    #[arg(short = 'L', long, value_delimiter = ',')]
    pub label_columns: Vec<String>,
    /// Prefix each name with its resource type
    #[arg(long, bool_flag(false))]
    pub show_kind: bool,
    /// JSONPath expression to sort by, such as .metadata.creationTimestamp
    #[arg(long)]
    pub sort_by: Option<String>,
    /// Subresource to get, such as status or scale
    #[arg(long)]
    pub subresource: Option<String>,
    /// Send a GET request to this raw API path and print the response
    #[arg(long, value_name = "PATH", conflicts_with = "kustomize")]
    #[arg(conflicts_with_all = ["filename", "output", "template", "field_selector", "sort_by", "subresource"])]
    pub raw: Option<String>,
    /// Maximum number of objects to fetch per list request
    #[arg(long, default_value_t = DEFAULT_PAGE_SIZE)]
    pub chunk_size: u32,
    /// Use the table columns that the server provides
    #[arg(long, bool_flag(true))]
    pub server_print: bool,
}

impl Args {
    pub(super) fn validate(&self) -> anyhow::Result<()> {
        if self.raw.is_some() {
            if self.watch || self.watch_only || !self.what.is_empty() || self.selector.is_some() {
                bail!("arguments may not be passed when --raw is specified");
            }
            return Ok(());
        }
        if self.what.is_empty() && self.files.is_empty() {
            note(
                "You must specify the type of resource to get. Use \"kubectl api-resources\" for a complete list of supported resources.\n",
            );
            let hint = "Use \"kubectl explain <resource>\" for a detailed description of that resource (e.g. kubectl explain pods).";
            return Err(Usage {
                verb: "get",
                message: format!("Required resource not specified.\n{hint}"),
            }
            .into());
        }
        if self.output_watch_events && !(self.watch || self.watch_only) {
            return Err(Usage {
                verb: "get",
                message: "--output-watch-events option can only be used with --watch or --watch-only".to_owned(),
            }
            .into());
        }
        if self.show_labels
            && self
                .output
                .output
                .as_deref()
                .is_some_and(|form| !form.is_empty() && form != "wide")
        {
            bail!(
                "--show-labels option cannot be used with {} printer",
                self.output.output.as_deref().unwrap_or_default()
            );
        }
        Ok(())
    }

    pub(super) fn list_options(&self) -> ListFilter {
        ListFilter {
            labels: self.selector.as_deref().and_then(Selector::labels),
            fields: self.field_selector.as_deref().and_then(Selector::fields),
            all_namespaces: self.all_namespaces,
            all: false,
            chunk: if self.sort_by.is_some() { 0 } else { self.chunk_size },
        }
    }

    pub(super) fn sort_path(&self) -> anyhow::Result<Option<JsonPath>> {
        self.sort_by
            .as_deref()
            .filter(|path| !path.is_empty())
            .map(|path| JsonPath::parse_allowing_missing(&jsonpath::relaxed(path)?))
            .transpose()
    }

    pub(super) fn table_options(&self, resource: &Resource, with_kind: bool) -> TableOptions {
        TableOptions {
            wide: self.output.is_wide(),
            no_headers: self.no_headers,
            keep_header_case: false,
            with_namespace: self.all_namespaces && resource.namespaced,
            show_labels: self.show_labels,
            label_columns: self.label_columns.clone(),
            kind: with_kind.then(|| resource.kind_name()),
        }
    }
}
