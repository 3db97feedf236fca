//! The client side of HTTP and gRPC on a stream that the caller has connected.
//!
//! Use reqwest where it can open the connection itself. This crate is for the other cases, such as a Unix socket or a
//! tunnel through an agent. Connecting, TLS, timeouts and retries are left to the caller.
//!
//! - [`connection`] starts HTTP/1 or HTTP/2 on a stream.
//! - [`upgrade`] turns a stream into a tunnel with `CONNECT`, or switches it to another protocol.
//! - [`grpc`] makes gRPC calls.
//! - [`proxies`] selects a proxy from the environment.
//!
//! Streams and futures are boxed, so that each user does not compile hyper's connection code again for its own types.
//! The crate depends on no other Trierarch crate, and is therefore compiled alongside the object model.

pub mod connection;
pub mod grpc;
pub mod proxies;
mod rewound;
pub mod upgrade;

use tokio::io::{AsyncRead, AsyncWrite};

pub use rewound::Rewound;

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Joins a host and a port as in a URL, where an IPv6 address has brackets. `Spec:` RFC 3986, section 3.2.2.
pub fn authority(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ipv6_address_gets_brackets() {
        assert_eq!(
            ["web", "10.0.0.1", "fd00::1", "[fd00::1]"].map(|host| authority(host, 80)),
            ["web:80", "10.0.0.1:80", "[fd00::1]:80", "[fd00::1]:80"]
        );
    }
}
