//! Calls the masters' routes for backups, and shows the progress of long operations.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use serde_json::Value;
use tokio::time::timeout;
use trierarch_api::Reason;
use trierarch_api::backups::{self, Backup, Listing, Update};
use trierarch_client::{Error as ClientError, Request};
use trierarch_console::output::note;
use trierarch_console::progress::Display;
use trierarch_session::errors::as_api_error;
use trierarch_session::{Session, escape};

use crate::output::age;

/// A master sends a line every few seconds, so this much silence means that the connection is lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The default timeout of a request for which a master reads a repository.
const READ_TIMEOUT: Duration = Duration::from_secs(600);

/// Explains an empty list. It must not depend on whether such backups exist.
pub(super) const EARLIER_NAMESPACE: &str = "Only a cluster administrator can see and restore the backups of an \
    earlier namespace of this name, such as those from before the namespace was restored.";

/// Returns the path of a collection in the group of the backups' kinds.
pub(super) fn collection(namespace: Option<&str>, resource: &str) -> String {
    let scope = namespace.map(|name| format!("/namespaces/{}", escape(name)));
    let (group, version) = (backups::GROUP, backups::VERSION);
    format!("/apis/{group}/{version}{}/{resource}", scope.unwrap_or_default())
}

/// Reads an object that may not exist.
pub(super) async fn find(session: &Session, path: &str) -> anyhow::Result<Option<Value>> {
    match Box::pin(session.client.get(path)).await {
        Err(error) if error.is_not_found() => Ok(None),
        result => Ok(Some(result?)),
    }
}

pub(super) fn backup_path(namespace: &str, name: &str, suffix: &str, target: Option<&str>) -> String {
    let collection = backups::path(&escape(namespace));
    format!("{collection}/{}{suffix}{}", escape(name), query(target))
}

fn query(target: Option<&str>) -> String {
    target.map_or_else(String::new, |target| format!("?target={}", escape(target)))
}

/// Explains the response of a server that does not have the route.
fn explain(error: anyhow::Error) -> anyhow::Error {
    const UNKNOWN_PATH: [&str; 2] = ["404 page not found", "the server could not find the requested resource"];
    let is_unknown = as_api_error(&error)
        .is_some_and(|refusal| refusal.reason == Reason::NotFound && UNKNOWN_PATH.contains(&refusal.message.trim()));
    if is_unknown {
        anyhow!("the server does not support backups of namespaces: it is not a Trierarch master, or needs an upgrade")
    } else {
        error
    }
}

pub(super) async fn read(session: &Session, path: String) -> anyhow::Result<Value> {
    let request = Request {
        timeout: session.request_timeout().or(Some(READ_TIMEOUT)),
        ..Request::get(path)
    };
    Box::pin(session.json(request)).await.map_err(explain)
}

/// Lists the backups of one namespace, or of all.
pub(super) async fn list(session: &Session, namespace: Option<&str>, target: Option<&str>) -> anyhow::Result<Listing> {
    let path = namespace.map_or_else(|| backups::ALL_PATH.to_owned(), |name| backups::path(&escape(name)));
    Ok(serde_json::from_value(read(session, path + &query(target)).await?)?)
}

/// Returns the backups, oldest first. Fails if a target cannot be read, because it may have a newer backup.
pub(super) async fn complete_list(
    session: &Session,
    namespace: Option<&str>,
    target: Option<&str>,
) -> anyhow::Result<Vec<Backup>> {
    let listing = list(session, namespace, target).await?;
    ensure!(
        listing.errors.is_empty(),
        "cannot find the newest backup: {}\nIf another target has the backup, select it with --target.",
        listing.errors.join("; ")
    );
    Ok(listing.backups)
}

/// Returns the name and the target of the backup that the user means.
pub(super) async fn named_or_newest(
    session: &Session,
    name: Option<&str>,
    target: Option<&str>,
) -> anyhow::Result<(String, Option<String>)> {
    if let Some(name) = name {
        ensure!(!name.is_empty(), "the name of the backup is empty");
        return Ok((name.to_owned(), target.map(str::to_owned)));
    }
    let namespace = session.namespace.as_str();
    let listed = complete_list(session, Some(namespace), target).await?;
    let newest = trierarch_history::backup::default_backup(&session.client, &listed).await?;
    let newest = newest.with_context(|| {
        format!("the namespace {namespace:?} has no backups that you may read. {EARLIER_NAMESPACE}")
    })?;
    announce(&newest);
    Ok((newest.name, Some(newest.target)))
}

pub(super) fn announce(newest: &Backup) {
    let Backup { name, namespace, .. } = newest;
    let age = age(newest.time);
    note(format!("The newest backup of {namespace} is {name}, taken {age} ago."));
}

/// Starts an operation and returns its last update. `state` tells the user where things stand if the connection is lost.
/// The request is sent only once.
pub(super) async fn follow(session: &Session, request: Request, state: &str) -> anyhow::Result<Update> {
    let stream = match timeout(SILENCE_MAX, Box::pin(session.stream(request))).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if matches!(error.downcast_ref(), Some(ClientError::Transport { unsent: false, .. })) => {
            bail!("{}; {state}", lost(&error.to_string()))
        }
        Ok(Err(error)) => return Err(explain(error)),
        Err(_) => bail!("the master did not respond; {state}"),
    };
    let mut display = Display::new();
    let show = |update: &Update| {
        for warning in &update.warnings {
            display.clear();
            note(format!("Warning: {warning}"));
        }
        if !update.step.is_empty() {
            display.show(&update.step, update.done_bytes, update.total_bytes);
        }
    };
    let result = last_update(stream, SILENCE_MAX, state, show).await;
    display.clear();
    result
}

/// Describes a lost connection. The TLS library's text for a connection that just ends would tell users nothing more.
fn lost(cause: &str) -> String {
    const LOST: &str = "the connection to the master was lost";
    if cause.contains("close_notify") {
        LOST.to_owned()
    } else {
        format!("{LOST} ({cause})")
    }
}

async fn last_update(
    mut stream: impl Stream<Item = std::io::Result<Bytes>> + Unpin,
    silence_max: Duration,
    state: &str,
    mut show: impl FnMut(&Update),
) -> anyhow::Result<Update> {
    let mut buffer = Vec::<u8>::new();
    loop {
        match timeout(silence_max, stream.next()).await {
            Ok(Some(Ok(chunk))) => buffer.extend_from_slice(&chunk),
            Ok(Some(Err(error))) => bail!("{}; {state}", lost(&error.to_string())),
            Ok(None) => bail!("the master closed the connection before it had finished; {state}"),
            Err(_) => bail!(
                "the master has sent nothing for {} seconds; {state}",
                silence_max.as_secs()
            ),
        }
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line = Vec::from_iter(buffer.drain(..=end));
            if line.trim_ascii().is_empty() {
                continue;
            }
            let update: Update =
                serde_json::from_slice(&line).with_context(|| format!("cannot decode the response; {state}"))?;
            show(&update);
            ensure!(update.error.is_empty(), "{}", update.error);
            if update.is_done {
                return Ok(update);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use trierarch_api::ApiError;

    use super::*;

    async fn outcome(chunks: &[&'static str]) -> Result<String, String> {
        let chunks = stream::iter(chunks.iter().map(|chunk| Ok(Bytes::from_static(chunk.as_bytes()))));
        let result = last_update(chunks, SILENCE_MAX, "nothing changed", |_| {}).await;
        result.map(|update| update.restore).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn only_a_final_line_is_a_success() {
        let split = ["{\"step\":\"a\"}\n\n{\"isDo", "ne\":true,\"restore\":\"r\"}\n"];
        assert_eq!(outcome(&split).await, Ok("r".to_owned()));
        assert_eq!(
            outcome(&split[..1]).await,
            Err("the master closed the connection before it had finished; nothing changed".to_owned())
        );
        let failed = ["{\"error\":\"wrong password\",\"isDone\":true}\n"];
        assert_eq!(outcome(&failed).await, Err("wrong password".to_owned()));
    }

    #[tokio::test]
    async fn silence_is_an_error() {
        let result = last_update(stream::pending(), Duration::ZERO, "nothing changed", |_| {}).await;
        assert!(result.unwrap_err().to_string().contains("has sent nothing"));
    }

    #[test]
    fn a_missing_route_differs_from_a_missing_backup() {
        let text =
            |message: &str| explain(ClientError::Api(ApiError::new(Reason::NotFound, message)).into()).to_string();
        assert!(text("404 page not found").contains("needs an upgrade"));
        assert!(!text("no backup is named \"b\"").contains("needs an upgrade"));
    }

    #[test]
    fn a_lost_connection_names_only_a_useful_cause() {
        assert!(lost("peer closed connection without sending TLS close_notify").ends_with("was lost"));
        assert!(lost("timed out").ends_with("was lost (timed out)"));
    }
}
