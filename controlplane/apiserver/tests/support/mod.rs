//! A test server on an ephemeral port, with a single-member store and its own certificates.

#![allow(dead_code, reason = "each test binary uses only some of these helpers")]

pub(crate) mod client;
pub(crate) mod webhook;

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use trierarch_api::{GroupResource, Registry};
use trierarch_apiserver::config::Extra;
use trierarch_apiserver::{Config, Local, ServerHandle, ServiceAccountKeys, Settings, User, serve};
use trierarch_raft::{Store, StoreConfig};

/// A running server and the credentials that its clients need.
pub(crate) struct Standalone {
    pub handle: ServerHandle,
    /// The CA certificate in PEM.
    pub ca_pem: String,
    /// A client certificate in the group `system:masters`, in PEM.
    pub admin_pem: String,
    /// The key of `admin_pem`, in PEM.
    pub admin_key_pem: String,
    /// The CA certificate in DER.
    pub ca: CertificateDer<'static>,
    /// The administrator's client certificate in DER.
    pub admin: CertificateDer<'static>,
    /// The key of `admin`, in DER.
    pub admin_key: Vec<u8>,
    /// An expired certificate for the administrator, and its key.
    pub expired: (CertificateDer<'static>, Vec<u8>),
    /// A certificate signed by a different CA with the same name, and its key.
    pub forged: (CertificateDer<'static>, Vec<u8>),
    /// A certificate with two common names, a node's and the administrator's, and its key.
    pub two_names: (CertificateDer<'static>, Vec<u8>),
    /// The serving certificate of the agent on node `n1`, and its key.
    pub agent: (CertificateDer<'static>, Vec<u8>),
    client_ca_issuer: Issuer<'static, KeyPair>,
    store: Store,
    to_be_stopped: StopGuard,
}

/// Fails a test that does not stop its server. A process that exits while a store is still closing is aborted, even if
/// every test has passed.
struct StopGuard(bool);

impl Drop for StopGuard {
    fn drop(&mut self) {
        assert!(!self.0 || std::thread::panicking(), "a test must stop its server");
    }
}

fn leaf(name: &str, group: Option<&str>, usage: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a valid name");
    params.distinguished_name.push(DnType::CommonName, name);
    if let Some(group) = group {
        params.distinguished_name.push(DnType::OrganizationName, group);
    }
    params
        .subject_alt_names
        .push(SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST)));
    params.extended_key_usages.push(usage);
    params
}

fn new_ca_params() -> CertificateParams {
    let mut params = CertificateParams::new(Vec::new()).expect("no names");
    params.distinguished_name.push(DnType::CommonName, "test authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

impl Standalone {
    /// Starts a server on `port`; 0 selects any free port.
    pub(crate) async fn start(data_dir: &std::path::Path, port: u16) -> Self {
        Self::start_with(data_dir, port, |_| {}, None).await
    }

    /// Starts a server with adjusted settings and optional extra routes.
    pub(crate) async fn start_with(
        data_dir: &std::path::Path,
        port: u16,
        adjust: impl FnOnce(&mut Settings),
        extra: Option<Extra>,
    ) -> Self {
        let ca_params = new_ca_params();
        let ca_key = KeyPair::generate().expect("a key");
        let ca = ca_params.self_signed(&ca_key).expect("a CA certificate");
        let issuer = Issuer::new(ca_params, ca_key);
        let sign = |params: CertificateParams| {
            let key = KeyPair::generate().expect("a key");
            let certificate = params.signed_by(&key, &issuer).expect("a certificate");
            (certificate, key)
        };
        let (server_cert, server_key) = sign(leaf("kube-apiserver", None, ExtendedKeyUsagePurpose::ServerAuth));
        let (admin, admin_key) = sign(leaf(
            "admin",
            Some("system:masters"),
            ExtendedKeyUsagePurpose::ClientAuth,
        ));
        let mut expired_params = leaf("admin", Some("system:masters"), ExtendedKeyUsagePurpose::ClientAuth);
        expired_params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        expired_params.not_after = rcgen::date_time_ymd(2021, 1, 1);
        let (expired, expired_key) = sign(expired_params);
        let mut two_names_params = leaf(
            "system:node:n1",
            Some("system:masters"),
            ExtendedKeyUsagePurpose::ClientAuth,
        );
        // The custom OID hides from `rcgen` that this is a second common name.
        two_names_params
            .distinguished_name
            .push(DnType::CustomDnType(vec![2, 5, 4, 3]), "admin");
        let (two_names, two_names_key) = sign(two_names_params);
        let (agent, agent_key) = sign(leaf(
            "system:node:n1",
            Some("system:nodes"),
            ExtendedKeyUsagePurpose::ServerAuth,
        ));
        let untrusted_issuer = Issuer::new(new_ca_params(), KeyPair::generate().expect("a key"));
        let forged_key = KeyPair::generate().expect("a key");
        let forged = leaf("admin", Some("system:masters"), ExtendedKeyUsagePurpose::ClientAuth);
        let forged = forged.signed_by(&forged_key, &untrusted_issuer).expect("a certificate");
        let ca_certificates = vec![ca.der().clone()];
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(server_key.serialize_der()));
        let tls = trierarch_apiserver::server::tls_config(vec![server_cert.der().clone()], key, &ca_certificates)
            .expect("a TLS configuration");
        let mut roots = rustls::RootCertStore::empty();
        roots.add(ca.der().clone()).expect("a CA certificate");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let agent_client = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let account_key = KeyPair::generate().expect("a key");
        let keys = ServiceAccountKeys {
            signing_key_pem: account_key.serialize_pem(),
            verification_keys_pem: vec![account_key.public_key_pem()],
            issuer: "https://kubernetes.default.svc.cluster.local".to_owned(),
            audiences: vec!["https://kubernetes.default.svc.cluster.local".to_owned()],
        };
        let mut settings = Settings::new(keys, Arc::new(ArcSwap::from_pointee(agent_client)));
        // This is upstream's default; Trierarch clusters use a different one.
        settings.toleration_seconds = 300;
        settings.client_ca = ca_certificates;
        settings.cluster_ca_pem = ca.pem();
        adjust(&mut settings);
        let store = Self::open_store(data_dir).await;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("a port");
        listener.set_nonblocking(true).expect("nonblocking");
        let config = Config {
            listeners: vec![Arc::new(listener)],
            tls: Arc::new(ArcSwap::from_pointee(tls)),
            settings,
            extra,
        };
        let handle = serve(config, store.clone(), Arc::new(Registry::with_builtins())).expect("serves");
        Self::create_defaults(&Local::new(Arc::clone(handle.api()), User::system("system:apiserver"))).await;
        Self {
            ca_pem: ca.pem(),
            admin_pem: admin.pem(),
            admin_key_pem: admin_key.serialize_pem(),
            ca: ca.der().clone(),
            admin: admin.der().clone(),
            admin_key: admin_key.serialize_der(),
            expired: (expired.der().clone(), expired_key.serialize_der()),
            forged: (forged.der().clone(), forged_key.serialize_der()),
            two_names: (two_names.der().clone(), two_names_key.serialize_der()),
            agent: (agent.der().clone(), agent_key.serialize_der()),
            handle,
            client_ca_issuer: issuer,
            store,
            to_be_stopped: StopGuard(true),
        }
    }

    /// Opens a store with one member, and waits until that member leads.
    async fn open_store(data_dir: &std::path::Path) -> Store {
        let store = Store::open(StoreConfig::new(1, data_dir))
            .await
            .expect("the store opens");
        store.initialize().await.expect("the store initializes");
        let mut leadership = store.leadership();
        tokio::time::timeout(
            Duration::from_secs(10),
            leadership.wait_for(|leadership| leadership.established),
        )
        .await
        .expect("a leader within ten seconds")
        .expect("the store is still open");
        store
    }

    /// Creates the namespaces, service accounts and roles that every cluster has.
    async fn create_defaults(local: &Local) {
        for name in ["default", "kube-system", "kube-public", "kube-node-lease"] {
            local
                .create(
                    &GroupResource::new("", "namespaces"),
                    "",
                    json!({"metadata": {"name": name}}),
                )
                .await
                .expect("a namespace");
            local
                .create(
                    &GroupResource::new("", "serviceaccounts"),
                    name,
                    json!({"metadata": {"name": "default"}}),
                )
                .await
                .expect("an account");
        }
        trierarch_apiserver::authorize::bootstrap_policy::reconcile(local)
            .await
            .expect("default roles");
    }

    /// Returns a client whose certificate makes `user` an administrator during `validity`.
    pub(crate) fn administrator_during(
        &self,
        user: &str,
        validity: std::ops::Range<jiff::Timestamp>,
    ) -> client::Client {
        let date = |time: jiff::Timestamp| {
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(time.as_second().unsigned_abs())
        };
        let mut params = leaf(user, Some("system:masters"), ExtendedKeyUsagePurpose::ClientAuth);
        (params.not_before, params.not_after) = (date(validity.start), date(validity.end));
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.client_ca_issuer).expect("a certificate");
        client::Client::of(self).with_certificate(self, certificate.der().clone(), key.serialize_der())
    }

    /// Stops the server and the store.
    pub(crate) async fn stop(mut self) {
        self.to_be_stopped.0 = false;
        self.handle.stop().await;
        self.store.close().await;
    }

    /// Returns a kubeconfig for the administrator.
    pub(crate) fn kubeconfig(&self) -> Value {
        use base64::Engine as _;
        let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
        json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "t",
            "clusters": [{"name": "t", "cluster": {"server": format!("https://{}", self.handle.addresses()[0]), "certificate-authority-data": encode(&self.ca_pem)}}],
            "users": [{"name": "t", "user": {"client-certificate-data": encode(&self.admin_pem), "client-key-data": encode(&self.admin_key_pem)}}],
            "contexts": [{"name": "t", "context": {"cluster": "t", "user": "t"}}],
        })
    }
}
