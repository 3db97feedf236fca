//! Error messages and exit codes. They are worded as in the real kubectl, because scripts match on them.

use trierarch_api::{ApiError, Reason};
use trierarch_client::Error as ClientError;
use trierarch_console::exit::Exit;
pub use trierarch_session::errors::as_api_error;

/// A usage error on the command line.
#[derive(Debug, thiserror::Error)]
#[error("{message}\nSee 'kubectl {verb} -h' for help and examples")]
pub struct Usage {
    /// The command's name.
    pub verb: &'static str,
    /// The description of the error.
    pub message: String,
}

/// Several errors, printed one per line.
#[derive(Debug, thiserror::Error)]
#[error("{} failures", .0.len())]
pub struct Many(pub Vec<anyhow::Error>);

/// An error message that is printed verbatim, without the `error: ` prefix.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Plain(pub String);

/// Combines errors into one result, which is `Ok` if there are none.
///
/// # Errors
/// Returns the error itself if there is one, and [`Many`] if there are several.
pub fn aggregate(mut failures: Vec<anyhow::Error>) -> anyhow::Result<()> {
    match failures.len() {
        0 => Ok(()),
        1 => failures.pop().map_or(Ok(()), Err),
        _ => Err(Many(failures).into()),
    }
}

/// Adds the name of the object's source file to the error of a failed request.
pub fn with_source(error: anyhow::Error, operation: &str, source: Option<&str>) -> anyhow::Error {
    let Some(source) = source else { return error };
    match error.downcast::<ClientError>() {
        Ok(ClientError::Api(mut refused)) => {
            refused.message = format!("error when {operation} {source:?}: {}", refused.message);
            ClientError::Api(refused).into()
        }
        Ok(other) => anyhow::anyhow!("error when {operation} {source:?}: {other}"),
        Err(other) => anyhow::anyhow!("error when {operation} {source:?}: {other:#}"),
    }
}

/// Returns whether the error is an API error with this reason.
pub fn has_reason(error: &anyhow::Error, reason: Reason) -> bool {
    as_api_error(error).is_some_and(|api_error| api_error.reason == reason)
}

/// Returns the message to print for an error, and the exit code.
pub fn explain(error: &anyhow::Error) -> (String, u8) {
    if let Some(Exit(code)) = error.downcast_ref() {
        return (String::new(), *code);
    }
    if let Some(Plain(text)) = error.downcast_ref() {
        return (text.clone(), 1);
    }
    if let Some(Many(failures)) = error.downcast_ref() {
        return (failures.iter().map(message).collect::<Vec<_>>().join("\n"), 1);
    }
    if let Some(api_error) = as_api_error(error)
        && api_error.reason == Reason::Invalid
    {
        return (invalid_message(api_error), 1);
    }
    let text = standard_message(error).unwrap_or_else(|| {
        let text = format!("{error:#}");
        if text.starts_with("error: ") {
            text
        } else {
            format!("error: {text}")
        }
    });
    (text, 1)
}

/// Formats one of several errors, without the `error: ` prefix.
pub fn message(error: &anyhow::Error) -> String {
    standard_message(error).unwrap_or_else(|| format!("{error:#}"))
}

fn standard_message(error: &anyhow::Error) -> Option<String> {
    if let Some(api_error) = as_api_error(error) {
        // This is the default response of a plain HTTP server for an unknown path.
        if api_error.reason == Reason::NotFound && api_error.message.trim() == "404 page not found" {
            return Some("Error from server (NotFound): the server could not find the requested resource".to_owned());
        }
        return Some(match api_error.reason {
            Reason::Unauthorized => format!("error: You must be logged in to the server ({})", api_error.message),
            reason => format!("Error from server ({}): {}", reason.as_str(), api_error.message),
        });
    }
    match error.downcast_ref::<ClientError>()? {
        ClientError::Transport { server, reason, .. }
            if reason.to_lowercase().contains("connection refused") && !reason.contains("proxyconnect") =>
        {
            let host = server
                .split_once("://")
                .map_or(server.as_str(), |(_, host)| host)
                .trim_end_matches('/');
            Some(format!(
                "The connection to the server {host} was refused - did you specify the right host or port?"
            ))
        }
        ClientError::Transport { reason, .. } => Some(format!("Unable to connect to the server: {reason}")),
        _ => None,
    }
}

fn invalid_message(api_error: &ApiError) -> String {
    let mut text = "The request is invalid".to_owned();
    if !api_error.kind.is_empty() || !api_error.name.is_empty() {
        text = format!("The {} {:?} is invalid", api_error.kind, api_error.name);
    } else if api_error.causes.is_empty() && !api_error.message.is_empty() {
        text = format!("{text}: {}", api_error.message);
    }
    let mut causes: Vec<String> = Vec::new();
    for cause in &api_error.causes {
        let line = format!("{}: {}", cause.field, cause.message);
        if !causes.contains(&line) {
            causes.push(line);
        }
    }
    match causes.as_slice() {
        [] => text,
        [one] => format!("{text}: {one}"),
        many => format!(
            "{text}: \n{}",
            many.iter()
                .map(|line| format!("* {line}"))
                .collect::<Vec<_>>()
                .join("\n")
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error_response(status: &serde_json::Value, code: u16) -> anyhow::Error {
        ClientError::Api(ApiError::from_status(status, code)).into()
    }

    #[test]
    fn api_errors_are_worded_as_in_kubectl() {
        let missing = error_response(&json!({"reason": "NotFound", "message": "pods \"x\" not found"}), 404);
        assert_eq!(
            explain(&missing),
            ("Error from server (NotFound): pods \"x\" not found".to_owned(), 1)
        );
        let one = json!({"reason": "Invalid", "message": "long", "details": {"kind": "Pod", "name": "x", "causes": [{"field": "spec.a", "message": "Required value"}]}});
        assert_eq!(
            explain(&error_response(&one, 422)).0,
            "The Pod \"x\" is invalid: spec.a: Required value"
        );
        let two = json!({"reason": "Invalid", "message": "long", "details": {"kind": "Pod", "name": "x",
            "causes": [{"field": "a", "message": "m"}, {"field": "b", "message": "n"}, {"field": "b", "message": "n"}]}});
        assert_eq!(
            explain(&error_response(&two, 422)).0,
            "The Pod \"x\" is invalid: \n* a: m\n* b: n"
        );
        let unauthorized = error_response(&json!({"reason": "Unauthorized", "message": "Unauthorized"}), 401);
        assert_eq!(
            explain(&unauthorized).0,
            "error: You must be logged in to the server (Unauthorized)"
        );
        let source = with_source(
            error_response(&json!({"reason": "BadRequest", "message": "no"}), 400),
            "creating",
            Some("f.yaml"),
        );
        assert_eq!(
            explain(&source).0,
            "Error from server (BadRequest): error when creating \"f.yaml\": no"
        );
    }

    #[test]
    fn aggregated_errors_are_printed_one_per_line() {
        assert!(aggregate(Vec::new()).is_ok());
        let one = aggregate(vec![anyhow::anyhow!("first")]).expect_err("it failed");
        assert_eq!(explain(&one).0, "error: first");
        let two = aggregate(vec![anyhow::anyhow!("first"), anyhow::anyhow!("second")]).expect_err("both failed");
        assert_eq!(explain(&two).0, "first\nsecond");
        assert_eq!(explain(&Exit(7).into()), (String::new(), 7));
    }
}
