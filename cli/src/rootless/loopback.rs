//! Relays the host's name servers, proxies and registry mirrors on loopback into the inner network namespace. They keep
//! their addresses, so that programs in the namespace can use the host's configuration. The relays need no uplink.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use trierarch_network::dns::relay::Relay;
use trierarch_network::{NetnsRef, bridge, resolv};

use crate::cluster::loopback_proxy;
use crate::cluster::parts::RESOLV_CONF;

/// The addresses of local name servers that `resolv.conf` may list later, when the host has joined another network.
const LOCAL_NAME_SERVERS: [[u8; 4]; 2] = [[127, 0, 0, 1], [127, 0, 0, 53]];

/// The running relays. Dropping this value stops them.
pub(super) struct LoopbackRelays {
    _name_servers: Vec<Relay>,
    _proxies: JoinSet<()>,
    _runtime: Runtime,
}

impl LoopbackRelays {
    /// Brings up the loopback link of the namespace at `netns_path`, and starts the relays. A relay that cannot start
    /// is only logged.
    pub(super) fn start(netns_path: &Path) -> anyhow::Result<Self> {
        let netns = NetnsRef::Path(netns_path.to_owned()).open()?;
        bridge::set_loopback_up(netns.as_fd()).context("cannot bring up the loopback interface")?;

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut name_servers = Vec::new();
        let mut proxies = JoinSet::new();
        crate::invocation::block_on_runtime(&runtime, async {
            for address in loopback_name_servers(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default()) {
                match Relay::start(Arc::clone(&netns), address, RESOLV_CONF.into()).await {
                    Ok(relay) => name_servers.push(relay),
                    Err(error) => tracing::warn!(%address, %error, "Could not relay a name server of the host"),
                }
            }
            if let Err(error) = loopback_proxy::expose_in_node(netns_path.to_owned(), &mut proxies) {
                tracing::warn!(error = format!("{error:#}"), "Could not relay a proxy of the host");
            }
        });

        Ok(Self {
            _name_servers: name_servers,
            _proxies: proxies,
            _runtime: runtime,
        })
    }
}

/// Returns the loopback addresses at which the host may have a name server.
fn loopback_name_servers(resolv_conf: &str) -> BTreeSet<SocketAddr> {
    let listed = resolv::parse(resolv_conf).servers().into_iter();
    listed
        .filter(|server| server.ip().is_loopback())
        .chain(LOCAL_NAME_SERVERS.map(|address| SocketAddr::from((address, 53))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_name_servers_on_loopback_are_relayed() {
        let servers = loopback_name_servers("nameserver 192.0.2.53\nnameserver 127.0.0.53\nnameserver ::1\n");
        assert_eq!(
            Vec::from_iter(servers.iter().map(ToString::to_string)),
            ["127.0.0.1:53", "127.0.0.53:53", "[::1]:53"]
        );
    }
}
