//! Tests of TLS: listeners, relayed streams and the names of backends.

use rustls::sign::SingleCertAndKey;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use trierarch_tls::Verifier;

use super::*;
use crate::options::BackendTls;
use crate::tests::tls::{load, self_signed};

fn acceptor(pair: &KeyPair) -> TlsAcceptor {
    let key = Arc::new(SingleCertAndKey::from(load(pair)));
    Arc::new(
        rustls::ServerConfig::builder()
            .with_no_client_auth()
            .with_cert_resolver(key),
    )
    .into()
}

/// Connects with a ClientHello that needs many records and several reads.
async fn connect(gateway: &Gateway, name: &'static str, trusted: &KeyPair) -> std::io::Result<TlsStream<TcpStream>> {
    let mut config = trierarch_tls::client_config(Arc::new(Verifier::new(load(trusted).cert)));
    config.max_fragment_size = Some(64);
    config.alpn_protocols = vec![b"http/1.1".into(); 600];
    soon(TlsConnector::from(Arc::new(config)).connect(name.try_into().unwrap(), gateway.connect().await)).await
}

#[tokio::test]
async fn the_server_name_selects_the_listener_and_its_certificate() {
    let mut gateway = Gateway::new(Default::default()).await;
    gateway.table.ports[0].listeners.clear();
    gateway.table.key_pairs = ["*.x.test", "b.x.test", "a.x.test"].map(self_signed).into();
    for (name, keys) in [("*.x.test", &[0, 1][..]), ("a.x.test", &[2]), ("keyless.x.test", &[9])] {
        gateway.add_listener(name, Protocol::Https, keys);
        gateway.add_rule("", 0);
    }
    gateway.add_listener("closed.x.test", Protocol::Http, &[]);
    gateway.apply();
    let pairs = &gateway.table.key_pairs;
    for (name, key, request, expected) in [
        ("a.x.test", 2, "GET a.x.test/", 1),
        ("b.x.test", 1, "GET c.x.test/", 0),
        ("c.x.test", 0, "GET a.x.test/", 421),
        ("a.x.test", 2, "GET c.x.test/", 421),
        ("c.x.test", 0, "GET closed.x.test/", 421),
        ("a.x.test", 2, "GET other.test/", 404),
    ] {
        let mut client = connect(&gateway, name, &pairs[key]).await.unwrap();
        assert_eq!(rule_or_status(&send(&mut client, request).await), expected);
    }
    assert!(connect(&gateway, "closed.x.test", &pairs[0]).await.is_err());
    assert!(connect(&gateway, "keyless.x.test", &pairs[0]).await.is_err());
}

#[tokio::test]
async fn streams_are_passed_through_or_terminated_and_survive_a_half_close() {
    let (mut gateway, (pod, address)) = (Gateway::new(Default::default()).await, bind().await);
    let ([own, of_pod], backend) = (["*.x.test"; 2].map(self_signed), gateway.add_backend(address));
    gateway.table.key_pairs.push(own.clone());
    gateway.table.ports[0].listeners[0].protocol = Protocol::TlsPassthrough;
    gateway.add_rule("pass.x.test", backend);
    gateway.add_rule("invalid.x.test", 9);
    gateway.add_listener("end.x.test", Protocol::TlsTerminate, &[0]);
    gateway.add_rule("", backend);
    gateway.apply();
    async fn echo_at_end(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        let received = rest(&mut stream).await;
        stream.write_all(&received).await.unwrap();
        stream.shutdown().await.unwrap();
    }
    let tls = acceptor(&of_pod);
    tokio::spawn(async move {
        echo_at_end(tls.accept(pod.accept().await.unwrap().0).await.unwrap()).await;
        echo_at_end(pod.accept().await.unwrap().0).await;
    });
    for (name, trusted) in [("pass.x.test", &of_pod), ("end.x.test", &own)] {
        let mut client = connect(&gateway, name, trusted).await.unwrap();
        client.write_all(b"ping").await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(rest(client).await, b"ping");
    }
    for name in ["invalid.x.test", "unknown.x.test"] {
        let error = connect(&gateway, name, &own).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    }
}

#[tokio::test]
async fn a_connection_without_a_complete_hello_is_closed() {
    let limits = listen::Limits {
        first_request: Duration::from_millis(50),
        ..Default::default()
    };
    let mut gateway = Gateway::new(limits).await;
    gateway.table.ports[0].listeners[0].protocol = Protocol::TlsPassthrough;
    gateway.add_rule("", 0);
    gateway.apply();
    for start in ["\x16\x03\x01", "GET / HTTP/1.0\r\n\r\n"] {
        let mut client = gateway.connect().await;
        client.write_all(start.as_bytes()).await.unwrap();
        assert_eq!(rest(client).await, b"");
    }
}

#[tokio::test]
async fn a_backend_needs_a_trusted_chain_and_one_of_the_required_names() {
    let (mut gateway, key) = (
        Gateway::new(Default::default()).await,
        rcgen::KeyPair::generate().unwrap(),
    );
    let mut request = rcgen::CertificateParams::new(["*.x.test".to_owned()]).unwrap();
    request
        .subject_alt_names
        .push(rcgen::SanType::URI("spiffe://x/a".try_into().unwrap()));
    let pair = KeyPair {
        chain_pem: request.self_signed(&key).unwrap().pem(),
        key_pem: key.serialize_pem(),
    };
    let backend = gateway.add_backend(echo_server(Some(acceptor(&pair))).await);
    gateway.add_rule("", backend).filters.clear();
    gateway.table.files = vec![pair.chain_pem, self_signed("*.x.test").chain_pem];
    for (server_name, authorities, dns_name, uri, expected) in [
        ("other.test", Some(0), Some("a.x.test"), None, 200),
        ("other.test", Some(0), Some("y.test"), Some("spiffe://x/a"), 200),
        ("a.x.test", Some(0), Some("y.test"), Some("spiffe://x/b"), 502),
        ("other.test", Some(1), Some("a.x.test"), None, 502),
        ("a.x.test", None, None, None, 502),
    ] {
        gateway.table.backend_options.entry(backend).or_default().tls = Some(BackendTls {
            server_name: Some(server_name.into()),
            authorities,
            trusts_system_roots: authorities.is_none(),
            dns_names: Vec::from_iter(dns_name.map(Into::into)),
            uris: Vec::from_iter(uri.map(Into::into)),
        });
        gateway.apply();
        assert_eq!(rule_or_status(&gateway.send("GET a/").await), expected);
    }
}
