//! Measures what a few expensive requests cost an API server on this host: its memory before, at the peak and after,
//! and its response codes.
//!
//! ```text
//! strain --kubeconfig FILE --pid NUMBER [--only patch,posts,heads,yaml,fields,watchers,reads] [--posts 300] [--watchers 3000] [--changes 20]
//! ```
//!
//! It uses only the Kubernetes API, so that Trierarch and kube-apiserver receive the same requests. It needs an
//! administrator's kubeconfig with a loopback address and permission to inspect the server process. It works in its own
//! namespace, `strain`. The last line of output is JSON.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]

mod caller;
mod memory;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caller::{ClientIdentity, Connection, Connector};
use clap::Parser;
use futures::{StreamExt as _, TryStreamExt as _};
use memory::Process;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use trierarch_integration::wait::now;

const CONFIG_MAPS: &str = "/api/v1/namespaces/strain/configmaps";
const JSON: &str = "application/json";
/// The time that a server gets to release memory that it no longer needs.
const SETTLE: Duration = Duration::from_secs(5);
/// The timeout for a server that may never respond.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of connections that are opened concurrently.
const CONNECT_CONCURRENCY: usize = 32;
const ALL_SCENARIOS: &str = "patch,posts,heads,yaml,fields,watchers,reads";

#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// An administrator's kubeconfig file
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: String,
    /// The process ID of the API server
    #[arg(long)]
    pid: u32,
    /// The scenarios to run, separated by commas
    #[arg(long, default_value = ALL_SCENARIOS, value_parser = scenarios)]
    only: String,
    /// The number of watches
    #[arg(long, default_value_t = 3000)]
    watchers: usize,
    /// The number of concurrent POST requests
    #[arg(long, default_value_t = 300)]
    posts: usize,
    /// The number of changes that the watches receive
    #[arg(long, default_value_t = 20)]
    changes: usize,
}

fn scenarios(list: &str) -> Result<String> {
    let is_known = |name| ALL_SCENARIOS.split(',').any(|known| known == name);
    ensure!(list.split(',').all(is_known), "the scenarios are {ALL_SCENARIOS}");
    Ok(list.to_owned())
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
    raise_file_limit()?;
    let bench = Bench {
        connector: Connector::new(&options.kubeconfig)?,
        server: Process::new(options.pid)?,
        results: Vec::new(),
    };
    bench.run(&options).await
}

/// Raises the limit on open files, because each connection needs a file descriptor.
fn raise_file_limit() -> Result<()> {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit).context("cannot raise the limit on open files")
}

/// Opens `count` connections with `open`, and returns each with its status code.
async fn open_many<F: Future<Output = Result<(u16, Connection)>>>(
    count: usize,
    open: impl Fn() -> F,
) -> Result<Vec<(u16, Connection)>> {
    futures::stream::iter(0..count)
        .map(|_| open())
        .buffer_unordered(CONNECT_CONCURRENCY)
        .try_collect()
        .await
}

struct Bench {
    connector: Connector,
    server: Process,
    results: Vec<Value>,
}

impl Bench {
    async fn run(mut self, options: &Options) -> Result<()> {
        self.set_up().await?;
        println!(
            "{:<46} {:>7} {:>7} {:>7} {:>8} {:>8}  answers",
            "what", "before", "peak", "after", "kernel", "seconds"
        );
        for name in options.only.split(',') {
            match name {
                "patch" => self.patch().await?,
                "posts" => self.posts(options.posts).await?,
                "heads" => self.heads(options.posts).await?,
                "reads" => self.reads(options.posts).await?,
                "yaml" => {
                    for depth in [40_000, 200_000] {
                        let body = format!("a: {}{}", "[".repeat(depth), "]".repeat(depth));
                        self.post_dry_run(&format!("YAML nested {depth} deep"), "application/yaml", body)
                            .await?;
                    }
                }
                "fields" => {
                    for count in [20_000, 100_000] {
                        let fields: String = (0..count).map(|number| format!(",\"u{number}\":1")).collect();
                        let body = format!(
                            "{{\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{{\"name\":\"u\"}}{fields}}}"
                        );
                        self.post_dry_run(&format!("{count} unknown fields"), JSON, body)
                            .await?;
                    }
                }
                _ => self.watchers(options.watchers, options.changes).await?,
            }
        }
        self.connector
            .send("DELETE", "/api/v1/namespaces/strain", JSON, b"")
            .await?;
        println!("{}", json!({"pid": options.pid, "results": self.results}));
        Ok(())
    }

    /// Creates the namespace and the two ConfigMaps that the scenarios use.
    async fn set_up(&self) -> Result<()> {
        let (code, _) = self
            .connector
            .send(
                "POST",
                "/api/v1/namespaces",
                JSON,
                json!({"metadata": {"name": "strain"}}).to_string().as_bytes(),
            )
            .await?;
        ensure!(
            matches!(code, 201 | 409),
            "cannot create the namespace strain: status {code}"
        );
        self.create_config_map("small", "x").await?;
        self.create_config_map("large", "x").await
    }

    async fn create_config_map(&self, name: &str, text: &str) -> Result<()> {
        let object = json!({"metadata": {"name": name}, "data": {"a": text}}).to_string();
        let (code, _) = self
            .connector
            .send("POST", CONFIG_MAPS, JSON, object.as_bytes())
            .await?;
        ensure!(matches!(code, 201 | 409), "cannot create a ConfigMap: status {code}");
        Ok(())
    }

    /// Sends a JSON patch of 2 KB whose copy operations each double the object's size.
    async fn patch(&mut self) -> Result<()> {
        let mut operations = vec![json!({"op": "add", "path": "/data/x", "value": "0".repeat(100)})];
        let mut copies = (0..).map(|number| json!({"op": "copy", "from": "/data", "path": format!("/data/q{number}")}));
        while Value::from(operations.clone()).to_string().len() < 2000 {
            operations.extend(copies.next());
        }
        let body = Value::from(operations).to_string();
        let before = self.start_measurement()?;
        let (code, time) = self
            .connector
            .send(
                "PATCH",
                &format!("{CONFIG_MAPS}/small"),
                "application/json-patch+json",
                body.as_bytes(),
            )
            .await?;
        self.finish_measurement("a patch of 2 KB that doubles the object", before, time, &[code])
            .await
    }

    /// Sends anonymous POST requests whose last body byte never arrives.
    async fn posts(&mut self, count: usize) -> Result<()> {
        const LENGTH: usize = 3_000_000;
        let head = self
            .connector
            .head(ClientIdentity::Anonymous, "POST", CONFIG_MAPS, JSON, LENGTH);
        let text = [head.as_bytes(), &vec![b' '; LENGTH - 1]].concat();
        self.send_unfinished_requests(&format!("{count} unfinished posts without credentials"), count, &text)
            .await
    }

    /// Sends anonymous requests whose headers never end.
    async fn heads(&mut self, count: usize) -> Result<()> {
        let text = format!("GET /version HTTP/1.1\r\nHost: x\r\nX-Long: {}", "x".repeat(100_000));
        self.send_unfinished_requests(
            &format!("{count} unfinished heads without credentials"),
            count,
            text.as_bytes(),
        )
        .await
    }

    async fn send_unfinished_requests(&mut self, what: &str, count: usize, text: &[u8]) -> Result<()> {
        let before = self.start_measurement()?;
        let begin = now();
        let send_one = || async {
            let mut connection = self.connector.connect(ClientIdentity::Anonymous).await?;
            // The write may fail or block if the server has already rejected the request.
            let _ = tokio::time::timeout(SHORT_TIMEOUT, connection.write_all(text)).await;
            let code = tokio::time::timeout(SHORT_TIMEOUT, caller::read_status_code(&mut connection)).await;
            anyhow::Ok((code.unwrap_or(0), connection))
        };
        let connections = open_many(count, send_one).await?;
        let codes: Vec<u16> = connections.iter().map(|(code, _)| *code).collect();
        self.finish_measurement(what, before, begin.elapsed(), &codes).await?;
        drop(connections);
        Ok(())
    }

    /// Gets a 1 MB object many times and reads only the status code of each response.
    async fn reads(&mut self, count: usize) -> Result<()> {
        self.update_large_object(0).await?;
        let before = self.start_measurement()?;
        let begin = now();
        let path = format!("{CONFIG_MAPS}/large");
        let reading = open_many(count, || self.get_status_only(&path)).await?;
        let codes: Vec<u16> = reading.iter().map(|(code, _)| *code).collect();
        self.finish_measurement(
            &format!("{count} answers of 1 MB that nobody reads"),
            before,
            begin.elapsed(),
            &codes,
        )
        .await?;
        drop(reading);
        Ok(())
    }

    /// Sends a GET request and reads only the status code.
    async fn get_status_only(&self, path: &str) -> Result<(u16, Connection)> {
        let mut connection = self.connector.connect(ClientIdentity::User).await?;
        connection
            .write_all(
                self.connector
                    .head(ClientIdentity::User, "GET", path, JSON, 0)
                    .as_bytes(),
            )
            .await?;
        Ok((caller::read_status_code(&mut connection).await, connection))
    }

    /// Updates the 1 MB object.
    async fn update_large_object(&self, number: usize) -> Result<u16> {
        let large = json!({"data": {"a": format!("{number:08}").repeat(125_000)}}).to_string();
        Ok(self
            .connector
            .send(
                "PATCH",
                &format!("{CONFIG_MAPS}/large"),
                "application/merge-patch+json",
                large.as_bytes(),
            )
            .await?
            .0)
    }

    /// Posts one body as a dry run, so that nothing is stored.
    async fn post_dry_run(&mut self, what: &str, content_type: &str, body: String) -> Result<()> {
        let before = self.start_measurement()?;
        let (code, time) = self
            .connector
            .send(
                "POST",
                &format!("{CONFIG_MAPS}?dryRun=All"),
                content_type,
                body.as_bytes(),
            )
            .await?;
        self.finish_measurement(what, before, time, &[code]).await
    }

    /// Opens watches that read only their first bytes, while the 1 MB object is updated.
    async fn watchers(&mut self, count: usize, changes: usize) -> Result<()> {
        self.update_large_object(0).await?;
        let before = self.start_measurement()?;
        let begin = now();
        let path = format!("{CONFIG_MAPS}?watch=1&fieldSelector=metadata.name%3Dlarge");
        let watching = open_many(count, || self.get_status_only(&path)).await?;
        let mut codes: Vec<u16> = watching.iter().map(|(code, _)| *code).collect();
        for number in 1..=changes {
            codes.push(self.update_large_object(number).await?);
        }
        self.finish_measurement(
            &format!("{count} watchers that do not read, {changes} changes"),
            before,
            begin.elapsed(),
            &codes,
        )
        .await?;
        drop(watching);
        Ok(())
    }

    fn start_measurement(&self) -> Result<u64> {
        self.server.reset_peak()?;
        self.server.resident_mib()
    }

    async fn finish_measurement(&mut self, what: &str, before: u64, time: Duration, codes: &[u16]) -> Result<()> {
        let (peak, kernel) = (self.server.peak_mib()?, memory::kernel_tcp_mib());
        tokio::time::sleep(SETTLE).await;
        let after = self.server.resident_mib()?;
        let mut responses: BTreeMap<u16, usize> = BTreeMap::new();
        codes.iter().for_each(|code| *responses.entry(*code).or_default() += 1);
        let seconds = (time.as_secs_f64() * 1000.0).round() / 1000.0;
        let code_counts: Vec<String> = responses
            .iter()
            .map(|(code, count)| format!("{count} x {code}"))
            .collect();
        println!(
            "{what:<46} {before:>7} {peak:>7} {after:>7} {kernel:>8} {seconds:>8.3}  {}",
            code_counts.join(", ")
        );
        self.results.push(json!({
            "what": what, "before_mib": before, "peak_mib": peak, "after_mib": after, "kernel_tcp_mib": kernel, "seconds": seconds,
            "answers": responses.iter().map(|(code, count)| (code.to_string(), *count)).collect::<BTreeMap<_, _>>(),
        }));
        Ok(())
    }
}
