use parking_lot::Mutex;
use serde_json::json;

use super::*;

/// How the fake master responds to lists of pods.
#[derive(Clone, Copy, PartialEq)]
enum Master {
    Current,
    Away,
    /// Refuses namespaces and label selectors, as release 0.3 does.
    Previous,
}

struct World {
    watches: PeerWatches,
    master: watch::Sender<Master>,
    /// The lists of pods that were requested.
    requests: Arc<Mutex<Vec<String>>>,
    policies: Arc<Reflected<Value>>,
    now: Instant,
}

fn respond(master: Master, path: &str) -> Value {
    let refusal = |code: u16, reason: &str, message: &str| json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": message});
    let selector = path.split_once("labelSelector=").map(|(_, selector)| selector);
    if master == Master::Previous && path.contains("/namespaces/") {
        return refusal(403, "Forbidden", "pods is forbidden: User cannot list resource");
    } else if master == Master::Previous && selector.is_some() {
        let message = "label selectors are not supported when an agent lists or watches nodes or outlines";
        return refusal(400, "BadRequest", message);
    }
    let names = ["api", "db", "other"].into_iter();
    let pods = names
        .filter(|name| selector.is_none_or(|selector| selector == format!("app%3D{name}")))
        .map(|name| json!({"metadata": {"namespace": "a", "name": name, "labels": {"app": name}}}));
    json!({"metadata": {"resourceVersion": "1"}, "items": Vec::from_iter(pods)})
}

impl World {
    async fn new(master: Master) -> Self {
        let (master, state) = watch::channel(master);
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let seen = Arc::clone(&requests);
        let client = crate::kubelet::tests::fake_api(move |request| {
            let (path, mut state, seen) = (request.uri().to_string(), state.clone(), Arc::clone(&seen));
            async move {
                if path.contains("resourceVersion=") {
                    return std::future::pending().await;
                } else if !path.contains("/pods") {
                    return json!({"metadata": {"resourceVersion": "1"}, "items": []});
                }
                seen.lock().push(path.clone());
                let master = state.wait_for(|master| *master != Master::Away).await;
                respond(master.map_or(Master::Away, |master| *master), &path)
            }
        });
        Self {
            watches: PeerWatches::new(client.await),
            master,
            requests,
            policies: Arc::default(),
            now: Instant::now(),
        }
    }

    fn allow(&mut self, peers: &[Value]) {
        let policy = json!({"spec": {"policyTypes": ["Ingress"], "ingress": [{"from": peers}]}});
        self.policies = Arc::new([(("a".to_owned(), "p".to_owned()), Arc::new(policy))].into());
    }

    async fn update(&mut self) -> Peers {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"namespace": "a", "name": "web"}})).unwrap();
        let local_pods = Arc::new([(("a".to_owned(), "web".to_owned()), Arc::new(pod))].into());
        self.watches.update(&self.policies, &local_pods, self.now).await
    }

    /// Updates the watches as the agent does, until pods may start and exactly these pods are known. Fails if rules may
    /// be loaded without the pod `kept` before that.
    async fn settle(&mut self, expected: &str, kept: &str) {
        let settled = async {
            loop {
                let mut peers = self.update().await;
                assert!(!peers.may_load_rules || names(&peers).contains(kept));
                if peers.may_start_pods && names(&peers) == expected {
                    return;
                }
                // The test's clock does not advance, so no deadline is due.
                tokio::select! {
                    () = crate::changes::any(&mut peers.changes) => {}
                    () = self.watches.due(self.now + 2 * FALLBACK_TIME) => {}
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), settled).await.unwrap();
    }

    /// Advances the time, and returns the known pods and whether rules may be loaded and pods may start.
    async fn after(&mut self, delay: Duration) -> (String, bool, bool) {
        self.now += delay;
        let peers = self.update().await;
        (names(&peers), peers.may_load_rules, peers.may_start_pods)
    }
}

fn names(peers: &Peers) -> String {
    let keys = peers.pods.iter().flat_map(|pods| pods.keys());
    Vec::from_iter(BTreeSet::from_iter(keys.map(|(_, name)| name.as_str()))).join(" ")
}

fn app(name: &str) -> Value {
    json!({"podSelector": {"matchLabels": {"app": name}}})
}

#[tokio::test]
async fn only_the_peers_are_requested_and_only_while_they_are_needed() {
    let mut world = World::new(Master::Current).await;
    world.allow(&[app("db")]);
    world.settle("db", "db").await;
    world.allow(&[]);
    assert_eq!(world.after(Duration::ZERO).await, (String::new(), true, true));
    assert_eq!(
        *world.requests.lock(),
        ["/api/v1/namespaces/a/pods?outline=true&labelSelector=app%3Ddb"]
    );
}

#[tokio::test]
async fn known_peers_stay_and_missing_peers_are_denied_while_the_masters_are_away() {
    let mut world = World::new(Master::Current).await;
    world.allow(&[app("db")]);
    world.settle("db", "db").await;
    world.master.send_replace(Master::Away);
    world.allow(&[json!({"podSelector": {}})]);
    let db = || "db".to_owned();
    assert_eq!(world.after(Duration::ZERO).await, (db(), false, false));
    assert_eq!(world.after(RULES_DELAY_MAX).await, (db(), true, false));
    assert_eq!(world.after(START_DELAY_MAX).await, (db(), true, true));
    world.master.send_replace(Master::Current);
    world.settle("api db other", "db").await;

    // The wider watch serves until the narrower one has loaded.
    world.master.send_replace(Master::Away);
    world.allow(&[app("api")]);
    assert_eq!(
        world.after(Duration::ZERO).await,
        ("api db other".to_owned(), true, true)
    );
    world.master.send_replace(Master::Current);
    world.settle("api", "api").await;
}

#[tokio::test]
async fn a_restarted_agent_keeps_the_previous_rules_until_all_peers_have_loaded() {
    let mut world = World::new(Master::Away).await;
    world.allow(&[app("db")]);
    for delay in [Duration::ZERO, FALLBACK_TIME] {
        assert_eq!(world.after(delay).await, (String::new(), false, false));
    }
    world.master.send_replace(Master::Current);
    world.settle("db", "db").await;
}

#[tokio::test]
async fn all_pods_are_watched_until_the_masters_are_upgraded() {
    let mut everywhere = app("db");
    everywhere["namespaceSelector"] = json!({});
    for peer in [app("db"), everywhere] {
        let mut world = World::new(Master::Previous).await;
        world.allow(&[peer]);
        world.settle("api db other", "db").await;
        assert_eq!(Vec::from_iter(world.watches.pods.keys()), [&Scope::default()]);
        world.master.send_replace(Master::Current);
        world.now += FALLBACK_TIME;
        world.settle("db", "db").await;
    }
}
