//! The errors that keep the agent from running.

use std::net::IpAddr;

use crate::network::addressing::MissingAddress;

/// An error that prevents the agent from running. Errors of individual pods never stop the agent.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Another host has taken over this node's name.
    #[error("{}", name_taken_message(name, (*address).into()))]
    NameTaken { name: String, address: std::net::Ipv4Addr },
    /// A directory of the agent could not be created.
    #[error("cannot prepare {path}")]
    Directory {
        path: std::path::PathBuf,
        source: std::io::Error,
    },
    /// The container runtime could not start.
    #[error("cannot start the container runtime")]
    Runtime(#[source] trierarch_runtime::Error),
    /// The content store can't be used.
    #[error("cannot open the image store")]
    Images(#[source] trierarch_images::StoreError),
    /// The streaming port could not be opened.
    #[error("cannot serve {address}")]
    Streaming {
        address: std::net::SocketAddr,
        source: std::io::Error,
    },
    /// TLS could not be configured for the streaming port.
    #[error("cannot use the certificates of the streaming port")]
    Tls(#[source] rustls::Error),
}

/// Internal: the reason why the agent could not start, or had to stop.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A directory, the runtime, the image store or the streaming port cannot be used.
    #[error(transparent)]
    Resource(#[from] AgentError),
    #[error("{}", MissingAddress(*family))]
    MissingAddress { family: trierarch_network::Family },
    #[error("{}", name_taken_message(name, *holder))]
    NameTaken { name: String, holder: IpAddr },
    #[error("cannot start the container runtime")]
    RuntimePanicked(#[source] tokio::task::JoinError),
    #[error("cannot create the HTTP client for probes")]
    HttpClient(#[source] reqwest::Error),
    #[error("the agent has stopped, but its pods keep running, and the next agent adopts them")]
    Fatal(#[source] trierarch_supervision::Fatal),
}

fn name_taken_message(name: &str, holder: IpAddr) -> String {
    format!(
        "the name {name} is taken by the machine at {holder}: run trierarch leave --force here, then join with another --name"
    )
}
