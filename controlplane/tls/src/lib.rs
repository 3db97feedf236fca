//! Reads and verifies certificates, keys and signatures as Go does.
//!
//! rustls and ring implement the profile of the public web. Clusters use private CAs, whose certificates Go accepts
//! although they are outside that profile. This crate adapts rustls to them, and leaves path validation to it.
//!
//! - [`provider`] adds the curve P-521 and ECDSA with SHA-512 to ring's algorithms.
//! - [`Verifier`] verifies the certificates of servers and clients, and [`AnyServer`] verifies nothing.
//! - [`signature_methods!`] completes a verifier that has its own rules for certificates.
//! - [`pem`] finds the blocks in a file, and [`certified_key`] loads a certificate with its key.
//! - [`verify_request`] verifies a certificate signing request.

mod algorithms;
pub mod handshake;
mod key_exchange;
mod keys;
mod leaf;
pub mod pem;
mod verifier;

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;

pub use algorithms::{is_p521_key, verify_es512, verify_request};
pub use keys::{KeyPairError, certified_key};
pub use verifier::{AnyServer, KeyPossession, Verifier};

/// Returns ring's provider with the additional algorithms. ring's algorithms are preferred, because they are faster.
pub fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.push(&key_exchange::P521);
    provider.signature_verification_algorithms = algorithms::supported();
    provider.key_provider = &keys::Loader;
    provider
}

/// Returns the configuration of a client that has no certificate of its own.
pub fn client_config(verifier: Arc<dyn ServerCertVerifier>) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("ring's provider supports TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth()
}

/// Like [`client_config`], but offers both HTTP/2 and HTTP/1.1.
pub fn http_client_config(verifier: Arc<dyn ServerCertVerifier>) -> ClientConfig {
    let mut config = client_config(verifier);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config
}
