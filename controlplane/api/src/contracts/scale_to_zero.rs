//! Scale to zero: how the leader and the agents agree that a Deployment is idle, and that it is needed again.
//!
//! 1. The EndpointSlices of the Deployment's Services get a [`Mark`]. Each agent then tracks their use.
//! 2. When every node's [`Report`] lists them as idle, the marks are closed, and the nodes hold new requests.
//! 3. When every node also lists the closed slices as idle, nothing is in flight, and the pods are removed.
//! 4. A node that sees any use of a closed Service lists it as wanted, which opens it and restores the pods.
//!
//! See `docs/decisions/scale-to-zero.md` for the reasons.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::values::conditions::HasConditions;

/// Annotation on a Deployment: its idle time. Also the label on EndpointSlices that contains a [`Mark`].
pub const AFTER: &str = crate::annotations::SCALE_TO_ZERO_AFTER;
/// Annotation on a Deployment: if `true`, `spec.replicas` is set to 0 while the Deployment is idle.
pub const WRITES_REPLICAS: &str = crate::annotations::SCALE_TO_ZERO_WRITES_REPLICAS;
/// Annotation on a node's Lease: a [`Report`] as JSON. An agent of an earlier release does not set it.
pub const REPORT: &str = crate::annotations::SERVICE_USE;
/// The type of the Deployment's condition. While it is true, the Deployment has no pods whatever `spec.replicas` is.
pub const CONDITION: &str = "ScaledToZero";
const IDLE_SECONDS: std::ops::RangeInclusive<u64> = 1..=720 * 3600;
/// How long a node holds requests for pods that still run. The leader normally opens the Service within milliseconds.
const CLOSED_MAX: Duration = Duration::from_secs(5);

/// Returns a Deployment's idle time in whole seconds, if it has a valid one.
pub fn idle_time(deployment: &Value) -> Option<Duration> {
    let time = crate::values::duration::parse(deployment["metadata"]["annotations"][AFTER].as_str()?).ok()?;
    checked(time.as_secs().try_into().ok()?)
}

fn checked(seconds: u64) -> Option<Duration> {
    IDLE_SECONDS.contains(&seconds).then(|| Duration::from_secs(seconds))
}

/// Returns whether a Deployment has no pods because it is idle.
pub fn is_scaled_to_zero(deployment: &Value) -> bool {
    deployment.is_condition_true(CONDITION)
}

/// The instruction to the nodes for one Service.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Mark {
    pub idle_time: Duration,
    /// Whether new requests are held even if there are ready endpoints.
    pub is_closed: bool,
}

impl Mark {
    pub fn parse(label: &str) -> Option<Self> {
        let (seconds, state) = label.split_once("s.")?;
        Some(Self {
            idle_time: checked(seconds.parse().ok()?)?,
            is_closed: state == "closed",
        })
    }

    pub fn label(self) -> String {
        format!(
            "{}s.{}",
            self.idle_time.as_secs(),
            if self.is_closed { "closed" } else { "open" }
        )
    }

    /// Combines the marks of several Deployments or slices of one Service.
    pub fn merge(self, other: Self) -> Self {
        Self {
            idle_time: self.idle_time.max(other.idle_time),
            is_closed: self.is_closed || other.is_closed,
        }
    }
}

/// A node's report. It names each Service by the revision of its newest slice, so an entry expires with the state
/// that it describes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub idle: Vec<u64>,
    pub wanted: Vec<u64>,
}

/// The slices of a marked Service, as a node has applied them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Slices {
    pub mark: Mark,
    pub revision: u64,
    pub has_endpoints: bool,
}

/// Tracks the use of one marked Service on one node. All times are those of one monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    slices: Slices,
    /// The idle time counts from here.
    quiet_since: Duration,
    /// The end of the idle time after the last actual use.
    used_until: Duration,
    wanted_since: Option<Duration>,
    is_idle: bool,
}

impl Usage {
    /// Records that the node has applied `slices`.
    pub fn applied(&mut self, slices: Slices, now: Duration) {
        if slices != self.slices {
            if !slices.mark.is_closed || self.slices == Slices::default() {
                self.quiet_since = now;
            }
            (self.slices, self.is_idle, self.wanted_since) = (slices, false, None);
        }
    }

    /// Records a use that ended `age` ago.
    pub fn used(&mut self, age: Duration, now: Duration) {
        if age < self.slices.mark.idle_time {
            let time = now.saturating_sub(age);
            self.quiet_since = self.quiet_since.max(time);
            self.used_until = self.used_until.max(time + self.slices.mark.idle_time);
            self.is_idle = false;
        }
    }

    /// Returns when the node must look for open connections and requests, and then call [`Self::checked`].
    pub fn check_at(&self) -> Option<Duration> {
        (self.slices.has_endpoints && !self.is_idle).then(|| self.quiet_since + self.slices.mark.idle_time)
    }

    /// Records that [`Self::used`] has been called for all use up to `now`.
    pub fn checked(&mut self, now: Duration) {
        self.is_idle |= self.check_at().is_some_and(|time| time <= now);
    }

    /// Adds the Service to a report. Once wanted, it stays so until its slices change.
    pub fn report(&mut self, report: &mut Report, now: Duration) {
        if self.wanted_since.is_some() || (self.slices.mark.is_closed && now < self.used_until) {
            self.wanted_since.get_or_insert(now);
            report.wanted.push(self.slices.revision);
        } else if self.is_idle {
            report.idle.push(self.slices.revision);
        }
    }

    /// Returns when the node stops waiting for the leader and uses the pods of a closed Service again.
    pub fn reopen_at(&self) -> Option<Duration> {
        self.wanted_since
            .filter(|_| self.slices.has_endpoints)
            .map(|since| since + CLOSED_MAX)
    }
}
