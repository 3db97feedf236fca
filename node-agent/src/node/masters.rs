//! Discovers all masters from the endpoints of the Service `kubernetes`. The list is also saved to disk, because the
//! master through which the agent joined may be gone at the agent's next start.
//!
//! The nodes are assigned to the masters in the order of their pod ranges. The nodes of a failed master go to the
//! others, and come back when it does.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use sha2::{Digest as _, Sha256};
use trierarch_client::Reflector;
use trierarch_primitives::{backoff, ip};
use trierarch_supervision::{self as supervision, Component, Job, StartError};

use crate::context::NodeContext;
use crate::node::bootstrap;
use crate::task;

/// The file with one base URL per line, in the directory of the node's certificates.
const FILE: &str = "masters";
/// A node waits a random one to five times this long before it moves to its preferred master. The delay doubles with
/// each further attempt, because that master may be unreachable from this node, or keep failing.
const MOVE_DELAY_MIN: Duration = Duration::from_secs(4);
const MOVE_DELAY_MAX: Duration = Duration::from_secs(256);

/// Returns the masters that an earlier run of the agent saved.
pub(crate) fn load_saved(pki_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(pki_dir.join(FILE)).unwrap_or_default();
    text.lines()
        .filter(|line| line.starts_with("https://"))
        .map(str::to_owned)
        .collect()
}

/// Updates the client's server list when the masters change, and saves new addresses. Moves the client to the node's
/// preferred master, and again whenever it has had to leave.
pub(crate) struct MasterAddresses {
    context: Arc<NodeContext>,
    live: Vec<String>,
    saved: Vec<String>,
    /// It is `None` until the node has a pod range.
    preference: Option<Preference>,
    /// The preferred master, while it is live.
    target: Option<String>,
    move_delay: Duration,
    /// The move in progress, or the wait for the client to leave its master.
    pending: Option<Job>,
}

pub(crate) enum Message {
    /// The endpoints of the Service `kubernetes` may have changed.
    SlicesChanged,
    /// The node has the pod range with this number.
    Numbered(usize),
    /// The client has left a suitable master, after using it for this long.
    Left(Duration),
    /// The delay before a move has passed.
    MoveDue,
    /// A move has succeeded or failed.
    MoveEnded,
}

impl Component for MasterAddresses {
    type Input = Arc<NodeContext>;
    type Message = Message;

    async fn start(context: Arc<NodeContext>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(context.slices.changes(), || Message::SlicesChanged);
        actor.notify(Message::SlicesChanged);

        let nodes = context.nodes.clone();
        let name = context.config.node_name.clone();
        actor.wait_for(async move { Message::Numbered(ordinal(&nodes, &name).await) });

        Ok(Self {
            saved: load_saved(&context.config.data_dir.join("pki")),
            context,
            live: Vec::new(),
            preference: None,
            target: None,
            move_delay: MOVE_DELAY_MIN,
            pending: None,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::SlicesChanged => {
                self.learn(actor);
                self.save(actor).await;
            }
            Message::Numbered(ordinal) => {
                self.preference = Some(Preference::new(ordinal));
                self.choose_target(actor);
            }
            Message::Left(used_for) => {
                if used_for > MOVE_DELAY_MAX {
                    self.move_delay = MOVE_DELAY_MIN;
                }
                self.plan_move(actor);
            }
            Message::MoveDue => self.start_move(actor),
            Message::MoveEnded => self.stay_or_plan_move(actor),
        }
    }
}

impl MasterAddresses {
    fn learn(&mut self, actor: &supervision::Context<Message>) {
        let slice = self.context.slices.get("default", "kubernetes");
        let listed = slice.map(|slice| addresses(&slice)).unwrap_or_default();
        if listed != self.live {
            self.context
                .client()
                .learn_servers(&rank(listed.clone(), &self.context.config.node_name));
            self.live = listed;
            self.choose_target(actor);
        }
    }

    async fn save(&mut self, actor: &supervision::Context<Message>) {
        if self.live.iter().all(|master| self.saved.contains(master)) {
            return actor.succeeded();
        }

        let known = self.context.client().servers();
        let text = known.join("\n") + "\n";
        let path = self.context.config.data_dir.join("pki").join(FILE);
        match task::spawn_blocking(move || bootstrap::write(&path, &text)).await {
            Ok(Ok(())) => {
                self.saved = known;
                actor.succeeded();
            }
            Ok(Err(error)) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "Could not save the addresses of the masters"
                );
                actor.note_error(&error);
            }
            Err(panic) => actor.exit(&panic),
        }
    }

    fn choose_target(&mut self, actor: &supervision::Context<Message>) {
        actor.cancel_timer(&Message::MoveDue);
        if let Some(job) = self.pending.take() {
            job.cancel();
        }

        self.target = self
            .preference
            .as_mut()
            .and_then(|preference| preference.update(&self.live));
        self.move_delay = MOVE_DELAY_MIN;
        self.stay_or_plan_move(actor);
    }

    fn stay_or_plan_move(&mut self, actor: &supervision::Context<Message>) {
        let Some(master) = &self.target else { return };
        let client = self.context.client().clone();
        let current = client.current_server();

        // A master on the same machine is the best choice for as long as it works.
        if current == *master || current.starts_with("https://127.") || current.starts_with("https://[::1]") {
            self.pending = Some(actor.wait_for(async move {
                let since = tokio::time::Instant::now();
                client.left_server(&current).await;
                Message::Left(since.elapsed())
            }));
        } else {
            self.plan_move(actor);
        }
    }

    fn plan_move(&mut self, actor: &supervision::Context<Message>) {
        actor.after(self.move_delay.mul_f64(rand::random_range(1.0..5.0)), Message::MoveDue);
        self.move_delay = backoff::doubled(self.move_delay, MOVE_DELAY_MAX);
    }

    fn start_move(&mut self, actor: &supervision::Context<Message>) {
        let Some(master) = self.target.clone() else { return };
        let client = self.context.client().clone();

        self.pending = Some(actor.start(async move {
            if client.current_server() != master && client.move_to(&master).await {
                tracing::info!(master, "Moved to this node's preferred master");
            }
            Message::MoveEnded
        }));
    }
}

/// Waits for the node's pod range, and returns its number. The ranges are allocated consecutively.
async fn ordinal(nodes: &Reflector<Node>, name: &str) -> usize {
    let mut changes = nodes.changes();
    loop {
        let node = nodes.get("", name);
        let range = node.and_then(|node| super::addresses::pod_cidrs(&node).next());
        if let Some(range) = range {
            let number = ip::number(range.address()).unbounded_shr((range.family().bits() - range.prefix()).into());
            return usize::try_from(number % (1 << 32)).unwrap_or_default();
        }
        // The sender lives as long as `nodes`.
        drop(changes.changed().await);
    }
}

/// The master that a node should use.
struct Preference {
    ordinal: usize,
    live: Vec<String>,
    master: Option<String>,
}

impl Preference {
    fn new(ordinal: usize) -> Self {
        Self {
            ordinal,
            live: Vec::new(),
            master: None,
        }
    }

    /// Returns the preferred master among `live`, which has the same order on all nodes. The nodes are assigned again
    /// only when a master arrives, so that a failure moves no nodes of the other masters.
    fn update(&mut self, live: &[String]) -> Option<String> {
        // With a single master there is nothing to spread, and the configured address may be the only reachable one.
        if live.len() > 1 && live.iter().any(|master| !self.live.contains(master)) {
            self.master = Some(live[self.ordinal % live.len()].clone());
        }
        self.live = live.to_vec();
        self.master.clone().filter(|master| live.contains(master))
    }
}

/// Sorts the masters in an order that differs from node to node, so that the nodes of a failed master spread too.
fn rank(mut masters: Vec<String>, node: &str) -> Vec<String> {
    masters.sort_by_cached_key(|master| Sha256::digest(format!("{node} {master}")));
    masters
}

pub(crate) fn addresses(slice: &EndpointSlice) -> Vec<String> {
    let Some(port) = slice
        .ports
        .iter()
        .flatten()
        .find_map(|port| u16::try_from(port.port?).ok())
    else {
        return Vec::new();
    };
    let addresses = slice
        .endpoints
        .iter()
        .flatten()
        .filter_map(|endpoint| endpoint.addresses.first()?.parse().ok());
    addresses
        .map(|address| format!("https://{}", SocketAddr::new(address, port)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_spread_evenly_and_only_those_of_a_lost_master_move() {
        let mut nodes: Vec<Preference> = (0..6).map(Preference::new).collect();
        let mut preferred = |live: &str| {
            let live: Vec<String> = live.chars().map(String::from).collect();
            let choice = |node: &mut Preference| node.update(&live).unwrap_or_else(|| "-".to_owned());
            nodes.iter_mut().map(choice).collect::<String>()
        };
        assert_eq!(
            ["a", "ab", "abc", "ac", "abc"].map(&mut preferred),
            ["------", "ababab", "abcabc", "a-ca-c", "abcabc"]
        );
    }

    #[test]
    fn the_nodes_of_a_lost_master_go_to_different_masters() {
        let masters = vec!["https://10.0.0.1:6443".to_owned(), "https://10.0.0.2:6443".to_owned()];
        let to_first = (0..1000).filter(|node| rank(masters.clone(), &format!("n{node}")) == masters);
        assert!((450..550).contains(&to_first.count()));
    }

    #[test]
    fn only_ip_addresses_are_accepted_as_masters() {
        let endpoints = ["10.0.0.1", "fd00::1", "elsewhere.test/path"].map(|address| json!({"addresses": [address]}));
        let slice =
            serde_json::from_value(json!({"addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": 7443}]}))
                .unwrap();
        assert_eq!(addresses(&slice), ["https://10.0.0.1:7443", "https://[fd00::1]:7443"]);
    }
}
