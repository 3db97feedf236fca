//! Builds the inputs of a master's components from its configuration. No component runs yet.

use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use trierarch_apiserver::audit::Audit;
use trierarch_apiserver::server::Prepared;
use trierarch_apiserver::{ApiServer, ServiceAccountKeys, Settings};
use trierarch_client::JoinToken;
use trierarch_images::registry::Registry;
use trierarch_raft::Store;

use super::config::{Config, service_account_issuer};
use super::routes::Routes;
use crate::api_address::ApiAddress;
use crate::bootstrap::ClusterSettings;
use crate::encryption::Encryption;
use crate::identity::{Bundle, Pki, Purpose, pki};
use crate::leadership::parts::{Parts, Setup};
use crate::replication::Replication;
use crate::tree::Inputs;
use crate::volume_data::Files;
use crate::{backups, masters, peers, raft_api, rotation};

pub(super) async fn prepare(
    mut config: Config,
    store: &Store,
    pki: Arc<Pki>,
    listener: TcpListener,
) -> anyhow::Result<Inputs> {
    let kinds = Arc::new(trierarch_api::Registry::with_builtins());
    let encryption = Encryption::start(store, &pki.bundle, std::mem::take(&mut config.encryption), &kinds).await?;
    let token = pki.bundle.token().context("the bundle's join token is damaged")?;
    let settings = settings(&mut config, &pki)?;
    let (images, files) = open_images(store, &config, &pki)?;
    let api_address = ApiAddress::open(store, &pki, &config.data_dir, config.listen, config.api_address)?;

    let routes = Routes {
        pki: Arc::clone(&pki),
        encryption: Arc::clone(&encryption),
        images,
        files: Arc::clone(&files),
    };
    let listeners = [Arc::new(listener)].into_iter().chain(api_address.listener.clone());
    let server_config = trierarch_apiserver::Config {
        listeners: listeners.collect(),
        tls: Arc::clone(&pki.server),
        settings,
        extra: Some(routes.into_extra(store, &config, &token)),
    };
    let handover = config.handover.as_deref().and_then(listen_for_handover);
    let server = Prepared::new(server_config, handover, store.clone(), kinds).context("cannot serve the API")?;
    let api = Arc::clone(server.api());
    configure(&api, &config, &pki);

    Ok(Inputs {
        server,
        api_address: Arc::new(api_address),
        encryption,
        replication: Arc::clone(&files.replication),
        leadership: Setup {
            parts: leader_parts(&api, &config, &pki.bundle, token),
            periods: config.short_periods,
            bundles: Some(pki.bundles()),
            files: Some(files),
            standby: Arc::default(),
        },
        backups: Arc::new(backups::Setup {
            schedule: config
                .backups
                .or_else(|| config.short_periods.backups(&config.data_dir)),
            store: store.clone(),
            bundle: pki.bundle.clone(),
            failure_path: config.data_dir.join(backups::FAILURE),
            is_failing: false.into(),
        }),
        load_balancer_range: config.load_balancer_range,
        credentials: rotation::Credentials {
            store: store.clone(),
            server: api,
            pki,
            data_dir: config.data_dir,
        },
    })
}

fn settings(config: &mut Config, pki: &Pki) -> anyhow::Result<Settings> {
    let bundle = &pki.bundle;
    let issuer = service_account_issuer(&config.cluster_domain);
    let keys = ServiceAccountKeys {
        signing_key_pem: bundle.service_account_key_pem.clone(),
        verification_keys_pem: bundle
            .verification_keys_pem()
            .context("the service account key is damaged")?,
        audiences: vec![issuer.clone()],
        issuer,
    };

    let bundles = pki.bundles();
    Ok(Settings {
        front_proxy_identity: Some(Arc::new(move || pki::front_proxy(&bundles.borrow()))),
        client_ca: pki::trusted(bundle, Purpose::Cluster)?,
        front_proxy_ca: pki::trusted(bundle, Purpose::FrontProxy)?,
        cluster_ca_pem: bundle.trusted_pem(),
        service_cidr: config.service_cidr(),
        cluster_domain: config.cluster_domain.clone(),
        toleration_seconds: config.toleration_seconds,
        advertise: config.api_advertise(),
        pod_token_lifetime_max: config.short_periods.0,
        external: config.external.take(),
        audit: Audit::new(std::mem::take(&mut config.audit)),
        ..Settings::new(keys, Arc::clone(&pki.agents))
    })
}

/// Applies the options that [`Settings`] has no field for.
fn configure(api: &ApiServer, config: &Config, pki: &Pki) {
    api.manage_network(config.network, masters::network_members);
    peers::share_refusals(api, pki.bundles());

    if config.experiments {
        api.enable_experiments();
    }
    if let Some(socket) = &config.handover {
        api.follow_experiments_file(raft_api::experiments_file(socket));
    }
}

/// Opens the content store of images, and returns the registry that serves it. The files contain the store and its
/// replication to other masters.
fn open_images(store: &Store, config: &Config, pki: &Pki) -> anyhow::Result<(Registry, Arc<Files>)> {
    let content =
        trierarch_images::Store::open(&config.images_dir).context("cannot open the content store of images")?;
    let images = Registry::new(content.clone(), config.registry.clone());

    let replication = Replication::following(content.clone(), store.clone(), Arc::clone(&pki.agents), pki.bundles());
    let replication = Arc::new(replication.with_periods(config.short_periods));
    let files = Files::new(&config.data_dir, &config.name, content, replication);
    Ok((images, Arc::new(files)))
}

fn leader_parts(server: &Arc<ApiServer>, config: &Config, bundle: &Bundle, token: JoinToken) -> Parts {
    let pod_cidr = config.pod_cidr();
    let defaults = trierarch_controllers::Config::default();
    Parts {
        server: Arc::clone(server),
        store: server.store().clone(),
        controllers: trierarch_controllers::Config {
            cluster_cidr: format!("{}/{}", pod_cidr.0, pod_cidr.1),
            root_ca_pem: bundle.trusted_pem(),
            node_grace: config.node_grace,
            event_ttl: config.short_periods.shorten(defaults.event_ttl),
            ..defaults
        },
        authority: bundle.cluster.clone(),
        facts: ClusterSettings {
            service_cidr: config.service_cidr(),
            pod_cidr,
            cluster_domain: config.cluster_domain.clone(),
            token,
        },
    }
}

/// Listens for connections that are passed to this master. If that fails, their traffic is proxied instead, which is
/// only slower.
fn listen_for_handover(path: &Path) -> Option<UnixListener> {
    let _of_an_earlier_run = std::fs::remove_file(path);
    UnixListener::bind(path)
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "Could not listen on the Unix socket that receives client connections from a local process"))
        .ok()
}
