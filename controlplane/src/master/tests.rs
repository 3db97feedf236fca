//! Tests of a master's start and of its tree.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use trierarch_api::cluster_network::ClusterNetwork;
use trierarch_client::JoinToken;
use trierarch_raft::{Store, StoreConfig};
use trierarch_supervision::State;

use super::membership::identify;
use super::{Config, Start, inputs, serve};
use crate::encryption::tests::fixture::{new_bundle, open_store, until};
use crate::identity::{Bundle, Pki, pki};
use crate::join::{self, Membership};

fn config(dir: &Path, start: Start) -> Config {
    Config {
        name: "m2".to_owned(),
        data_dir: dir.to_owned(),
        images_dir: dir.join("images"),
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        peer_listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        advertise: Ipv4Addr::LOCALHOST.into(),
        sans: Vec::new(),
        start,
        network: ClusterNetwork::new("10.244.0.0/16".parse().unwrap(), "10.96.0.0/16".parse().unwrap()),
        cluster_domain: "cluster.local".to_owned(),
        certificate_lifetime: Duration::from_secs(3600),
        node_grace: Duration::from_secs(3),
        toleration_seconds: 300,
        history_retention: Duration::from_secs(3600),
        history_bytes_max: 256 << 20,
        experiments: false,
        snapshot_after_entries: None,
        dns_names: Vec::new(),
        registry: Default::default(),
        backups: None,
        handover: None,
        on_serving: None,
        short_periods: Default::default(),
        encryption: Default::default(),
        external: None,
        audit: Default::default(),
        api_address: None,
        load_balancer_range: None,
    }
}

#[tokio::test]
async fn a_supervised_master_never_creates_another_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut supervised = config(dir.path(), Start::Init);
    supervised.handover = Some(dir.path().join("handover"));
    assert!(identify(&supervised).await.is_err());
    assert!(!pki::bundle_path(dir.path()).exists());
}

#[tokio::test]
async fn a_directory_of_another_cluster_is_not_joined() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let now = crate::clock::now();
    let bundle = Bundle::create(now).expect("created");
    pki::save_bundle(dir.path(), &bundle).expect("written");
    join::save_membership(dir.path(), &Membership { id: 2, joined: true }).expect("written");
    // No master is contacted, because the on-disk state decides.
    let joining = |token: JoinToken| {
        config(
            dir.path(),
            Start::Join {
                servers: vec!["https://127.0.0.1:1".to_owned()],
                token,
            },
        )
    };
    let other = Bundle::create(now).expect("created").token().expect("a token");
    let error = identify(&joining(other)).await.err().expect("refused");
    assert!(error.to_string().contains("different clusters"), "{error}");
    let (membership, ..) = identify(&joining(bundle.token().expect("a token")))
        .await
        .expect("it is this cluster's");
    assert_eq!(membership.id, 2);
}

/// A process that exits while RocksDB is still closing a database aborts, and so loses its intended exit status.
#[test]
fn a_master_that_cannot_start_closes_its_store() {
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let dir = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(dir.path().join("images"), "not a directory").expect("written");
    let error = serve(config(dir.path(), Start::Init)).expect_err("it needs a place for images");
    assert!(error.to_string().contains("content store of images"), "{error:#}");
    let reopened = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut config = StoreConfig::new(1, dir.path().join("store"));
        config.cluster_id = pki::load_bundle(dir.path())
            .expect("readable")
            .expect("written")
            .cluster_id;
        let store = Store::open(config).await?;
        store.close().await;
        Ok::<(), trierarch_raft::OpenError>(())
    });
    reopened.expect("nothing holds its files any more");
}

#[test]
fn an_ipv6_master_listens_on_and_certifies_ipv6_addresses() {
    let mut config = config(Path::new(""), Start::Init);
    config.network = ClusterNetwork::new("fd01::/56".parse().unwrap(), "fd02::/112".parse().unwrap());
    for (address, expected) in [("192.0.2.1", "not an IPv6 address"), ("fd01::1", "choose unused")] {
        config.advertise = address.parse().unwrap();
        assert!(config.settle_network().unwrap_err().to_string().contains(expected));
    }
    (config.advertise, config.listen) = ("fd03::1".parse().unwrap(), "0.0.0.0:6443".parse().unwrap());
    config.settle_network().unwrap();
    assert_eq!(config.listen.to_string(), "[::]:6443");
    let addresses = config.names().addresses;
    assert_eq!(format!("{addresses:?}"), "[127.0.0.1, ::1, fd02::1, fd03::1]");
}

#[actix_rt::test]
async fn a_leader_recovers_from_the_crash_of_each_component_except_a_vital_one() {
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path(), Start::Init);
    let pki = Arc::new(Pki::new(new_bundle(), config.names(), crate::clock::now()).unwrap());
    let store = open_store(dir.path(), 1, &pki.bundle).await;
    store.initialize().await.unwrap();

    let listener = TcpListener::bind(config.listen).unwrap();
    listener.set_nonblocking(true).unwrap();
    let inputs = Box::pin(inputs::prepare(config, &store, pki, listener)).await.unwrap();
    let components = inputs.server.api().components().clone();
    let tree = components.start(crate::tree::master(inputs));

    let status = |name: &str| components.list().into_iter().find(|each| each.name == name);
    let all_run = || status("scheduler").is_some() && components.list().iter().all(|each| each.state == State::Running);
    let names = || BTreeSet::from_iter(components.list().into_iter().map(|each| each.name));
    until("all components run", all_run).await;
    let declared = names();

    // The controllers' own crate tests their restarts.
    let mut restartable = components.list();
    restartable.retain(|each| !each.vital && each.parent.as_deref() != Some("controllers"));
    for component in restartable {
        let name = component.name.as_str();
        let restarts = status(name).unwrap().restarts;
        assert!(components.crash(name));

        let has_crashed = || status(name).is_some_and(|now| now.restarts > restarts);
        until(name, || has_crashed() && all_run() && names() == declared).await;
    }

    assert!(components.crash("store"));
    assert_eq!(components.fatal().await.name, "store");
    tree.stop().await;
    store.close().await;
}
