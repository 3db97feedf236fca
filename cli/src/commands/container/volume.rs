//! `trierarch volume`: manages volumes, the directories that outlive standalone containers.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use serde_json::json;

use super::containers::{for_each_name, print_table};
use crate::standalone::engine::Engine;
use crate::standalone::filter::{self, Filter};
use crate::standalone::options;

/// Arguments of `volume`.
#[derive(clap::Args, Debug)]
#[command(
    after_help = "trierarch run -v NAME:/data also creates a volume. To list a cluster's volumes, use kubectl get pv."
)]
pub struct Args {
    /// Data directory for standalone containers
    #[arg(long, global = true, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    #[command(subcommand)]
    pub action: Action,
}

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// List volumes
    #[command(alias = "list")]
    Ls {
        /// Print only the volume names
        #[arg(short, long)]
        quiet: bool,
        /// List only volumes that match label=KEY[=VALUE], name=PART or dangling=true|false (can be repeated)
        #[arg(short, long, value_parser = |text: &str| filter::parse(text, &["label", "name", "dangling"]))]
        filter: Vec<Filter>,
    },
    /// Create a volume if it does not exist
    Create {
        /// Label to set on the volume, as KEY=VALUE (can be repeated)
        #[arg(long, value_parser = options::parse_label)]
        label: Vec<(String, String)>,
        /// Name of the volume [default: a generated name]
        name: Option<String>,
    },
    /// Remove volumes that no container uses, including their contents
    #[command(alias = "remove")]
    Rm {
        /// Ignore volumes that do not exist
        #[arg(short, long)]
        force: bool,
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Describe volumes as JSON
    Inspect {
        /// Format the output with this Go template instead of printing JSON
        #[arg(short, long)]
        format: Option<String>,
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Remove anonymous volumes that no container uses
    Prune {
        /// Also remove unused named volumes
        #[arg(short, long)]
        all: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
        /// Remove only volumes that match label=KEY[=VALUE] (can be repeated)
        #[arg(long, value_parser = |text: &str| filter::parse(text, &["label"]))]
        filter: Vec<Filter>,
    },
}

/// Runs a `volume` subcommand.
///
/// # Errors
/// Fails if a volume does not exist, or if a container uses a volume that is to be removed.
pub fn run(args: &Args) -> anyhow::Result<()> {
    match args.action {
        Action::Create { .. } => crate::data_dir::prepare_for_containers(&std::path::absolute(&args.data_dir)?)?,
        Action::Prune { all, force: false, .. } if !confirm_prune(all)? => return Ok(()),
        _ => {}
    }
    let (engine, _lock) = Engine::open_locked(&args.data_dir)?;
    let volumes = engine.volumes();
    let find = |name: &str| volumes.get(name).with_context(|| format!("no such volume: {name}"));
    match &args.action {
        Action::Ls { quiet, filter } => {
            let names = matching_volumes(&engine, filter).into_iter().map(|volume| volume.name);
            match quiet {
                true => names.for_each(|name| println!("{name}")),
                false => print_table(
                    ["DRIVER", "VOLUME NAME"],
                    names.map(|name| ["local".to_owned(), name]).collect(),
                ),
            }
            Ok(())
        }
        Action::Create { label, name } => volumes
            .ensure(name.as_deref(), label.iter().cloned().collect())
            .map(|volume| println!("{}", volume.name)),
        Action::Rm { force, names } => for_each_name(names, |name| {
            let volume = match find(name) {
                Err(_) if *force => return Ok(()),
                volume => volume?,
            };
            let users = engine.users_of(&volume)?;
            if !users.is_empty() {
                bail!("volume {name} is in use: remove {} first", users.join(", "));
            }
            volumes.remove(&volume.name)
        }),
        Action::Inspect { format, names } => {
            let described = names.iter().map(|name| {
                let volume = find(name)?;
                Ok(json!({
                    "Name": volume.name, "CreatedAt": volume.created_at, "Labels": volume.labels, "Mountpoint": volume.path,
                    "Driver": "local", "Scope": "local",
                }))
            });
            super::inspect::show(format.as_deref(), described.collect())
        }
        Action::Prune { all, filter, .. } => {
            let mut freed_bytes = 0;
            for volume in matching_volumes(&engine, filter) {
                if (*all || volume.anonymous) && engine.users_of(&volume)?.is_empty() {
                    freed_bytes += trierarch_runtime::trees::used_bytes(&volume.path);
                    volumes.remove(&volume.name)?;
                    println!("{}", volume.name);
                }
            }
            println!(
                "Total reclaimed space: {}",
                super::stats::format_bytes(freed_bytes, 1000)
            );
            Ok(())
        }
    }
}

fn matching_volumes(engine: &Engine, filters: &[Filter]) -> Vec<crate::standalone::volumes::Volume> {
    let mut all = engine.volumes().list();
    all.retain(|volume| {
        filter::passes(filters, &volume.labels, |key, value| match key {
            "name" => volume.name.contains(value),
            _ => engine.users_of(volume).is_ok_and(|users| users.is_empty()) == matches!(value, "true" | "1"),
        })
    });
    all
}

fn confirm_prune(all: bool) -> anyhow::Result<bool> {
    let which = if all { "all volumes" } else { "all anonymous volumes" };
    eprint!("This removes {which} that no container uses, including their contents. Continue? [y/N] ");
    std::io::stderr().flush()?;
    let mut response = String::new();
    std::io::stdin().read_line(&mut response)?;
    Ok(matches!(response.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
