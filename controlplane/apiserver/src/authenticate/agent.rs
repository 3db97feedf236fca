//! Verifies the server at a node's address: the agent must present a certificate that names the node. The address
//! proves nothing, because nodes report their own addresses and a master may run on the same host.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use trierarch_api::Subject;

/// Returns a copy of `base` that trusts only the agent of `node`.
///
/// # Errors
/// Returns an error if a CA certificate is invalid.
pub fn configuration(
    base: &ClientConfig,
    ca_certificates: &[CertificateDer<'static>],
    node: &str,
) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    for ca in ca_certificates {
        roots.add(ca.clone())?;
    }
    let mut config = base.clone();
    // Disable resumption: a resumed session would skip the check of the agent's node name.
    config.resumption = Resumption::disabled();
    let provider = Arc::clone(base.crypto_provider());
    config.dangerous().set_certificate_verifier(Arc::new(NodeCertVerifier {
        node: node.to_owned(),
        roots,
        provider,
    }));
    Ok(config)
}

#[derive(Debug)]
struct NodeCertVerifier {
    node: String,
    roots: RootCertStore,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NodeCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, algorithms)?;
        match Subject::of_certificate(end_entity) {
            Ok(subject) if subject.node() == Some(self.node.as_str()) => Ok(ServerCertVerified::assertion()),
            _ => Err(Error::InvalidCertificate(CertificateError::NotValidForName)),
        }
    }

    trierarch_tls::signature_methods!();
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    fn params(name: &str, group: &str, usage: ExtendedKeyUsagePurpose) -> CertificateParams {
        // Every certificate names the address, which the verifier ignores.
        let mut params = CertificateParams::new(vec!["10.0.0.1".to_owned()]).expect("an address");
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.extended_key_usages.push(usage);
        params
    }

    #[test]
    fn only_the_nodes_own_serving_certificate_is_trusted() {
        let new_ca = || {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let key = KeyPair::generate().expect("a key");
            let certificate = params.self_signed(&key).expect("a CA certificate").der().clone();
            (certificate, Issuer::new(params, key))
        };
        let ((trusted_ca, issuer), (_, untrusted_issuer)) = (new_ca(), new_ca());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(trusted_ca).expect("a CA certificate");
        let verifier = NodeCertVerifier {
            node: "n1".to_owned(),
            roots,
            provider,
        };
        let server = ExtendedKeyUsagePurpose::ServerAuth;
        for (name, group, usage, signer, expected) in [
            ("system:node:n1", "system:nodes", server.clone(), &issuer, true),
            ("system:node:n2", "system:nodes", server.clone(), &issuer, false),
            ("kube-apiserver", "system:nodes", server.clone(), &issuer, false),
            ("system:node:n1", "system:nodes", server, &untrusted_issuer, false),
            (
                "system:node:n1",
                "system:nodes",
                ExtendedKeyUsagePurpose::ClientAuth,
                &issuer,
                false,
            ),
        ] {
            let key = KeyPair::generate().expect("a key");
            let certificate = params(name, group, usage)
                .signed_by(&key, signer)
                .expect("a certificate");
            let address = ServerName::try_from("10.0.0.1").expect("an address");
            let verified = verifier.verify_server_cert(certificate.der(), &[], &address, &[], UnixTime::now());
            assert_eq!(verified.is_ok(), expected, "{name} {group}: {verified:?}");
        }
    }
}
