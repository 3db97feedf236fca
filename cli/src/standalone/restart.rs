//! Decides whether and when `--restart` restarts a container that has exited. Does no I/O. `Spec:` Docker's "Start
//! containers automatically".

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use trierarch_primitives::backoff;

const BACKOFF_INITIAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A run that lasts at least this long resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10);

/// A container's restart policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Policy {
    #[default]
    No,
    /// Always restarts. A container that the user stopped is restarted after the host reboots.
    Always,
    UnlessStopped,
    /// Restarts after a non-zero exit code, at most this many times. 0 means no limit.
    OnFailure(u32),
}

impl FromStr for Policy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let format_error = || format!("{text:?}: expected no, always, unless-stopped, on-failure or on-failure:TIMES");
        match text {
            "no" => Ok(Self::No),
            "always" => Ok(Self::Always),
            "unless-stopped" => Ok(Self::UnlessStopped),
            "on-failure" => Ok(Self::OnFailure(0)),
            _ => text
                .strip_prefix("on-failure:")
                .and_then(|times| times.parse().ok())
                .map(Self::OnFailure)
                .ok_or_else(format_error),
        }
    }
}

/// The restart state of a container since the user last started it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The number of restarts by the policy.
    pub restarts: u32,
    /// The delay before the last restart.
    pub pause: Duration,
    /// The host's boot ID at the time when the container was stopped or failed to start.
    pub stopped_in_boot: Option<String>,
}

/// Returns the delay before restarting a container that exited with `code` after running for `run_time`, or `None` if
/// it is not to be restarted.
pub fn delay(policy: Policy, history: &History, (code, run_time): (i32, Duration), boot: &str) -> Option<Duration> {
    let should_restart = match (policy, history.stopped_in_boot.as_deref()) {
        (Policy::Always, Some(stopped)) => stopped != boot,
        (Policy::No, _) | (_, Some(_)) => false,
        (Policy::Always | Policy::UnlessStopped, None) => true,
        (Policy::OnFailure(max_restarts), None) => code != 0 && (max_restarts == 0 || history.restarts < max_restarts),
    };
    should_restart.then(|| {
        if run_time >= BACKOFF_RESET_AFTER {
            BACKOFF_INITIAL
        } else {
            backoff::doubled(history.pause, BACKOFF_MAX).max(BACKOFF_INITIAL)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_decides_whether_to_restart() {
        for (policy, code, restarts, stopped, expected) in [
            ("no", 1, 0, None, false),
            ("always", 0, 99, None, true),
            ("always", 0, 0, Some("this"), false),
            ("always", 0, 0, Some("earlier"), true),
            ("unless-stopped", 0, 0, None, true),
            ("unless-stopped", 0, 0, Some("earlier"), false),
            ("on-failure", 0, 0, None, false),
            ("on-failure", 1, 99, None, true),
            ("on-failure", 137, 0, Some("this"), false),
            ("on-failure:2", 1, 1, None, true),
            ("on-failure:2", 1, 2, None, false),
        ] {
            let history = History {
                restarts,
                stopped_in_boot: stopped.map(str::to_owned),
                ..History::default()
            };
            let found = delay(policy.parse().unwrap(), &history, (code, Duration::ZERO), "this");
            assert_eq!(found.is_some(), expected, "{policy} {code} {history:?}");
        }
        assert!(
            ["", "yes", "always:3", "on-failure:-1"]
                .iter()
                .all(|text| text.parse::<Policy>().is_err())
        );
    }

    #[test]
    fn backoff_doubles_until_a_run_lasts_ten_seconds() {
        for (before_ms, ran_seconds, expected_ms) in
            [(0, 0, 100), (100, 9, 200), (51_200, 0, 60_000), (60_000, 10, 100)]
        {
            let history = History {
                pause: Duration::from_millis(before_ms),
                ..History::default()
            };
            let found = delay(Policy::Always, &history, (1, Duration::from_secs(ran_seconds)), "this");
            assert_eq!(found, Some(Duration::from_millis(expected_ms)));
        }
    }
}
