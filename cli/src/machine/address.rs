//! Detects the address at which other machines reach this one, and parses master addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use trierarch_network::floating;

use crate::cluster::topology::API_PORT;

/// How often a master or agent checks that the host still has its address.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the source address that this host uses to reach `masters`. Falls back to the address of the default route,
/// then to the host's only address.
pub fn detect(masters: &[String]) -> Option<Ipv4Addr> {
    masters
        .iter()
        .find_map(|master| source_address_for(master))
        .or_else(|| choose(&interface_addresses(), &routes()))
}

/// Returns the address that replaces `old`, if the host no longer has `old`. Only an address with a route qualifies:
/// while a cable is unplugged, the only remaining address may be that of Docker's bridge.
pub fn replacement(old: IpAddr, masters: &[String]) -> Option<Ipv4Addr> {
    UdpSocket::bind((old, 0))
        .err()
        .filter(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)?;
    masters
        .iter()
        .find_map(|master| source_address_for(master))
        .or_else(|| default_route_address(&interface_addresses(), &routes()))
}

/// Calls `run_instance`, which runs a master or agent that detected its own address and exits on SIGTERM. If the host's
/// address changes, shuts it down gracefully and re-executes the same command.
///
/// # Errors
/// Returns the error of `run_instance`, or fails if the command cannot be re-executed.
pub fn restart_on_change(
    address: IpAddr,
    masters: Vec<String>,
    run_instance: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (program, (change_sender, change_receiver)) = (std::env::current_exe()?, std::sync::mpsc::channel());
    std::thread::Builder::new().name("address".to_owned()).spawn(move || {
        loop {
            std::thread::park_timeout(POLL_INTERVAL);
            if let Some(new) = replacement(address, &masters) {
                tracing::warn!(old = %address, %new, "The host's address changed, restarting");
                return change_sender.send(()).map(|()| kill(Pid::this(), Signal::SIGTERM));
            }
        }
    })?;
    run_instance()?;
    match change_receiver.try_recv() {
        Ok(()) => Err(Command::new(program)
            .args(super::options::for_next_start())
            .env(super::config_file::RESTARTED_VARIABLE, "1")
            .exec()
            .into()),
        Err(_address_unchanged) => Ok(()),
    }
}

fn interface_addresses() -> Vec<(String, Ipv4Addr)> {
    let links = nix::ifaddrs::getifaddrs().into_iter().flatten();
    links
        .filter_map(|link| Some((link.interface_name, link.address?.as_sockaddr_in()?.ip())))
        .collect()
}

fn routes() -> String {
    std::fs::read_to_string("/proc/net/route").unwrap_or_default()
}

/// Returns the source address of the route to `master`. Connecting a UDP socket looks up the route without sending a
/// packet.
fn source_address_for(master: &str) -> Option<Ipv4Addr> {
    let master = (master.parse::<http::Uri>().ok()?.host()?, API_PORT)
        .to_socket_addrs()
        .ok()?
        .find(SocketAddr::is_ipv4)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(master).ok()?;
    match socket.local_addr().ok()?.ip() {
        // The holder of the API's floating address reaches it from that same address.
        IpAddr::V4(own) if !own.is_loopback() => Some(floating::own_address_near(own).unwrap_or(own)),
        _ => None,
    }
}

/// Returns the address of the best default route, or else the only usable address. `routes` is the content of
/// `/proc/net/route`.
fn choose(addresses: &[(String, Ipv4Addr)], routes: &str) -> Option<Ipv4Addr> {
    default_route_address(addresses, routes).or(match usable(addresses).collect::<Vec<_>>()[..] {
        [(_, only)] => Some(*only),
        _ => None,
    })
}

fn usable(addresses: &[(String, Ipv4Addr)]) -> impl Iterator<Item = &(String, Ipv4Addr)> {
    addresses.iter().filter(|(link, address)| {
        link != "lo" && !link.starts_with("lo:tri") && !link.starts_with("tri-") && !address.is_link_local()
    })
}

fn default_route_address(addresses: &[(String, Ipv4Addr)], routes: &str) -> Option<Ipv4Addr> {
    let defaults = routes
        .lines()
        .filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [link, "00000000", _, _, _, _, metric, "00000000", ..] => Some((
                metric.parse::<u32>().ok()?,
                usable(addresses).find(|(name, _)| name == link)?.1,
            )),
            _ => None,
        });
    defaults.min().map(|(_, address)| address)
}

/// Parses a host, a host and port, or an HTTPS URL into the base URL of a master.
///
/// # Errors
/// Returns a message for the user if `text` has none of these forms.
pub fn master_url(text: &str) -> Result<String, String> {
    let format_error = || format!("specify a master as HOST, HOST:PORT or https://HOST:{API_PORT}");
    let text = text.trim_end_matches('/');
    let uri: http::Uri = text.parse().map_err(|_invalid| format_error())?;
    match (uri.scheme_str(), uri.host(), uri.port()) {
        (Some("https"), Some(_), _) => Ok(text.to_owned()),
        (None, Some(_), Some(_)) => Ok(format!("https://{text}")),
        (None, Some(host), None) if host == text => Ok(format!("https://{text}:{API_PORT}")),
        _ => Err(format_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_that_of_the_best_default_route_or_the_only_one() {
        let links = [
            ("lo", "10.96.0.10"),
            ("eth0", "192.0.2.5"),
            ("docker0", "172.17.0.1"),
            ("wlan0", "192.0.2.9"),
        ];
        let links = links.map(|(link, address)| (link.to_owned(), address.parse().unwrap()));
        let route = |link: &str, metric: u32, mask: &str| {
            format!("{link}\t00000000\t010200C0\t0003\t0\t0\t{metric}\t{mask}\t0\t0\t0\n")
        };
        let routes =
            route("docker0", 0, "00000080") + &route("wlan0", 600, "00000000") + &route("eth0", 100, "00000000");
        assert_eq!(choose(&links, &routes), Some(links[1].1));
        assert_eq!(choose(&links[..2], ""), Some(links[1].1));
        assert_eq!(choose(&links, ""), None);
    }

    #[test]
    fn master_url_accepts_host_host_with_port_and_url() {
        for (text, url) in [
            ("m1", "https://m1:6443"),
            ("10.0.0.1:7443", "https://10.0.0.1:7443"),
            ("https://m1/", "https://m1"),
        ] {
            assert_eq!(master_url(text).as_deref(), Ok(url));
        }
        for text in ["", "http://m1", "m1:port", "m 1"] {
            assert!(master_url(text).is_err(), "{text}");
        }
    }
}
