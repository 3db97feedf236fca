//! `trierarch encryption`: shows the state of the encryption at rest, and rotates its keys.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use trierarch_controlplane::encryption::{Config, Status};

use crate::cluster::masters::{ClusterMasters, Master};

const PATH: &str = "/raft/v1/encryption";
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const ROTATE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `encryption`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Secrets are encrypted in the store and in backups by default. What that protects, and how to encrypt other resources or use a KMS:
  docs/manual/guides/encryption.md in the source, or /usr/share/doc/trierarch/manual/guides/encryption.md")]
pub struct Args {
    /// Data directory of the cluster
    #[arg(long, global = true, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    data_dir: PathBuf,
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Show which objects are encrypted, with which keys, and what is still in progress
    Status {
        /// Output format
        #[arg(short, long, value_parser = ["table", "json"], default_value = "table")]
        output: String,
    },
    /// Replace the data keys and rewrite the encrypted objects while the cluster keeps serving
    Rotate {
        /// How long to wait until all objects are rewritten; the cluster continues afterwards
        #[arg(long, default_value = "10m", value_parser = trierarch_console::duration::parse)]
        timeout: Duration,
    },
}

/// A master's options for encryption at rest.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Encryption at rest")]
pub struct ServerOptions {
    /// EncryptionConfiguration file that selects the resources to encrypt and their keys or KMS v2 plugins; all masters
    /// need the same [default: encrypt Secrets with the cluster's own key]
    #[arg(long, value_name = "FILE")]
    pub encryption_provider_config: Option<PathBuf>,
}

impl ServerOptions {
    /// Reads the configuration.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub fn load(&self) -> anyhow::Result<Config> {
        let read = |path: &Path| Config::parse(&trierarch_console::text_file::read(path)?);
        self.encryption_provider_config.as_deref().map_or_else(
            || Ok(Config::default()),
            |path| read(path).with_context(|| format!("cannot use the encryption configuration {}", path.display())),
        )
    }
}

/// Runs an `encryption` subcommand.
///
/// # Errors
/// Fails if no master is reachable, a master rejects the request, or the rotation does not finish in time.
pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::invocation::block_on(async {
        let cluster = ClusterMasters::find(&std::path::absolute(&args.data_dir)?).await?;
        match &args.action {
            Action::Status { output } if output == "json" => {
                println!("{}", serde_json::to_string_pretty(&status(&cluster).await?.1)?);
            }
            Action::Status { .. } => print!("{}", describe(&status(&cluster).await?.1)?),
            Action::Rotate { timeout } => rotate(&cluster, *timeout).await?,
        }
        Ok(())
    })
}

/// Returns the most up-to-date master and its status, with the problems of all masters.
async fn status(cluster: &ClusterMasters) -> anyhow::Result<(&Master, Status)> {
    let fetch = async |master| cluster.client(master, STATUS_TIMEOUT)?.get::<Status>(PATH).await;
    let responses = futures::future::join_all(cluster.masters.iter().map(fetch)).await;
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for (master, response) in cluster.masters.iter().zip(responses) {
        let own = match response {
            Ok(status) => {
                let own = status.problems.clone();
                found.push((master, status));
                own
            }
            Err(error) if error.is_not_found() => vec!["its release does not support encryption".to_owned()],
            Err(error) => vec![error.to_string()],
        };
        problems.extend(own.iter().map(|problem| format!("master {}: {problem}", master.name)));
    }
    let Some((master, status)) = found.into_iter().max_by_key(|(_, status)| status.revision) else {
        bail!("cannot get the state of the encryption: {}", problems.join("; "));
    };
    Ok((master, Status { problems, ..status }))
}

async fn rotate(cluster: &ClusterMasters, timeout: Duration) -> anyhow::Result<()> {
    let (master, _) = status(cluster).await?;
    let client = cluster.client(master, ROTATE_TIMEOUT)?;
    let response: Value = client.create(&format!("{PATH}/rotate"), &json!({})).await?;
    let generation = response["generation"]
        .as_u64()
        .context("the master sent no key generation")?;
    println!("New writes use the keys of generation {generation}. Rewriting the stored objects ...");
    let rewritten = async {
        loop {
            // An error here is temporary: the cluster continues by itself.
            if let Ok((_, status)) = status(cluster).await
                && status.generation >= generation
                && !status.rewriting
            {
                return status;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let status = tokio::time::timeout(timeout, rewritten).await.ok().context(
        "the objects were not all rewritten in time, but the cluster continues: run trierarch encryption status",
    )?;
    print!("{}", describe(&status)?);
    Ok(())
}

fn describe(status: &Status) -> Result<String, std::fmt::Error> {
    let mut text = String::new();
    match (status.generation, status.rewriting) {
        (0, _) => writeln!(text, "Encryption is not on yet.")?,
        (generation, true) => writeln!(
            text,
            "Encryption is on, with key generation {generation}. Objects are being rewritten."
        )?,
        (generation, false) => writeln!(text, "Encryption is on, with key generation {generation}.")?,
    }
    if !status.members_to_erase.is_empty() {
        let members = Vec::from_iter(status.members_to_erase.iter().map(u64::to_string)).join(", ");
        writeln!(
            text,
            "Earlier versions, which may be in plain text, are still to be erased on these members: {members}"
        )?;
    }
    if let Some(reason) = &status.waiting {
        writeln!(text, "Waiting: {reason}")?;
    }
    for problem in &status.problems {
        writeln!(text, "Problem: {problem}")?;
    }
    if !status.resources.is_empty() {
        writeln!(text, "\nOBJECTS   ENCRYPTED   TO REWRITE   RESOURCE")?;
    }
    for row in &status.resources {
        writeln!(
            text,
            "{:<10}{:<12}{:<13}{}",
            row.objects, row.encrypted, row.to_rewrite, row.name
        )?;
    }
    if !status.keys.is_empty() {
        writeln!(text, "\nKEY                CREATED                OBJECTS   USE")?;
    }
    for key in &status.keys {
        let used_for = match &key.resources[..] {
            [] => "earlier versions".to_owned(),
            resources => resources.join(", "),
        };
        writeln!(
            text,
            "{}   {:.0}   {:<10}{used_for}; protected by {}",
            key.id, key.created, key.objects, key.provider
        )?;
    }
    Ok(text)
}
