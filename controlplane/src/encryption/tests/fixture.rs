//! Masters in one process, and a search for marker values in their files.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use trierarch_api::{GroupResource, Registry, Snapshot as _};
use trierarch_apiserver::server::serve_existing;
use trierarch_apiserver::{ApiServer, Local, ServerHandle, ServiceAccountKeys, Settings, User};
use trierarch_client::{Client, tls};
use trierarch_raft::{Member, MemberRole, Store, StoreConfig};
use trierarch_supervision::{Components, Tree};

use crate::encryption::{Config, Encryption, Status};
use crate::identity::pki::{self, Pki};
use crate::identity::{Bundle, LeafRequest, Names, Purpose};
use crate::masters;

const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Master {
    pub(crate) store: Store,
    pub(crate) server: Arc<ApiServer>,
    pub(crate) encryption: Arc<Encryption>,
    pki: Pki,
    tree: Option<Tree>,
}

fn names() -> Names {
    Names::new("m", vec![IpAddr::from([127, 0, 0, 1])], "cluster.local")
}

pub(crate) fn new_bundle() -> Bundle {
    Bundle::create(crate::clock::now()).unwrap()
}

/// Opens the store in `dir`, at the address that it had before.
pub(crate) async fn open_store(dir: &Path, id: u64, bundle: &Bundle) -> Store {
    let mut config = StoreConfig::new(id, dir.join("store"));
    config.cluster_id.clone_from(&bundle.cluster_id);
    // A busy test host must not cause elections.
    (config.election_min, config.election_max) = (Duration::from_millis(400), Duration::from_millis(800));
    if let Ok(address) = std::fs::read_to_string(dir.join("address")) {
        config.peer_listen = address.parse().unwrap();
    }
    let store = Store::open(config).await.unwrap();
    std::fs::write(dir.join("address"), store.peer_address().to_string()).unwrap();
    store
}

pub(crate) async fn add_member(leader: &Store, new: &Store) {
    let member = Member {
        id: new.node_id(),
        peer_address: new.peer_address().to_string(),
        api_address: String::new(),
        role: MemberRole::Voter,
    };
    leader.add_member(member, TIMEOUT).await.unwrap();
    let votes = |member: &Member| member.id == new.node_id() && member.role == MemberRole::Voter;
    until("the member votes", || leader.status().members.iter().any(votes)).await;
}

impl Master {
    /// Starts or restarts a cluster of one master, without its components.
    pub(crate) async fn alone(dir: &Path, bundle: &Bundle, config: Config) -> anyhow::Result<Self> {
        let store = open_store(dir, 1, bundle).await;
        store.initialize().await?;
        store.linearizable_view(TIMEOUT).await?;
        Self::start(store, bundle, config).await
    }

    /// Starts a master without its components.
    pub(crate) async fn start(store: Store, bundle: &Bundle, config: Config) -> anyhow::Result<Self> {
        let registry = Arc::new(Registry::with_builtins());
        let encryption = Encryption::start(&store, bundle, config, &registry).await;
        if encryption.is_err() {
            store.close().await;
        }
        let keys = ServiceAccountKeys {
            signing_key_pem: bundle.service_account_key_pem.clone(),
            verification_keys_pem: vec![rcgen::KeyPair::from_pem(&bundle.service_account_key_pem)?.public_key_pem()],
            audiences: vec!["test".to_owned()],
            issuer: "test".to_owned(),
        };
        let pki = Pki::new(bundle.clone(), names(), crate::clock::now())?;
        let settings = Settings {
            client_ca: pki::trusted(bundle, Purpose::Cluster)?,
            workers: 1,
            ..Settings::new(keys, Arc::clone(&pki.agents))
        };
        Ok(Self {
            encryption: encryption?,
            server: ApiServer::new(settings, store.clone(), registry)?,
            pki,
            store,
            tree: None,
        })
    }

    pub(crate) async fn announce(&self) {
        masters::announce(self.store.clone(), names()).await;
    }

    pub(crate) fn run(&mut self) {
        let encryption = Arc::clone(&self.encryption);
        let children = move || crate::tree::encryption(&encryption);
        self.tree = Some(Components::default().start_thread("encryption", children));
    }

    pub(crate) async fn stop(self) {
        if let Some(tree) = self.tree {
            tree.stop().await;
        }
        self.store.close().await;
    }

    /// Serves the API on loopback, and returns an administrator's client.
    pub(crate) fn serve(&self) -> (ServerHandle, Client) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (api, server_tls) = (Arc::clone(&self.server), Arc::clone(&self.pki.server));
        let handle = serve_existing(api, &[Arc::new(listener)], None, server_tls, None).unwrap();
        let request = LeafRequest::client("admin", Some("system:masters"));
        let leaf = self
            .pki
            .bundle
            .issue(Purpose::Cluster, &request, crate::clock::now())
            .unwrap();
        let identity = tls::ClientIdentity::from_pem(&leaf.certificate_pem, &leaf.key_pem).unwrap();
        let config = trierarch_client::Config {
            servers: vec![format!("https://{}", handle.addresses()[0])],
            tls: Arc::new(tls::config(&self.pki.bundle.trusted_pem(), Some(identity)).unwrap()),
            token: None,
            user_agent: "test".to_owned(),
            timeout: TIMEOUT,
        };
        (handle, Client::new(config).unwrap())
    }

    pub(crate) fn local(&self) -> Local {
        Local::new(Arc::clone(&self.server), User::system("test"))
    }

    /// Creates a Secret or a ConfigMap whose value is `text` in base64, and its namespace if necessary.
    pub(crate) async fn create(&self, resource: &'static str, name: &str, text: &str) {
        let namespaces = GroupResource::new("", "namespaces");
        if self.server.snapshot().get(&namespaces, "", "shop").is_none() {
            let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
            self.local().create(&namespaces, "", namespace).await.unwrap();
        }
        let kind = if resource == "secrets" { "Secret" } else { "ConfigMap" };
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": "shop"},
            "data": {"k": STANDARD.encode(text)}});
        let resource = GroupResource::new("", resource);
        self.local().create(&resource, "shop", object).await.unwrap();
    }

    /// Returns the text of an object that [`Master::create`] made.
    pub(crate) async fn read(&self, resource: &'static str, name: &str) -> Option<String> {
        self.store.linearizable_view(TIMEOUT).await.unwrap();
        let object = self
            .server
            .snapshot()
            .get(&GroupResource::new("", resource), "shop", name)?;
        Some(text_of(&object.value()))
    }

    pub(crate) fn status(&self) -> Status {
        self.encryption.status().unwrap()
    }

    /// Waits until all objects follow this master's configuration and only these members have files to erase.
    pub(crate) async fn until_settled(&self, members_to_erase: &[u64]) {
        until("the encryption is settled", || {
            let status = self.status();
            status.generation > 0
                && !status.rewriting
                && status.waiting.is_none()
                && status.members_to_erase == members_to_erase
        })
        .await;
    }

    pub(crate) async fn back_up(&self, path: PathBuf, bundle: &Bundle) -> PathBuf {
        let sealed = bundle.seal(&bundle.token().unwrap()).unwrap();
        let backup = self.store.backup(sealed.into()).await.unwrap();
        std::fs::write(&path, Vec::from_iter(backup.map(Result::unwrap)).concat()).unwrap();
        path
    }
}

pub(crate) fn text_of(object: &Value) -> String {
    String::from_utf8(STANDARD.decode(object["data"]["k"].as_str().unwrap()).unwrap()).unwrap()
}

pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.expect(what);
}

/// Returns random text of about this length. LZ4 finds almost no repetition in it, and so stores it nearly unchanged.
pub(crate) fn marker(bytes: usize) -> String {
    STANDARD.encode(Vec::from_iter((0..bytes / 4 * 3).map(|_| rand::random::<u8>())))
}

/// Returns the files at or below `path` that contain a part of `marker`, raw or in base64. Several short parts are
/// searched for, because compression may interrupt any one of them.
pub(crate) fn files_with(marker: &str, path: &Path) -> Vec<PathBuf> {
    let encoded = STANDARD.encode(marker);
    let mut grep = std::process::Command::new("grep");
    grep.env("LC_ALL", "C").arg("-rlFa");
    for text in [marker, &encoded] {
        for part in 0..6 {
            grep.arg("-e").arg(&text[text.len() / 6 * part..][..16]);
        }
    }
    let output = grep.arg(path).output().unwrap();
    assert!(path.exists(), "{}", path.display());
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(PathBuf::from)
        .collect()
}
