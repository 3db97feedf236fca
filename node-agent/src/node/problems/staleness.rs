//! Reports the caches that stay out of date although a master is reachable, and the objects that they had to skip.
//!
//! An outage of the masters makes every cache stale, but is no problem of the node. The agent therefore probes the
//! masters while a cache is stale, and counts only the time during which they respond.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use trierarch_api::node_problems::object_name;
use trierarch_client::{Client, Request};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::{Problem, Problems, list};
use crate::context::NodeContext;

const PROBE_INTERVAL: Duration = Duration::from_secs(4);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of consecutive successful probes that a cache must stay stale for. Counting them, and not the time, also
/// leaves out the time during which the agent was paused.
const PROBES_NEEDED: usize = 4;
/// The collections without which the node starts no pod, or forwards traffic by outdated rules.
const ESSENTIAL: [&str; 6] = [
    "pods",
    "nodes",
    "services",
    "endpointslices",
    "networkpolicies",
    "namespaces",
];

/// What the probes have shown.
#[derive(Default)]
struct Contact {
    /// The times of the latest consecutive successes.
    successes: VecDeque<Instant>,
    /// A cache that has been stale since this time or longer has had enough opportunity to catch up.
    overdue_since: Option<Instant>,
}

impl Contact {
    fn probed(&mut self, has_succeeded: bool, now: Instant) {
        if !has_succeeded {
            return self.successes.clear();
        }
        self.successes.push_back(now);
        if self.successes.len() == PROBES_NEEDED {
            self.overdue_since = self.successes.pop_front();
        }
    }

    fn is_overdue(&self, stale_since: Instant) -> bool {
        self.overdue_since.is_some_and(|limit| stale_since <= limit)
    }
}

#[derive(Clone)]
pub(crate) struct Input {
    client: Client,
    node: String,
    problems: Problems,
    probe_interval: Duration,
}

impl Input {
    pub(crate) fn new(context: &NodeContext) -> Self {
        Self {
            client: context.client().clone(),
            node: context.config.node_name.clone(),
            problems: context.problems.clone(),
            probe_interval: PROBE_INTERVAL,
        }
    }
}

/// Keeps the problems of the client's reflectors in the registry.
pub(crate) struct Staleness {
    input: Input,
    contact: Contact,
    is_probe_planned: bool,
}

pub(crate) enum Message {
    /// A cache has become stale, has caught up or has skipped an object.
    ReportChanged,
    /// The masters must be probed, because a cache is still stale.
    ProbeDue,
}

impl Component for Staleness {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(input.client.freshness().subscribe(), || Message::ReportChanged);
        actor.notify(Message::ReportChanged);

        // A restart of this component must not make a node with a stale view ready.
        let began_at = |problem| input.problems.began_at(problem);
        let contact = Contact {
            overdue_since: began_at(Problem::StaleView).max(began_at(Problem::WatchFailed)),
            ..Contact::default()
        };
        Ok(Self {
            input,
            contact,
            is_probe_planned: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        let Input {
            client,
            node,
            problems,
            probe_interval,
        } = &self.input;
        if matches!(message, Message::ProbeDue) {
            self.contact
                .probed(reaches_a_master(client, node).await, Instant::now());
            self.is_probe_planned = false;
        }

        let report = client.freshness().subscribe().borrow().clone();
        let overdue = report.stale.iter().filter(|stale| self.contact.is_overdue(stale.since));
        let overdue = Vec::from_iter(overdue.map(|stale| (stale.path.as_str(), stale.error.as_str())));
        for problem in [Problem::StaleView, Problem::WatchFailed] {
            problems.set(problem, describe(problem, &overdue));
        }

        // The decoder's errors are left to the log, because they may quote the data of a Secret.
        let skipped = report.undecodable.iter();
        let skipped = skipped.map(|object| object_name(plural(&object.path), &object.namespace, &object.name));
        problems.set(Problem::ObjectsSkipped, list(skipped));

        if report.stale.is_empty() {
            self.contact = Contact::default();
            actor.cancel_timer(&Message::ProbeDue);
        } else if !self.is_probe_planned {
            actor.after(*probe_interval, Message::ProbeDue);
        }
        self.is_probe_planned = !report.stale.is_empty();
        actor.succeeded();
    }
}

/// Sends a read that only a master with a quorum can serve.
async fn reaches_a_master(client: &Client, node: &str) -> bool {
    let request = Request {
        timeout: Some(PROBE_TIMEOUT),
        ..Request::get(format!("/api/v1/nodes/{node}"))
    };
    client
        .request(request)
        .await
        .err()
        .is_none_or(|error| error.is_not_found())
}

/// Returns the details of `StaleView` or `WatchFailed`, given the path and the error of each overdue collection.
fn describe(problem: Problem, overdue: &[(&str, &str)]) -> Option<String> {
    let is_own = |(path, _): &&(&str, &str)| ESSENTIAL.contains(&plural(path)) == (problem == Problem::StaleView);
    let (_, error) = overdue.iter().find(is_own)?;
    let plurals = list(overdue.iter().filter(is_own).map(|(path, _)| plural(path).to_owned()))?;
    Some(format!("the watch of {plurals} fails: {error}"))
}

fn plural(path: &str) -> &str {
    let path = path.split_once('?').map_or(path, |(path, _query)| path);
    path.rsplit_once('/').map_or(path, |(_, plural)| plural)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trierarch_client::Reflector;
    use trierarch_supervision::{Child, Components};

    use super::*;

    /// Returns whether a cache that became stale before the probes is overdue after them.
    fn is_overdue_after(probes: &str) -> bool {
        let (start, mut contact) = (Instant::now(), Contact::default());
        for (outcome, number) in probes.chars().zip(1..) {
            contact.probed(outcome == '+', start + PROBE_INTERVAL * number);
        }
        assert!(!contact.is_overdue(start + PROBE_INTERVAL * 100), "a later failure");
        contact.is_overdue(start)
    }

    #[test]
    fn only_the_time_with_a_master_counts() {
        assert!(is_overdue_after("++++"));
        assert!(
            !is_overdue_after("--------------------+++"),
            "the masters have just returned"
        );
        assert!(!is_overdue_after("+++-+++-+++"));
        assert!(is_overdue_after("++++-"), "a lost probe does not make the node ready");
    }

    #[test]
    fn the_watch_of_a_tenants_object_is_not_essential() {
        let secret = (
            "/api/v1/namespaces/pods/secrets?fieldSelector=metadata.name%3Dx/pods",
            "denied",
        );
        let pods = ("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1", "refused");
        assert_eq!(describe(Problem::StaleView, &[secret]), None);
        let both =
            [Problem::StaleView, Problem::WatchFailed].map(|problem| describe(problem, &[secret, pods]).unwrap());
        assert_eq!(
            both,
            ["the watch of pods fails: refused", "the watch of secrets fails: denied"]
        );
    }

    #[actix::test]
    async fn a_list_that_fails_while_the_master_responds_is_a_stale_view() {
        let client = crate::kubelet::tests::fake_api(async |_| json!("not a list")).await;
        let problems = Problems::default();
        let input = Input {
            client: client.clone(),
            node: "n1".to_owned(),
            problems: problems.clone(),
            probe_interval: Duration::from_millis(5),
        };
        let _tree = Components::default().start(vec![Child::new::<Staleness>("staleness", input)]);
        let is_stale = async |expected: bool| {
            let mut states = problems.subscribe();
            let reached = states.wait_for(|state| state.entries.contains_key(&Problem::StaleView) == expected);
            tokio::time::timeout(Duration::from_secs(60), reached)
                .await
                .unwrap()
                .unwrap();
        };
        let pods = Reflector::<Value>::start(client, "/api/v1/pods");
        is_stale(true).await;
        drop(pods);
        is_stale(false).await;
    }
}
