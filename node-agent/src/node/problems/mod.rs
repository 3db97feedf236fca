//! The registry of what the node currently cannot do. Each component records the outcome of its attempts here, and
//! keeps retrying on its own. [`conditions`] turns the registry into the conditions of the Node.

pub(super) mod conditions;
pub(crate) mod disk;
pub(crate) mod staleness;

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
pub(crate) use trierarch_api::node_problems::Problem;
use trierarch_metrics::Scrape;
use trierarch_supervision::ComponentStatus;

/// How long a problem must last before it is reported. Most failures are repaired by the next attempt.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// The length at which details are cut. An error of `nft` may quote a whole rule set.
const DETAIL_CHARS_MAX: usize = 400;
/// The number of objects that the details of one problem name.
const LISTED_MAX: usize = 5;

/// The current problems. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Problems(watch::Sender<State>);

#[derive(Debug, Default)]
pub(super) struct State {
    entries: BTreeMap<Problem, Entry>,
    /// Why the pod network could not be set up for the node's pod CIDR.
    pod_network_error: Option<String>,
}

#[derive(Debug)]
struct Entry {
    report_at: Instant,
    detail: String,
}

/// The problems that have lasted long enough to be reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reported {
    pub(super) details: BTreeMap<Problem, String>,
    pub(super) pod_network_error: Option<String>,
}

impl Problems {
    /// Records the outcome of an attempt.
    pub(crate) fn record<T>(&self, problem: Problem, outcome: &Result<T, impl Error>) {
        self.set(problem, outcome.as_ref().err().map(|error| with_sources(error)));
    }

    /// Records that a problem exists, or with `None` that it does not. Only its beginning and its end are logged.
    pub(crate) fn set(&self, problem: Problem, detail: Option<String>) {
        let (reason, summary) = (problem.reason(), problem.summary());
        self.0.send_if_modified(|state| match detail.as_deref().map(one_line) {
            None => {
                let has_ended = state.entries.remove(&problem).is_some();
                if has_ended {
                    tracing::info!(reason, "Recovered from a problem of the node");
                }
                has_ended
            }
            // New details notify no receiver, so that a changing error text does not cause a write for each attempt.
            Some(detail) => {
                if let Some(entry) = state.entries.get_mut(&problem) {
                    entry.detail = detail;
                    return false;
                }
                let error = format!("{summary}: {detail}");
                tracing::warn!(reason, error, "Found a problem of the node, retrying until it ends");
                let report_at = Instant::now() + REPORT_AFTER;
                state.entries.insert(problem, Entry { report_at, detail });
                true
            }
        });
    }

    /// Records the outcome of setting up the pod network.
    pub(crate) fn record_pod_network(&self, outcome: &Result<(), impl Error>) {
        let error = outcome.as_ref().err().map(|error| one_line(&with_sources(error)));
        self.0.send_if_modified(|state| {
            let has_changed = state.pod_network_error.is_some() != error.is_some();
            if let Some(error) = error.as_ref().filter(|_| has_changed) {
                tracing::error!(error, "Could not bring the pod network up");
            }
            state.pod_network_error = error;
            has_changed
        });
    }

    /// Records which of the agent's components are unhealthy.
    pub(super) fn record_components(&self, components: &[ComponentStatus]) {
        let texts = Vec::from_iter(components.iter().filter_map(ComponentStatus::problem));
        self.set(
            Problem::ComponentsFailing,
            (!texts.is_empty()).then(|| texts.join("; ")),
        );
    }

    fn began_at(&self, problem: Problem) -> Option<Instant> {
        Some(self.0.borrow().entries.get(&problem)?.report_at - REPORT_AFTER)
    }

    /// Returns a receiver that is notified when a problem begins or ends.
    pub(super) fn subscribe(&self) -> watch::Receiver<State> {
        self.0.subscribe()
    }

    pub(super) fn reported(&self, now: Instant) -> Reported {
        let state = self.0.borrow();
        let lasting = state.entries.iter().filter(|(_, entry)| entry.report_at <= now);
        Reported {
            details: lasting
                .map(|(problem, entry)| (*problem, entry.detail.clone()))
                .collect(),
            pod_network_error: state.pod_network_error.clone(),
        }
    }

    /// Returns the first time after `now` at which another problem will have lasted long enough.
    pub(super) fn next_report(&self, now: Instant) -> Option<Instant> {
        let state = self.0.borrow();
        state
            .entries
            .values()
            .map(|entry| entry.report_at)
            .filter(|at| *at > now)
            .min()
    }

    /// Adds one series for each possible problem.
    pub(crate) fn collect(&self, node: &str, scrape: &mut Scrape) {
        let reported = self.reported(Instant::now());
        let gauge = scrape.gauge("trierarch_node_problem", "Whether the node reports this problem.");
        for problem in Problem::ALL {
            let labels = [
                ("node", node),
                ("condition", problem.condition()),
                ("reason", problem.reason()),
            ];
            gauge.series(&labels, reported.details.contains_key(problem));
        }
    }
}

/// Joins the first names and counts the others. Returns `None` if there are none.
pub(crate) fn list(names: impl IntoIterator<Item = String>) -> Option<String> {
    let names = std::collections::BTreeSet::from_iter(names);
    let first = Vec::from_iter(names.iter().take(LISTED_MAX).map(String::as_str)).join(", ");
    match names.len() {
        0 => None,
        1..=LISTED_MAX => Some(first),
        all => Some(format!("{first} and {} more", all - LISTED_MAX)),
    }
}

pub(crate) fn with_sources(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    Vec::from_iter(chain.map(ToString::to_string)).join(": ")
}

fn one_line(text: &str) -> String {
    format!("{text:.DETAIL_CHARS_MAX$}").replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_reported_only_while_it_lasts() {
        let problems = Problems::default();
        let mut changes = problems.subscribe();
        problems.set(Problem::RoutesFailed, Some("first".to_owned()));
        let now = Instant::now();
        let due = problems.next_report(now).unwrap();
        assert!(changes.has_changed().unwrap() && problems.reported(now).details.is_empty());

        changes.mark_unchanged();
        problems.set(Problem::RoutesFailed, Some("second\nline".to_owned()));
        assert!(!changes.has_changed().unwrap());
        assert_eq!(problems.reported(due).details[&Problem::RoutesFailed], "second line");
        assert_eq!(problems.next_report(due), None);

        problems.set(Problem::RoutesFailed, None);
        assert!(changes.has_changed().unwrap());
        assert_eq!(problems.reported(due), Reported::default());
    }

    #[test]
    fn a_long_list_is_cut() {
        let list_of = |count: u8| list((0..count).map(|number| number.to_string()));
        assert_eq!(list_of(0), None);
        assert_eq!(list_of(7).unwrap(), "0, 1, 2, 3, 4 and 2 more");
    }
}
