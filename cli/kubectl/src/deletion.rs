//! The request that deletes one object, and the flags that control it.

use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::Request;
use trierarch_console::duration;
use trierarch_console::output::note;
use trierarch_primitives::boolean;
use trierarch_session::bool_flag::BoolFlag as _;

use crate::mutate::DryRun;
use crate::select::FetchedObject;
use crate::waiting::DELETION_TIMEOUT;

/// The flags of commands that delete objects.
#[derive(clap::Args, Clone, Debug)]
pub struct DeleteArgs {
    /// Deletion policy for dependent objects: background, foreground or orphan
    #[arg(long, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "background", default_value = "background")]
    pub cascade: String,
    /// Remove the objects immediately, without waiting for the node to confirm that they have terminated
    #[arg(long, bool_flag(false))]
    pub force: bool,
    /// Seconds that each deleted object gets to terminate; a negative value uses the object's own grace period
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub grace_period: i64,
    /// Maximum time to wait for each object's deletion, such as 30s or 5m; 0s means one week
    #[arg(long, default_value = "0s")]
    pub timeout: String,
    /// Wait until the deleted objects no longer exist [default: true for delete, otherwise false]
    #[arg(long, optional_bool_flag())]
    pub wait: Option<bool>,
}

impl DeleteArgs {
    /// Returns the options that `--cascade` and `--grace-period` select. `--force` is left to the command.
    ///
    /// # Errors
    /// Returns an error for an unknown value of `--cascade`.
    pub fn deletion(&self, dry_run: DryRun) -> anyhow::Result<Deletion<'static>> {
        let policy = parse_cascade(&self.cascade)?;
        if boolean::parse(&self.cascade).is_some() {
            note(format!(
                "warning: --cascade={} is deprecated (boolean value) and can be replaced with --cascade={}.",
                self.cascade,
                policy.to_lowercase()
            ));
        }

        Ok(Deletion {
            policy,
            grace_period_seconds: self.grace_period,
            dry_run,
            uid: None,
        })
    }

    /// Returns how long to wait for an object to disappear.
    ///
    /// # Errors
    /// Returns an error if `--timeout` is not a duration.
    pub fn timeout(&self) -> anyhow::Result<Duration> {
        Ok(match duration::parse(&self.timeout)? {
            Duration::ZERO => DELETION_TIMEOUT,
            limit => limit,
        })
    }
}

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
fn parse_cascade(text: &str) -> anyhow::Result<&'static str> {
    Ok(match (text, boolean::parse(text)) {
        ("background", _) | (_, Some(true)) => "Background",
        ("orphan", _) | (_, Some(false)) => "Orphan",
        ("foreground", _) => "Foreground",
        _ => bail!("invalid cascade value ({text}). Must be \"background\", \"foreground\", or \"orphan\""),
    })
}
