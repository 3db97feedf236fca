//! The log of requests: `-v=6` prints each response's status, 7 adds the requests, and 8 adds headers and bodies.
//! Credentials are added later by the client, so they never appear in a request's headers here.

use std::time::Instant;

use trierarch_client::{Client, Error, Request, Response};
use trierarch_console::clock;
use trierarch_console::output::note;

/// The maximum number of characters of a body that `-v=8` prints.
const LOGGED_BODY_CHARS_MAX: usize = 10_240;

/// A logged request that awaits its response.
pub(crate) struct RequestLog {
    verbosity: u8,
    verb_and_url: String,
    start: Instant,
}

impl RequestLog {
    /// Logs a request. Returns `None` if requests are not logged at this verbosity.
    pub(crate) fn begin(verbosity: u8, client: &Client, request: &Request) -> Option<Self> {
        if verbosity < 6 {
            return None;
        }

        let url = format!("{}{}", client.server().trim_end_matches('/'), request.path);
        let verb_and_url = format!("verb={:?} url={url:?}", request.method.as_str());
        if verbosity >= 7 {
            let accept = request.accept.as_deref().unwrap_or("application/json");
            note(format!("\"Request\" {verb_and_url}\n    Accept: {accept}"));
            if let Some(content_type) = &request.content_type {
                note(format!("    Content-Type: {content_type}"));
            }
        }
        if verbosity >= 8
            && let Some(body) = &request.body
        {
            note(format!("Request Body: {}", truncate_body(body)));
        }
        Some(Self {
            verbosity,
            verb_and_url,
            start: clock::instant(),
        })
    }

    /// Logs the outcome, which has no response if a stream was opened.
    pub(crate) fn end(self, outcome: Result<Option<&Response>, &Error>) {
        let status = match outcome {
            Ok(Some(response)) => response.status.to_string(),
            Ok(None) => "200 OK".to_owned(),
            Err(Error::Api(error)) => format!("{} {}", error.reason.code(), error.reason.as_str()),
            Err(error) => error.to_string(),
        };
        let elapsed = self.start.elapsed().as_millis();
        note(format!(
            "\"Response\" {} status={status:?} milliseconds={elapsed}",
            self.verb_and_url
        ));

        if self.verbosity >= 8
            && let Ok(Some(response)) = outcome
        {
            for (name, value) in response
                .headers
                .iter()
                .filter(|(name, _)| name.as_str() != "set-cookie")
            {
                note(format!("    {name}: {}", String::from_utf8_lossy(value.as_bytes())));
            }
            note(format!("Response Body: {}", truncate_body(&response.body)));
        }
    }
}

fn truncate_body(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    match text.char_indices().nth(LOGGED_BODY_CHARS_MAX) {
        Some((end, _)) => format!("{} [truncated {} chars]", &text[..end], text.len() - end),
        None => text.into_owned(),
    }
}
