//! Selects the proxy for a request from the environment variables `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, in upper
//! or lower case. Follows Go's `golang.org/x/net/http/httpproxy`, as Docker and containerd do. `ALL_PROXY` is ignored,
//! and requests to loopback addresses never use a proxy.

use std::net::IpAddr;

use url::Url;

/// The proxy settings from the environment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proxies {
    http: Option<Url>,
    https: Option<Url>,
    no_proxy: Vec<NoProxyEntry>,
}

/// An entry of `NO_PROXY`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NoProxyEntry {
    hosts: HostPattern,
    /// If set, the entry applies only to this port.
    port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HostPattern {
    Everything,
    /// A network address and its prefix length.
    Network(IpAddr, u8),
    /// A domain and its subdomains. With a leading dot, only the subdomains.
    Domain(String),
}

impl Proxies {
    /// Reads the settings from this process's environment.
    pub fn from_environment() -> Self {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let get_in_either_case = |name: &str| {
            let found = [name.to_owned(), name.to_lowercase()]
                .iter()
                .find_map(|name| variable(name).filter(|value| !value.is_empty()));
            found.unwrap_or_default()
        };
        let except = get_in_either_case("NO_PROXY")
            .split(',')
            .filter_map(|entry| NoProxyEntry::parse(&entry.trim().to_lowercase()))
            .collect();
        Self {
            http: parse_proxy_url(&get_in_either_case("HTTP_PROXY")),
            https: parse_proxy_url(&get_in_either_case("HTTPS_PROXY")),
            no_proxy: except,
        }
    }

    /// Returns the proxy for a request to `url`, if any.
    pub fn for_url(&self, url: &Url) -> Option<Url> {
        let host = url
            .host_str()?
            .trim_matches(['[', ']'])
            .trim_end_matches('.')
            .to_lowercase();
        let port = url.port_or_known_default();
        let address = host.parse::<IpAddr>().ok();
        let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        if is_local || self.no_proxy.iter().any(|entry| entry.matches(&host, address, port)) {
            return None;
        }
        if url.scheme() == "https" {
            self.https.clone()
        } else {
            self.http.clone()
        }
    }
}

/// Returns the URL of the proxy that this process's environment specifies for requests to `address`, if any.
pub fn proxy_for(address: &str) -> Option<String> {
    Proxies::from_environment()
        .for_url(&Url::parse(address).ok()?)
        .map(String::from)
}

/// Parses a proxy URL. The `http://` prefix is optional.
fn parse_proxy_url(text: &str) -> Option<Url> {
    let with_host = |text: &str| Url::parse(text).ok().filter(Url::has_host);
    if text.is_empty() {
        None
    } else {
        with_host(text).or_else(|| with_host(&format!("http://{text}")))
    }
}

impl NoProxyEntry {
    fn parse(entry: &str) -> Option<Self> {
        let on_any_port = |host_pattern| {
            Some(Self {
                hosts: host_pattern,
                port: None,
            })
        };
        if entry == "*" {
            return on_any_port(HostPattern::Everything);
        }
        if let Some((address, length)) = entry.split_once('/') {
            return on_any_port(HostPattern::Network(address.parse().ok()?, length.parse().ok()?));
        }
        let single_address = |address: IpAddr| HostPattern::Network(address, if address.is_ipv4() { 32 } else { 128 });
        if let Ok(address) = entry.trim_matches(['[', ']']).parse() {
            return on_any_port(single_address(address));
        }
        let (name, port) = match entry.rsplit_once(':') {
            Some((name, port)) => (name, Some(port.parse().ok()?)),
            None => (entry, None),
        };
        let name = name.trim_matches(['[', ']']);
        let host_pattern = match name.parse() {
            Ok(address) => single_address(address),
            Err(_name) if name.is_empty() => return None,
            Err(_name) => HostPattern::Domain(name.strip_prefix('*').unwrap_or(name).to_owned()),
        };
        Some(Self {
            hosts: host_pattern,
            port,
        })
    }

    fn matches(&self, host: &str, address: Option<IpAddr>, port: Option<u16>) -> bool {
        let host_matches = match &self.hosts {
            HostPattern::Everything => true,
            HostPattern::Network(network, length) => {
                address.is_some_and(|address| contains(*network, *length, address))
            }
            HostPattern::Domain(name) if name.starts_with('.') => host.ends_with(name.as_str()),
            HostPattern::Domain(name) => host
                .strip_suffix(name.as_str())
                .is_some_and(|before| before.is_empty() || before.ends_with('.')),
        };
        host_matches && (self.port.is_none() || self.port == port)
    }
}

fn contains(network: IpAddr, length: u8, address: IpAddr) -> bool {
    // Compare only the prefix bits. An IPv4 address is shifted into the most significant bits.
    let bits = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(u32::from(address)) << 96,
        IpAddr::V6(address) => u128::from(address),
    };
    let mask = u128::MAX.checked_shl(128 - u32::from(length.min(128))).unwrap_or(0);
    network.is_ipv4() == address.is_ipv4() && (bits(network) ^ bits(address)) & mask == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(variables: &[(&str, &str)]) -> Proxies {
        Proxies::from_variables(|name| {
            variables
                .iter()
                .find(|(other, _)| *other == name)
                .map(|(_, value)| (*value).to_owned())
        })
    }

    /// Returns the proxy URL for a request.
    fn proxy_url_for(variables: &[(&str, &str)], url: &str) -> Option<String> {
        proxies(variables)
            .for_url(&Url::parse(url).unwrap())
            .map(|proxy| proxy.to_string())
    }

    #[test]
    fn each_scheme_has_its_proxy() {
        let both = [
            ("HTTPS_PROXY", "http://me:word@p:3128"),
            ("http_proxy", "p:8080"),
            ("ALL_PROXY", "socks5://a"),
        ];
        assert_eq!(
            proxy_url_for(&both, "https://docker.io/v2/").as_deref(),
            Some("http://me:word@p:3128/")
        );
        assert_eq!(
            proxy_url_for(&both, "http://docker.io/v2/").as_deref(),
            Some("http://p:8080/")
        );
        assert_eq!(
            proxy_url_for(&[("ALL_PROXY", "http://a:1")], "https://docker.io/"),
            None
        );
        assert_eq!(
            proxy_url_for(
                &[("HTTPS_PROXY", ""), ("https_proxy", "localhost:1")],
                "https://docker.io/"
            )
            .as_deref(),
            Some("http://localhost:1/")
        );
    }

    #[test]
    fn loopback_requests_bypass_the_proxy() {
        for url in [
            "https://127.0.0.1:6443/v2/",
            "http://localhost:5000/",
            "https://[::1]:5000/",
            "http://127.8.8.8/",
        ] {
            assert_eq!(
                proxy_url_for(&[("HTTPS_PROXY", "p"), ("HTTP_PROXY", "p")], url),
                None,
                "{url}"
            );
        }
    }

    #[test]
    fn no_proxy_matches_names_networks_and_ports() {
        for (no_proxy, url, is_direct) in [
            ("*", "https://docker.io/", true),
            ("example.com", "https://example.com/", true),
            ("example.com", "https://r.Example.com/", true),
            ("example.com", "https://notexample.com/", false),
            (".example.com", "https://example.com/", false),
            ("*.example.com, x", "https://r.example.com/", true),
            ("example.com:5000", "https://example.com:5000/", true),
            ("example.com:5000", "https://example.com/", false),
            ("10.0.0.0/8", "https://10.1.2.3/", true),
            ("10.0.0.0/8", "https://11.1.2.3/", false),
            ("0.0.0.0/0", "https://11.1.2.3/", true),
            ("10.1.2.3:443", "https://10.1.2.3/", true),
            ("fd00::/8", "https://[fd12::1]/", true),
            ("fd00::1", "https://[fd00::2]/", false),
            ("[fd00::1]:443", "https://[fd00::1]/", true),
            (",,:, /", "https://docker.io/", false),
        ] {
            assert_eq!(
                proxy_url_for(&[("https_proxy", "p"), ("no_proxy", no_proxy)], url).is_none(),
                is_direct,
                "{no_proxy} for {url}"
            );
        }
    }
}
