//! The feed for sources that cannot be watched.

use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use tokio::time::Instant;
use trierarch_api::json::texts;
use trierarch_client::{Client, Request};
use trierarch_console::clock;
use trierarch_history::{ChangeFilter, Changes};
use trierarch_kubectl::{Discovery, Session, escape};

use super::diagnosis;
use super::sink::Sink;
use crate::context::Context;
use crate::lab::masters::masters;
use crate::model::object_id::history_target;
use crate::model::source::{Content, Source};
use crate::model::usage::{Sample, Usage, WINDOW_SECONDS};

const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The longest delay that a slow read causes.
const SLOW_DELAY_MAX: Duration = Duration::from_secs(15);
const REGISTRY_PAGE_NAMES: usize = 500;

/// Reads the source repeatedly until the task is aborted.
pub async fn run(context: &Context, sink: &Sink) {
    let mut samples = Vec::new();
    loop {
        let started = Instant::now();
        let result = Box::pin(read(context, &sink.source, &mut samples)).await;
        // A read that is expensive in a large cluster is repeated less often.
        let delay = match result {
            Ok(_) => interval(&sink.source).max(SLOW_DELAY_MAX.min(started.elapsed() * 10)),
            Err(_) => RETRY_DELAY,
        };
        sink.store(result);
        tokio::time::sleep(delay).await;
    }
}

fn interval(source: &Source) -> Duration {
    Duration::from_secs(match source {
        Source::Masters => 1,
        Source::Images | Source::Deleted(..) | Source::Changes(..) | Source::Poll(_) => 5,
        Source::Discovery => 15,
        Source::Review(..) | Source::History(..) => 60,
        _ => 2,
    })
}

async fn read(context: &Context, source: &Source, samples: &mut Vec<Sample>) -> anyhow::Result<Content> {
    let client = context.client()?;
    Ok(match source {
        Source::Watch(..) => unreachable!("watches have their own feed"),
        Source::Poll(path) => Content::Json(client.get(path).await?),
        Source::Usage(path) => {
            let usage = Usage::from_metrics(&client.get(path).await?);
            let unix_seconds = clock::now().as_second();
            samples.retain(|sample| (0..=WINDOW_SECONDS).contains(&(unix_seconds - sample.unix_seconds)));
            samples.push(Sample { unix_seconds, usage });
            Content::Usage(samples.clone())
        }
        Source::Review(path, body) => Content::Json(client.create(path, body).await?),
        Source::Connection => check_connection(client).await.map(|()| Content::Json(Value::Null))?,
        Source::Discovery => Content::Discovery(Discovery::fetch(&Session::with_client(client.clone())).await?),
        Source::Diagnosis(scope) => Content::Diagnosis(diagnosis::run(context.clone(), scope.clone()).await?),
        Source::Masters => Content::Masters(masters(client).await?),
        Source::Components(name) => Content::Components(crate::machine::components(client, name).await?),
        Source::Images => Content::Images(images(client).await?),
        Source::History(id, _) => Content::History(trierarch_history::fetch(client, &id.history_target()).await?),
        Source::Changes(namespace, minutes) => Content::Changes(changes(client, namespace, *minutes).await?),
        Source::Deleted(resource, namespace) => {
            Content::Deleted(trierarch_history::deleted(client, &history_target(resource, namespace, "")).await?)
        }
    })
}

/// Checks what an open watch does not reveal: that the credentials are still valid and that the master is ready.
async fn check_connection(client: &Client) -> anyhow::Result<()> {
    let request = |path| Request {
        timeout: Some(CONNECTION_TIMEOUT),
        ..Request::get(path)
    };
    client.request(request("/api")).await?;
    let readiness = client.raw(request("/readyz")).await?;
    let checks = String::from_utf8_lossy(&readiness.body);
    let failed: Vec<&str> = checks.lines().filter_map(|line| line.strip_prefix("[-]")).collect();
    ensure!(
        !readiness.status.is_server_error(),
        "the master is not ready: {}",
        failed.join("; ")
    );
    Ok(())
}

async fn changes(client: &Client, namespace: &str, minutes: Option<u16>) -> anyhow::Result<Changes> {
    let mut filter = ChangeFilter::default();
    filter.namespace = (!namespace.is_empty()).then(|| namespace.to_owned());
    filter.since = minutes.map(|minutes| clock::now() - jiff::SignedDuration::from_mins(i64::from(minutes)));
    Ok(trierarch_history::changes(client, &filter).await?)
}

async fn images(client: &Client) -> anyhow::Result<Vec<String>> {
    let mut images = Vec::new();
    for repository in registry_list(client, "/v2/_catalog", "repositories").await? {
        match registry_list(client, &format!("/v2/{repository}/tags/list"), "tags").await {
            Err(error) if error.is_not_found() => {}
            tags => images.extend(tags?.iter().map(|tag| format!("{repository}:{tag}"))),
        }
    }
    Ok(images)
}

/// Reads all pages of a list of names (`Spec:` OCI distribution, "Listing Tags").
async fn registry_list(client: &Client, path: &str, key: &str) -> Result<Vec<String>, trierarch_client::Error> {
    let mut names: Vec<String> = Vec::new();
    loop {
        let last = names.last().cloned().unwrap_or_default();
        let page: Value = client
            .get(&format!("{path}?n={REGISTRY_PAGE_NAMES}&last={}", escape(&last)))
            .await?;
        let before = names.len();
        names.extend(
            texts(&page, key)
                .filter(|name| *name > last.as_str())
                .map(str::to_owned),
        );
        if names.len() - before < REGISTRY_PAGE_NAMES {
            return Ok(names);
        }
    }
}
