//! At which address the other machines reach this one, and how people write a master's.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use crate::cluster::topology::API_PORT;

/// The address from which this machine reaches these masters; without any, that of its default route, or its only one.
pub fn own(masters: &[String]) -> Option<Ipv4Addr> {
    masters.iter().find_map(|master| towards(master)).or_else(|| {
        let links = nix::ifaddrs::getifaddrs().ok()?;
        let addresses: Vec<_> = links.filter_map(|link| Some((link.interface_name, link.address?.as_sockaddr_in()?.ip()))).collect();
        choose(&addresses, &std::fs::read_to_string("/proc/net/route").unwrap_or_default())
    })
}

/// Connecting a UDP socket asks the kernel for the route, and sends nothing.
fn towards(master: &str) -> Option<Ipv4Addr> {
    let master = (master.parse::<http::Uri>().ok()?.host()?, API_PORT).to_socket_addrs().ok()?.find(SocketAddr::is_ipv4)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(master).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(own) if !own.is_loopback() => Some(own),
        _ => None,
    }
}

/// `routes` is the text of `/proc/net/route`.
fn choose(addresses: &[(String, Ipv4Addr)], routes: &str) -> Option<Ipv4Addr> {
    let usable: Vec<_> =
        addresses.iter().filter(|(link, address)| link != "lo" && !link.starts_with("tri-") && !address.is_link_local()).collect();
    let defaults = routes.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [link, "00000000", _, _, _, _, metric, "00000000", ..] => {
            Some((metric.parse::<u32>().ok()?, usable.iter().find(|(name, _)| name == link)?.1))
        }
        _ => None,
    });
    defaults.min().map(|(_, address)| address).or(match usable[..] {
        [(_, only)] => Some(*only),
        _ => None,
    })
}

/// The base address of a master, from a host, a host and port, or a URL.
///
/// # Errors
/// It is none of them.
pub fn master_url(text: &str) -> Result<String, String> {
    let wrong = || format!("write a master as HOST, HOST:PORT or https://HOST:{API_PORT}");
    let text = text.trim_end_matches('/');
    let uri: http::Uri = text.parse().map_err(|_invalid| wrong())?;
    match (uri.scheme_str(), uri.host(), uri.port()) {
        (Some("https"), Some(_), _) => Ok(text.to_owned()),
        (None, Some(_), Some(_)) => Ok(format!("https://{text}")),
        (None, Some(host), None) if host == text => Ok(format!("https://{text}:{API_PORT}")),
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_that_of_the_best_default_route_or_the_only_one() {
        let links = [("lo", "10.96.0.10"), ("eth0", "192.0.2.5"), ("docker0", "172.17.0.1"), ("wlan0", "192.0.2.9")];
        let links = links.map(|(link, address)| (link.to_owned(), address.parse().unwrap()));
        let route = |link: &str, metric: u32, mask: &str| format!("{link}\t00000000\t010200C0\t0003\t0\t0\t{metric}\t{mask}\t0\t0\t0\n");
        let routes = route("docker0", 0, "00000080") + &route("wlan0", 600, "00000000") + &route("eth0", 100, "00000000");
        assert_eq!(choose(&links, &routes), Some(links[1].1));
        assert_eq!(choose(&links[..2], ""), Some(links[1].1));
        assert_eq!(choose(&links, ""), None);
    }

    #[test]
    fn masters_are_written_in_three_ways() {
        for (text, url) in [("m1", "https://m1:6443"), ("10.0.0.1:7443", "https://10.0.0.1:7443"), ("https://m1/", "https://m1")] {
            assert_eq!(master_url(text).as_deref(), Ok(url));
        }
        for text in ["", "http://m1", "m1:port", "m 1"] {
            assert!(master_url(text).is_err(), "{text}");
        }
    }
}
