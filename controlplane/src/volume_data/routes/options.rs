//! Reads the options of a request, and refuses those by which a client would expect it to do less than it does.

use serde::de::DeserializeOwned;
use serde_json::Value;
use trierarch_api::ApiError;
use trierarch_api::json::has;
use trierarch_apiserver::message::request_info::Options;

/// The options that restrict a request to the Kubernetes API, and that these routes do not implement.
const UNSUPPORTED: [&str; 4] = ["dryRun", "labelSelector", "fieldSelector", "preconditions"];

/// Returns the target that a query selects, which is empty if it selects none.
pub(super) fn target(query: &str) -> Result<String, ApiError> {
    let options = Options::parse(query);
    refuse_unsupported(|name| options.get(name).is_some())?;

    match options.all("target")[..] {
        [] => Ok(String::new()),
        [name] if !name.is_empty() => Ok(name.to_owned()),
        _ => Err(ApiError::bad_request(
            "the parameter target is empty or repeated: name one target, or leave it out",
        )),
    }
}

pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    let invalid = |error| ApiError::bad_request(format!("the request's body is invalid: {error}"));
    let body: Value = serde_json::from_slice(body).map_err(invalid)?;
    refuse_unsupported(|name| has(&body, name))?;
    serde_json::from_value(body).map_err(invalid)
}

fn refuse_unsupported(is_given: impl Fn(&str) -> bool) -> Result<(), ApiError> {
    match UNSUPPORTED.into_iter().find(|name| is_given(name)) {
        Some(name) => Err(ApiError::bad_request(format!(
            "nothing was done, because requests for backups do not support the option {name}"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_a_selector_and_an_empty_target_are_refused() {
        assert_eq!(target("").unwrap(), "");
        assert_eq!(target("target=nas&timeout=5s").unwrap(), "nas");
        for query in ["target=", "target=a&target=b", "dryRun=All", "labelSelector="] {
            target(query).expect_err(query);
        }

        decode::<Value>(br#"{"target": ""}"#).unwrap();
        decode::<Value>(br#"{"dryRun": ["All"]}"#).unwrap_err();
    }
}
