//! `set serviceaccount`.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use trierarch_session::Session;

use super::containers::pod_spec;
use super::update::{Change, UpdateArgs};

/// Arguments of `set serviceaccount`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Workloads (TYPE NAME... or TYPE/NAME...), followed by the name of the service account
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    #[command(flatten)]
    update: UpdateArgs,
}

/// Runs `kubectl set serviceaccount`.
pub async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let (name, objects) = args.words.split_last().context("serviceaccount is required")?;
    ensure!(!name.is_empty(), "invalid name of the service account: it is empty");

    args.update.run(session, objects, &ServiceAccount(name)).await
}

struct ServiceAccount<'a>(&'a str);

impl Change for ServiceAccount<'_> {
    const OPERATION: &'static str = "serviceaccount updated";
    const REPORTS_UNCHANGED: bool = true;

    fn apply(&self, object: &mut Value) -> anyhow::Result<()> {
        pod_spec(object)?.insert("serviceAccountName".to_owned(), json!(self.0));
        Ok(())
    }
}
