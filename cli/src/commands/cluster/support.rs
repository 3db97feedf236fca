//! `trierarch support`: collects logs, state and metrics into one archive to attach to a bug report. It collects only
//! what this file lists, so the archive contains no Secrets, ConfigMaps, keys, pod specs or container output.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use flate2::Compression;
use flate2::write::GzEncoder;
use regex::bytes::Regex;
use serde_json::Value;
use trierarch_client::{Client, Request};

use crate::cluster::masters::ClusterMasters;
use crate::commands::components::machines;
use crate::machine::{Instance, Role, service};

const TIMEOUT: Duration = Duration::from_secs(10);
const LOG_LINES: &str = "--lines=20000";
/// Matches join tokens, JWTs and passwords in URLs. Trierarch logs none of them, but a log may quote another program's
/// error.
const SECRET_PATTERN: &str =
    r"(?-u)tri-(server|agent)\.[0-9a-f]{64}[.0-9a-z]*|eyJ[\w-]+\.[\w-]+\.[\w-]+|//[^/\s:@]+:[^/\s@]+@";

/// Arguments of `support`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Data directory of this machine's master, node or local cluster
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Path of the archive to write
    #[arg(short, long, default_value = "trierarch-support.tar.gz")]
    pub output: PathBuf,
}

/// The name of a file in the archive, and its content or the error that prevented collecting it.
type Entry = (String, anyhow::Result<Vec<u8>>);

/// Writes the archive. It is needed most when the cluster is broken, so a file that cannot be collected contains the
/// error instead.
///
/// # Errors
/// Fails if the archive cannot be written.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(&args.data_dir)?;
    let entries = crate::invocation::block_on(async { Ok(cluster_entries(&data_dir).await) })?
        .into_iter()
        .chain(host_entries(&data_dir));
    let written = trierarch_console::whole_file::write(&args.output, 0o600, |file| {
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        for (name, content) in entries {
            let content =
                without_secrets(&content.unwrap_or_else(|error| format!("not available: {error:#}\n").into_bytes()))?;
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(jiff::Timestamp::now().as_second().unsigned_abs());
            archive.append_data(&mut header, format!("trierarch-support/{name}"), content.as_slice())?;
        }
        archive.into_inner()?.finish()?;
        Ok(())
    });
    written.with_context(|| format!("cannot write {}", args.output.display()))?;
    println!(
        "Wrote {}. It contains no keys or Secrets, but it does contain names and addresses: review it before you send it.",
        args.output.display()
    );
    Ok(())
}

fn host_entries(data_dir: &Path) -> Vec<Entry> {
    let file = |name: String, path: &Path| (name, std::fs::read(path).map_err(Into::into));
    let mut entries = vec![("version".to_owned(), Ok(format!("{}\n", crate::VERSION).into()))];
    entries.extend(
        ["version", "meminfo", "loadavg", "cgroups", "net/route"]
            .map(|name| file(format!("proc/{name}"), &Path::new("/proc").join(name))),
    );
    for instance in [Role::Server, Role::Agent]
        .into_iter()
        .filter_map(|role| Instance::find(data_dir, role).ok()?)
    {
        entries.push((
            format!("{}.json", instance.role.command_name()),
            serde_json::to_vec_pretty(&instance).map_err(Into::into),
        ));
        entries.push((
            format!("log/{}.log", instance.role.command_name()),
            service::log(instance.role, &[LOG_LINES]).map(String::into_bytes),
        ));
    }
    if let Ok(Some(topology)) = crate::cluster::load(data_dir) {
        let components = topology
            .masters
            .iter()
            .chain(&topology.nodes)
            .map(|host| host.name.as_str())
            .chain(["supervisor"]);
        entries.extend(components.map(|component| file(format!("log/{component}.log"), &topology.log(component))));
    }
    entries
}

async fn cluster_entries(data_dir: &Path) -> Vec<Entry> {
    let health: Vec<String> = super::health::gather::all(data_dir)
        .await
        .iter()
        .map(|check| format!("{check}\n"))
        .collect();
    let mut entries = vec![("health".to_owned(), Ok(health.concat().into_bytes()))];
    // The health checks already report unreachable masters.
    let Ok(cluster) = ClusterMasters::find(data_dir).await else {
        return entries;
    };
    entries.push(("components.json".to_owned(), Box::pin(components(&cluster)).await));

    let mut reachable_client = None;
    for master in &cluster.masters {
        let (Ok(status), Ok(client)) = (cluster.status(master).await, cluster.client(master, TIMEOUT)) else {
            continue;
        };
        entries.push((
            format!("master-{}/status.json", master.name),
            Ok(format!("{status:#}\n").into_bytes()),
        ));
        let metrics = client.request(Request::get("/metrics")).await;
        entries.push((
            format!("master-{}/metrics", master.name),
            metrics.map(|response| response.body.into()).map_err(Into::into),
        ));
        reachable_client = Some(client);
    }
    let Some(client) = reachable_client else { return entries };
    for (group, resource) in [
        ("api", "nodes"),
        ("api", "pods"),
        ("api", "services"),
        ("apis/apps", "deployments"),
    ] {
        entries.push((
            resource.to_owned(),
            table(&client, &format!("/{group}/v1/{resource}")).await,
        ));
    }
    entries
}

/// Returns what `trierarch components -o json` shows.
async fn components(cluster: &ClusterMasters) -> anyhow::Result<Vec<u8>> {
    let found = machines::find(cluster, &[]).await?;
    Ok(serde_json::to_vec_pretty(&machines::reports(&found.machines).await)?)
}

/// Returns what `kubectl get -A -o wide` shows. This excludes environment variables and annotations, which often
/// contain passwords.
async fn table(client: &Client, path: &str) -> anyhow::Result<Vec<u8>> {
    let request = Request {
        accept: Some("application/json;as=Table;v=v1;g=meta.k8s.io".to_owned()),
        ..Request::get(format!("{path}?resourceVersion=0"))
    };
    let table: Value = serde_json::from_slice(&client.request(request).await?.body)?;
    let line = |row: &Value| {
        format!(
            "{} {}\n",
            row["object"]["metadata"]["namespace"].as_str().unwrap_or("-"),
            row["cells"]
        )
    };
    Ok(table["rows"]
        .as_array()
        .into_iter()
        .flatten()
        .map(line)
        .collect::<String>()
        .into_bytes())
}

fn without_secrets(text: &[u8]) -> anyhow::Result<Vec<u8>> {
    Ok(Regex::new(SECRET_PATTERN)?
        .replace_all(text, &b"(secret)"[..])
        .into_owned())
}

#[cfg(test)]
mod tests {
    use trierarch_client::JoinToken;

    use super::*;

    #[test]
    fn tokens_and_passwords_are_redacted() {
        let token = JoinToken::generate(b"authority");
        let log = format!(
            "{token} {} Bearer eyJh.eyJ-b.c_d http://me:word@proxy:3128 https://m1:6443/v2/a@sha256:1",
            token.for_agents()
        );
        let redacted = String::from_utf8(without_secrets(log.as_bytes()).unwrap()).unwrap();
        assert_eq!(
            redacted,
            "(secret) (secret) Bearer (secret) http:(secret)proxy:3128 https://m1:6443/v2/a@sha256:1"
        );
    }
}
