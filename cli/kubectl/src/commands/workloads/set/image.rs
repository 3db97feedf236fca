//! `set image`.

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use super::containers;
use super::update::{Change, UpdateArgs, is_assignment, split_arguments};

/// Arguments of `set image`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Workloads (TYPE NAME... or TYPE/NAME...), followed by CONTAINER=IMAGE...; the name * means all containers
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    /// Only for set env
    #[arg(short, long, default_value = "*", hide = true)]
    containers: String,
    /// Only for set env
    #[arg(long, bool_flag(false), hide = true)]
    list: bool,
    #[command(flatten)]
    update: UpdateArgs,
}

/// Runs `kubectl set image`.
pub async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    if args.list || args.containers != "*" {
        bail!("--list and --containers work only with set env: name the container as in CONTAINER=IMAGE");
    }

    let (objects, changes) = split_arguments(&args.words, is_assignment)?;
    ensure!(!changes.is_empty(), "at least one image update is required");
    let wildcards = changes.iter().filter(|change| change.starts_with("*=")).count();
    ensure!(
        wildcards == 0 || wildcards == changes.len(),
        "all containers are already specified by *, but saw more than one container_name=container_image pairs"
    );

    args.update.run(session, objects, &Images(changes)).await
}

/// Arguments of the form `CONTAINER=IMAGE`.
struct Images<'a>(&'a [String]);

impl Change for Images<'_> {
    const OPERATION: &'static str = "image updated";

    fn apply(&self, object: &mut Value) -> anyhow::Result<()> {
        for (names, image) in self.0.iter().filter_map(|change| change.split_once('=')) {
            for name in names.split(',') {
                let mut selected = containers::matching(object, "*")?;
                selected.retain(|container| name == "*" || container["name"] == name);
                ensure!(!selected.is_empty(), "unable to find container named {name:?}");

                for container in selected {
                    container["image"] = json!(image);
                }
            }
        }
        Ok(())
    }
}
