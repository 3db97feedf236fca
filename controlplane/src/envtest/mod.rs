//! The API server of `trierarch envtest`: a single master for tests, with the caller's certificates. By default it has
//! only the objects and controllers that kube-apiserver itself has.

mod components;
/// Internal.
#[doc(hidden)]
pub mod nodes;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use arc_swap::ArcSwap;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use trierarch_api::Registry;
pub use trierarch_apiserver::User;
pub use trierarch_apiserver::bare::{Bare, Extras, OPTIONAL_CHECKS, OPTIONAL_PLUGINS};
use trierarch_apiserver::external::ExternalAuth;
use trierarch_apiserver::{ApiServer, ServiceAccountKeys, Settings, server};
use trierarch_raft::{Store, StoreConfig};
use trierarch_tls::pem::certificates;

pub use crate::deprecated::envtest::*;
use crate::identity::pki::{self, Pki};
use crate::identity::{Bundle, Names, Purpose};

/// The store's peer port is unused. On 127.0.0.1 it could take a port that envtest has chosen for another process.
const PEER_ADDRESS: ([u8; 4], u16) = ([127, 0, 0, 2], 0);
/// Many fixtures run at the same time, and each has few clients.
const WORKERS: usize = 2;

/// The configuration of a fixture.
pub struct Config {
    pub store_dir: PathBuf,
    pub certificate_pem: String,
    pub key_pem: String,
    pub client_ca_pem: String,
    /// The key that signs service account tokens. Without one, a key is generated.
    pub signing_key_pem: Option<String>,
    pub issuer: String,
    pub audiences: Vec<String>,
    pub service_cidr: (Ipv4Addr, u8),
    pub node_ports: RangeInclusive<u16>,
    pub bare: Bare,
    pub external: Option<Arc<ExternalAuth>>,
    pub audit: crate::audit::Config,
    /// Whether to run the controllers of kube-controller-manager.
    pub controllers: bool,
    pub scheduler: bool,
    /// The number of simulated nodes.
    pub nodes: u16,
}

/// Serves until `stop` completes. Connections wait in the listener's backlog until the initial objects exist.
///
/// # Errors
/// Fails if a key or certificate is unusable, or if the store cannot be opened or stops.
pub async fn serve_with(
    listener: TcpListener,
    mut config: Config,
    extras: Extras,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    listener.set_nonblocking(true)?;
    let (address, now) = (listener.local_addr()?, crate::clock::now());
    let names = Names::new("envtest", Vec::new(), "cluster.local");
    let pki = Pki::new(Bundle::create(now)?, names, now)?;
    let settings = settings(&mut config, &pki, address)?;
    let key = PrivateKeyDer::from_pem_slice(config.key_pem.as_bytes()).context("cannot read the serving key")?;
    let tls = server::tls_config(
        certificates(config.certificate_pem.as_bytes()),
        key,
        &settings.client_ca,
    )?;
    let store = Store::open(StoreConfig {
        cluster_id: "envtest".to_owned(),
        peer_listen: PEER_ADDRESS.into(),
        peer_advertise: SocketAddr::from(PEER_ADDRESS).to_string(),
        tls: Some(pki.peers.clone()),
        ..StoreConfig::new(1, &config.store_dir)
    })
    .await?;
    let served = Box::pin(async {
        store.initialize().await?;
        store.leadership().wait_for(|now| now.established).await?;
        server::raise_file_limit();
        let api = ApiServer::new(settings, store.clone(), Arc::new(Registry::with_builtins()))?;
        api.make_bare(config.bare.clone());
        api.add_extras(extras);
        components::create_objects(&api, &config, &pki.bundle, address.port()).await?;
        let tls = Arc::new(ArcSwap::from_pointee(tls));
        let server = server::serve_existing(Arc::clone(&api), &[Arc::new(listener)], None, tls, None)?;
        components::run(&api, &config, stop).await;
        // A graceful stop waits for open connections, so it is used only to deliver the last audit events.
        if api.settings().audit.is_some() {
            server.stop().await;
        }
        Ok(())
    });
    let outcome = tokio::select! {
        outcome = served => outcome,
        reason = store.stopped() => Err(anyhow!("the store has stopped: {reason}")),
    };
    store.close().await;
    outcome
}

fn settings(config: &mut Config, pki: &Pki, address: SocketAddr) -> anyhow::Result<Settings> {
    let mut bundle = pki.bundle.clone();
    match config.signing_key_pem.as_deref().map(rcgen::KeyPair::from_pem) {
        Some(Ok(key)) if key.algorithm() == &rcgen::PKCS_ECDSA_P256_SHA256 => {
            bundle.service_account_key_pem = key.serialize_pem();
        }
        // Older versions of envtest pass an RSA key.
        Some(_) => tracing::warn!("Generated a service account key, because the given key is not P-256 in PKCS #8"),
        None => {}
    }
    let keys = ServiceAccountKeys {
        signing_key_pem: bundle.service_account_key_pem.clone(),
        verification_keys_pem: bundle.verification_keys_pem()?,
        issuer: config.issuer.clone(),
        audiences: config.audiences.clone(),
    };
    Ok(Settings {
        client_ca: certificates(config.client_ca_pem.as_bytes()),
        front_proxy_ca: pki::trusted(&bundle, Purpose::FrontProxy)?,
        front_proxy_identity: Some(Arc::new(move || pki::front_proxy(&bundle))),
        cluster_ca_pem: config.certificate_pem.clone(),
        service_cidr: config.service_cidr,
        node_ports: config.node_ports.clone(),
        advertise: address.to_string(),
        workers: WORKERS,
        external: config.external.take(),
        audit: trierarch_apiserver::audit::Audit::new(std::mem::take(&mut config.audit)),
        ..Settings::new(keys, Arc::clone(&pki.agents))
    })
}
