//! `create configmap`.

use serde_json::{Value, json};

use super::Common;
use super::sources::{self, SourceArgs};

/// Arguments of `create configmap`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Name of the ConfigMap
    pub name: String,
    #[command(flatten)]
    pub sources: SourceArgs,
    #[command(flatten)]
    pub common: Common,
}

/// Builds the ConfigMap.
///
/// # Errors
/// Returns an error if a data source is invalid or cannot be read.
pub fn object(args: &Args) -> anyhow::Result<Value> {
    let (texts, binaries) = sources::config_map_data(args.sources.read("ConfigMap")?);
    let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": args.name}});
    for (field, data) in [("data", texts), ("binaryData", binaries)] {
        if data.as_object().is_some_and(|map| !map.is_empty()) {
            object[field] = data;
        }
    }

    if args.sources.append_hash {
        super::hash::append(&mut object);
    }
    Ok(object)
}
