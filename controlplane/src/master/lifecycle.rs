//! The steps of a master's process before and after its components run.

use std::net::TcpListener;
use std::sync::Arc;

use anyhow::Context as _;
use trierarch_raft::Store;

use super::config::Config;
use super::inputs;
use super::membership::{become_member, identify};
use crate::identity::Pki;
use crate::tree;

/// Internal: runs a master until SIGTERM or SIGINT.
///
/// # Errors
/// Fails if the master cannot start, for example because of invalid keys, a port in use or a damaged store, or if a
/// vital component fails.
#[doc(hidden)]
pub fn serve(config: Config) -> anyhow::Result<()> {
    actix_rt::System::new().block_on(open_and_serve(config))
}

async fn open_and_serve(mut config: Config) -> anyhow::Result<()> {
    config.settle_network()?;
    // Binds the port first, because an unreachable master must not join.
    let listener = TcpListener::bind(config.listen).with_context(|| format!("cannot listen on {}", config.listen))?;
    listener
        .set_nonblocking(true)
        .context("cannot make the API socket non-blocking")?;

    let (membership, bundle, joiner) = identify(&config).await?;
    let pki = Arc::new(Pki::new(bundle, config.names(), crate::clock::now())?);
    let store = Store::open(config.store_config(&membership, &pki)).await?;

    let outcome = match become_member(&store, &config, &membership, joiner).await {
        Ok(()) => Box::pin(run_components(config, &store, pki, listener)).await,
        Err(error) => Err(error),
    };
    store.close().await;
    outcome
}

async fn run_components(mut config: Config, store: &Store, pki: Arc<Pki>, listener: TcpListener) -> anyhow::Result<()> {
    let node = config.name.clone();
    let address = config.listen;
    let on_serving = config.on_serving.take();
    let inputs = Box::pin(inputs::prepare(config, store, pki, listener)).await?;

    let api = Arc::clone(inputs.server.api());
    let api_address = Arc::clone(&inputs.api_address);
    let _metrics = [inputs.encryption.metrics(), inputs.backups.metrics()].map(|source| api.serve_metrics(source));
    let _counted = api.live_objects().register_tasks();

    let tree = api.components().start(tree::master(inputs));
    tracing::info!(node, %address, "Serving the API");
    if let Some(on_serving) = on_serving {
        actix_rt::task::spawn_blocking(on_serving);
    }

    let outcome = tokio::select! {
        outcome = wait_for_shutdown_signal() => outcome,
        fatal = api.components().fatal() => Err(fatal.into()),
    };

    tracing::info!("Shutting down");
    tree.stop().await;
    // The component's stop has begun this, unless the component was waiting for a restart.
    api_address.withdraw().await;
    outcome
}

async fn wait_for_shutdown_signal() -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}
