//! Verifies that a peer holds the key of the certificate that it presents.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::CertificateDer;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use crate::algorithms;
use crate::leaf::Leaf;

/// The result of verifying a handshake's signature.
pub type Verified = Result<HandshakeSignatureValid, Error>;

/// Defines the three signature methods that rustls requires of every `ServerCertVerifier` and `ClientCertVerifier`.
#[macro_export]
macro_rules! signature_methods {
    () => {
        $crate::signature_methods!(verify_tls12_signature);
        $crate::signature_methods!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<::rustls::SignatureScheme> {
            $crate::handshake::schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            leaf: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> $crate::handshake::Verified {
            $crate::handshake::$method(message, leaf, signature)
        }
    };
}

/// Verifies the signature of a TLS 1.2 handshake.
///
/// # Errors
/// Returns an error unless the key of `leaf` signed `message`.
pub fn verify_tls12_signature(message: &[u8], leaf: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verified {
    rustls::crypto::verify_tls12_signature(message, &Leaf::new(leaf).der, signed, &algorithms::supported())
}

/// Verifies the signature of a TLS 1.3 handshake.
///
/// # Errors
/// Returns an error unless the key of `leaf` signed `message`.
pub fn verify_tls13_signature(message: &[u8], leaf: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verified {
    rustls::crypto::verify_tls13_signature(message, &Leaf::new(leaf).der, signed, &algorithms::supported())
}

/// Returns the signature schemes that a peer may use.
pub fn schemes() -> Vec<SignatureScheme> {
    algorithms::supported().supported_schemes()
}
