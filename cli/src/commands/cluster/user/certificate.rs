//! Obtains a client certificate through a CertificateSigningRequest, so that the CA key stays on the masters.

use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::{Value, json};
use trierarch_client::Client;
use trierarch_controlplane::identity::csr::ANY_CLIENT_SIGNER;

use crate::cluster::client_key;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const SIGNING_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A signed certificate and its key, as a kubeconfig contains them.
pub struct Credentials {
    pub certificate_base64: String,
    pub key_base64: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// Generates a key, requests a certificate for it and approves the request.
///
/// # Errors
/// Fails if the client may not create or approve the request, or if the request is not signed in time.
pub async fn issue(client: &Client, user: &str, lifetime: Duration) -> anyhow::Result<Credentials> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, user);
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"generateName": "user-"},
        "spec": {
            "request": STANDARD.encode(params.serialize_request(&key)?.pem()?),
            "signerName": ANY_CLIENT_SIGNER,
            "usages": ["digital signature", "client auth"],
            "expirationSeconds": lifetime.as_secs(),
        },
    });
    let mut request: Value = client
        .create(REQUESTS, &request)
        .await
        .context("cannot request a certificate")?;
    let path = format!("{REQUESTS}/{}", super::object_name(&request));
    request["status"]["conditions"] = json!([{"type": "Approved", "status": "True", "reason": "UserAdded", "message": "Approved by trierarch user add."}]);
    client
        .replace::<Value>(&format!("{path}/approval"), &request)
        .await
        .context("cannot approve the certificate request")?;
    let certificate_base64 = tokio::time::timeout(SIGNING_TIMEOUT, wait_for_certificate(client, &path))
        .await
        .context("the certificate was not signed in time: check the cluster with trierarch health")??;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&STANDARD.decode(&certificate_base64)?)?;
    let validity = pem.parse_x509()?.validity().clone();
    Ok(Credentials {
        certificate_base64,
        key_base64: client_key::encode(&key.serialize_pem()),
        not_before: Timestamp::from_second(validity.not_before.timestamp())?,
        not_after: Timestamp::from_second(validity.not_after.timestamp())?,
    })
}

async fn wait_for_certificate(client: &Client, path: &str) -> anyhow::Result<String> {
    loop {
        let request: Value = client.get(path).await?;
        if let Some(certificate) = request["status"]["certificate"].as_str() {
            return Ok(certificate.to_owned());
        }
        let mut conditions = request["status"]["conditions"].as_array().into_iter().flatten();
        if let Some(failure) = conditions.find(|condition| condition["type"] != "Approved") {
            bail!("the certificate was refused: {}", failure["message"]);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
