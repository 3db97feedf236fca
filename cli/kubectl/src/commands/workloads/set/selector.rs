//! `set selector`.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use trierarch_api::merge::json::merge;
use trierarch_session::Session;

use super::update::{Change, UpdateArgs};
use crate::commands::create::values::{label_selector, non_empty};

/// Arguments of `set selector`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Services (service NAME... or service/NAME...), followed by the new selector, such as app=web,track=green
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    /// Change the selector only if the Service still has this resource version
    #[arg(long)]
    resource_version: Option<String>,
    #[command(flatten)]
    update: UpdateArgs,
}

/// Runs `kubectl set selector`.
pub async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let (text, objects) = args.words.split_last().context("one selector is required")?;
    let selector = label_selector(text)?;
    ensure!(
        selector["matchExpressions"].is_null(),
        "match expression in {text:?} not supported on this object: use KEY=VALUE"
    );

    let change = PodSelector {
        labels: &selector["matchLabels"],
        version: non_empty(&args.resource_version),
    };
    args.update.run(session, objects, &change).await
}

struct PodSelector<'a> {
    labels: &'a Value,
    version: Option<&'a str>,
}

impl Change for PodSelector<'_> {
    const OPERATION: &'static str = "selector updated";
    const REPORTS_UNCHANGED: bool = true;

    fn apply(&self, object: &mut Value) -> anyhow::Result<()> {
        ensure!(
            object["kind"] == "Service" && object["apiVersion"] == "v1",
            "setting a selector is only supported for Services"
        );

        // A local file may lack the spec.
        merge(object, &json!({"spec": {}}));
        object["spec"]["selector"] = self.labels.clone();
        if let Some(version) = self.version {
            merge(object, &json!({"metadata": {"resourceVersion": version}}));
        }
        Ok(())
    }

    fn required_version(&self) -> Option<&str> {
        self.version
    }
}
