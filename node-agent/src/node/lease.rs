//! Renews the node's Lease on a dedicated thread, so that a busy agent or host is not mistaken for a lost node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tokio::time::Instant;
use trierarch_api::{departure, failover, ping, scale_to_zero};
use trierarch_client::{Client, Error};
use trierarch_supervision::{self as supervision, Component, Reporter, StartError};

use crate::clock;
use crate::config::AgentConfig;
pub use crate::deprecated::node_lease::*;
use crate::fence::{self, Fence};
use crate::node::pings::Pings;

/// The timeout of one renewal. After this time a new attempt is better than waiting.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the minimum time from a renewal to a report of the applied revision. Every node reports every change, so
/// without a limit the writes would grow with the square of the cluster. Returns `None` if the reports would come too
/// late to shorten any pod's wait.
fn report_interval(nodes: usize) -> Option<Duration> {
    const UNLIMITED_NODES: usize = 10;
    let interval = Duration::from_millis(5 * nodes.saturating_sub(UNLIMITED_NODES) as u64);
    (interval < departure::HOLD_MAX / 2).then_some(interval)
}

#[derive(Clone)]
pub(crate) struct Input {
    client: Client,
    name: String,
    heartbeat: Duration,
    fence: Fence,
    pings: Pings,
    applied: watch::Receiver<Option<u64>>,
}

impl Input {
    /// The Lease also reports `applied`, the EndpointSlice revision that the node's Service rules reflect.
    pub(crate) fn new(config: &AgentConfig, applied: watch::Receiver<Option<u64>>, pings: Pings) -> Self {
        Self {
            client: config.client.clone(),
            name: config.node_name.clone(),
            heartbeat: config.heartbeat,
            fence: Fence::of(&config.data_dir),
            pings,
            applied,
        }
    }
}

/// Renews the Lease. While a leader pings the node, it does so less often, prompted by the leader's requests.
///
/// It raises the priority of its thread, so it must have that thread to itself.
pub(crate) struct Lease {
    client: Client,
    name: String,
    heartbeat_min: Duration,
    fence: Fence,
    pings: Pings,
    applied: watch::Receiver<Option<u64>>,
    leaders: watch::Receiver<usize>,
    pinging_leaders: usize,
    /// The response to the last renewal.
    cached: Option<Value>,
    has_failed: bool,
    attempted_at: Instant,
    /// The wall-clock time of `attempted_at`.
    last_renewal: Timestamp,
    /// The next renewal if no leader pings the node, or the last renewal has failed.
    next_tick: Instant,
    /// When a new applied revision may be reported.
    report_due: Option<Instant>,
    /// When the permit of guarded pods must be extended.
    guarded_due: Option<Instant>,
}

pub(crate) enum Message {
    /// The earliest of the deadlines has come.
    Due,
    /// A guarded pod, a peer or another component needs a renewal now.
    Requested,
    /// A leader has begun or ceased to ping the node, or has requested a renewal.
    LeadersChanged,
    /// The Service rules reflect a newer revision. A terminating pod waits for this report.
    RulesApplied,
}

impl Component for Lease {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        crate::threads::raise_priority();
        let lease = Self {
            client: input.client.with_own_connections(RENEWAL_TIMEOUT)?,
            name: input.name,
            heartbeat_min: input.heartbeat,
            fence: input.fence,
            leaders: input.pings.leaders.subscribe(),
            pings: input.pings,
            applied: input.applied,
            pinging_leaders: 0,
            cached: None,
            has_failed: false,
            attempted_at: Instant::now(),
            last_renewal: clock::now(),
            next_tick: Instant::now(),
            report_due: None,
            guarded_due: None,
        };

        actor.notify(Message::Due);
        actor.on_change(lease.leaders.clone(), || Message::LeadersChanged);
        actor.on_change(lease.applied.clone(), || Message::RulesApplied);
        lease.wait_for_request(actor);
        Ok(lease)
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        let must_renew = match message {
            Message::Due | Message::Requested => true,
            Message::LeadersChanged => self.follow_leaders(),
            Message::RulesApplied => self.plan_report(),
        };
        if must_renew {
            self.attempt(actor).await;
        }
        if matches!(message, Message::Requested) {
            self.wait_for_request(actor);
        }

        let tick = (self.pinging_leaders == 0 || self.has_failed).then_some(self.next_tick);
        match [tick, self.report_due, self.guarded_due].into_iter().flatten().min() {
            Some(deadline) => actor.at(deadline, Message::Due),
            None => actor.cancel_timer(&Message::Due),
        }
    }
}

impl Lease {
    fn wait_for_request(&self, actor: &supervision::Context<Message>) {
        let requested = Arc::clone(&self.pings.renewal_requested);
        actor.wait_for(async move {
            requested.notified().await;
            Message::Requested
        });
    }

    fn cluster_size(&self) -> usize {
        self.pings.cluster_size.load(Ordering::Relaxed)
    }

    fn heartbeat(&self) -> Duration {
        self.heartbeat_min.max(ping::fallback_interval(self.cluster_size()))
    }

    /// Reacts to the pings, unless the last renewal has done so. Returns whether to renew now.
    fn follow_leaders(&mut self) -> bool {
        if !self.leaders.borrow().has_changed() {
            return false;
        }

        let leaders = *self.leaders.borrow_and_update();
        let is_renew_request = leaders > 0 && leaders == self.pinging_leaders;
        if is_renew_request {
            return self.has_failed || is_due(self.last_renewal, clock::now());
        }
        if self.heartbeat() == self.heartbeat_min {
            return true;
        }

        // All nodes lose and regain their pings together. In a large cluster they take turns.
        self.pinging_leaders = leaders;
        let turn = Instant::now() + self.heartbeat().mul_f64(rand::random());
        // After an outage, the leader waits only briefly, so a retry must not be postponed.
        self.next_tick = if self.has_failed {
            self.next_tick.min(turn)
        } else {
            turn
        };
        false
    }

    /// Sets the time at which a new applied revision is reported. Returns whether that time has come.
    fn plan_report(&mut self) -> bool {
        if self.applied.borrow_and_update().has_changed() {
            self.report_due = report_interval(self.cluster_size()).map(|interval| self.attempted_at + interval);
        }
        self.report_due.is_some_and(|due| due <= Instant::now())
    }

    /// Renews the Lease once, and with it the permit of guarded pods.
    async fn attempt(&mut self, reporter: &Reporter) {
        self.attempted_at = Instant::now();
        self.last_renewal = clock::now();
        self.next_tick = self.attempted_at + self.heartbeat();
        self.report_due = None;
        self.pinging_leaders = *self.leaders.borrow_and_update();

        let began = fence::uptime();
        let peers = self.pings.permit.begin_renewal(&self.fence);
        let is_guarded = !matches!(peers, Ok(None));
        self.guarded_due = is_guarded.then(|| Instant::now() + failover::RENEW_EVERY);
        let interval = match self.pinging_leaders {
            0 => self.heartbeat(),
            _ if is_guarded => failover::RENEW_EVERY,
            _ => ping::QUIET_RENEWAL,
        };

        let annotations = self.annotations(&peers);
        let cached = self.cached.take();
        let renewed = self.renew(cached, &annotations, interval).await;
        if let Err(error) = &renewed {
            reporter.note_error(error);
        } else {
            let extended =
                peers.and_then(|peers| peers.map_or(Ok(()), |_| self.pings.permit.renewed(&self.fence, began)));
            reporter.record(&extended);
            match extended {
                Ok(()) => drop(self.pings.renewed.send_replace(began)),
                Err(error) => tracing::error!(node = self.name, %error, "Could not extend the permit of guarded pods"),
            }
        }
        self.record_response(renewed);
    }

    fn annotations(&mut self, peers: &std::io::Result<Option<String>>) -> Map<String, Value> {
        let mut annotations = Map::new();
        if let Some(revision) = *self.applied.borrow_and_update() {
            annotations.insert(departure::APPLIED.to_owned(), revision.to_string().into());
        }
        if let Ok(peers) = peers {
            annotations.insert(failover::PEERS.to_owned(), json!(peers));
        }

        let service_use = json!(*self.pings.service_use.borrow()).to_string();
        annotations.insert(scale_to_zero::REPORT.to_owned(), service_use.into());
        annotations
    }

    fn record_response(&mut self, renewed: Result<Value, Error>) {
        // A single failure may only mean that one master has just stopped. The earlier ones may precede a restart.
        let failed_before = self.has_failed || self.pings.is_cut_off.load(Ordering::Relaxed);
        self.has_failed = renewed.is_err();
        self.pings
            .is_cut_off
            .store(self.has_failed && failed_before, Ordering::Relaxed);
        self.pings.record_response(renewed.as_ref().err());

        match renewed {
            Ok(lease) => self.cached = Some(lease),
            // The Node was deleted together with its Lease. The status writer registers it again.
            Err(error) if error.is_not_found() => tracing::debug!(%error, "Could not renew the node's lease"),
            Err(error) => tracing::warn!(
                node = self.name,
                %error,
                "Could not renew the node's lease; pods keep running, and the agent keeps trying all masters"
            ),
        }
    }

    /// Renews the Lease, starting from the `cached` copy or else from the stored object. Creates the Lease if it does
    /// not exist.
    async fn renew(
        &self,
        cached: Option<Value>,
        annotations: &Map<String, Value>,
        interval: Duration,
    ) -> Result<Value, Error> {
        const COLLECTION: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
        let path = format!("{COLLECTION}/{}", self.name);
        let renew_time = format!("{:.6}", clock::now());
        let seconds = interval.as_secs().max(1).saturating_mul(4);
        if let Some(mut lease) = cached {
            lease["spec"]["leaseDurationSeconds"] = json!(seconds);
            annotate(&mut lease, annotations);
            lease["spec"]["renewTime"] = json!(renew_time);
            return self.client.replace(&path, &lease).await;
        }
        let spec = json!({"holderIdentity": self.name, "leaseDurationSeconds": seconds, "renewTime": renew_time});
        match self.client.get::<Value>(&path).await {
            Ok(mut lease) => {
                annotate(&mut lease, annotations);
                for (field, value) in spec.as_object().into_iter().flatten() {
                    lease["spec"][field] = value.clone();
                }
                self.client.replace(&path, &lease).await
            }
            Err(error) if error.is_not_found() => {
                // Use the uid of the current Node: a Lease owned by a deleted Node would be garbage-collected again and
                // again.
                let node: Value = self.client.get(&format!("/api/v1/nodes/{}", self.name)).await?;
                let owner =
                    json!({"apiVersion": "v1", "kind": "Node", "name": self.name, "uid": node["metadata"]["uid"]});
                let mut lease = json!({
                    "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                    "metadata": {"name": self.name, "namespace": "kube-node-lease", "ownerReferences": [owner]},
                    "spec": spec,
                });
                annotate(&mut lease, annotations);
                self.client.create(COLLECTION, &lease).await
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns whether a node without guarded pods must renew. The intervals are aligned to the wall clock, so that all
/// nodes renew in the same round and the masters are idle in between.
fn is_due(last: Timestamp, now: Timestamp) -> bool {
    let [last, now] = [last, now].map(|time| time.as_second().div_euclid(ping::QUIET_RENEWAL.as_secs().cast_signed()));
    last != now
}

/// Sets annotations of the Lease, and removes those whose value is null.
fn annotate(lease: &mut Value, annotations: &Map<String, Value>) {
    trierarch_api::merge::json::merge(lease, &json!({"metadata": {"annotations": annotations}}));
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::sync::mpsc;

    use trierarch_supervision::{Child, Components};

    use super::*;

    /// Runs a fake master that has a Node but no Lease, and sends each renewal to `renewals`.
    fn master(listener: TcpListener, renewals: mpsc::Sender<Value>) {
        for stream in listener.incoming().flatten() {
            let renewals = renewals.clone();
            std::thread::spawn(move || while handle_request(&stream, &renewals).is_some() {});
        }
    }

    fn handle_request(mut stream: &TcpStream, renewals: &mpsc::Sender<Value>) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let (mut first, mut length) = (String::new(), 0);
        reader.read_line(&mut first).ok().filter(|read| *read > 0)?;
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).ok()?;
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().ok()?;
            }
            if line.trim().is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).ok()?;
        let mut status = "200 OK";
        if first.starts_with("GET /api/v1/nodes/n1 ") {
            body = json!({"metadata": {"name": "n1", "uid": "u"}}).to_string().into_bytes();
        } else if first.starts_with("GET") {
            status = "404 Not Found";
            body = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404})
                .to_string()
                .into_bytes();
        } else {
            renewals.send(serde_json::from_slice(&body).ok()?).ok()?;
        }
        write!(
            stream,
            "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
            body.len()
        )
        .ok()?;
        stream.write_all(&body).ok()
    }

    #[tokio::test]
    async fn the_lease_is_renewed_while_the_agent_is_blocked() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let server = format!("http://{}", listener.local_addr().expect("bound"));
        let (sender, renewals) = mpsc::channel();
        std::thread::spawn(move || master(listener, sender));
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let client = Client::new(trierarch_client::Config {
            servers: vec![server],
            tls: Arc::new(tls),
            token: None,
            user_agent: "test".to_owned(),
            timeout: Duration::from_secs(10),
        });
        let serving = Arc::new(crate::node::bootstrap::ServingIdentity::default());
        let mut config = AgentConfig::new(
            "n1",
            Ipv4Addr::LOCALHOST,
            client.expect("a client"),
            serving,
            Vec::new(),
        );
        config.heartbeat = Duration::from_millis(20);
        let (applied, applied_receiver) = watch::channel(None);
        let input = Input::new(&config, applied_receiver, Pings::default());
        let components = Components::default();
        let lease = components.start_thread("node-lease", move || vec![Child::new::<Lease>("lease", input.clone())]);
        // This blocks the thread on which the agent's tasks would run.
        for _ in 0..5 {
            let renewal = renewals
                .recv_timeout(Duration::from_secs(20))
                .expect("renewed while this thread is blocked");
            assert_eq!(renewal["spec"]["holderIdentity"], "n1");
            assert_eq!(renewal["metadata"]["ownerReferences"][0]["uid"], "u");
        }
        assert!(components.crash("lease"));
        applied.send_replace(Some(7));
        let reported = renewals
            .iter()
            .find(|renewal| renewal["metadata"]["annotations"][departure::APPLIED] == "7");
        assert!(reported.is_some(), "the Lease reports the applied revision");
        drop(lease);
        // Renewals that were in flight may still arrive.
        let after = (0..100)
            .take_while(|_| renewals.recv_timeout(Duration::from_millis(500)).is_ok())
            .count();
        assert!(after < 100, "the Lease is still renewed after the handle was dropped");
    }

    #[test]
    fn reports_of_all_nodes_together_are_limited() {
        assert_eq!(
            [3, 210, 1000].map(report_interval),
            [Some(Duration::ZERO), Some(Duration::from_secs(1)), None]
        );
    }

    #[test]
    fn idle_nodes_renew_in_the_same_round_regardless_of_start_time() {
        let due = |last, now| {
            is_due(
                Timestamp::from_second(last).unwrap(),
                Timestamp::from_second(now).unwrap(),
            )
        };
        assert_eq!(
            [due(31, 54), due(50, 54), due(31, 64), due(50, 64)],
            [false, false, true, true]
        );
        assert!(due(3600, 64), "a clock that was set back");
    }
}
