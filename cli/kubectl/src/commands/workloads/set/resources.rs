//! `set resources`.

use anyhow::ensure;
use serde_json::{Value, json};
use trierarch_api::merge::json::merge;
use trierarch_session::Session;

use super::containers;
use super::update::{Change, UpdateArgs};
use crate::commands::create::values::{non_empty, quantities};

/// Arguments of `set resources`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Workloads (TYPE NAME... or TYPE/NAME...)
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    /// Comma-separated names of the containers to update, in which * stands for any text
    #[arg(short, long, default_value = "*")]
    containers: String,
    /// Comma-separated limits, such as cpu=500m,memory=1Gi
    #[arg(long)]
    limits: Option<String>,
    /// Comma-separated requests, such as cpu=100m,memory=256Mi
    #[arg(long)]
    requests: Option<String>,
    #[command(flatten)]
    update: UpdateArgs,
}

/// Runs `kubectl set resources`.
pub async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let mut resources = Value::Null;
    for (field, flag) in [("limits", &args.limits), ("requests", &args.requests)] {
        if let Some(text) = non_empty(flag) {
            resources[field] = Value::Object(quantities(text.split(','))?);
        }
    }
    ensure!(
        !resources.is_null(),
        "you must specify an update to requests or limits (in the form of --requests/--limits)"
    );

    let change = Resources {
        containers: &args.containers,
        patch: json!({"resources": resources}),
    };
    args.update.run(session, &args.words, &change).await
}

struct Resources<'a> {
    containers: &'a str,
    /// The merge patch for each selected container.
    patch: Value,
}

impl Change for Resources<'_> {
    const OPERATION: &'static str = "resource requirements updated";

    fn apply(&self, object: &mut Value) -> anyhow::Result<()> {
        let selected = containers::matching(object, self.containers)?;
        ensure!(
            !selected.is_empty(),
            "unable to find container named {}",
            self.containers
        );

        for container in selected {
            merge(container, &self.patch);
        }
        Ok(())
    }
}
