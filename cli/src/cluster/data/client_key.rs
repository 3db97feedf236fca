//! Encodes the private key of a kubeconfig.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Returns the value of `client-key-data`. A P-256 key is converted to SEC 1 (`Spec:` RFC 5915), because the fabric8
/// Java client takes every PKCS #8 key for RSA. Other keys keep their form.
pub(crate) fn encode(key_pem: &str) -> String {
    STANDARD.encode(to_sec1(key_pem).as_deref().unwrap_or(key_pem))
}

fn to_sec1(key_pem: &str) -> Option<String> {
    let key = p256::SecretKey::from_der(pem::parse(key_pem).ok()?.contents()).ok()?;
    let block = pem::Pem::new("EC PRIVATE KEY", key.to_sec1_der().ok()?.as_slice());
    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    Some(pem::encode_config(&block, format))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_names_the_algorithm_and_both_forms_load() {
        let issued = rcgen::generate_simple_self_signed(["ann".to_owned()]).unwrap();
        let original = issued.signing_key.serialize_pem();
        let converted = STANDARD.decode(encode(&original)).unwrap();
        assert_eq!(pem::parse(&converted).unwrap().tag(), "EC PRIVATE KEY");

        for key in [original.into_bytes(), converted] {
            trierarch_tls::certified_key(issued.cert.pem().as_bytes(), &key).unwrap();
        }
    }

    #[test]
    fn another_type_of_key_is_unchanged() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519)
            .unwrap()
            .serialize_pem();
        assert_eq!(encode(&key), STANDARD.encode(&key));
    }
}
