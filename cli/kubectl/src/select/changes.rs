//! Reads a watch for the commands that print changes.

use std::pin::pin;

use futures::StreamExt as _;
use serde_json::Value;
use trierarch_api::ApiError;
use trierarch_client::{Request, watch};
use trierarch_console::output::note;
use trierarch_session::Session;

/// Passes the type and object of each change to `show`, until the server or `--request-timeout` ends the watch.
///
/// # Errors
/// Returns an error if the watch or `show` fails.
pub async fn follow(
    session: &Session,
    path: String,
    accept: Option<&str>,
    mut show: impl FnMut(&str, &Value) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let request = Request {
        accept: accept.map(str::to_owned),
        timeout: session.request_timeout(),
        ..Request::get(path)
    };

    let start = trierarch_console::clock::instant();
    let mut lines = pin!(watch::lines(session.stream(request).await?));
    while let Some(line) = lines.next().await {
        // Scripts use `--request-timeout` to watch for a fixed time, so reaching it is not an error.
        if line.is_err() && session.request_timeout().is_some_and(|limit| start.elapsed() >= limit) {
            if session.globals.verbosity >= 5 {
                note("Timeout: the watch reached --request-timeout");
            }
            break;
        }

        let event: Value = serde_json::from_slice(&line?)?;
        let kind = event["type"].as_str().unwrap_or_default();
        match kind {
            "BOOKMARK" => {}
            "ERROR" => {
                let code = event["object"]["code"]
                    .as_u64()
                    .and_then(|code| u16::try_from(code).ok())
                    .unwrap_or(500);
                return Err(trierarch_client::Error::Api(ApiError::from_status(&event["object"], code)).into());
            }
            _ => show(kind, &event["object"])?,
        }
    }
    Ok(())
}
