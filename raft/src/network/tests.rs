//! Tests the rejection of invalid peers, and mutual TLS.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use openraft::errors::RPCError;
use openraft::network::{RPCOption, RaftNetworkFactory as _, RaftNetworkV2 as _};
use openraft::raft::AppendEntriesRequest;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::client::{ClientFactory, PENDING_RESPONSES_MAX};
use super::frame;
use super::known_peers::Handshake;
use super::link::Link;
use super::messages::{Hello, HelloReply, Request, Response};
use crate::config::{PeerTls, StoreConfig};
use crate::format::Formats;
use crate::raft_types::{MemberInfo, Vote};
use crate::records::VoteRecord;
use crate::replication::leadership_check;
use crate::runtime::environment::{Environment, Purpose};
use crate::store::Store;
use crate::types::{Member, MemberRole};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn store(dir: &TempDir, id: u64, tls: Option<PeerTls>) -> Store {
    let mut config = StoreConfig::new(id, dir.path().join(id.to_string()));
    config.cluster_id = "ours".into();
    (config.election_min, config.election_max) = (Duration::from_millis(400), Duration::from_millis(800));
    config.tls = tls;
    Store::open(config).await.unwrap()
}

pub(super) fn hello(cluster_id: &str, to: u64) -> Hello {
    let introduction = Handshake {
        log: 9,
        formats: Formats::OURS,
    };
    Hello {
        cluster_id: cluster_id.into(),
        from: 9,
        to,
        purpose: Purpose::Request,
        introduction,
    }
}

#[tokio::test]
async fn invalid_peers_and_requests_are_rejected_without_affecting_the_store() {
    let dir = TempDir::new().unwrap();
    let store = store(&dir, 1, None).await;
    store.initialize().await.unwrap();
    let address = store.peer_address().to_string();
    for (hello, expected) in [
        (hello("theirs", 1), "this is cluster \"ours\""),
        (hello("ours", 2), "this is member 1, not 2"),
    ] {
        let error = Link::connect(&Environment::default(), &address, &hello, None, TIMEOUT)
            .await
            .err()
            .unwrap();
        assert!(error.to_string().contains(expected), "{error}");
    }
    // garbage, a claimed length of 4 GiB, and no data
    for bytes in [vec![0xff_u8; 64], [vec![0xff; 4], vec![0; 8]].concat(), Vec::new()] {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut response = Vec::new();
        // closed or reset, without a response
        let ended = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
            .await
            .unwrap();
        assert!(ended.is_err() || response.is_empty());
    }
    // invalid requests are also rejected after a valid handshake
    let link = Link::connect(&Environment::default(), &address, &hello("ours", 1), None, TIMEOUT)
        .await
        .unwrap();
    assert!(matches!(
        link.start(&Request::SnapshotEnd).await.unwrap(),
        Response::Failed(_)
    ));
    for name in ["../escape", ".hidden", "a/b", ""] {
        let begin = Request::SnapshotBegin {
            vote: VoteRecord {
                term: 1,
                voted_for: 9,
                committed: true,
            },
            last: None,
            membership: crate::records::StoredMembershipRecord::default(),
            files: vec![(name.to_owned(), 1)],
        };
        assert!(
            matches!(link.start(&begin).await.unwrap(), Response::Failed(_)),
            "{name:?}"
        );
    }
    assert!(matches!(
        link.start(&Request::ReadIndex).await.unwrap(),
        Response::ReadIndex(_)
    ));
    store.linearizable_view(TIMEOUT).await.unwrap();
    store.close().await;
}

#[tokio::test]
async fn an_undecodable_request_closes_only_its_own_connection() {
    let dir = TempDir::new().unwrap();
    let store = store(&dir, 1, None).await;
    store.initialize().await.unwrap();
    let address = store.peer_address().to_string();
    let shared = Link::connect(&Environment::default(), &address, &hello("ours", 1), None, TIMEOUT)
        .await
        .unwrap();
    let mut stream = TcpStream::connect(&address).await.unwrap();
    stream.write_all(&frame::encode(0, &hello("ours", 1))).await.unwrap();
    let reply = frame::read_handshake::<HelloReply>(&mut stream).await.unwrap();
    assert!(matches!(reply, Some(HelloReply::Welcome(_))), "{reply:?}");
    // a request type from a future version
    stream.write_all(&frame::encode(1, &200_u8)).await.unwrap();
    let mut response = Vec::new();
    let ended = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
        .await
        .unwrap();
    assert!(ended.is_err() || response.is_empty(), "{response:?}");
    assert!(matches!(
        shared.start(&Request::ReadIndex).await.unwrap(),
        Response::ReadIndex(_)
    ));
    store.close().await;
}

#[tokio::test]
async fn a_member_confirms_its_own_leader_without_calling_raft() {
    let dir = TempDir::new().unwrap();
    let store = store(&dir, 1, None).await;
    store.initialize().await.unwrap();
    let link = Link::connect(
        &Environment::default(),
        &store.peer_address().to_string(),
        &hello("ours", 1),
        None,
        TIMEOUT,
    )
    .await
    .unwrap();
    let own_vote = store.core().log.vote().unwrap();
    assert!(own_vote.committed && own_vote.voted_for == 1);
    let send_check = |vote| link.start(&Request::AppendOne(leadership_check::check_request(vote)));
    let older_vote = VoteRecord {
        term: own_vote.term - 1,
        ..own_vote
    };
    assert_eq!(send_check(own_vote).await.unwrap(), Response::Appended(None));
    assert_eq!(send_check(older_vote).await.unwrap(), Response::HigherVote(own_vote));
    let log = store.core().log.open();
    store.core().raft().shutdown().await.unwrap();
    assert_eq!(send_check(own_vote).await.unwrap(), Response::Appended(None));
    assert!(
        matches!(send_check(older_vote).await.unwrap(), Response::Failed(_)),
        "only Raft can respond to an older vote"
    );
    drop(log);
    assert!(
        matches!(send_check(own_vote).await.unwrap(), Response::Failed(_)),
        "a member whose Raft has stopped confirms no leader"
    );
    store.close().await;
}

#[tokio::test]
async fn the_client_does_not_connect_before_it_has_a_request() {
    let dir = TempDir::new().unwrap();
    let store = store(&dir, 1, None).await;
    // the listener is dropped, so the port is closed
    let address = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string();
    let node = MemberInfo {
        peer_address: address,
        ..MemberInfo::default()
    };
    let mut client = ClientFactory {
        peers: Arc::clone(&store.core().peers),
    }
    .new_client(2, &node)
    .await;
    let option = || RPCOption::new(TIMEOUT);
    let idle = client.stream_append(futures::stream::pending(), option());
    assert!(
        tokio::time::timeout(Duration::from_millis(300), idle).await.is_err(),
        "the client must wait for a request, because Raft backs off before yielding one"
    );
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let failed = client.stream_append(futures::stream::iter([request]), option()).await;
    assert!(matches!(failed, Err(RPCError::Unreachable(_))));
    store.close().await;
}

#[tokio::test]
async fn reconnects_back_off_when_a_peer_closes_connections_immediately() {
    let dir = TempDir::new().unwrap();
    let store = store(&dir, 1, None).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = MemberInfo {
        peer_address: listener.local_addr().unwrap().to_string(),
        ..MemberInfo::default()
    };
    let called = Arc::new(AtomicUsize::new(0));
    let counting = tokio::spawn({
        let called = Arc::clone(&called);
        async move {
            while let Ok((stream, _)) = listener.accept().await {
                called.fetch_add(1, Ordering::Relaxed);
                drop(stream);
            }
        }
    });
    let mut client = ClientFactory {
        peers: Arc::clone(&store.core().peers),
    }
    .new_heartbeat_client(2, &node)
    .await;
    for _ in 0..1000 {
        let heartbeat = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let failed = client.append_entries(heartbeat, RPCOption::new(TIMEOUT)).await;
        assert!(matches!(failed, Err(RPCError::Unreachable(_))), "{failed:?}");
    }
    let called = called.load(Ordering::Relaxed);
    assert!((1..100).contains(&called), "{called} connection attempts");
    counting.abort();
    store.close().await;
}

/// Accepts a connection as a peer that completes the handshake and then never responds.
async fn accept_silently(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    frame::read_handshake::<Hello>(&mut stream).await.unwrap();
    let welcome = HelloReply::Welcome(hello("ours", 1).introduction);
    stream.write_all(&frame::encode(0, &welcome)).await.unwrap();
    stream
}

/// Repeats `send` until it has used a connection to a silent peer and has closed that connection.
async fn until_connection_is_replaced(listener: &TcpListener, mut send: impl AsyncFnMut()) {
    let closed_after_use = async {
        let mut requests = Vec::new();
        // On a busy machine, a handshake may time out before any request is sent.
        while requests.is_empty() {
            let _may_be_reset = accept_silently(listener).await.read_to_end(&mut requests).await;
        }
    };
    let sending = async {
        let mut pace = tokio::time::interval(Duration::from_millis(500));
        for _ in 0..60 {
            pace.tick().await;
            send().await;
        }
    };

    tokio::select! {
        () = closed_after_use => {}
        () = sending => panic!("the connection is still in use"),
    }
}

#[tokio::test]
async fn connections_on_which_a_peer_does_not_respond_are_replaced() {
    let dir = TempDir::new().unwrap();
    let store = store(&dir, 1, None).await;
    let core = store.core();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = MemberInfo {
        peer_address: listener.local_addr().unwrap().to_string(),
        ..MemberInfo::default()
    };

    let membership = openraft::Membership::new(vec![[2].into()], BTreeMap::from([(2, node.clone())])).unwrap();
    let mut metrics = core.metrics();
    metrics.membership_config = Arc::new(openraft::StoredMembership::new(None, membership));
    until_connection_is_replaced(&listener, async || {
        assert!(core.query_voters(&metrics, &Request::ReadIndex).await.is_empty());
    })
    .await;

    let peers = Arc::clone(&core.peers);
    let mut client = ClientFactory { peers }.new_heartbeat_client(2, &node).await;
    until_connection_is_replaced(&listener, async || {
        if let Some(link) = core.peers.heartbeat_link(2) {
            (0..PENDING_RESPONSES_MAX).for_each(|_| drop(link.start(&Request::ReadIndex)));
        }
        let heartbeat = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let interval = RPCOption::new(Duration::from_millis(500));
        let responses = client.stream_append(futures::stream::iter([heartbeat]), interval).await;
        responses.unwrap().next().await.unwrap().unwrap_err();
    })
    .await;
    store.close().await;
}

/// A test CA that issues peer certificates.
struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl TestCa {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self {
            issuer: Issuer::new(params, key),
            certificate,
        }
    }

    fn tls(&self) -> PeerTls {
        self.tls_until(4096)
    }

    fn tls_until(&self, year: i32) -> PeerTls {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let chain = vec![params.signed_by(&key, &self.issuer).unwrap().der().clone()];
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let roots = Arc::new(roots);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .unwrap();
        let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .unwrap();
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .unwrap();
        PeerTls {
            server: Arc::new(server),
            client: Arc::new(client),
        }
    }
}

#[tokio::test]
async fn members_use_mutual_tls_and_reject_other_clients() {
    let dir = TempDir::new().unwrap();
    let ca = TestCa::new();
    let (first, second) = (
        store(&dir, 1, Some(ca.tls())).await,
        store(&dir, 2, Some(ca.tls())).await,
    );
    first.initialize().await.unwrap();
    let member = Member {
        id: 2,
        peer_address: second.peer_address().to_string(),
        api_address: String::new(),
        role: MemberRole::Voter,
    };
    first.add_member(member, TIMEOUT).await.unwrap();
    let view = second.linearizable_view(TIMEOUT).await.unwrap();
    assert_eq!(view.revision(), 0);
    let address = first.peer_address().to_string();
    // no TLS, and a certificate from another CA
    assert!(
        Link::connect(&Environment::default(), &address, &hello("ours", 1), None, TIMEOUT)
            .await
            .is_err()
    );
    assert!(
        Link::connect(
            &Environment::default(),
            &address,
            &hello("ours", 1),
            Some(&TestCa::new().tls()),
            TIMEOUT
        )
        .await
        .is_err()
    );
    // a client that trusts our CA but has no certificate
    let mut anonymous = ca.tls();
    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate.clone()).unwrap();
    anonymous.client = Arc::new(
        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth(),
    );
    assert!(
        Link::connect(
            &Environment::default(),
            &address,
            &hello("ours", 1),
            Some(&anonymous),
            TIMEOUT
        )
        .await
        .is_err()
    );
    assert!(
        Link::connect(
            &Environment::default(),
            &address,
            &hello("ours", 1),
            Some(&ca.tls()),
            TIMEOUT
        )
        .await
        .is_ok()
    );
    first.close().await;
    second.close().await;
}

#[tokio::test]
async fn an_expired_certificate_is_rejected_on_either_side() {
    let dir = TempDir::new().unwrap();
    let ca = TestCa::new();
    let expired = || ca.tls_until(2020);
    let (good, bad) = (
        store(&dir, 1, Some(ca.tls())).await,
        store(&dir, 2, Some(expired())).await,
    );
    for (member, client_tls) in [(&good, expired()), (&bad, ca.tls())] {
        let (address, hello) = (member.peer_address().to_string(), hello("ours", member.node_id()));
        let error = Link::connect(&Environment::default(), &address, &hello, Some(&client_tls), TIMEOUT)
            .await
            .err()
            .unwrap();
        assert!(error.to_string().to_lowercase().contains("expired"), "{error}");
    }
    good.initialize().await.unwrap();
    good.close().await;
    bad.close().await;
}
