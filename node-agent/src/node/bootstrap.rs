//! Obtains the node's certificates through certificate signing requests: a client certificate for `system:node:NAME`
//! and a serving certificate (`Spec:` Kubernetes "TLS bootstrapping"). Both are renewed after two thirds of their
//! lifetime, and when the cluster's CA is rotated.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use jiff::{SignedDuration, Timestamp};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use rustls::client::danger::ServerCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_client::{Client, ClientIdentity, Config, Error, JoinToken, Trust, fetch_authority, tls};
use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_primitives::backoff;
use x509_parser::extensions::GeneralName;

use super::credentials::{AUTHORITIES_FILE, Credentials, MasterVerifier};
use super::rejoin::wait_for_other_authority;

const COLLECTION: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
/// How long to wait for approval before creating a new request.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a watch may run without a result before the request is read again.
const WATCH_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after a watch has failed to start.
const WATCH_PAUSE: Duration = Duration::from_millis(200);
/// How often the wall clock is checked. The clock may be adjusted, and timers do not advance while the host is
/// suspended.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const WRONG_CLOCK_PAUSE: Duration = Duration::from_secs(60);
/// The minimum time between two requests for the same certificate because of a rotation.
const ROTATION_PAUSE: Duration = Duration::from_secs(1);
/// How many 401 responses (about 15 s) are tolerated because the masters may not know the token yet. After that the
/// token counts as invalid.
const UNAUTHORIZED_MAX: u32 = 18;
/// The pause after a certificate could not be saved.
const SAVE_PAUSE: Duration = Duration::from_secs(2);

/// What a node needs to join.
#[derive(Clone)]
pub struct Join {
    pub node_name: String,
    /// The node's addresses, for the serving certificate.
    pub addresses: Vec<IpAddr>,
    /// The base URLs of the masters.
    pub servers: Vec<String>,
    /// The join token, which pins the CA and authenticates the node. Not needed once the node has its certificate.
    pub token: Option<JoinToken>,
    /// The directory for keys and certificates.
    pub pki_dir: PathBuf,
    /// `User-Agent` of the node's requests.
    pub user_agent: String,
}

/// An error while obtaining the node's certificates.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The masters rejected the request or did not respond.
    #[error("cannot obtain a certificate from the masters")]
    Client(#[from] Error),
    /// A file could not be read or written.
    #[error("cannot use {path}")]
    File { path: PathBuf, source: std::io::Error },
    /// The node has neither a certificate nor a join token.
    #[error("this node has no certificate in {0} yet: give it a join token")]
    NoToken(PathBuf),
    /// The certificate signing request could not be generated.
    #[error("cannot generate a certificate signing request")]
    Request(#[from] rcgen::Error),
    /// An approver denied the request.
    #[error("the certificate signing request was denied: {0}")]
    Denied(String),
    /// The masters reject the join token.
    #[error(
        "the join token has expired or was revoked: run trierarch join-token on a master, and start the agent with the new token"
    )]
    TokenRefused,
    /// The request was not approved in time.
    #[error("the certificate signing request {0} was not approved in time")]
    NotApproved(String),
    /// The certificate and the key do not match, or cannot be parsed.
    #[error("unusable certificate: {0}")]
    Unusable(String),
}

/// The node's serving certificate. Empty until the masters have signed the first one.
#[derive(Debug, Default)]
pub struct ServingIdentity(ArcSwapOption<CertifiedKey>);

impl ResolvesServerCert for ServingIdentity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.load_full()
    }
}

/// The identity of a node that has joined.
#[derive(Clone)]
pub struct Identity {
    /// A client that authenticates as `system:node:NAME`.
    pub client: Client,
    /// The cluster's CA certificates at the agent's start, as PEM.
    pub authority_pem: String,
    /// The CAs that the node trusts now.
    pub credentials: Arc<Credentials>,
    /// The certificate of the streaming server, which the running agent obtains and renews.
    pub serving: Arc<ServingIdentity>,
    join: Join,
    token_given_at: Timestamp,
    client_identity: Arc<ClientIdentity>,
}

impl Identity {
    /// Joins the cluster: loads the certificates of an earlier start, or requests a client certificate. Waits for
    /// masters that are not reachable yet.
    ///
    /// The operator supplied the join token at `token_given_at`. If the node's CAs have changed since, the token cannot
    /// make the node trust another CA.
    ///
    /// # Errors
    /// Returns a [`BootstrapError`]. A CA that does not match the token's pin, a missing token and a denied request are
    /// permanent errors.
    pub async fn obtain_with(join: Join, token_given_at: Timestamp) -> Result<Self, BootstrapError> {
        trierarch_runtime::private::create_dir(&join.pki_dir).map_err(|source| BootstrapError::File {
            path: join.pki_dir.clone(),
            source,
        })?;
        let ca_pem = load_or_fetch_ca(&join).await?;
        let credentials = Credentials::new(&ca_pem, &join.pki_dir)?;
        let verifier: Arc<dyn ServerCertVerifier> = Arc::new(MasterVerifier(Arc::clone(&credentials)));
        let (certificate, key) = match load_client_certificate(&join)? {
            Some(pair) => pair,
            None => {
                let masters = build_client(&join, &verifier, None, None)?;
                let (certificate, key) = loop {
                    tokio::select! {
                        pair = Box::pin(request_with_join_token(&join, &verifier)) => break pair?,
                        trust = Box::pin(wait_for_other_authority(&masters, &credentials, join.token.as_ref(), token_given_at)) => {
                            credentials.adopt_pinned(&trust.pem())?;
                        }
                    }
                };
                save_eventually(&join.pki_dir, "client", &certificate, &key).await;
                (certificate, key)
            }
        };
        let presented =
            ClientIdentity::from_pem(&certificate, &key).map_err(|e| BootstrapError::Unusable(e.to_string()))?;
        let client = build_client(&join, &verifier, Some(Arc::clone(&presented)), None)?;
        let serving = Arc::new(ServingIdentity::default());
        if let Some((certificate, key)) = load(&join.pki_dir, "serving")?
            && remaining_validity(&certificate).is_some_and(|left| left.is_positive())
            && !has_stale_address(&certificate, &join.addresses)
            && let Ok(usable) = certified_key(&certificate, &key)
        {
            serving.0.store(Some(Arc::new(usable)));
        }
        Ok(Self {
            client,
            authority_pem: credentials.trust.pem(),
            credentials,
            serving,
            join,
            token_given_at,
            client_identity: presented,
        })
    }

    /// Waits until the certificate `name` is due for renewal or its CA has been replaced.
    pub(super) async fn wait_until_due(&self, name: &str, is_new: bool) {
        let outdated = async {
            if is_new {
                tokio::time::sleep(ROTATION_PAUSE).await;
            }
            self.credentials.outdated(name).await;
        };
        tokio::select! {
            () = wait_for_renewal(&self.join.pki_dir, name, is_new) => {}
            () = outdated => {}
        }
    }

    /// Waits until the node should join masters with another CA, and returns that CA.
    pub(super) async fn other_authority(&self) -> Arc<Trust> {
        let token = self.join.token.as_ref();
        Box::pin(wait_for_other_authority(
            &self.client,
            &self.credentials,
            token,
            self.token_given_at,
        ))
        .await
    }

    /// Changes over to the masters that have this CA. The node keeps its CAs until those masters have admitted it.
    pub(super) async fn rejoin(&self, trust: &Arc<Trust>) -> Result<(), BootstrapError> {
        let (certificate, key) = self.replace_client_certificate(trust).await?;
        let adopted = self.credentials.adopt_pinned(&trust.pem());
        save_eventually(&self.join.pki_dir, "client", &certificate, &key).await;
        adopted
    }

    pub(super) async fn renew_client_certificate(&self) -> Result<(), BootstrapError> {
        let (certificate, key) = self.replace_client_certificate(&self.credentials.trust).await?;
        save_eventually(&self.join.pki_dir, "client", &certificate, &key).await;
        Ok(())
    }

    /// Obtains a client certificate and starts to use it. Returns the certificate and its key.
    async fn replace_client_certificate(&self, trust: &Arc<Trust>) -> Result<(String, String), BootstrapError> {
        let (join, verifier) = (&self.join, Arc::<Trust>::clone(trust) as Arc<dyn ServerCertVerifier>);
        // The masters may accept a certificate from a CA that they do not know, because it is cross-signed. They then
        // refuse to give the running node's name to a join token, so the certificate is tried first.
        let client = build_client(join, &verifier, Some(Arc::clone(&self.client_identity)), None)?;
        client.learn_servers(&self.client.servers());
        let (certificate, key) = match request_client_certificate(&client, &join.node_name, 0).await {
            Err(BootstrapError::Client(error)) if error.reason() == Some(Reason::Unauthorized) => {
                tracing::warn!(
                    node = join.node_name,
                    "The masters refused the node's client certificate, joining again with the token"
                );
                request_with_join_token(join, &verifier).await?
            }
            outcome => outcome?,
        };
        self.client_identity
            .replace(&certificate, &key)
            .map_err(|e| BootstrapError::Unusable(e.to_string()))?;
        Ok((certificate, key))
    }

    /// Returns whether the node has no serving certificate, or one with only some of its addresses.
    pub(super) fn lacks_serving_certificate(&self) -> bool {
        let saved = load(&self.join.pki_dir, "serving");
        self.serving.0.load().is_none()
            || matches!(saved, Ok(Some((saved, _))) if lacks_an_address(&saved, &self.join.addresses))
    }

    /// Obtains a serving certificate, starts to use it and saves it.
    pub(super) async fn renew_serving_certificate(&self, include_names: bool) -> Result<(), BootstrapError> {
        let name = &self.join.node_name;
        let (request, key) = if include_names {
            signing_request(name, std::slice::from_ref(name), &self.join.addresses)?
        } else {
            signing_request(name, &[], &[])?
        };
        let usages = ["digital signature", "server auth"];
        let certificate =
            request_certificate(&self.client, &request, SERVING_SIGNER, &usages, UNAUTHORIZED_MAX).await?;

        let usable = certified_key(&certificate, &key)?;
        self.serving.0.store(Some(Arc::new(usable)));
        save_eventually(&self.join.pki_dir, "serving", &certificate, &key).await;
        Ok(())
    }
}

fn build_client(
    join: &Join,
    verifier: &Arc<dyn ServerCertVerifier>,
    identity: Option<Arc<ClientIdentity>>,
    token: Option<String>,
) -> Result<Client, BootstrapError> {
    let config = tls::config_with_verifier(Arc::clone(verifier), identity)
        .map_err(|e| BootstrapError::Unusable(e.to_string()))?;
    let client = Client::new(Config {
        servers: join.servers.clone(),
        tls: Arc::new(config),
        token: token.map(|token| Arc::new(move || Some(token.clone())) as trierarch_client::TokenSource),
        user_agent: join.user_agent.clone(),
        timeout: Duration::from_secs(10),
    })?;
    client.learn_servers(&crate::node::masters::load_saved(&join.pki_dir));
    Ok(client)
}

/// Returns the saved CA certificates. If they are missing or damaged, fetches the one that the token pins.
async fn load_or_fetch_ca(join: &Join) -> Result<String, BootstrapError> {
    let path = join.pki_dir.join(AUTHORITIES_FILE);
    let is_damaged = match read(&path)? {
        Some(pem) if Trust::new(&pem).is_ok() => return Ok(pem),
        saved => saved.is_some(),
    };
    let Some(token) = &join.token else {
        return Err(match is_damaged {
            true => damaged(path),
            false => BootstrapError::NoToken(join.pki_dir.clone()),
        });
    };
    if is_damaged {
        tracing::warn!(path = %path.display(), "The CA certificates are damaged, fetching them with the token");
    }
    let pem = match retry_while_unreachable(UNAUTHORIZED_MAX, || fetch_authority(&join.servers, token)).await {
        // The token is from before a rotation of the CAs.
        Err(Error::Config(_)) if is_damaged => return Err(damaged(path)),
        fetched => fetched?,
    };
    write(&path, &pem)?;
    Ok(pem)
}

/// Returns the saved client certificate and its key, or `None` if the node must join with the token.
fn load_client_certificate(join: &Join) -> Result<Option<(String, String)>, BootstrapError> {
    let Some((certificate, key)) = load(&join.pki_dir, "client")? else {
        return Ok(None);
    };
    let end = validity(&certificate).map(|(_, end)| end);
    if end.is_none() || ClientIdentity::from_pem(&certificate, &key).is_err() {
        let path = join
            .pki_dir
            .join(if end.is_none() { "client.pem" } else { "client.key" });
        if join.token.is_none() {
            return Err(damaged(path));
        }
        tracing::warn!(path = %path.display(), "The node's client certificate is damaged, joining again with the token");
        return Ok(None);
    }
    if let Some(end) = end.filter(|end| *end <= Timestamp::now()) {
        tracing::warn!(node = join.node_name, %end, "The node's client certificate has expired, joining again with the token");
        return Ok(None);
    }
    Ok(Some((certificate, key)))
}

/// Returns the error for a file that only a join token can replace.
fn damaged(path: PathBuf) -> BootstrapError {
    let advice = "the file is damaged; to replace it, start the agent with the command that trierarch join-token prints on a master";
    BootstrapError::File {
        path,
        source: std::io::Error::new(std::io::ErrorKind::InvalidData, advice),
    }
}

async fn request_with_join_token(
    join: &Join,
    verifier: &Arc<dyn ServerCertVerifier>,
) -> Result<(String, String), BootstrapError> {
    let token = join
        .token
        .as_ref()
        .ok_or_else(|| BootstrapError::NoToken(join.pki_dir.clone()))?;
    let client = build_client(join, verifier, None, Some(token.bootstrap_token()))?;
    loop {
        match request_client_certificate(&client, &join.node_name, UNAUTHORIZED_MAX).await {
            Err(error @ BootstrapError::NotApproved(_)) => tracing::warn!(%error, "Requesting a certificate again"),
            Err(BootstrapError::Client(error)) if error.reason() == Some(Reason::Unauthorized) => {
                return Err(BootstrapError::TokenRefused);
            }
            outcome => return outcome,
        }
    }
}

/// Returns a new client certificate and its key.
async fn request_client_certificate(
    client: &Client,
    node: &str,
    unauthorized_max: u32,
) -> Result<(String, String), BootstrapError> {
    let (request, key) = signing_request(node, &[], &[])?;
    let usages = ["digital signature", "client auth"];
    let certificate = request_certificate(client, &request, CLIENT_SIGNER, &usages, unauthorized_max).await?;
    Ok((certificate, key))
}

/// Retries while the masters are unreachable or respond that they cannot serve yet (elections, startup). At most
/// `unauthorized_max` responses with the status 401 are retried.
async fn retry_while_unreachable<T, F>(unauthorized_max: u32, mut attempt: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut pause = Duration::from_millis(50);
    let (mut failures, mut unauthorized) = (0_u64, 0);
    loop {
        let error = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let is_transient = match &error {
            Error::Transport { .. } => true,
            // The masters do not know the token until the first leader has stored it.
            Error::Api(refused) => {
                refused.reason.code() >= 500 || matches!(refused.reason.code(), 401 | 403 | 404 | 429)
            }
            _ => false,
        };
        failures += 1;
        unauthorized += u32::from(error.reason() == Some(Reason::Unauthorized));
        if !is_transient || unauthorized > unauthorized_max {
            return Err(error);
        }
        if failures.is_multiple_of(10) && error.reason() != Some(Reason::Unauthorized) {
            tracing::warn!(%error, "Still waiting for a master");
        }
        tokio::time::sleep(pause).await;
        pause = backoff::doubled(pause, Duration::from_secs(1));
    }
}

fn signing_request(node: &str, dns_names: &[String], addresses: &[IpAddr]) -> Result<(String, String), BootstrapError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(dns_names.to_vec())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params
        .distinguished_name
        .push(DnType::CommonName, format!("system:node:{node}"));
    params
        .subject_alt_names
        .extend(addresses.iter().copied().map(SanType::IpAddress));
    Ok((params.serialize_request(&key)?.pem()?, key.serialize_pem()))
}

/// Creates a certificate signing request and waits for its certificate.
async fn request_certificate(
    client: &Client,
    request: &str,
    signer: &str,
    usages: &[&str],
    unauthorized_max: u32,
) -> Result<String, BootstrapError> {
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"generateName": "node-csr-"},
        "spec": {"request": STANDARD.encode(request), "signerName": signer, "usages": usages},
    });
    let created: Value = retry_while_unreachable(unauthorized_max, || client.create(COLLECTION, &object)).await?;
    let name = created["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    tracing::info!(name, signer, "Requested a certificate");
    let waiting = wait_for_outcome(
        client,
        &name,
        created["metadata"]["resourceVersion"].as_str().unwrap_or_default(),
    );
    tokio::time::timeout(APPROVAL_TIMEOUT, waiting)
        .await
        .unwrap_or(Err(BootstrapError::NotApproved(name)))
}

/// Waits until a request is signed or denied. Reads the request again whenever the watch closes, fails or times out, so
/// that a change is noticed even if one master never reports it.
async fn wait_for_outcome(client: &Client, name: &str, created_version: &str) -> Result<String, BootstrapError> {
    let path = format!("{COLLECTION}/{name}");
    let mut version = created_version.to_owned();
    loop {
        if let Ok(Some(outcome)) = tokio::time::timeout(WATCH_TIMEOUT, watch_for_outcome(client, name, &version)).await
        {
            return outcome;
        }
        let current: Value = retry_while_unreachable(UNAUTHORIZED_MAX, || client.get(&path)).await?;
        if let Some(outcome) = request_outcome(&current) {
            return outcome;
        }
        tracing::info!(name, "Still waiting for the certificate");
        version = current["metadata"]["resourceVersion"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
    }
}

/// Watches the request for its outcome. Returns `None` if the watch closes first.
async fn watch_for_outcome(client: &Client, name: &str, version: &str) -> Option<Result<String, BootstrapError>> {
    let seconds = WATCH_TIMEOUT.as_secs();
    let target =
        format!("{COLLECTION}?fieldSelector=metadata.name%3D{name}&resourceVersion={version}&timeoutSeconds={seconds}");
    let mut events = match client.watch(&target).await {
        Ok(events) => events,
        Err(error) => {
            tracing::debug!(name, %error, "Could not watch the certificate signing request");
            tokio::time::sleep(WATCH_PAUSE).await;
            return None;
        }
    };
    while let Some(Ok(event)) = events.next().await {
        if let Some(outcome) = request_outcome(event.object()) {
            return Some(outcome);
        }
    }
    None
}

/// Returns the certificate or the denial from a request's status, or `None` while the request is pending.
fn request_outcome(request: &Value) -> Option<Result<String, BootstrapError>> {
    for condition in request["status"]["conditions"].as_array().into_iter().flatten() {
        if matches!(condition["type"].as_str(), Some("Denied" | "Failed")) {
            return Some(Err(BootstrapError::Denied(
                condition["message"].as_str().unwrap_or_default().to_owned(),
            )));
        }
    }
    let encoded = request["status"]["certificate"]
        .as_str()
        .filter(|text| !text.is_empty())?;
    let pem = STANDARD
        .decode(encoded)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    Some(pem.ok_or_else(|| BootstrapError::Unusable("status.certificate is not base64-encoded PEM".to_owned())))
}

fn certified_key(certificate: &str, key: &str) -> Result<CertifiedKey, BootstrapError> {
    let unusable = |text: String| BootstrapError::Unusable(text);
    let chain = tls::certificates(certificate).map_err(|e| unusable(e.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| unusable(e.to_string()))?;
    CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider()).map_err(|e| unusable(e.to_string()))
}

fn validity(certificate: &str) -> Option<(Timestamp, Timestamp)> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).ok()?;
    let validity = pem.parse_x509().ok()?.validity().clone();
    Some((
        Timestamp::from_second(validity.not_before.timestamp()).ok()?,
        Timestamp::from_second(validity.not_after.timestamp()).ok()?,
    ))
}

fn remaining_validity(certificate: &str) -> Option<SignedDuration> {
    validity(certificate).map(|(_, end)| end.duration_since(Timestamp::now()))
}

/// Returns the time at which a certificate is renewed: after two thirds of its lifetime.
fn renewal_time(not_before: Timestamp, not_after: Timestamp) -> Timestamp {
    not_before + not_after.duration_since(not_before) * 2 / 3
}

pub(super) fn saved_validity(pki_dir: &Path, name: &str) -> Option<(Timestamp, Timestamp)> {
    validity(&load(pki_dir, name).ok()??.0)
}

/// Sleeps until the certificate is due for renewal. `is_new` means that it was just signed. If a new certificate is
/// already due, this host's clock differs from the leader's, and an immediate renewal would not help.
async fn wait_for_renewal(pki_dir: &Path, name: &str, is_new: bool) {
    let usable_period = saved_validity(pki_dir, name)
        .map(|(start, end)| start..renewal_time(start, end))
        .unwrap_or_default();
    if is_new && !usable_period.contains(&Timestamp::now()) {
        tracing::warn!(
            certificate = name,
            "New certificate is not yet valid or already due for renewal: check that this node's clock matches the masters'"
        );
        tokio::time::sleep(WRONG_CLOCK_PAUSE).await;
    }
    while usable_period.contains(&Timestamp::now()) {
        tokio::time::sleep(
            Duration::try_from(usable_period.end.duration_since(Timestamp::now()))
                .unwrap_or_default()
                .min(CLOCK_CHECK_INTERVAL),
        )
        .await;
    }
}

/// Returns whether a serving certificate contains an address that the node no longer has.
fn has_stale_address(certificate: &str, node_addresses: &[IpAddr]) -> bool {
    certified_addresses(certificate).is_some_and(|all| all.iter().any(|one| !node_addresses.contains(one)))
}

/// Returns whether a serving certificate contains only some of the node's addresses, as after IPv6 was added.
fn lacks_an_address(certificate: &str, node_addresses: &[IpAddr]) -> bool {
    certified_addresses(certificate).is_some_and(|all| (1..node_addresses.len()).contains(&all.len()))
}

fn certified_addresses(certificate: &str) -> Option<Vec<IpAddr>> {
    let address = |name: &GeneralName<'_>| match *name {
        GeneralName::IPAddress(&[a, b, c, d]) => Some([a, b, c, d].into()),
        GeneralName::IPAddress(bytes) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    };
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).ok()?;
    let parsed = pem.parse_x509().ok()?;
    let names = parsed.subject_alternative_name().ok()??;
    Some(names.value.general_names.iter().filter_map(address).collect())
}

/// Reads a file that may be missing. Damaged text is returned too, so that the caller can replace the file.
fn read(path: &Path) -> Result<Option<String>, BootstrapError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(BootstrapError::File {
            path: path.to_owned(),
            source,
        }),
    }
}

pub(super) fn load(pki_dir: &Path, name: &str) -> Result<Option<(String, String)>, BootstrapError> {
    let read = |suffix: &str| read(&pki_dir.join(format!("{name}.{suffix}")));
    let Some(key) = read("key")? else { return Ok(None) };
    let next = read("next")?.filter(|certificate| certified_key(certificate, &key).is_ok());
    Ok(next.or(read("pem")?).map(|certificate| (certificate, key)))
}

/// Saves a certificate and its key, and retries until that succeeds. Another certificate could not be saved either.
async fn save_eventually(pki_dir: &Path, name: &str, certificate: &str, key: &str) {
    let Err(error) = save(pki_dir, name, certificate, key) else {
        return;
    };
    crate::metrics::masters::renewal_failed(name);
    tracing::error!(
        certificate = name,
        error = &error as &dyn std::error::Error,
        "Could not save a certificate: free up disk space or repair the disk; the agent keeps trying"
    );
    while save(pki_dir, name, certificate, key).is_err() {
        tokio::time::sleep(SAVE_PAUSE).await;
    }
}

/// Saves a certificate and its key. After a crash at any point, the key on disk has its matching certificate: the old
/// one in `NAME.pem`, or the new one in `NAME.next`.
fn save(pki_dir: &Path, name: &str, certificate: &str, key: &str) -> Result<(), BootstrapError> {
    let path = |suffix: &str| pki_dir.join(format!("{name}.{suffix}"));
    write(&path("next"), certificate)?;
    write(&path("key"), key)?;
    std::fs::rename(path("next"), path("pem")).map_err(|source| BootstrapError::File {
        path: path("pem"),
        source,
    })
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), BootstrapError> {
    atomic_file::write(path, text.as_bytes(), Mode::OwnerOnly, Durability::Synced).map_err(|source| {
        BootstrapError::File {
            path: path.to_owned(),
            source,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_leaves_a_third_of_the_life() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
        assert_eq!(
            renewal_time(start, start + SignedDuration::from_hours(30)),
            start + SignedDuration::from_hours(20)
        );
    }

    #[test]
    fn a_request_is_pending_signed_or_denied() {
        assert!(request_outcome(&json!({"status": {}})).is_none());
        assert!(request_outcome(&json!({"status": {"conditions": [{"type": "Approved"}]}})).is_none());
        let signed = json!({"status": {"conditions": [{"type": "Approved"}], "certificate": STANDARD.encode("PEM")}});
        assert_eq!(request_outcome(&signed).expect("an outcome").expect("signed"), "PEM");
        let denied = json!({"status": {"conditions": [{"type": "Denied", "message": "no"}]}});
        assert!(matches!(request_outcome(&denied), Some(Err(BootstrapError::Denied(why))) if why == "no"));
    }

    fn pair(name: &str) -> (String, String) {
        let generated = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        (generated.cert.pem(), generated.signing_key.serialize_pem())
    }

    #[test]
    fn an_interrupted_renewal_leaves_a_matching_certificate_and_key() {
        let (dir, old, new) = (tempfile::tempdir().unwrap(), pair("old"), pair("new"));
        save(dir.path(), "client", &old.0, &old.1).unwrap();
        write(&dir.path().join("client.next"), &new.0).unwrap();
        assert_eq!(load(dir.path(), "client").unwrap(), Some(old));
        write(&dir.path().join("client.key"), &new.1).unwrap();
        assert_eq!(load(dir.path(), "client").unwrap(), Some(new));
    }

    #[tokio::test]
    async fn a_damaged_file_is_replaced_or_named_with_advice() {
        let _installed = trierarch_tls::provider().install_default();
        for (file, needs_token) in [
            ("authority.pem", true),
            ("client.pem", true),
            ("client.key", true),
            ("serving.pem", false),
            ("serving.key", false),
        ] {
            for content in [&b""[..], b"\xff\0"] {
                let (dir, (certificate, key)) = (tempfile::tempdir().unwrap(), pair("n1"));
                write(&dir.path().join(AUTHORITIES_FILE), &certificate).unwrap();
                for name in ["client", "serving"] {
                    save(dir.path(), name, &certificate, &key).unwrap();
                }
                std::fs::write(dir.path().join(file), content).unwrap();
                let join = Join {
                    node_name: "n1".to_owned(),
                    addresses: Vec::new(),
                    servers: vec!["https://127.0.0.1:1".to_owned()],
                    token: None,
                    pki_dir: dir.path().to_owned(),
                    user_agent: String::new(),
                };
                match Identity::obtain_with(join, crate::clock::now()).await {
                    Ok(identity) => assert!(!needs_token && identity.serving.0.load().is_none(), "{file}"),
                    Err(error) => {
                        let text = format!("{:#}", anyhow::Error::from(error));
                        assert!(
                            needs_token && text.contains(file) && text.contains("join-token"),
                            "{text}"
                        );
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn a_certificate_is_kept_until_it_can_be_saved() {
        let (dir, (certificate, key)) = (tempfile::tempdir().unwrap(), pair("n1"));
        let pki_dir = dir.path().join("pki");
        let mut saving = Box::pin(save_eventually(&pki_dir, "client", &certificate, &key));
        assert!(futures::poll!(&mut saving).is_pending());
        std::fs::create_dir(&pki_dir).unwrap();
        saving.await;
        assert_eq!(load(&pki_dir, "client").unwrap(), Some((certificate, key)));
    }

    #[test]
    fn a_certificate_for_a_former_address_is_not_served() {
        let is_former =
            ["10.0.0.1", "10.0.0.2", "n1"].map(|name| has_stale_address(&pair(name).0, &[[10, 0, 0, 2].into()]));
        assert_eq!(is_former, [true, false, false]);
        let both = ["10.0.0.2", "fd00::2"].map(|text| text.parse().unwrap());
        assert_eq!(
            ["fd00::1", "fd00::2"].map(|name| has_stale_address(&pair(name).0, &both)),
            [true, false]
        );
        assert_eq!(
            ["10.0.0.2", "n1"].map(|name| lacks_an_address(&pair(name).0, &both)),
            [true, false]
        );
    }

    #[test]
    fn files_are_private_and_read_back() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(load(dir.path(), "client").expect("readable").is_none());
        save(dir.path(), "client", "certificate", "key").expect("written");
        assert_eq!(
            load(dir.path(), "client").expect("readable"),
            Some(("certificate".to_owned(), "key".to_owned()))
        );
        let mode = std::fs::metadata(dir.path().join("client.key"))
            .expect("there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
