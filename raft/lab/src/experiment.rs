//! The experiment file format: the Raft group, the write load, the timeline of faults, and the predictions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trierarch_raft::experiment::{Direction, FOR_MS_MAX, FaultKind, Timers, TimersChange};

pub use crate::deprecated::experiment::*;
use crate::measure::Measure;
use crate::span::Span;
use crate::target::{self, Target};
pub use crate::verb::Verb;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Experiment {
    /// A short title.
    pub title: String,
    /// The question that the experiment investigates, in a sentence or two.
    #[serde(default)]
    pub question: String,
    /// The number of members: 1, 3 or 5.
    pub members: u64,
    /// The members' timers. Omitted fields use the defaults of a normal cluster.
    #[serde(default)]
    pub timers: TimersChange,
    /// The number of entries after which a snapshot is taken and the log before it is purged.
    #[serde(default)]
    pub snapshot_after_entries: Option<u64>,
    /// The write load during the experiment.
    #[serde(default)]
    pub load: Load,
    /// The number of times that the timeline is run.
    #[serde(default = "default_repetitions")]
    pub repetitions: u32,
    /// The length of one repetition.
    pub duration: Span,
    /// The steps, in the order of execution.
    pub timeline: Vec<Step>,
    /// The measures in the report's table. Defaults to all measures.
    #[serde(default)]
    pub measure: Vec<Measure>,
    /// The predictions to check.
    #[serde(default)]
    pub expect: Vec<Expectation>,
}

fn default_repetitions() -> u32 {
    1
}

/// The write load: clients that each send one write at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Load {
    /// The number of clients.
    pub clients: u32,
    /// The target rate per client, in writes per second.
    pub rate: u32,
    /// The size of each write in bytes.
    pub size: u32,
    /// The timeout for each write.
    ///
    /// Experiment files may call it `timeout`. It is written as `patience`, which earlier releases read.
    #[serde(alias = "timeout")]
    pub patience: Span,
    /// If true, a client always uses the same member. Otherwise it switches to the next member after an error.
    pub stay: bool,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            clients: 3,
            rate: 50,
            size: 128,
            patience: Span { ms: 1000 },
            stay: false,
        }
    }
}

/// A step of the timeline. It is due at a fixed time or after an event, but never before the previous step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Step {
    /// The name by which predictions and the report refer to this step.
    #[serde(default)]
    pub name: Option<String>,
    /// The time at which the step is due, measured from the start of the repetition.
    #[serde(default)]
    pub at: Option<Span>,
    /// The event that triggers the step. Only events after the previous step count.
    #[serde(default)]
    pub on: Option<Trigger>,
    /// The delay after the `on` event, or after the previous step if `on` is omitted.
    #[serde(default)]
    pub after: Option<Span>,
    /// The action to perform.
    #[serde(rename = "do")]
    pub verb: Verb,
    /// The members to perform the action on.
    #[serde(default)]
    pub target: Option<Target>,
    /// For `transfer`: the new leader.
    #[serde(default)]
    pub to: Option<Target>,
    /// A name by which later steps and predictions can refer to the target.
    #[serde(default, rename = "as")]
    pub called: Option<String>,
    /// For `fault`: the fault to inject.
    #[serde(default)]
    pub fault: Option<FaultSpec>,
    /// For `timers`: the new timers.
    #[serde(default)]
    pub timers: Option<TimersChange>,
    /// For `fault`, `partition` and `timers`: the duration. If omitted, the effect lasts until `clear` or `heal`.
    #[serde(default, rename = "for")]
    pub lasting: Option<Span>,
}

/// An event that a step can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trigger {
    /// A member has won an election.
    LeaderElected,
    /// A follower missed a heartbeat from its leader, or a leader missed a follower's response.
    HeartbeatMissed,
    /// A member became a candidate.
    Candidacy,
    /// All running members are within 50 entries of the highest commit index.
    CaughtUp,
}

/// A fault as specified in a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FaultSpec {
    /// The kind of fault.
    pub kind: FaultKind,
    /// Restricts the fault to traffic with these peers.
    #[serde(default)]
    pub peer: Option<Target>,
    /// The direction of the affected traffic. Defaults to both.
    #[serde(default)]
    pub direction: Option<Direction>,
    /// For `drop`, `duplicate` and `reorder`: the probability per frame.
    #[serde(default)]
    pub probability: Option<f64>,
    /// For `delay`, `reorder` and `slowSync`: the added delay.
    #[serde(default)]
    pub delay_ms: Option<u64>,
    /// The random variation of the delay.
    #[serde(default)]
    pub jitter_ms: Option<u64>,
}

/// A prediction about a measure, checked either in every repetition or on its distribution over all repetitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Expectation {
    /// The measure to check.
    pub measure: Measure,
    /// The name of the step at which measuring starts.
    #[serde(default)]
    pub since: Option<String>,
    /// The name of the step at which measuring ends.
    #[serde(default)]
    pub until: Option<String>,
    /// The statistic over all repetitions to check. If omitted, the prediction must hold in each repetition.
    #[serde(default)]
    pub of: Option<Statistic>,
    /// The lower bound, inclusive.
    #[serde(default)]
    pub at_least: Option<u64>,
    /// The upper bound, inclusive.
    #[serde(default)]
    pub at_most: Option<u64>,
    /// For `leader`: the leader must be one of these members.
    #[serde(default)]
    pub one_of: Vec<String>,
    /// For `leader`: the leader must not be one of these members.
    #[serde(default)]
    pub none_of: Vec<String>,
    /// The reason for the prediction.
    pub because: String,
}

/// A summary statistic of a distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Statistic {
    /// The minimum.
    Min,
    /// The median.
    P50,
    /// The 99th percentile.
    P99,
    /// The maximum.
    Max,
}

/// An error in an experiment file. The message includes the path of the invalid field.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FormatError(String);

/// The timers of a normal cluster.
const DEFAULT_TIMERS: Timers = Timers {
    heartbeat_ms: 100,
    election_min_ms: 150,
    election_max_ms: 300,
    pre_vote: true,
};

/// Returns the timers `from` with `change` applied.
fn apply_change(change: TimersChange, from: Timers) -> Timers {
    Timers {
        heartbeat_ms: change.heartbeat_ms.unwrap_or(from.heartbeat_ms),
        election_min_ms: change.election_min_ms.unwrap_or(from.election_min_ms),
        election_max_ms: change.election_max_ms.unwrap_or(from.election_max_ms),
        pre_vote: change.pre_vote.unwrap_or(from.pre_vote),
    }
}

impl Experiment {
    /// Parses and validates the text of an experiment file.
    ///
    /// # Errors
    /// Returns a [`FormatError`] with the path of the first invalid field.
    pub fn read(text: &str) -> Result<Self, FormatError> {
        let experiment: Self = serde_yaml::from_str(text).map_err(|error| FormatError(error.to_string()))?;
        experiment.check()?;
        Ok(experiment)
    }

    /// Returns the members' timers, with defaults filled in.
    pub fn timers(&self) -> Timers {
        apply_change(self.timers, DEFAULT_TIMERS)
    }

    /// Returns the index of the step with this name.
    pub fn step(&self, name: &str) -> Option<usize> {
        self.timeline.iter().position(|step| step.name.as_deref() == Some(name))
    }

    fn check(&self) -> Result<(), FormatError> {
        let invalid = |path: &str, what: String| Err(FormatError(format!("{path}: {what}")));
        if ![1, 3, 5].contains(&self.members) {
            return invalid("members", format!("{}: use 1, 3 or 5", self.members));
        }
        if self.repetitions == 0 || self.duration.ms == 0 || self.duration.ms > FOR_MS_MAX {
            return invalid(
                "repetitions, duration",
                "use at least one repetition and a duration of 1ms to 600s".to_owned(),
            );
        }
        check_timers("timers", self.timers())?;
        if self.load.clients > 0 && !(1..=1000).contains(&self.load.rate) {
            return invalid(
                "load.rate",
                format!("{}: use 1 to 1000 writes per second", self.load.rate),
            );
        }
        let mut names = BTreeSet::new();
        for (index, step) in self.timeline.iter().enumerate() {
            let path = format!("timeline[{index}]");
            step.check(&path, self, &names)?;
            names.extend(step.called.as_deref());
        }
        for (index, expectation) in self.expect.iter().enumerate() {
            expectation.check(&format!("expect[{index}]"), self, &names)?;
        }
        Ok(())
    }
}

fn check_timers(path: &str, timers: Timers) -> Result<(), FormatError> {
    let Timers {
        heartbeat_ms,
        election_min_ms,
        election_max_ms,
        ..
    } = timers;
    if heartbeat_ms > 0 && heartbeat_ms < election_min_ms && election_min_ms < election_max_ms {
        return Ok(());
    }
    Err(FormatError(format!(
        "{path}: heartbeatMs {heartbeat_ms}, electionMinMs {election_min_ms} and electionMaxMs {election_max_ms} must be positive and strictly increasing"
    )))
}

impl Step {
    fn check(&self, path: &str, experiment: &Experiment, names: &BTreeSet<&str>) -> Result<(), FormatError> {
        let invalid = |field: &str, what: &str| Err(FormatError(format!("{path}.{field}: {what}")));
        match (self.at, self.on, self.after) {
            (Some(_), Some(_), _) | (Some(_), _, Some(_)) => {
                return invalid("at", "cannot be combined with `on` or `after`");
            }
            (None, None, None) => return invalid("at", "missing: set `at`, `on` or `after`"),
            (Some(at), ..) if at > experiment.duration => {
                return invalid("at", "later than the experiment's `duration`");
            }
            _ => {}
        }
        let needs_target = !matches!(self.verb, Verb::Heal | Verb::Transfer | Verb::Mark);
        if needs_target && self.target.is_none() {
            return invalid("target", "missing: specify the members that this step applies to");
        }
        if matches!(self.verb, Verb::Fault) != self.fault.is_some() {
            return invalid("fault", "required with `do: fault` and not allowed otherwise");
        }
        if matches!(self.verb, Verb::Timers) != self.timers.is_some() {
            return invalid("timers", "required with `do: timers` and not allowed otherwise");
        }
        if self.to.is_some() && self.verb != Verb::Transfer {
            return invalid("to", "only allowed with `do: transfer`");
        }
        if self.lasting.is_some() && !matches!(self.verb, Verb::Fault | Verb::Partition | Verb::Timers) {
            return invalid("for", "only allowed with `do: fault`, `partition` or `timers`");
        }
        if let Some(change) = self.timers {
            check_timers(&format!("{path}.timers"), apply_change(change, experiment.timers()))?;
            if change.for_ms != 0 {
                return invalid("timers.forMs", "not allowed: set `for` on the step instead");
            }
        }
        let peer = self.fault.as_ref().and_then(|fault| fault.peer.as_ref());
        for (field, target) in [
            ("target", self.target.as_ref()),
            ("to", self.to.as_ref()),
            ("fault.peer", peer),
        ] {
            let problem = target.and_then(|target| {
                target
                    .words()
                    .into_iter()
                    .find_map(|word| target::problem(word, experiment.members, names))
            });
            if let Some(problem) = problem {
                return invalid(field, &problem);
            }
        }
        match self.called.as_deref().and_then(target::name_problem) {
            Some(problem) => invalid("as", &problem),
            None => Ok(()),
        }
    }
}

impl Expectation {
    fn check(&self, path: &str, experiment: &Experiment, names: &BTreeSet<&str>) -> Result<(), FormatError> {
        let invalid = |field: &str, what: String| Err(FormatError(format!("{path}.{field}: {what}")));
        for (field, step) in [("since", &self.since), ("until", &self.until)] {
            if let Some(step) = step.as_deref().filter(|step| experiment.step(step).is_none()) {
                return invalid(field, format!("no step has the name {step:?}"));
            }
        }
        let about_leader = self.measure == Measure::Leader;
        let (has_bounds, has_names) = (
            self.at_least.is_some() || self.at_most.is_some(),
            !self.one_of.is_empty() || !self.none_of.is_empty(),
        );
        if about_leader && (has_bounds || !has_names || self.of.is_some()) {
            return invalid(
                "measure",
                "a prediction of the leader needs `oneOf` or `noneOf`, and no bounds".to_owned(),
            );
        }
        if !about_leader && (!has_bounds || has_names) {
            return invalid(
                "measure",
                "a prediction of a number needs `atLeast` or `atMost`, and no names".to_owned(),
            );
        }
        let words = self.one_of.iter().chain(&self.none_of);
        match words
            .into_iter()
            .find_map(|word| target::problem(word, experiment.members, names))
        {
            Some(problem) => invalid("oneOf, noneOf", problem),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CRASH: &str = "
title: A leader dies
members: 3
duration: 6s
repetitions: 5
timeline:
  - {name: crash, at: 2s, do: kill, target: leader, as: victim}
  - {on: leader-elected, after: 1s, do: restart, target: victim}
expect:
  - {measure: leaderChanges, atLeast: 1, atMost: 1, because: one election is enough}
  - {measure: writeGapMs, of: p99, atMost: 1000, because: it is replaced after 450 to 600 ms}
  - {measure: leader, since: crash, noneOf: [victim], because: it is dead}
";

    #[test]
    fn omitted_fields_get_defaults() {
        let experiment = Experiment::read(CRASH).unwrap();
        assert_eq!(
            (experiment.timers(), experiment.load),
            (DEFAULT_TIMERS, Load::default())
        );
        assert_eq!(experiment.step("crash"), Some(0));
        assert_eq!(experiment.timeline[1].on, Some(Trigger::LeaderElected));
        assert_eq!(experiment.expect[1].of, Some(Statistic::P99));
    }

    #[test]
    fn errors_include_the_path_of_the_invalid_field() {
        for (from, to, expected) in [
            ("members: 3", "members: 4", "members: 4: use 1, 3 or 5"),
            ("members: 3", "members: 3\nspeed: 7", "unknown field `speed`"),
            ("at: 2s", "at: 2m", "timeline[0]: \"2m\" is not a valid duration"),
            (
                "at: 2s",
                "at: 7s",
                "timeline[0].at: later than the experiment's `duration`",
            ),
            ("at: 2s, ", "", "timeline[0].at: missing"),
            (
                "target: leader",
                "target: boss",
                "timeline[0].target: \"boss\" is not a known target",
            ),
            ("target: leader, ", "", "timeline[0].target: missing"),
            ("do: kill", "do: shoot", "timeline[0].do: unknown variant `shoot`"),
            ("do: kill", "do: fault", "timeline[0].fault: required with"),
            ("as: victim", "as: m2", "timeline[0].as: \"m2\" cannot be used"),
            ("atMost: 1,", "atmost: 1,", "expect[0]: unknown field `atmost`"),
            (
                "since: crash",
                "since: crush",
                "expect[2].since: no step has the name \"crush\"",
            ),
            (
                "noneOf: [victim]",
                "atMost: 1",
                "expect[2].measure: a prediction of the leader",
            ),
        ] {
            let text = CRASH.replacen(from, to, 1);
            assert_ne!(text, CRASH, "{from}");
            let error = Experiment::read(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }
}
