//! Decides which certificates a backend may present.

use std::sync::{Arc, LazyLock};

use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
use rustls::Error;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use trierarch_tls::{AnyServer, Verifier, pem};
use x509_parser::extensions::GeneralName;

use super::endpoint::Connectors;
use crate::options::BackendTls;
use crate::routes::wildcard_of;

static SYSTEM: LazyLock<Verifier> = LazyLock::new(|| Verifier::new(Vec::new()).with_host_roots());

/// The default accepts any certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Trust {
    authorities: Option<String>,
    has_system_roots: bool,
    dns_names: Vec<String>,
    uris: Vec<String>,
}

#[derive(Debug)]
struct Check(Verifier, Trust);

impl Trust {
    pub(super) fn new(tls: &BackendTls, files: &[String]) -> Self {
        Self {
            authorities: tls.authorities.map(|file| files.get(file).cloned().unwrap_or_default()),
            has_system_roots: tls.trusts_system_roots,
            dns_names: tls.dns_names.clone(),
            uris: tls.uris.clone(),
        }
    }

    pub(super) fn connectors(&self) -> Connectors {
        let http1 = trierarch_tls::client_config(if *self == Self::default() {
            Arc::new(AnyServer)
        } else {
            let listed = pem::certificates(self.authorities.as_deref().unwrap_or_default().as_bytes());
            Arc::new(Check(Verifier::new(listed), self.clone()))
        });
        let mut http2 = http1.clone();
        http2.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new([http1, http2].map(|config| Arc::new(config).into()))
    }

    fn lists_a_name_of(&self, leaf: &CertificateDer<'_>) -> Option<bool> {
        let (_, certificate) = x509_parser::parse_x509_certificate(leaf).ok()?;
        let names = &certificate.subject_alternative_name().ok()??.value.general_names;
        Some(names.iter().any(|name| match name {
            GeneralName::URI(uri) => self.uris.iter().any(|listed| listed == uri),
            GeneralName::DNSName(name) => {
                let name = name.to_ascii_lowercase();
                self.dns_names
                    .iter()
                    .any(|listed| *listed == name || wildcard_of(listed).as_ref() == Some(&name))
            }
            _ => false,
        }))
    }
}

impl ServerCertVerifier for Check {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Self(listed, trust) = self;
        let has_names = !trust.dns_names.is_empty() || !trust.uris.is_empty();
        if has_names && trust.lists_a_name_of(leaf) != Some(true) {
            return Err(NotValidForName.into());
        }
        let verify = |roots: &Verifier| match roots.verify_server_cert(leaf, intermediates, name, ocsp_response, now) {
            // The verifier checks the server name only after it has accepted the chain.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) if has_names => {
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        };
        match verify(listed) {
            Err(_) if trust.has_system_roots => verify(&SYSTEM),
            result => result,
        }
    }

    trierarch_tls::signature_methods!();
}
