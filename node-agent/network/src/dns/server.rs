//! The DNS server for the cluster's names. It forwards queries for all other names upstream.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::{Message, Query};
use netlink_packet_route::address::AddressScope;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::answer::{self, Decision};
use super::failures::Failures;
use super::forward::Forwarder;
pub use super::listen::Sockets;
use super::listen::{IncomingQuery, Listeners, QueryHandler};
use super::upstream::{Servers, Transport, Upstreams};
use super::zone::ZoneOf;
use crate::link::Links;
use crate::netlink::NetlinkError;
use crate::netns::NetnsError;
use crate::nft::NftError;
use crate::resolv::ResolvFile;
use crate::services::snapshot::ServiceSnapshotOf;
use crate::{Address, AnyAddress, Block, ServiceSnapshot};

/// The configuration of the DNS server.
#[derive(Debug, Clone)]
pub struct DnsConfig {
    /// The cluster's domain: `cluster.local`.
    pub domain: String,
    /// Where to listen, such as `10.96.0.10:53`. The address is put on the loopback link of the caller's network
    /// namespace.
    pub listen: SocketAddr,
    /// Additional addresses to listen on. The node must already have them.
    pub also_listen: Vec<SocketAddr>,
    /// The servers to which queries for other names are forwarded.
    pub upstreams: Vec<SocketAddr>,
    /// The file that lists the upstream servers if `upstreams` is empty. It is read again when it changes. Without
    /// either, forwarded queries get SERVFAIL.
    pub resolv_conf: Option<Arc<ResolvFile>>,
    /// Time to live of the cluster's own records.
    pub ttl_seconds: u32,
}

impl Default for DnsConfig {
    fn default() -> DnsConfig {
        DnsConfig {
            domain: "cluster.local".to_owned(),
            listen: SocketAddr::from((Ipv4Addr::new(10, 96, 0, 10), 53)),
            also_listen: Vec::new(),
            upstreams: Vec::new(),
            resolv_conf: None,
            ttl_seconds: 5,
        }
    }
}

/// An error from starting the DNS server or a relay.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error("cannot add the DNS address {address} to the node")]
    Address { address: Ipv4Addr, source: NetlinkError },
    #[error("cannot listen for DNS queries on {address}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("cannot listen for DNS queries in another network namespace")]
    Netns(#[from] NetnsError),
    #[error("cannot redirect a container's DNS queries to the relay socket")]
    Lead(#[source] NftError),
    #[error("network task panicked or was cancelled")]
    Task(#[from] tokio::task::JoinError),
}

/// A running DNS server; dropping it stops it.
#[derive(Debug)]
pub struct DnsServer {
    addresses: Vec<SocketAddr>,
    listeners: Listeners<Shared>,
    failures: Arc<Failures>,
}

/// The state shared by all queries.
#[derive(Debug)]
struct Shared {
    authority: Box<dyn Authority>,
    forwarder: Forwarder,
    failures: Arc<Failures>,
}

/// The source of the cluster's own records. It hides the snapshot's address type from the server.
trait Authority: std::fmt::Debug + Send + Sync {
    fn decide(&self, query: &Message) -> Decision;
}

#[derive(Debug)]
struct WatchedZone<A> {
    domain: String,
    ttl_seconds: u32,
    services: watch::Receiver<Arc<ServiceSnapshotOf<A>>>,
    /// The zone of the most recently seen snapshot.
    zone: Mutex<Arc<ZoneOf<A>>>,
}

impl DnsServer {
    /// Starts serving from the latest snapshot in `services`.
    ///
    /// # Errors
    /// Returns an error if an address cannot be added or bound.
    pub async fn start(
        config: DnsConfig,
        services: watch::Receiver<Arc<ServiceSnapshot>>,
    ) -> Result<DnsServer, DnsError> {
        let mut all_sockets = vec![Self::bind(config.listen).await?];
        for &address in &config.also_listen {
            all_sockets.push(Sockets::bind(address).map_err(|source| DnsError::Listen { address, source })?);
        }
        Self::serve(config, all_sockets, services)
    }

    /// Adds an address to the node if necessary, and binds sockets to it.
    ///
    /// # Errors
    /// Returns an error if the address cannot be added or bound.
    pub async fn bind(address: SocketAddr) -> Result<Sockets, DnsError> {
        let add = move || match address.ip() {
            IpAddr::V4(address) => {
                ensure_local_address(address).map_err(|source| DnsError::Address { address, source })
            }
            // `DnsError::Address` cannot hold an IPv6 address.
            IpAddr::V6(ip) => ensure_local_address(ip).map_err(|error| DnsError::Listen {
                address,
                source: io::Error::other(error),
            }),
        };
        tokio::task::spawn_blocking(add).await??;
        Sockets::bind(address).map_err(|source| DnsError::Listen { address, source })
    }

    /// Like [`DnsServer::start`], but on sockets that are already bound. The addresses in `config` are ignored.
    ///
    /// # Errors
    /// Returns an error if the sockets cannot be registered with the caller's Tokio runtime.
    pub fn serve(
        config: DnsConfig,
        all_sockets: Vec<Sockets>,
        services: watch::Receiver<Arc<ServiceSnapshot>>,
    ) -> Result<DnsServer, DnsError> {
        Self::serve_of(config, all_sockets, services)
    }

    /// Like [`DnsServer::serve`], for Services with addresses of any family.
    ///
    /// # Errors
    /// Returns an error if the sockets cannot be registered with the caller's Tokio runtime.
    pub fn serve_of<A: AnyAddress>(
        config: DnsConfig,
        all_sockets: Vec<Sockets>,
        services: watch::Receiver<Arc<ServiceSnapshotOf<A>>>,
    ) -> Result<DnsServer, DnsError> {
        let addresses = Vec::from_iter(all_sockets.iter().map(Sockets::address));
        let upstreams = match config.resolv_conf {
            Some(file) if config.upstreams.is_empty() => Servers::FromFile {
                file,
                except: addresses.clone(),
            },
            _ => Servers::Fixed(config.upstreams),
        };
        let initial_snapshot = services.borrow().clone();
        let zone = Arc::new(ZoneOf::new(&config.domain, initial_snapshot));
        let failures = Arc::new(Failures::new(&config.domain));
        let mut listeners = Listeners::new(Shared {
            authority: Box::new(WatchedZone {
                domain: config.domain,
                ttl_seconds: config.ttl_seconds,
                services,
                zone: Mutex::new(zone),
            }),
            forwarder: Forwarder::new(Upstreams::new(upstreams)),
            failures: Arc::clone(&failures),
        });
        for sockets in all_sockets {
            let address = sockets.address;
            listeners
                .add(sockets)
                .map_err(|source| DnsError::Listen { address, source })?;
        }
        Ok(DnsServer {
            addresses,
            listeners,
            failures,
        })
    }

    /// Returns the record of the names that clients have failed to resolve.
    pub fn failures(&self) -> Arc<Failures> {
        Arc::clone(&self.failures)
    }

    /// Internal: waits until one of the sockets is no longer served, which only a panic causes.
    #[doc(hidden)]
    pub async fn failed(&mut self) {
        self.listeners.failed().await;
    }

    /// Leaves new queries to the other servers on the same sockets, and completes the queries in progress.
    pub async fn finish(self) {
        self.listeners.finish().await;
    }

    /// Returns the listening addresses, with the ports that were actually bound.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

/// Adds the address to the loopback link unless the node already has it. Host scope keeps masquerading from choosing it
/// as a source address.
fn ensure_local_address<A: Address>(address: A) -> Result<(), NetlinkError> {
    if address.to_ip().is_loopback() || address == A::UNSPECIFIED {
        return Ok(());
    }
    let mut links = Links::current()?;
    if links
        .addresses::<A>()?
        .iter()
        .any(|(_, present)| present.address() == address)
    {
        return Ok(());
    }
    let loopback = links.index("lo")?;
    links.set_up(loopback)?;
    links.add_address(loopback, Block::host(address), AddressScope::Host)
}

impl QueryHandler for Shared {
    async fn handle(&self, incoming: IncomingQuery) -> Option<Vec<u8>> {
        let query = Message::from_vec(&incoming.bytes).ok()?;
        let reply = self.reply(&query, incoming.client, incoming.permit).await;
        self.failures.observe(incoming.client, &reply);
        answer::encode(&query, &reply, incoming.transport == Transport::Udp)
    }
}

impl Shared {
    /// Returns the response. Releases `permit` before waiting for upstream servers, so that queries for the cluster's
    /// own names are always served.
    async fn reply(&self, query: &Message, client: IpAddr, permit: Option<OwnedSemaphorePermit>) -> Message {
        match self.authority.decide(query) {
            Decision::Reply(reply) => reply,
            Decision::Forward => self
                .forwarder
                .resolve(query, client, permit)
                .await
                .unwrap_or_else(|code| {
                    let mut reply = answer::reply_to(query);
                    reply.metadata.response_code = code;
                    reply
                }),
            Decision::Follow {
                mut reply,
                target,
                kind,
            } => {
                let mut target_query = Message::query();
                target_query.metadata.recursion_desired = true;
                target_query.add_query(Query::query(target, kind));
                // A CNAME may point to another Service. Only one step is followed here; a longer chain is left to the
                // next server that is queried.
                let found = match self.authority.decide(&target_query) {
                    Decision::Reply(inner) | Decision::Follow { reply: inner, .. } => Ok(inner),
                    Decision::Forward => self.forwarder.resolve(&target_query, client, permit).await,
                };
                match found {
                    Ok(inner) => reply.answers.extend(inner.answers),
                    // Return the error so that the client can retry. Otherwise it would conclude that the target has no
                    // such record.
                    Err(code) => reply.metadata.response_code = code,
                }
                reply
            }
        }
    }
}

impl<A: AnyAddress> Authority for WatchedZone<A> {
    fn decide(&self, query: &Message) -> Decision {
        answer::decide_of(&self.zone(), query, self.ttl_seconds)
    }
}

impl<A: AnyAddress> WatchedZone<A> {
    fn zone(&self) -> Arc<ZoneOf<A>> {
        let newest = self.services.borrow().clone();
        let mut zone = self.zone.lock();
        if !Arc::ptr_eq(&zone.snapshot, &newest) {
            *zone = Arc::new(ZoneOf::new(&self.domain, newest));
        }
        Arc::clone(&zone)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hickory_proto::rr::{Name, RecordType};
    use tokio::net::{TcpStream, UdpSocket};

    use super::*;
    use crate::dns::listen::CONNECTIONS_MAX;
    use crate::dns::upstream::{WAITING_MAX, read_framed, write_framed};
    use crate::{Service, ServiceKey};

    fn encoded_query(id: u16, name: &str) -> Vec<u8> {
        let mut query = Message::query();
        query.metadata.id = id;
        query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        query.to_vec().unwrap()
    }

    /// Starts a server whose only upstream never responds.
    async fn start() -> (DnsServer, SocketAddr, UdpSocket) {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let web = Service {
            cluster_ips: vec![Ipv4Addr::new(10, 96, 7, 7)],
            ..Service::default()
        };
        let services = BTreeMap::from([(ServiceKey::new("shop", "web"), Arc::new(web))]);
        let config = DnsConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            upstreams: vec![silent.local_addr().unwrap()],
            ..DnsConfig::default()
        };
        let server = DnsServer::start(config, watch::channel(Arc::new(ServiceSnapshot { services })).1)
            .await
            .unwrap();
        let address = server.addresses()[0];
        (server, address, silent)
    }

    #[tokio::test]
    async fn pending_upstream_queries_do_not_block_cluster_names() {
        let (_server, address, _silent) = start().await;
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for id in 0..u16::try_from(WAITING_MAX.1).unwrap() {
            client
                .send_to(&encoded_query(id, &format!("n{id}.example.test.")), address)
                .await
                .unwrap();
            tokio::task::yield_now().await;
        }
        client
            .send_to(&encoded_query(7777, "web.shop.svc.cluster.local."), address)
            .await
            .unwrap();
        let mut buffer = [0; 4096];
        let length = client.recv(&mut buffer).await.unwrap();
        let first = Message::from_vec(&buffer[..length]).unwrap();
        assert_eq!(
            (first.metadata.id, first.answers.len()),
            (7777, 1),
            "the cluster's own name is answered before all others"
        );
    }

    #[tokio::test]
    async fn connections_over_the_per_client_limit_are_closed() {
        let (_server, address, _silent) = start().await;
        let mut streams = Vec::new();
        for _ in 0..=CONNECTIONS_MAX.1 {
            streams.push(TcpStream::connect(address).await.unwrap());
        }
        let mut last = streams.pop().unwrap();
        assert!(read_framed(&mut last).await.is_err(), "closed at once");
        let first = &mut streams[0];
        write_framed(first, &encoded_query(1, "web.shop.svc.cluster.local."))
            .await
            .unwrap();
        let answer = Message::from_vec(&read_framed(first).await.unwrap()).unwrap();
        assert_eq!(answer.answers.len(), 1);
    }

    #[tokio::test]
    async fn a_finishing_server_completes_a_forwarded_query() {
        let (server, address, upstream) = start().await;
        let (client, mut buffer) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), [0; 4096]);
        client
            .send_to(&encoded_query(7, "example.test."), address)
            .await
            .unwrap();
        let (length, forwarder) = upstream.recv_from(&mut buffer).await.unwrap();
        let response = answer::reply_to(&Message::from_vec(&buffer[..length]).unwrap());
        let respond = async {
            tokio::task::yield_now().await;
            upstream.send_to(&response.to_vec().unwrap(), forwarder).await.unwrap();
        };
        tokio::join!(server.finish(), respond);
        let length = client.into_std().unwrap().recv(&mut buffer).unwrap();
        assert_eq!(Message::from_vec(&buffer[..length]).unwrap().metadata.id, 7);
    }
}
