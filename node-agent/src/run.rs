//! Starts and stops the agent's components.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;

use actix::{Actor, Recipient};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use nix::sys::stat::{Mode, umask};
use tokio::sync::watch;
use trierarch_client::Reflector;
use trierarch_network::PodNetwork;
use trierarch_network::resolv::ResolvFile;
use trierarch_network::services::mixed::ServiceSnapshot;
use trierarch_primitives::stored;
use trierarch_runtime::{Runtime, RuntimeConfig, RuntimeEvent};

use crate::config::{AgentConfig, AgentExtras};
use crate::context::NodeContext;
pub use crate::error::AgentError;
use crate::events::Recorder;
use crate::images::manager::ImageManager;
use crate::images::pull_token::PullToken;
use crate::kubelet::actor::Kubelet;
use crate::kubelet::context::Context;
use crate::kubelet::effects::{resource_watch, sweep};
use crate::kubelet::messages::SandboxChanged;
use crate::kubelet::{static_pods, volumes};
use crate::network::addressing::Addressing;
use crate::network::service_rules::sync_service_rules;
use crate::network::{dns, pod_network, policy, settings, support, trim};
use crate::node::lease::LeaseThread;
use crate::node::pings::Pings;
use crate::node::problems::{Problems, staleness};
use crate::node::{masters, name, status};
use crate::pod::watched::Watched;
use crate::task;
use crate::task::Task;
use crate::{data_dir, storage};

/// Runs the node until `shutdown` completes. Pods keep running, and the next agent adopts them.
///
/// # Errors
/// Returns an [`AgentError`] if the agent cannot start.
pub async fn run(config: AgentConfig, shutdown: impl Future<Output = ()>) -> Result<(), AgentError> {
    run_with(config, AgentExtras::default(), shutdown).await
}

/// Like [`run`], with further settings.
///
/// # Errors
/// Returns an [`AgentError`] if the agent cannot start.
pub async fn run_with(
    config: AgentConfig,
    extras: AgentExtras,
    shutdown: impl Future<Output = ()>,
) -> Result<(), AgentError> {
    let (system, tasks) = start(config, extras).await?;
    shutdown.await;
    system.stop();
    drop(tasks);
    Ok(())
}

/// Starts all components. The future is boxed so that they are not compiled again in the caller's crate.
fn start(
    config: AgentConfig,
    extras: AgentExtras,
) -> BoxFuture<'static, Result<(KubeletThread, Vec<Task>), AgentError>> {
    Box::pin(async move {
        // Another part of the process may have chosen the provider already; it is the same one.
        let _ = trierarch_tls::provider().install_default();
        // Files that pods see must have the modes that Kubernetes specifies, regardless of the umask that the agent
        // inherited.
        umask(Mode::S_IWGRP | Mode::S_IWOTH);
        check_saved_state(&config).await?;
        let addressing = Addressing::new(&config, &extras);
        let port = config.streaming_address.port();
        addressing
            .check(settings::saved(&config.data_dir).is_some())
            .map_err(|missing| AgentError::unusable_address(missing.0.unspecified(), port, missing))?;
        let announcer = crate::network::floating::resume(&config.data_dir).await;
        // The next request can take many seconds without masters, and running pods must not wait for it.
        pod_network::restore_routes(&config.data_dir, &addressing.node_ips).await;
        // Errors are ignored: unreachable masters must not prevent the node from starting.
        if let Ok(Some(address)) = name::other_holder(&config.client, &config.node_name, addressing.node_ip()).await {
            return Err(AgentError::name_taken(config.node_name, address, port));
        }
        data_dir::prepare(&config.data_dir)?;
        mount_memory_dir(&config.data_dir)?;
        let runtime = start_runtime(&config).await?;
        let store = trierarch_images::Store::open(&config.images_dir).map_err(AgentError::Images)?;
        // This must finish before the first pod starts, because the runtime does not list a container that is being
        // created.
        remove_leftovers(&config, &runtime, &store).await;
        let events = Recorder::start(config.client.clone(), config.node_name.clone());
        let http = crate::kubelet::effects::handler::http_client().map_err(|e| AgentError::Directory {
            path: config.data_dir.clone(),
            source: std::io::Error::other(format!("cannot create the HTTP client for probes: {e}")),
        })?;
        let machine = status::read_machine(&config.data_dir);
        let (network_up, network) = watch::channel(None);
        let services = Reflector::start_trimmed(config.client.clone(), "/api/v1/services", Box::new(trim::service));
        let node_name = config.node_name.clone();
        let slices = Reflector::start_trimmed(
            config.client.clone(),
            "/apis/discovery.k8s.io/v1/endpointslices",
            Box::new(move |slice| trim::slice(slice, &node_name)),
        );
        // For other nodes, the masters return only what is needed to route to their pods.
        let nodes: Reflector<Node> = Reflector::start(config.client.clone(), "/api/v1/nodes");
        let pull_token = PullToken::new(config.client.clone(), config.node_name.clone(), nodes.clone())
            .with_credentials(config.credentials.clone());
        let pods: Reflector<Pod> = Reflector::start(
            config.client.clone(),
            format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", config.node_name),
        );
        let context = Arc::new(Context::new(
            NodeContext {
                addressing,
                network_settings: watch::Sender::new(settings::initial(&config, &extras)),
                extras,
                images: ImageManager::new(store, config.registries.clone(), pull_token, events.clone())
                    .with_sources(&config),
                allocatable: status::allocatable(&config, &machine),
                config: config.clone(),
                runtime,
                events,
                network,
                services,
                slices,
                nodes,
                http,
                watched: Watched::default(),
                node_resolver: Arc::new(ResolvFile::new(&config.resolv_conf)),
                devices: crate::devices::Devices::open(&config.data_dir, &machine.boot_id),
                dns_inquiries: dns::Inquiries::default(),
                is_sealed: Default::default(),
                pings: Pings::default(),
                problems: Problems::default(),
                floating: watch::Sender::default(),
            },
            pod_operations_max(),
        ));

        let pods = static_pods::start(Arc::clone(&context), pods).await;
        let listener = crate::streaming::server::bind_for(&config, &context.addressing.node_ips)?;
        let tasks = spawn_tasks(&context, &pods, machine, network_up, listener, announcer);
        Ok((start_kubelet(context, pods), tasks))
    })
}

/// Mounts the file system for volumes that are kept in memory, unless an earlier agent has mounted it.
fn mount_memory_dir(data_dir: &std::path::Path) -> Result<(), AgentError> {
    let memory = data_dir.join("memory");
    if !volumes::is_mount_point(&memory).unwrap_or(false) {
        volumes::mount_in_memory("tmpfs", &memory, "mode=700").map_err(|e| AgentError::Directory {
            path: memory,
            source: e.into(),
        })?;
    }
    Ok(())
}

/// Starts the container runtime, which adopts the running pods, and installs the observers for metrics.
async fn start_runtime(config: &AgentConfig) -> Result<Arc<Runtime>, AgentError> {
    let runtime_config = RuntimeConfig {
        root_dir: config.data_dir.join("runtime"),
        cgroup_parent: config.cgroup_parent.clone(),
        sys: trierarch_runtime::sys::linux(),
    };
    let runtime = task::spawn_blocking(move || Runtime::new(runtime_config))
        .await
        .map_err(|e| AgentError::Directory {
            path: config.data_dir.clone(),
            source: std::io::Error::other(e),
        })?
        .map_err(AgentError::Runtime)?;
    runtime.observe_cgroups(crate::metrics::runtime::cgroup_changed);
    trierarch_client::observer::install(crate::metrics::masters::request_finished);
    Ok(Arc::new(runtime))
}

/// Fails if state that concerns the whole node is unreadable. Without the list of its pods, the agent would replace
/// every container.
async fn check_saved_state(config: &AgentConfig) -> Result<(), AgentError> {
    let unreadable = |source| AgentError::Directory {
        path: config.data_dir.clone(),
        source,
    };
    stored::entries(&config.data_dir.join("pods")).map_err(unreadable)?;
    settings::repair(config).await.map_err(unreadable)
}

/// Removes the files and image pins of containers that the runtime does not know.
async fn remove_leftovers(config: &AgentConfig, runtime: &Runtime, store: &trierarch_images::Store) {
    let known: BTreeSet<String> = runtime
        .list_containers()
        .into_iter()
        .map(|container| container.id)
        .collect();
    let (containers, sweep_store, owner) = (
        config.data_dir.join("containers"),
        store.clone(),
        config.node_name.clone(),
    );
    let sweep_result = task::spawn_blocking(move || sweep::sweep(&containers, &sweep_store, &owner, &known)).await;
    if let Err(error) = sweep_result {
        tracing::warn!(%error, "Could not clean up after an earlier agent");
    }
}

/// Starts the components that run beside the kubelet.
fn spawn_tasks(
    context: &Arc<Context>,
    pods: &Reflector<Pod>,
    machine: crate::node::host::Machine,
    network_up: watch::Sender<Option<Arc<PodNetwork>>>,
    listener: crate::streaming::server::Listener,
    announcer: crate::network::floating::Floating,
) -> Vec<Task> {
    let config = &context.config;
    let dns_zone = watch::Sender::default();
    vec![
        Task::spawn(crate::kubelet::pods_cgroup::enforce(Arc::clone(&context.node), machine)),
        Task::spawn(dns::serve(
            Arc::clone(&context.node),
            pods.clone(),
            dns_zone.subscribe(),
        )),
        Task::spawn(run_node(Arc::clone(context), network_up, dns_zone)),
        Task::spawn(staleness::follow(
            config.client.clone(),
            config.node_name.clone(),
            context.problems.clone(),
        )),
        Task::spawn(crate::streaming::server::serve(
            Arc::clone(&context.storage),
            pods.clone(),
            listener,
        )),
        Task::spawn(crate::shutdown::serve(Arc::clone(context), pods.clone())),
        Task::spawn(policy::enforce(
            Arc::clone(&context.node),
            Arc::clone(&context.enforcement),
            pods.clone(),
        )),
        Task::spawn(crate::kubelet::effects::rotation::follow(
            Arc::clone(&context.node),
            pods.clone(),
        )),
        Task::spawn(crate::kubelet::effects::app_armor::follow_default(Arc::clone(context))),
        Task::spawn(announce_addresses(Arc::clone(context), announcer)),
        Task::spawn(crate::network::firewall::follow(Arc::clone(&context.node))),
        Task::spawn(crate::network::encryption::maintain(Arc::clone(&context.node))),
        Task::spawn(support::follow(Arc::clone(&context.node))),
        Task::spawn(failover(Arc::clone(context), pods.clone())),
        Task::spawn(storage::built_in::reconcile(Arc::clone(&context.storage))),
        Task::spawn(storage::sessions::recover(Arc::clone(&context.storage), pods.clone())),
        Task::spawn(crate::devices::run(Arc::clone(&context.node), pods.clone())),
        Task::spawn(storage::csi::run(Arc::clone(&context.storage))),
        Task::spawn(storage::expand::run(Arc::clone(&context.storage))),
        Task::spawn(crate::kubelet::effects::republish::run(
            Arc::clone(&context.storage),
            pods.clone(),
        )),
        Task::spawn(masters::watch_masters(
            config.client.clone(),
            context.slices.clone(),
            context.nodes.clone(),
            config.data_dir.join("pki"),
            config.node_name.clone(),
        )),
    ]
}

async fn announce_addresses(context: Arc<Context>, engine: crate::network::floating::Floating) {
    crate::network::floating::announce(&context.node, engine, context.shutdown.closed()).await;
}

/// Runs the agent's part of automatic failover. It needs no master, so an agent that restarts during an outage still
/// queries its peers.
async fn failover(context: Arc<Context>, pods: Reflector<Pod>) {
    let renew_permit = context
        .pings
        .permit
        .run(&context.config, || context.nodes.objects().values().cloned().collect());
    tokio::join!(
        renew_permit,
        crate::fence::admission::retire_earlier_fencing(&context, &pods)
    );
}

/// Returns how many pod operations may run concurrently.
fn pod_operations_max() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get) * 2
}

/// A handle that stops the actors' thread.
struct KubeletThread {
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl KubeletThread {
    fn stop(mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Starts the kubelet and its workers on one dedicated thread.
fn start_kubelet(context: Arc<Context>, pods: Reflector<Pod>) -> KubeletThread {
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let work = move || {
        let runtime = || crate::threads::runtime().expect("a starting agent has free file descriptors");
        actix::System::with_tokio_rt(runtime).block_on(async move {
            // Subscribe before reading any state, so that no container exit is missed.
            let events = context.runtime.events();
            let kubelet = Kubelet::new(Arc::clone(&context), pods.clone()).start();
            let _disconnections = Task::spawn(report_disconnected_sandboxes(
                Arc::clone(&context),
                kubelet.clone().recipient(),
            ));
            let _watch = Task::spawn(resource_watch::watch(context, pods, kubelet.clone().recipient()));
            std::thread::spawn(move || {
                while let Ok(event) = events.recv() {
                    let (RuntimeEvent::ContainerExited { sandbox_id, .. } | RuntimeEvent::SandboxLost { sandbox_id }) =
                        event
                    else {
                        continue;
                    };
                    let mut change = Some(sandbox_id);
                    // An exit must not be lost: a full mailbox empties within milliseconds.
                    while let Some(sandbox_id) = change.take() {
                        if let Err(actix::dev::SendError::Full(unsent)) =
                            kubelet.try_send(SandboxChanged { sandbox_id })
                        {
                            std::thread::park_timeout(std::time::Duration::from_millis(5));
                            change = Some(unsent.sandbox_id);
                        }
                    }
                }
            });
            // An error means that the agent's main task is gone, which is also a reason to stop.
            let _ = stopped.await;
            actix::System::current().stop();
        });
    };
    let thread = std::thread::Builder::new().name("kubelet".to_owned()).spawn(work).ok();
    KubeletThread {
        stop: Some(stop),
        thread,
    }
}

/// Registers the node, maintains its Lease and status, and sets up the pod network once the node has a pod CIDR.
async fn run_node(
    context: Arc<Context>,
    network_up: watch::Sender<Option<Arc<PodNetwork>>>,
    dns_zone: watch::Sender<Arc<ServiceSnapshot>>,
) {
    let config = context.config.clone();
    let annotations = support::annotations(&context).await;
    status::register_observed(&config, annotations, |failure| context.pings.record_response(failure)).await;
    context
        .events
        .node(&config.node_name, false, "Starting", "Starting kubelet.");
    let (rules_applied_sender, rules_applied_receiver) = watch::channel(None);
    let lease = LeaseThread::start_with_pings(&config, rules_applied_receiver, context.pings.clone()).inspect_err(
        |error| tracing::error!(node = config.node_name, %error, "Could not start the Lease renewal thread"),
    );
    let status = Task::spawn(status::sync_status(Arc::clone(&context.node)));
    let rules = Task::spawn(sync_service_rules(
        Arc::clone(&context.node),
        rules_applied_sender,
        dns_zone,
    ));
    pod_network::maintain(&context.node, network_up).await;
    drop((lease, status, rules));
}

/// Tells the kubelet about the sandboxes that the pod network has disconnected, so that it replaces them.
async fn report_disconnected_sandboxes(context: Arc<Context>, kubelet: Recipient<SandboxChanged>) {
    let mut networks = context.network.clone();
    loop {
        let network = networks.borrow_and_update().clone();
        for sandbox in context.runtime.list_sandboxes() {
            if network
                .as_ref()
                .is_some_and(|network| network.is_disconnected(&sandbox.id))
            {
                let _has_stopped = kubelet.send(SandboxChanged { sandbox_id: sandbox.id }).await;
            }
        }
        if networks.changed().await.is_err() {
            return;
        }
    }
}
