//! What `run`, `expose` and `autoscale` share: the objects that they start from, and changes to what they generate.

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::{Value, json};
use trierarch_api::json::str_field;
use trierarch_api::merge;
use trierarch_session::Session;
use trierarch_session::manifest::{FileArgs, without_validation};

use crate::commands::create::values::non_empty;
use crate::mutate::RecordArgs;
use crate::select::{self, FetchedObject, ListFilter, Targets};
use crate::three_way;

/// `--overrides` and `--override-type`.
#[derive(clap::Args, Debug)]
pub struct OverrideArgs {
    /// Patch to apply to the generated object, in JSON
    #[arg(long)]
    overrides: Option<String>,
    /// Patch type of --overrides: merge, strategic or json
    #[arg(long, default_value = "merge")]
    override_type: String,
}

impl OverrideArgs {
    /// Applies the patch to an object of the core API group.
    pub fn apply(&self, mut object: Value) -> anyhow::Result<Value> {
        let Some(text) = non_empty(&self.overrides) else {
            return Ok(object);
        };
        let patch: Value = serde_json::from_str(text).context("invalid --overrides")?;

        let patched = match self.override_type.as_str() {
            "merge" => {
                merge::json::merge(&mut object, &patch);
                object
            }
            "strategic" => {
                let schema =
                    three_way::schema_of("", "v1", str_field(&object, "kind")).context("the kind has no schema")?;
                merge::strategic::apply(&schema, &object, &patch).map_err(|error| anyhow!("{}", error.message))?
            }
            "json" => merge::json::patch(&object, text.as_bytes()).map_err(|error| anyhow!("{}", error.message))?,
            other => bail!("invalid override type: {other}"),
        };

        ensure!(
            patched["metadata"].is_object(),
            "invalid --overrides: the object has no metadata"
        );
        Ok(patched)
    }
}

/// Adds what `--namespace` and `--record` specify to a generated object.
pub fn complete(session: &Session, record: &RecordArgs, mut object: Value) -> Value {
    if session.namespace_given {
        object["metadata"]["namespace"] = json!(session.namespace);
    }
    record.stamp(&mut object);
    object
}

/// Fetches the named objects, or reads those in the files, which need not exist yet. Failures are returned beside them.
pub async fn sources(
    session: &Session,
    words: &[String],
    files: &FileArgs,
) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    if words.is_empty() && !files.is_empty() {
        let (found, failures) = select::manifests_each(session, files).await?;
        return Ok((found, failures.into_iter().map(without_validation).collect()));
    }
    Targets::new(words, files, &ListFilter::default()).find(session).await
}
