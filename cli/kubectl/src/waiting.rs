//! Watches one object until a condition holds.

use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_client::{Request, watch};
use trierarch_session::{Session, escape};

use super::errors::{self, Plain};
use super::select::FetchedObject;

/// How long a deletion is awaited if `--timeout` is not set: one week.
pub(crate) const DELETION_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// The delay before a watch is restarted after it has ended or has sent an error event.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The result of checking a condition on an object.
#[derive(Debug, PartialEq)]
pub enum CheckOutcome {
    /// The condition does not hold yet.
    Wait,
    /// The condition holds.
    Done,
    /// The condition can never hold, for the given reason.
    Never(String),
}

/// Calls `check` with the object (`None` if it does not exist) now and after each change, until it returns
/// [`CheckOutcome::Done`].
///
/// # Errors
/// Returns an error on timeout, if the condition can never hold, or if a request fails.
pub async fn until(
    session: &Session,
    target: &FetchedObject,
    timeout: Duration,
    mut check: impl FnMut(Option<&Value>) -> anyhow::Result<CheckOutcome>,
) -> anyhow::Result<Value> {
    let watch_loop = async {
        loop {
            let selector = escape(&format!("metadata.name={}", target.name));
            let collection = target.collection_path();
            let mut list = session.get(&format!("{collection}?fieldSelector={selector}")).await?;
            let current = super::select::items_of(&target.resource, &mut list).into_iter().next();
            if let Some(outcome) = finish_if_done(check(current.as_ref())?, current)? {
                return Ok(outcome);
            }
            let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
            let path = format!("{collection}?fieldSelector={selector}&resourceVersion={version}&watch=true");
            let body = match session.stream(Request::get(path)).await {
                Err(error) if errors::has_reason(&error, Reason::Expired) => continue,
                outcome => outcome?,
            };
            let mut lines = pin!(watch::lines(body));
            while let Some(Ok(line)) = lines.next().await {
                let mut event: Value = serde_json::from_slice(&line)?;
                let object = event["object"].take();
                let updated = match event["type"].as_str() {
                    Some("ADDED" | "MODIFIED") => Some(object),
                    Some("DELETED") => None,
                    Some("BOOKMARK") => continue,
                    _ => break,
                };
                if let Some(outcome) = finish_if_done(check(updated.as_ref())?, updated)? {
                    return Ok(outcome);
                }
            }
            tokio::time::sleep(RESTART_DELAY).await;
        }
    };
    match tokio::time::timeout(timeout, watch_loop).await {
        Ok(outcome) => outcome,
        Err(_elapsed) => {
            let text = format!(
                "error: timed out waiting for the condition on {}/{}",
                target.resource.plural, target.name
            );
            Err(Plain(text).into())
        }
    }
}

fn finish_if_done(check: CheckOutcome, object: Option<Value>) -> anyhow::Result<Option<Value>> {
    match check {
        CheckOutcome::Wait => Ok(None),
        CheckOutcome::Done => Ok(Some(object.unwrap_or_default())),
        CheckOutcome::Never(why) => anyhow::bail!("{why}"),
    }
}

/// Waits until an object is deleted, or is replaced by another one of the same name.
///
/// # Errors
/// Returns the same errors as [`until`].
pub async fn until_gone(
    session: &Session,
    target: &FetchedObject,
    uid: Option<&str>,
    timeout: Duration,
) -> anyhow::Result<()> {
    until(session, target, timeout, |current| {
        Ok(match current {
            None => CheckOutcome::Done,
            Some(object) if uid.is_some_and(|uid| object["metadata"]["uid"] != uid) => CheckOutcome::Done,
            Some(_) => CheckOutcome::Wait,
        })
    })
    .await
    .map(drop)
}
