//! Selects the TLS certificate for the server name that a client requests (SNI).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use trierarch_tls::KeyPairError;
use x509_parser::extensions::GeneralName;

use crate::table::{Binding, KeyPair};
use crate::wildcard::wildcard_of;

pub(crate) const HTTP_PROTOCOLS: [&str; 3] = ["h2", "http/1.1", "http/1.0"];

#[derive(Debug, Default)]
pub(crate) struct Certificates(ArcSwap<HashMap<String, Arc<CertifiedKey>>>);

/// A key pair, parsed once for all hosts that use it.
#[derive(Debug)]
pub(crate) struct ParsedKeyPair {
    key: Arc<CertifiedKey>,
    /// The DNS names in the certificate's subject alternative names, or else its common name, in lower case.
    names: HashSet<String>,
}

/// The key pairs of one [`crate::ports::Listener`].
#[derive(Debug)]
struct ListenerKeys(Vec<Arc<ParsedKeyPair>>);

impl Certificates {
    /// Installs the usable certificates. Returns each problem with the index of its binding.
    pub(crate) fn set(&self, key_pairs: &[KeyPair], bindings: &[Binding]) -> Vec<(usize, String)> {
        let parsed = Vec::from_iter(key_pairs.iter().map(ParsedKeyPair::new));
        let (mut keys, mut problems) = (HashMap::new(), Vec::new());
        for (index, binding) in bindings.iter().enumerate() {
            let mut report = |problem: String| problems.extend((!binding.is_optional).then_some((index, problem)));
            match parsed.get(binding.key_pair) {
                None => report("the table has no such key pair".to_owned()),
                Some(Err(reason)) => report(reason.clone()),
                Some(Ok(pair)) => {
                    for host in &binding.hosts {
                        if pair.is_valid_for(host) {
                            keys.entry(host.clone()).or_insert_with(|| Arc::clone(&pair.key));
                        } else {
                            report(format!(
                                "the certificate is not valid for {host}: add this host to its subject alternative names"
                            ));
                        }
                    }
                }
            }
        }
        self.0.store(Arc::new(keys));
        problems
    }

    pub(crate) fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let keys = self.0.load();
        let by_wildcard = || keys.get(&wildcard_of(host)?);
        keys.get(host).or_else(by_wildcard).or_else(|| keys.get("")).cloned()
    }
}

impl ParsedKeyPair {
    pub(crate) fn new(pair: &KeyPair) -> Result<Self, String> {
        let loaded = trierarch_tls::certified_key(pair.chain_pem.as_bytes(), pair.key_pem.as_bytes());
        let key = loaded.map_err(|error| match error {
            KeyPairError::NoKey => "the Secret does not exist, or has no private key in tls.key".to_owned(),
            error => format!("tls.crt and tls.key do not match: {error}"),
        })?;
        Ok(Self {
            names: key.cert.first().and_then(dns_names).unwrap_or_default(),
            key: Arc::new(key),
        })
    }

    fn is_valid_for(&self, host: &str) -> bool {
        host.is_empty()
            || self.names.contains(host)
            || wildcard_of(host).is_some_and(|wildcard| self.names.contains(&wildcard))
    }
}

fn dns_names(certificate: &CertificateDer<'_>) -> Option<HashSet<String>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let extension = certificate.subject_alternative_name().ok()?;
    let names = extension
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
    let mut names: HashSet<_> = names.collect();
    if names.is_empty() {
        let common_names = certificate.subject().iter_common_name();
        names.extend(common_names.filter_map(|name| Some(name.as_str().ok()?.to_ascii_lowercase())));
    }
    Some(names)
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(hello.server_name().unwrap_or_default())
    }
}

/// Returns the TLS configuration of a listener, if it has a key pair.
pub(crate) fn listener_config(keys: Vec<Arc<ParsedKeyPair>>, is_http: bool) -> Option<Arc<ServerConfig>> {
    keys.first()?;
    let mut config = ServerConfig::builder_with_provider(trierarch_tls::provider().into())
        .with_safe_default_protocol_versions()
        .ok()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ListenerKeys(keys)));
    if is_http {
        config.alpn_protocols = HTTP_PROTOCOLS.map(Vec::from).into();
    }
    Some(Arc::new(config))
}

impl ResolvesServerCert for ListenerKeys {
    /// Of the keys that the client supports, prefers one for exactly its server name, then a wildcard, then the first.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (name, schemes) = (hello.server_name().unwrap_or_default(), hello.signature_schemes());
        let supported = self
            .0
            .iter()
            .filter(|pair| pair.key.key.choose_scheme(schemes).is_some());
        let best = supported.min_by_key(|pair| (!pair.names.contains(name), !pair.is_valid_for(name)))?;
        Some(Arc::clone(&best.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_hosts_of_a_key_pair_share_one_copy_and_only_required_bindings_report_problems() {
        let generated = rcgen::generate_simple_self_signed(["*.a.test".to_owned()]).unwrap();
        let pair = KeyPair {
            chain_pem: generated.cert.pem(),
            key_pem: generated.signing_key.serialize_pem(),
        };
        let bindings = [
            ("x.a.test", false),
            ("y.a.test", true),
            ("a.test", true),
            ("b.test", false),
        ];
        let bindings = bindings.map(|(host, is_optional)| Binding {
            key_pair: 0,
            hosts: vec![host.to_owned()],
            is_optional,
        });
        let certificates = Certificates::default();
        assert!(matches!(certificates.set(&[pair], &bindings)[..], [(3, _)]));
        let [first, second] = ["x.a.test", "y.a.test"].map(|host| certificates.find(host).unwrap());
        assert!(Arc::ptr_eq(&first, &second) && certificates.find("a.test").is_none());
    }
}
