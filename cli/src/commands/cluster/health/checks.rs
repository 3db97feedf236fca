//! Evaluates health checks: what is failing or about to fail, and how to fix it. This module does no I/O; `gather.rs`
//! and `remote.rs` collect the inputs.

use std::net::SocketAddr;
use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize as _;
use serde_json::Value;
use trierarch_api::node_problems;
use trierarch_client::Error;
use trierarch_raft::Status;
use trierarch_supervision::ComponentStatus;

use super::advice;

/// Usage of at least this percentage of a limit is reported. Nodes evict pods when their disk is 90 % full.
const WARNING_PERCENT: u64 = 85;
/// The tolerated clock skew. A ready node renews its Lease four times per lease duration, so a renewal time that is
/// this far outside the last renewal interval means that the node's clock is off.
const SKEW_SECONDS_MAX: i64 = 30;

/// A disk is called slow if several syncs in a row take this long.
const SLOW_SYNC: Duration = Duration::from_millis(100);
pub const SLOW_DISK_FIX: &str = "move other I/O off the disk, look for errors with dmesg, or use a faster disk";

/// A master's response to `/readyz`.
#[derive(Debug, Default)]
pub struct Readiness {
    /// The reason why the master cannot serve.
    pub problem: Option<String>,
    /// How far its clock is ahead of this machine's.
    pub skew_seconds: Option<i64>,
}

/// The result of one health check.
#[derive(Debug, PartialEq, Eq)]
pub struct Check {
    pub subject: String,
    pub outcome: Outcome,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Good,
    /// The subject works now but may fail later.
    Warning {
        problem: String,
        fix: String,
    },
    Failure {
        problem: String,
        fix: String,
    },
}

impl Outcome {
    pub fn failure(problem: impl Into<String>, suggested_fix: impl Into<String>) -> Self {
        Self::Failure {
            problem: problem.into(),
            fix: suggested_fix.into(),
        }
    }

    /// Returns a failure, or only a warning if the cluster works nevertheless.
    fn with_severity(is_failure: bool, problem: impl Into<String>, fix: impl Into<String>) -> Self {
        let (problem, fix) = (problem.into(), fix.into());
        if is_failure {
            Self::Failure { problem, fix }
        } else {
            Self::Warning { problem, fix }
        }
    }

    pub fn for_subject(self, subject: impl Into<String>) -> Check {
        Check {
            subject: subject.into(),
            outcome: self,
        }
    }
}

impl std::fmt::Display for Check {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (word, problem, cure) = match &self.outcome {
            Outcome::Good => return write!(f, "ok       {}", self.subject),
            Outcome::Warning { problem, fix: cure } => ("warning", problem, cure),
            Outcome::Failure { problem, fix: cure } => ("FAILED", problem, cure),
        };
        // Strip control characters: the text may come from a node's conditions, which the node writes.
        write!(
            f,
            "{word:8} {}: {}\n         -> {cure}",
            self.subject,
            problem.replace(char::is_control, " ")
        )
    }
}

/// Checks the usage of a limited resource. `maximum` is 0 if there is no limit, as for inodes on btrfs.
pub fn limit(used: u64, maximum: u64, suggested_fix: &str) -> Outcome {
    let Some(percent) = used.saturating_mul(100).checked_div(maximum) else {
        return Outcome::Good;
    };
    let (problem, cure) = (format!("{percent} % used"), suggested_fix.to_owned());
    match percent {
        ..WARNING_PERCENT => Outcome::Good,
        WARNING_PERCENT..99 => Outcome::Warning { problem, fix: cure },
        _ => Outcome::Failure { problem, fix: cure },
    }
}

/// Checks a process, given the text of its `/proc/PID/status`.
pub fn process(pid: i32, status: &str) -> Outcome {
    if status.contains("\nState:\tT") {
        return Outcome::failure("paused by a signal", format!("kill -CONT {pid}"));
    }
    Outcome::Good
}

/// Returns a warning if the shortest of several syncs was slow.
pub fn disk_speed(shortest: Duration) -> Option<Outcome> {
    let problem = format!(
        "the disk is slow: its last syncs each took at least {} ms",
        shortest.as_millis()
    );
    (shortest >= SLOW_SYNC).then(|| Outcome::with_severity(false, problem, SLOW_DISK_FIX))
}

/// Returns a warning if a master's `/raft/v1/status` shows a slow disk.
pub fn log_syncs(status: &Value) -> Option<Outcome> {
    disk_speed(Duration::from_millis(status["recent_log_sync_ms"].as_u64()?))
}

/// Checks a master's encryption status. A KMS plugin can fail long before the master needs it.
pub fn encryption(status: &Value) -> Option<Outcome> {
    Some(Outcome::failure(
        status["problems"][0].as_str()?,
        "repair this master's KMS plugin; trierarch encryption status shows all masters",
    ))
}

/// Names the unhealthy components of a master. A master of an older release has no list.
pub fn components(master: &str, list: Result<&[ComponentStatus], &Error>) -> Option<Outcome> {
    match list {
        Ok(list) => {
            let problems = Vec::from_iter(list.iter().filter_map(ComponentStatus::problem));
            let fix = format!("run trierarch components {master}, and read that master's log");
            (!problems.is_empty()).then(|| Outcome::failure(problems.join("; "), fix))
        }
        Err(error) if error.is_not_found() => None,
        Err(error) => Some(Outcome::with_severity(
            false,
            format!("not checked: {error}"),
            advice::for_request(error),
        )),
    }
}

/// Returns a warning if another machine's clock is off. Its reading may be up to `age_seconds` old.
pub fn clock(skew_seconds: i64, age_seconds: i64) -> Option<Outcome> {
    let is_tolerated = (-SKEW_SECONDS_MAX - age_seconds..=SKEW_SECONDS_MAX).contains(&skew_seconds);
    let problem = format!("its clock differs from this machine's by {skew_seconds:+} s");
    (!is_tolerated).then(|| Outcome::with_severity(false, problem, advice::SYNC_CLOCKS))
}

/// Reports a master to which a request failed.
pub fn silent_master(name: &str, error: &Error) -> Outcome {
    let mut fix = advice::for_request(error);
    if matches!(error, Error::Transport { .. }) {
        fix += &format!("; if it is permanently lost, run trierarch raft remove {name} and join a new one");
    }
    Outcome::failure(error.to_string(), fix)
}

/// Checks a master from a node, which works as long as any master serves it.
pub fn connection(readiness: Result<&Readiness, &Error>, does_any_serve: bool) -> Outcome {
    let (problem, fix) = match readiness.map(|readiness| &readiness.problem) {
        Ok(None) => return Outcome::Good,
        Ok(Some(why)) => (
            format!("it cannot serve: {why}"),
            "run trierarch health on a master".to_owned(),
        ),
        Err(error) => (error.to_string(), advice::for_request(error)),
    };
    Outcome::with_severity(!does_any_serve, problem, fix)
}

/// Returns whether a node can forget a master that it saved: three others are live, and this one is not among them.
/// `live` is the EndpointSlice of the Service `kubernetes`.
pub fn is_replaced(server: &str, live: &Value) -> bool {
    let live = trierarch_why::live_masters::addresses(live);
    let address = server.trim_start_matches("https://").parse::<SocketAddr>();
    live.len() >= 3 && address.is_ok_and(|address| !live.contains(&address.ip().to_string().as_str()))
}

/// Checks a master that responds, given its `/raft/v1/status`.
pub fn master(status: &Value, readiness: &Readiness, does_any_serve: bool) -> Outcome {
    let unready = readiness.problem.as_ref().map(|why| format!("it cannot serve: {why}"));
    let refused = status["refused"]
        .as_object()
        .and_then(|peers| peers.values().next())
        .unwrap_or(&Value::Null);
    if let Ok(member) = Status::deserialize(status)
        && (member.is_refused_as_removed() || (unready.is_some() && member.is_outside_membership()))
    {
        return Outcome::failure(
            format!(
                "it cannot serve: member {} was removed from this cluster",
                member.node_id
            ),
            "stop this master; on a machine of its own, run trierarch leave --force",
        );
    }
    let problems = [
        (
            &status["no_quorum"],
            // Recovering from a master that is only cut off would split the cluster.
            if does_any_serve {
                "the other masters have a quorum: allow traffic between them and this one on TCP port 6444"
            } else {
                "start the missing masters; if a majority is permanently lost, run trierarch raft recover"
            },
        ),
        (
            &status["read_only"],
            "free disk space on this master, or upgrade it if the others run a newer version",
        ),
        (
            refused,
            "replace the rejected master; trierarch raft status shows which one it is",
        ),
        (
            &status["abstains"],
            "wait until it has caught up; start the missing masters",
        ),
    ];
    problems
        .iter()
        .find_map(|(why, cure)| Some(Outcome::failure(why.as_str()?, *cure)))
        .or_else(|| {
            Some(Outcome::failure(
                unready?,
                "read this master's log, and check its disk and its network",
            ))
        })
        .unwrap_or(Outcome::Good)
}

/// Checks that this number of masters tolerates the loss of one.
pub fn redundancy(masters: usize) -> Outcome {
    if masters >= 3 {
        return Outcome::Good;
    }
    Outcome::Warning {
        problem: format!("with only {masters}, losing one master makes the API unavailable"),
        fix: "add masters until there are three: see trierarch join-token".to_owned(),
    }
}

/// Checks a node, given its Node and Lease objects. Returns one outcome for each problem, or else [`Outcome::Good`].
pub fn node(node: &Value, lease: &Value, now: Timestamp) -> Vec<Outcome> {
    let conditions = || node["status"]["conditions"].as_array().into_iter().flatten();
    let message = |condition: &Value| {
        condition["message"]
            .as_str()
            .unwrap_or("the node has not reported its status yet")
            .to_owned()
    };
    let name = node["metadata"]["name"].as_str().unwrap_or_default();
    let ready = conditions()
        .find(|condition| condition["type"] == "Ready")
        .unwrap_or(&Value::Null);
    if ready["status"] != "True" && ready["status"] != "False" {
        // The other conditions and the Lease of a silent node are out of date.
        return vec![Outcome::failure(
            message(ready),
            format!(
                "on that node, fix what trierarch health reports and read the agent's log; if the node is permanently \
                 lost, run kubectl delete node {name}"
            ),
        )];
    }
    let problem = |condition: &Value| {
        let (is_failure, fix) = match (condition["type"].as_str()?, condition["status"].as_str()?) {
            ("Ready", "False") | (node_problems::NETWORK_UNAVAILABLE, "True") => (
                true,
                "the node gets no new pods until this ends: run trierarch health there, and read its agent's log",
            ),
            (node_problems::DEGRADED, "True") => (false, "run trierarch health on that node, and read its agent's log"),
            (node_problems::COMPONENTS_FAILING, "True") => (true, "run trierarch components, and read the agent's log"),
            (kind, "True") if kind.ends_with("Pressure") => (true, "free resources on that node, or add a node"),
            _ => return None,
        };
        Some(Outcome::with_severity(is_failure, message(condition), fix))
    };
    let mut outcomes = Vec::from_iter(conditions().filter_map(problem));
    let renewed = lease["spec"]["renewTime"]
        .as_str()
        .and_then(|time| time.parse::<Timestamp>().ok());
    let interval = lease["spec"]["leaseDurationSeconds"]
        .as_i64()
        .unwrap_or_default()
        .clamp(0, 3600)
        / 4;
    outcomes.extend(renewed.and_then(|renewed| clock(renewed.duration_since(now).as_secs(), interval)));
    if outcomes.is_empty() {
        outcomes.push(Outcome::Good);
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn first_line(outcome: Outcome) -> String {
        outcome.for_subject("x").to_string().lines().next().unwrap().to_owned()
    }

    #[test]
    fn unhealthy_components_are_named() {
        let list = json!([{"name": "a", "state": "Restarting"}, {"name": "b", "state": "Failing"}]);
        let list: Vec<ComponentStatus> = serde_json::from_value(list).unwrap();
        let expected = "FAILED   x: component b keeps failing";
        assert_eq!(components("m1", Ok(&list[..1])), None);
        assert_eq!(first_line(components("m1", Ok(&list[..])).unwrap()), expected);

        let failing = json!({"type": "ComponentsFailing", "status": "True", "message": list[1].problem()});
        let object = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}, failing]}});
        assert_eq!(
            first_line(node(&object, &Value::Null, Timestamp::UNIX_EPOCH).remove(0)),
            expected
        );
    }

    #[test]
    fn a_limit_is_reported_before_it_is_reached() {
        for (used, maximum, expected) in [
            (84, 100, "ok       x"),
            (85, 100, "warning  x: 85 % used"),
            (7, 7, "FAILED   x: 100 % used"),
            (5, 0, "ok       x"),
        ] {
            assert_eq!(first_line(limit(used, maximum, "")), expected);
        }
    }

    #[test]
    fn master_check_reports_problems_from_the_status() {
        assert_eq!(
            master(&json!({"no_quorum": null, "refused": {}}), &Readiness::default(), true),
            Outcome::Good
        );
        for status in [
            json!({"no_quorum": "why"}),
            json!({"read_only": "why"}),
            json!({"refused": {"2": "why"}}),
            json!({"abstains": "why"}),
        ] {
            assert_eq!(
                first_line(master(&status, &Readiness::default(), true)),
                "FAILED   x: why"
            );
        }
    }

    #[test]
    fn node_check_reports_conditions_and_clock_skew() {
        let check_line = |ready: &str, pressure: &str, renewed: &str| {
            let conditions = json!([{"type": "DiskPressure", "status": pressure, "message": "full\u{1b}[2J"}, {"type": "Ready", "status": ready, "message": "silent"}]);
            let lease = json!({"spec": {"renewTime": format!("1970-01-01T{renewed}Z")}});
            first_line(
                node(
                    &json!({"status": {"conditions": conditions}}),
                    &lease,
                    Timestamp::UNIX_EPOCH,
                )
                .remove(0),
            )
        };
        assert_eq!(check_line("True", "False", "00:00:01"), "ok       x");
        assert_eq!(check_line("Unknown", "Unknown", "01:00:00"), "FAILED   x: silent");
        assert_eq!(check_line("True", "True", "00:00:00"), "FAILED   x: full [2J");
        assert_eq!(
            check_line("True", "False", "00:02:00"),
            "warning  x: its clock differs from this machine's by +120 s"
        );
    }

    #[test]
    fn the_lease_renewal_interval_does_not_count_as_skew() {
        let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let is_good = |duration: i64, age: i64| {
            let lease = json!({"spec": {"renewTime": "1970-01-01T00:00:00Z", "leaseDurationSeconds": duration}});
            matches!(
                node(&ready, &lease, Timestamp::from_second(age).unwrap())[..],
                [Outcome::Good]
            )
        };
        assert_eq!(
            [is_good(120, 60), is_good(120, 61), is_good(4, 32), is_good(120, -31)],
            [true, false, false, false]
        );
    }

    #[test]
    fn a_master_that_is_alive_but_cannot_serve_is_named() {
        let check = |status: Value, why: &str, does_any_serve| {
            let readiness = Readiness {
                problem: Some(why.to_owned()),
                skew_seconds: None,
            };
            master(&status, &readiness, does_any_serve).for_subject("x").to_string()
        };
        let cut_off = || json!({"no_quorum": "1 of 3"});
        assert!(check(json!({}), "it lags", true).starts_with("FAILED   x: it cannot serve: it lags"));
        assert!(check(cut_off(), "no quorum", false).contains("raft recover"));
        assert!(!check(cut_off(), "no quorum", true).contains("raft recover"));
    }

    #[test]
    fn a_saved_master_is_replaced_once_three_others_are_live() {
        let is_replaced = |hosts: &[u8]| {
            let endpoints = Vec::from_iter(
                hosts
                    .iter()
                    .map(|host| json!({"addresses": [format!("10.0.0.{host}")]})),
            );
            is_replaced("https://10.0.0.1:6443", &json!({"endpoints": endpoints}))
        };
        assert_eq!(
            [&[2, 3][..], &[1, 2, 3], &[2, 3, 4]].map(is_replaced),
            [false, false, true]
        );
    }

    #[test]
    fn a_slow_disk_and_a_paused_process_are_reported() {
        let is_slow = |millis: u64| log_syncs(&json!({"recent_log_sync_ms": millis})).is_some();
        assert_eq!([99, 100].map(is_slow), [false, true]);
        assert_eq!(log_syncs(&json!({})), None, "a master of an earlier release");
        assert_eq!(process(7, "Name:\tx\nState:\tS (sleeping)\n"), Outcome::Good);
        assert_eq!(
            first_line(process(7, "Name:\tx\nState:\tT (stopped)\n")),
            "FAILED   x: paused by a signal"
        );
    }

    #[test]
    fn every_problem_of_a_node_gets_a_line() {
        let conditions = [("NetworkUnavailable", "True"), ("Degraded", "True"), ("Ready", "False")]
            .map(|(kind, status)| json!({"type": kind, "status": status, "message": kind}));
        let outcomes = node(
            &json!({"status": {"conditions": conditions}}),
            &Value::Null,
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(
            Vec::from_iter(outcomes.into_iter().map(first_line)),
            [
                "FAILED   x: NetworkUnavailable",
                "warning  x: Degraded",
                "FAILED   x: Ready"
            ]
        );
    }

    #[test]
    fn only_a_master_that_was_itself_removed_is_advised_to_leave() {
        let advises_to_leave = |member: u64, refusal: &str| {
            let status = json!({
                    "node_id": 1, "role": "follower", "term": 2, "last_log": 9, "committed": 9, "applied": 9, "purged": 0,
                    "revision": 9, "matched": {}, "log_syncs": 0, "refused": {"2": refusal},
                    "members": [{"id": member, "peer_address": "", "api_address": "", "role": "Voter"}],
            });
            let readiness = Readiness {
                problem: Some(refusal.to_owned()),
                skew_seconds: None,
            };
            master(&status, &readiness, false)
                .for_subject("x")
                .to_string()
                .contains("leave --force")
        };

        assert!(advises_to_leave(1, "other words [MemberRemoved:1]"));
        assert!(advises_to_leave(2, "other words"));
        assert!(!advises_to_leave(1, "member 2 was removed [MemberRemoved:2]"));
        assert!(!advises_to_leave(1, "the key was removed from the KMS"));
    }
}
