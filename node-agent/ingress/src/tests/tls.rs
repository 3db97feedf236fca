//! Tests of TLS towards clients and towards backends.

use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::site::{Site, echo_server, soon};
use super::*;
use crate::options::{BackendTls, ClientCertificate};

pub(super) fn self_signed(name: &str) -> KeyPair {
    let generated = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    KeyPair {
        chain_pem: generated.cert.pem(),
        key_pem: generated.signing_key.serialize_pem(),
    }
}

pub(super) fn load(pair: &KeyPair) -> CertifiedKey {
    trierarch_tls::certified_key(pair.chain_pem.as_bytes(), pair.key_pem.as_bytes()).unwrap()
}

fn install(site: &mut Site, host: &str, pair: KeyPair) {
    let binding = Binding {
        hosts: vec![host.to_owned()],
        ..Binding::default()
    };
    site.change(|table| (table.key_pairs, table.bindings) = (vec![pair], vec![binding]));
}

/// Returns the status of a request, or `None` if the handshake fails.
async fn status(site: &Site, server_name: &'static str, host: &str, identity: Option<CertifiedKey>) -> Option<u16> {
    let mut config = trierarch_tls::client_config(Arc::new(trierarch_tls::AnyServer));
    if let Some(identity) = identity {
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    let (connector, tcp) = (
        tokio_rustls::TlsConnector::from(Arc::new(config)),
        TcpStream::connect(site.https).await.unwrap(),
    );
    let mut stream = connector.connect(server_name.try_into().unwrap(), tcp).await.ok()?;
    let (request, mut line) = (format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n"), [0; 12]);
    stream.write_all(request.as_bytes()).await.ok()?;
    soon(stream.read_exact(&mut line)).await.ok()?;
    str::from_utf8(&line[9..]).unwrap().parse().ok()
}

#[tokio::test]
async fn the_certificates_that_tutorials_create_are_served() {
    let mut site = Site::new(Default::default()).await;
    // Both have only a common name. The second has version 1.
    for script in [
        "openssl req -x509 -nodes -subj /CN=a.test -newkey ec -pkeyopt ec_paramgen_curve:P-521 -keyout /dev/stdout",
        r#"key=$(openssl genrsa 2048); echo "$key"
           openssl req -new -subj /CN=a.test -key <(echo "$key") | openssl x509 -req -signkey <(echo "$key")"#,
    ] {
        let output = std::process::Command::new("bash")
            .args(["-c", script])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        install(
            &mut site,
            "a.test",
            KeyPair {
                chain_pem: text.clone(),
                key_pem: text,
            },
        );
        assert_eq!(status(&site, "a.test", "a.test", None).await, Some(200), "{script}");
    }
}

#[tokio::test]
async fn a_client_certificate_is_requested_only_for_its_host_and_cannot_be_avoided() {
    let mut site = Site::new(Default::default()).await;
    let [trusted, other] = ["trusted", "other"].map(self_signed);
    install(&mut site, "", self_signed("a.test"));
    site.change(|table| {
        table.files.push(trusted.chain_pem.clone());
        table.options[0].client_certificate = Some(ClientCertificate::default());
        let mut host = table.hosts.remove("").unwrap();
        table.hosts.insert("*.a.test".to_owned(), host.clone());
        host.routes[0].options = None;
        table.hosts.insert("open.test".to_owned(), host);
    });
    let without_key = || Some(CertifiedKey::new(load(&trusted).cert, load(&other).key));
    for (server_name, host, identity, expected) in [
        ("x.a.test", "x.a.test", Some(load(&trusted)), Some(200)),
        ("x.a.test", "x.a.test", Some(load(&other)), Some(400)),
        ("x.a.test", "x.a.test", None, Some(400)),
        ("x.a.test", "x.a.test", without_key(), None),
        ("open.test", "open.test", without_key(), Some(200)),
        ("open.test", "x.a.test", Some(load(&trusted)), Some(421)),
    ] {
        assert_eq!(status(&site, server_name, host, identity).await, expected);
    }
}

#[tokio::test]
async fn the_check_of_a_host_covers_its_routes_and_fallbacks_except_for_acme() {
    let (mut site, trusted) = (Site::new(Default::default()).await, self_signed("trusted"));
    install(&mut site, "", self_signed("a.test"));
    site.change(|table| {
        table.files.push(trusted.chain_pem.clone());
        table.options.push(Default::default());
        table.options[1].client_certificate = Some(ClientCertificate::default());
        let mut host = table.hosts[""].clone();
        table.hosts.insert("*.b.test".to_owned(), host.clone());
        host.routes[0].path = Some("/.well-known/acme-challenge/a".to_owned());
        table.hosts.insert("a.test".to_owned(), host.clone());
        table.hosts.insert("named.b.test".to_owned(), host);
        table.host_options = ["a.test", "*.b.test"].map(|host| (host.to_owned(), 1)).into();
    });
    for host in ["a.test", "any.b.test", "named.b.test"] {
        assert_eq!(status(&site, host, host, Some(load(&trusted))).await, Some(200));
        assert_eq!(status(&site, host, host, None).await, Some(400));
        assert_eq!(status(&site, "open.test", host, None).await, Some(421));
    }
    assert_eq!(status(&site, "open.test", "open.test", None).await, Some(200));
    for (rest, expected) in [("a", 200), ("b", 403), ("a/../../..", 403), ("a/..%2f..%2f..", 400)] {
        let request = format!("GET /.well-known/acme-challenge/{rest}");
        assert_eq!(site.status(&request, "\r\n").await, expected, "{rest}");
    }
}

#[tokio::test]
async fn a_pod_is_reached_over_tls_and_verified_if_the_backend_has_authorities() {
    let (mut site, pair) = (Site::new(Default::default()).await, self_signed("pod.test"));
    let config = rustls::ServerConfig::builder_with_provider(trierarch_tls::provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(load(&pair))));
    let pod = echo_server(Some(Arc::new(config).into())).await;
    site.change(|table| table.files = vec![pair.chain_pem, self_signed("pod.test").chain_pem]);
    for (name, authorities, expected) in [
        (None, None, 200),
        (Some("pod.test"), None, 200),
        (Some("pod.test"), Some(1), 502),
        (Some("pod.test"), Some(0), 200),
        (Some("other.test"), Some(0), 502),
        (Some("pod.test"), Some(9), 502),
    ] {
        for is_h2c in [false, true] {
            let tls = BackendTls {
                server_name: name.map(str::to_owned),
                authorities,
                ..BackendTls::default()
            };
            site.change(|table| {
                table.backends[0] = Backend {
                    endpoints: vec![pod],
                    is_h2c,
                };
                table.backend_options.entry(0).or_default().tls = Some(tls);
            });
            assert_eq!(site.status("GET /", "\r\n").await, expected, "{name:?} {authorities:?}");
        }
    }
}
