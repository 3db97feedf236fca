//! Tests the kubelet's actors against a fake API server on loopback. No sandbox can be created, so the tests do not
//! need root.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};
use trierarch_client::reflector::Publisher;
use trierarch_client::{Client, Reflector};
use trierarch_runtime::{Runtime, RuntimeConfig};
use trierarch_supervision::{Child, Components, Tree};

use super::actor::Kubelet;
use super::context::Context;
use super::handover::Handover;
use super::messages::WorkerEvent;
use super::worker::PodWorker;
use crate::AgentConfig;
use crate::context::NodeContext;
use crate::events::Recorder;
use crate::images::collection::ImageCollection;
use crate::images::manager::ImageManager;
use crate::images::pull_token::PullToken;
use crate::pod::observed::{PodFailure, PodRecord};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The body of a status patch, and the channel for its response.
type StatusWrite = (Value, oneshot::Sender<Value>);

struct Node {
    context: Arc<Context>,
    pods: Reflector<Pod>,
    status_writes: mpsc::UnboundedReceiver<StatusWrite>,
    dir: tempfile::TempDir,
}

/// Returns empty lists and watches without events. The test responds to status patches itself.
async fn respond(
    request: http::Request<hyper::body::Incoming>,
    status_writes: mpsc::UnboundedSender<StatusWrite>,
) -> Value {
    let target = request.uri().to_string();
    let body = request
        .into_body()
        .collect()
        .await
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    if target.contains("watch=") {
        std::future::pending().await
    } else if target.ends_with("/status") {
        let (respond, response) = oneshot::channel();
        drop(status_writes.send((serde_json::from_slice(&body).unwrap(), respond)));
        response.await.unwrap_or_default()
    } else {
        json!({"metadata": {"resourceVersion": "1"}, "items": [], "status": {"token": "t"}})
    }
}

/// Starts an API server on loopback whose responses come from `respond`, and returns a client for it.
pub(crate) async fn fake_api<F: Future<Output = Value> + Send + 'static>(
    respond: impl Fn(http::Request<hyper::body::Incoming>) -> F + Clone + Send + 'static,
) -> Client {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let servers = vec![format!("http://{}", listener.local_addr().unwrap())];
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let respond = respond.clone();
            let service = hyper::service::service_fn(move |request| {
                let response = respond(request);
                async {
                    let body = response.await;
                    let mut response = http::Response::new(Full::new(Bytes::from(body.to_string())));
                    if body["kind"] == "Status" {
                        *response.status_mut() = body["code"].to_string().parse().unwrap();
                    }
                    Ok::<_, Infallible>(response)
                }
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(hyper_util::rt::TokioIo::new(stream), service),
            );
        }
    });
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let tls = Arc::new(
        rustls::ClientConfig::builder()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth(),
    );
    Client::new(trierarch_client::Config {
        servers,
        tls,
        token: None,
        user_agent: "test".to_owned(),
        timeout: TIMEOUT,
    })
    .unwrap()
}

/// Creates the state of an agent whose files are in `config.data_dir`.
pub(crate) fn context(config: AgentConfig) -> Arc<Context> {
    let (client, dir) = (config.client.clone(), config.data_dir.clone());
    let runtime = RuntimeConfig {
        root_dir: dir.join("runtime"),
        cgroup_parent: "unused".into(),
        sys: trierarch_runtime::sys::linux(),
    };
    let (events, nodes) = (
        Recorder::start(client.clone(), "n1".into()),
        Reflector::start(client.clone(), "/nodes"),
    );
    let store = trierarch_images::Store::open(dir.join("images")).unwrap();
    let pull_token = PullToken::new(client.clone(), "n1".into(), nodes.clone());
    let options = crate::config::Config::from_released(config.clone(), Default::default());
    Arc::new(Context::new(
        NodeContext {
            addressing: crate::network::addressing::Addressing::new(&options),
            network_settings: watch::Sender::new(crate::network::settings::initial(&options)),
            options,
            images: ImageManager::new(store, Default::default(), pull_token, events.clone()),
            runtime: Arc::new(Runtime::new(runtime).unwrap()),
            events,
            network: watch::channel(None).1,
            services: Reflector::start(client.clone(), "/services"),
            slices: Reflector::start(client.clone(), "/slices"),
            nodes,
            http: reqwest::Client::builder().no_proxy().build().unwrap(),
            allocatable: Default::default(),
            watched: Default::default(),
            node_resolver: Arc::new(trierarch_network::resolv::ResolvFile::new(dir.join("resolv.conf"))),
            devices: Default::default(),
            floating: Default::default(),
            dns_inquiries: Default::default(),
            is_sealed: Default::default(),
            pings: Default::default(),
            problems: Default::default(),
            components: Default::default(),
            config,
        },
        2,
    ))
}

/// Creates the state of the agent of node `n1`, with the default configuration.
pub(crate) fn context_in(data_dir: &std::path::Path, client: Client) -> Arc<Context> {
    let serving = Arc::new(crate::node::bootstrap::ServingIdentity::default());
    let mut config = AgentConfig::new("n1", Ipv4Addr::LOCALHOST, client, serving, Vec::new());
    config.data_dir = data_dir.to_owned();
    context(config)
}

impl Node {
    async fn start() -> Self {
        let (sender, status_writes) = mpsc::unbounded_channel();
        let client = fake_api(move |request| respond(request, sender.clone())).await;
        let dir = tempfile::tempdir().unwrap();
        let context = context_in(dir.path(), client.clone());
        let pods = Reflector::start(client, "/pods");
        pods.ready().await;
        Self {
            context,
            pods,
            status_writes,
            dir,
        }
    }

    /// Starts the worker of [`pod`], and returns when its token is written. A file in the place of the log directory
    /// keeps the pod pending.
    async fn worker(&self) -> Addr<PodWorker> {
        std::fs::write(self.dir.path().join("logs"), "").unwrap();
        let worker = PodWorker::resume(
            Arc::clone(&self.context),
            pod(1, &Value::Null),
            false,
            PodRecord::default(),
        )
        .start();
        wait_until(|| self.dir.path().join("memory/u/v/token").exists()).await;
        worker
    }

    async fn status_write(&mut self) -> StatusWrite {
        tokio::time::timeout(TIMEOUT, self.status_writes.recv())
            .await
            .expect("the worker writes the status")
            .unwrap()
    }
}

fn pod(version: u64, status: &Value) -> Arc<Pod> {
    let sources = json!([{"serviceAccountToken": {"path": "token"}}, {"configMap": {"name": "m", "optional": true}}]);
    let pod = json!({
        "metadata": {"namespace": "n", "name": "p", "uid": "u", "resourceVersion": version.to_string()},
        "spec": {"containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "projected": {"sources": sources}}]},
        "status": status,
    });
    Arc::new(serde_json::from_value(pod).unwrap())
}

pub(super) async fn wait_until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait)
        .await
        .expect("the condition holds in time");
}

#[test]
fn a_worker_stops_with_its_pod_and_leaves_nothing() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        let worker = node.worker().await;
        assert_eq!(node.context.watched.prune(), 1);
        worker.send(WorkerEvent::Evicted(PodFailure::default())).await.unwrap();
        // The pod has finished but still exists: it needs neither its watch nor its token.
        wait_until(|| node.context.watched.prune() == 0).await;
        assert!(worker.connected());

        std::fs::remove_file(node.dir.path().join("logs")).unwrap();
        worker.send(WorkerEvent::PodVanished).await.unwrap();
        wait_until(|| !worker.connected()).await;
        assert!(!node.dir.path().join("memory/u").exists() && !node.dir.path().join("pods/u").exists());
        // The test holds one reference; every task or effect of the worker would hold another.
        wait_until(|| Arc::strong_count(&node.context) == 1).await;
    });
}

#[test]
fn the_response_to_a_status_write_does_not_hide_a_later_change() {
    actix::System::new().block_on(async {
        let mut node = Node::start().await;
        let worker = node.worker().await;
        let (written, respond) = node.status_write().await;
        let mut overwritten = written["status"].clone();
        overwritten["hostIP"] = json!("192.0.2.1");
        worker
            .send(WorkerEvent::PodChanged(pod(3, &overwritten)))
            .await
            .unwrap();
        respond.send(json!(*pod(2, &written["status"]))).unwrap();
        assert_eq!(node.status_write().await.0["status"]["hostIP"], "127.0.0.1");
    });
}

#[test]
fn a_pod_is_deleted_only_after_its_terminal_phase_is_stored() {
    actix::System::new().block_on(async {
        let mut node = Node::start().await;
        let worker = node.worker().await;
        // This write gets no response until the pod has been cleaned up.
        let (mut written, mut respond) = node.status_write().await;
        let mut deleted = Arc::unwrap_or_clone(pod(2, &Value::Null));
        deleted.metadata.deletion_timestamp = serde_json::from_value(json!("2020-01-01T00:00:00Z")).unwrap();
        worker.send(WorkerEvent::PodChanged(Arc::new(deleted))).await.unwrap();
        std::fs::remove_file(node.dir.path().join("logs")).unwrap();
        wait_until(|| !node.dir.path().join("pods/u").exists()).await;
        worker.send(WorkerEvent::Tick).await.unwrap();
        assert!(node.status_writes.is_empty(), "two status writes are in progress");

        while written["status"]["phase"] != "Failed" {
            respond.send(json!(*pod(3, &written["status"]))).unwrap();
            (written, respond) = node.status_write().await;
        }
        assert!(worker.connected());
        respond.send(json!(*pod(4, &written["status"]))).unwrap();
        wait_until(|| !worker.connected()).await;
    });
}

#[test]
fn a_deleted_pod_whose_record_was_lost_is_cleaned_up() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        let leftovers = [
            "pods/u/containers/c",
            "containers/id/upper",
            "logs/n_p_u/c",
            "memory/u/v",
        ]
        .map(|path| node.dir.path().join(path));
        leftovers.iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
        for file in ["pod.json", "record.json", "containers/c/id"] {
            std::fs::write(node.dir.path().join("pods/u").join(file), "").unwrap();
        }
        let _kubelet = Kubelet::new(Arc::clone(&node.context), node.pods.clone()).start();
        wait_until(|| leftovers.iter().all(|path| !path.parent().unwrap().exists())).await;
    });
}

#[test]
fn a_pod_waits_until_the_earlier_pod_of_its_name_has_stopped() {
    actix::System::new().block_on(async {
        let node = Node::start().await;
        std::fs::write(node.dir.path().join("logs"), "").unwrap();
        let (pods, publisher) = Reflector::<Pod>::detached(Default::default());
        let with_uid = |uid: &str| {
            let mut pod = Arc::unwrap_or_clone(pod(1, &Value::Null));
            pod.metadata.uid = Some(uid.to_owned());
            pod
        };
        let publish = |uid: &str| {
            let objects = [(("n".to_owned(), "p".to_owned()), Arc::new(with_uid(uid)))];
            publisher.publish(objects.into(), true);
        };
        // This node has no capacity, so it rejects every pod that it has no record of.
        let dir = node.dir.path();
        let record = dir.join("pods/first/record.json");
        std::fs::create_dir_all(dir.join("pods/first")).unwrap();
        std::fs::write(dir.join("pods/first/pod.json"), json!(with_uid("first")).to_string()).unwrap();
        std::fs::write(&record, json!(PodRecord::default()).to_string()).unwrap();
        let kubelet = Kubelet::new(Arc::clone(&node.context), pods).start();
        let exists = |path: &str| dir.join(path).exists();
        publish("first");
        wait_until(|| exists("memory/first/v/token")).await;

        // A worker saves its pod as soon as it starts. The cleanup of the first pod fails here, which must not block
        // its successor for ever.
        publish("second");
        let replaced = async {
            while !exists("pods/second") {
                tokio::task::yield_now().await;
            }
            assert!(!exists("memory/first/v/token"), "the first pod still has its volumes");
        };
        tokio::time::timeout(TIMEOUT, replaced).await.unwrap();

        // A restore brings the first pod back while its worker is still removing it.
        publish("first");
        kubelet.send(super::messages::PodsChanged).await.unwrap();
        std::fs::remove_file(dir.join("logs")).unwrap();
        let is_admitted_again = || std::fs::read_to_string(&record).is_ok_and(|text| text.contains("OutOf"));
        wait_until(|| !exists("pods/second") && is_admitted_again()).await;
    });
}

#[test]
fn a_worker_can_be_dropped_with_its_runtime() {
    let system = actix::System::new();
    let (node, worker) = system.block_on(async {
        let node = Node::start().await;
        let worker = node.worker().await;
        (node, worker)
    });
    // Tokio catches a panic in the worker's `stopped`, so only the hook sees it.
    let has_panicked = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (flag, thread, default_hook) = (
        Arc::clone(&has_panicked),
        std::thread::current().id(),
        std::panic::take_hook(),
    );
    std::panic::set_hook(Box::new(move |panic| {
        flag.fetch_or(
            std::thread::current().id() == thread,
            std::sync::atomic::Ordering::Relaxed,
        );
        default_hook(panic);
    }));
    drop((system, worker, node));
    assert!(!has_panicked.load(std::sync::atomic::Ordering::Relaxed));
}

#[test]
fn a_pod_that_a_restarted_agent_cannot_decode_is_not_taken_for_deleted() {
    actix::System::new().block_on(async {
        let client = fake_api(|request| async move {
            if request.uri() != "/api/v1/pods" {
                return std::future::pending().await;
            }
            json!({"metadata": {}, "items": [{"metadata": {"namespace": "n", "name": "kept"}, "spec": 1}]})
        })
        .await;
        let dir = tempfile::tempdir().unwrap();
        for path in ["pods/a", "logs/n_kept_a", "pods/b", "logs/n_deleted_b"] {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        let serving = Arc::new(crate::node::bootstrap::ServingIdentity::default());
        let mut config = AgentConfig::new("n1", Ipv4Addr::LOCALHOST, client.clone(), serving, Vec::new());
        config.data_dir = dir.path().to_owned();

        let _kubelet = Kubelet::new(context(config), Reflector::start(client, "/api/v1/pods")).start();
        wait_until(|| !dir.path().join("pods/b").exists()).await;
        assert!(dir.path().join("logs/n_kept_a").exists());
    });
}

#[actix::test]
async fn a_starting_agent_collects_nothing() {
    let node = Node::start().await;
    let components = Components::default();
    let input = (Arc::clone(&node.context.node), node.pods.clone());
    let tree = components.start(vec![Child::new::<ImageCollection>("image-collection", input)]);
    tree.started().await;

    let has_collected = wait_until(|| components.list()[0].last_success.is_some());
    assert!(
        tokio::time::timeout(Duration::from_millis(100), has_collected)
            .await
            .is_err()
    );
}

/// A supervised kubelet with [`pod`], which it rejects for lack of capacity.
struct Supervised {
    node: Node,
    publisher: Publisher<Pod>,
    handover: Handover,
    components: Components,
    _tree: Tree,
}

impl Supervised {
    async fn start() -> Self {
        let node = Node::start().await;
        let objects = [(("n".to_owned(), "p".to_owned()), pod(1, &Value::Null))];
        let (pods, publisher) = Reflector::<Pod>::detached(objects.into());

        let handover = Handover::default();
        let components = Components::default();
        let factory = Kubelet::factory(Arc::clone(&node.context), pods, handover.clone());
        let _tree = components.start(vec![Child::actor("kubelet", factory)]);
        wait_until(|| node.context.pod_dir("u").exists()).await;
        Self {
            node,
            publisher,
            handover,
            components,
            _tree,
        }
    }

    /// Crashes the kubelet once it runs, and returns the worker that it leaves.
    async fn crash(&self) -> Addr<PodWorker> {
        wait_until(|| self.handover.known.lock().workers.is_empty()).await;

        let mut crashes = self.components.crashes();
        assert!(self.components.crash("kubelet"));
        crashes.changed().await.unwrap();
        self.handover.known.lock().workers["u"].address.clone()
    }
}

/// Makes a worker panic while it has an effect, which ends when the sender is dropped.
#[derive(actix::Message)]
#[rtype(result = "()")]
struct PanicDuring(oneshot::Receiver<()>);

impl actix::Handler<PanicDuring> for PodWorker {
    type Result = ();

    fn handle(&mut self, effect: PanicDuring, _: &mut Self::Context) {
        actix::spawn(self.effects.track_future(effect.0));
        panic!("a bug in a worker");
    }
}

#[actix::test]
async fn a_pod_keeps_its_worker_when_the_kubelet_crashes() {
    let kubelet = Supervised::start().await;
    let worker = kubelet.crash().await;
    assert!(kubelet.crash().await == worker && worker.connected());

    // The pod is deleted while no kubelet runs.
    kubelet.publisher.publish(Default::default(), true);
    wait_until(|| !worker.connected()).await;
    assert!(!kubelet.node.context.pod_dir("u").exists());
}

#[actix::test]
async fn a_worker_that_panics_is_replaced_after_its_effects_have_ended() {
    let kubelet = Supervised::start().await;
    let worker = kubelet.crash().await;
    let (end_effect, effect) = oneshot::channel();
    worker.send(PanicDuring(effect)).await.unwrap_err();
    assert!(kubelet.crash().await == worker && !worker.connected());

    drop(end_effect);
    kubelet.publisher.publish(Default::default(), true);
    wait_until(|| !kubelet.node.context.pod_dir("u").exists()).await;
    assert_eq!(kubelet.components.list()[0].restarts, 2);
}

#[actix::test]
async fn a_pod_that_waits_for_its_predecessor_counts_as_queued() {
    let kubelet = Supervised::start().await;
    let worker = kubelet.crash().await;
    let (end_effect, effect) = oneshot::channel();
    worker.send(PanicDuring(effect)).await.unwrap_err();

    let mut successor = Arc::unwrap_or_clone(pod(1, &Value::Null));
    successor.metadata.uid = Some("successor".to_owned());
    let objects = [(("n".to_owned(), "p".to_owned()), Arc::new(successor))];
    kubelet.publisher.publish(objects.into(), true);
    wait_until(|| kubelet.components.list()[0].queue_length == 1).await;

    drop(end_effect);
    wait_until(|| kubelet.components.list()[0].queue_length == 0).await;
}
