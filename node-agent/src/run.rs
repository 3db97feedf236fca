//! Prepares the node, and runs the agent's components, which `tree.rs` declares.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nix::sys::stat::{Mode, umask};
use tokio::sync::watch;
use trierarch_network::resolv::ResolvFile;
use trierarch_primitives::stored;
use trierarch_runtime::{Runtime, RuntimeConfig};
use trierarch_supervision::Components;

use crate::caches::Caches;
use crate::config::{AgentConfig, Config};
use crate::context::NodeContext;
pub use crate::deprecated::run::*;
pub use crate::error::AgentError;
#[doc(hidden)]
pub use crate::error::RunError;
use crate::events::Recorder;
use crate::images::manager::ImageManager;
use crate::images::pull_token::PullToken;
use crate::kubelet::context::Context;
use crate::kubelet::effects::{app_armor, handler, sweep};
use crate::kubelet::{static_pods, volumes};
use crate::network::addressing::Addressing;
use crate::network::floating::{self, Floating};
use crate::network::{self, dns, pod_network, settings};
use crate::node::pings::Pings;
use crate::node::problems::Problems;
use crate::node::{lease, name, status};
use crate::pod::watched::Watched;
use crate::streaming::server::{self, Server};
use crate::{data_dir, task, tree};

/// Internal: runs the node until `shutdown` completes. Pods keep running, and the next agent adopts them. The thread
/// must run an actix system.
///
/// The future is boxed so that the components are not compiled again in the caller's crate.
///
/// # Errors
/// Returns a [`RunError`] if the agent cannot start, or if a vital component fails.
#[doc(hidden)]
pub fn run_agent(config: Config, shutdown: LocalBoxFuture<'_, ()>) -> LocalBoxFuture<'_, Result<(), RunError>> {
    Box::pin(async move {
        let released = config.to_released();
        let host = Box::pin(prepare_host(&config, &released)).await?;
        let inputs = Box::pin(create_inputs(config, released, host)).await?;
        let components = inputs.context.components.clone();
        let tree = components.start(tree::children(&inputs));

        let outcome = tokio::select! {
            () = shutdown => Ok(()),
            fatal = components.fatal() => Err(RunError::Fatal(fatal)),
        };
        tree.stop().await;
        outcome
    })
}

/// What the agent has opened on the host, or taken over from an earlier agent.
struct Host {
    addressing: Addressing,
    announcer: Floating,
    runtime: Arc<Runtime>,
    store: trierarch_images::Store,
}

/// Checks that the node can run, restores its routes, and adopts its containers.
async fn prepare_host(config: &Config, released: &AgentConfig) -> Result<Host, RunError> {
    // Another part of the process may have chosen the provider already; it is the same one.
    let _ = trierarch_tls::provider().install_default();
    // Files that pods see must have the modes that Kubernetes specifies, regardless of the umask that the agent
    // inherited.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);

    check_saved_state(released).await?;
    let addressing = Addressing::new(config);
    addressing
        .check(settings::saved(&config.data_dir).is_some())
        .map_err(|missing| RunError::MissingAddress { family: missing.0 })?;

    let announcer = floating::resume(&config.data_dir).await;
    // The next request can take many seconds without masters, and running pods must not wait for it.
    pod_network::restore_routes(&config.data_dir, &addressing.node_ips).await;
    // Errors are ignored: unreachable masters must not prevent the node from starting.
    if let Ok(Some(holder)) = name::other_holder(&released.client, &config.node_name, addressing.node_ip()).await {
        let name = config.node_name.clone();
        return Err(RunError::NameTaken { name, holder });
    }

    data_dir::prepare(&config.data_dir)?;
    mount_memory_dir(&config.data_dir)?;
    let runtime = start_runtime(config).await?;
    let store = trierarch_images::Store::open(&config.images_dir).map_err(AgentError::Images)?;
    // This must finish before the first pod starts, because the runtime does not list a container that is being
    // created.
    remove_leftovers(config, &runtime, &store).await;

    Ok(Host {
        addressing,
        announcer,
        runtime,
        store,
    })
}

/// Creates the state, caches, channels and sockets that outlive the restarts of components.
async fn create_inputs(options: Config, config: AgentConfig, host: Host) -> Result<tree::Inputs, RunError> {
    let machine = status::read_machine(&config.data_dir);
    let caches = Caches::new(&config.client, &config.node_name);
    let (events, backlog) = Recorder::with_backlog(config.client.clone(), config.node_name.clone());
    let (network_up, network) = watch::channel(None);
    let pull_token = PullToken::new(
        config.client.clone(),
        config.node_name.clone(),
        caches.nodes.reader.clone(),
    )
    .with_credentials(config.credentials.clone());
    let images = ImageManager::new(host.store, config.registries.clone(), pull_token, events.clone());

    let node = NodeContext {
        addressing: host.addressing,
        network_settings: watch::Sender::new(settings::initial(&options)),
        options,
        images: images.with_sources(&config),
        allocatable: status::allocatable(&config, &machine),
        runtime: host.runtime,
        events,
        network,
        services: caches.services.reader.clone(),
        slices: caches.slices.reader.clone(),
        nodes: caches.nodes.reader.clone(),
        http: handler::http_client().map_err(RunError::HttpClient)?,
        watched: Watched::default(),
        node_resolver: Arc::new(ResolvFile::new(&config.resolv_conf)),
        components: Components::default(),
        devices: crate::devices::Devices::open(&config.data_dir, &machine.boot_id),
        dns_inquiries: dns::Inquiries::default(),
        is_sealed: Default::default(),
        pings: Pings::default(),
        problems: Problems::default(),
        floating: watch::Sender::default(),
        config,
    };
    let context = Arc::new(Context::new(node, pod_operations_max()));
    // This must precede the kubelet's start, or the first pods would run unconfined.
    app_armor::load_default(&context);

    let (pods, pod_feed) = static_pods::open(Arc::clone(&context), caches.pods.reader.clone()).await;
    let listener = server::open(&context.config, &context.addressing.node_ips)?;

    let (rules_applied, applied) = watch::channel(None);
    let stopping = Arc::clone(&context);
    let network = network::inputs::Inputs::new(
        &context.node,
        &pods,
        Arc::clone(&context.enforcement),
        network_up,
        rules_applied,
        host.announcer,
        async move { stopping.shutdown.closed().await },
    );

    Ok(tree::Inputs {
        lease: lease::Input::new(&context.config, applied, context.pings.clone()),
        streaming: Server::new(Arc::clone(&context.storage), pods.clone(), listener),
        context,
        machine,
        caches,
        pods,
        pod_feed,
        backlog,
        network,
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
async fn start_runtime(config: &Config) -> Result<Arc<Runtime>, RunError> {
    let runtime_config = RuntimeConfig {
        root_dir: config.data_dir.join("runtime"),
        cgroup_parent: config.cgroup_parent.clone(),
        sys: trierarch_runtime::sys::linux(),
    };
    let runtime = task::spawn_blocking(move || Runtime::new(runtime_config))
        .await
        .map_err(RunError::RuntimePanicked)?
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
async fn remove_leftovers(config: &Config, runtime: &Runtime, store: &trierarch_images::Store) {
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

/// Returns how many pod operations may run concurrently.
fn pod_operations_max() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get) * 2
}
