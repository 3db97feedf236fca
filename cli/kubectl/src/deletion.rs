//! The request that deletes one object.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::Request;
use trierarch_primitives::boolean;

use crate::mutate::DryRun;
use crate::select::FetchedObject;

/// The options of a deletion.
#[derive(Clone, Copy, Debug)]
pub struct Deletion<'a> {
    /// The `propagationPolicy`.
    pub policy: &'static str,
    /// The grace period. A negative value uses that of the object.
    pub grace_period_seconds: i64,
    pub dry_run: DryRun,
    /// The UID that the object must have.
    pub uid: Option<&'a str>,
}

impl Default for Deletion<'_> {
    fn default() -> Self {
        Self {
            policy: "Background",
            grace_period_seconds: -1,
            dry_run: DryRun::No,
            uid: None,
        }
    }
}

impl Deletion<'_> {
    /// Returns the `DeleteOptions`.
    pub fn options(&self) -> Value {
        let mut options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": self.policy});
        if self.grace_period_seconds >= 0 {
            options["gracePeriodSeconds"] = json!(self.grace_period_seconds);
        }
        if self.dry_run != DryRun::No {
            options["dryRun"] = json!(["All"]);
        }
        if let Some(uid) = self.uid {
            options["preconditions"] = json!({"uid": uid});
        }
        options
    }

    /// Builds the request. All options are in the body, because kube-apiserver ignores the query if there is a body.
    pub fn request(&self, target: &FetchedObject) -> Request {
        Request::json(http::Method::DELETE, target.path(), &self.options())
    }
}

/// Returns the `propagationPolicy` for the value of `--cascade`.
///
/// # Errors
/// Returns an error, worded as in kubectl, for an unknown value.
pub fn parse_cascade(text: &str) -> anyhow::Result<&'static str> {
    Ok(match (text, boolean::parse(text)) {
        ("background", _) | (_, Some(true)) => "Background",
        ("orphan", _) | (_, Some(false)) => "Orphan",
        ("foreground", _) => "Foreground",
        _ => bail!("invalid cascade value ({text}). Must be \"background\", \"foreground\", or \"orphan\""),
    })
}
