//! Decides which permission a request to the streaming port needs (`Spec:` Kubernetes "Kubelet
//! authentication/authorization").

use http::Method;
use sha2::{Digest as _, Sha256};
use trierarch_api::Subject;

/// The user name in the certificate with which masters connect to agents.
const MASTER_USER: &str = "kubelet-client";
const MASTERS_GROUP: &str = "system:masters";
const NODES_GROUP: &str = "system:nodes";

/// What the TLS handshake has proved about a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    /// A master. It may do everything, and never waits for a review.
    Master,
    /// The holder of any other certificate of the cluster's CA.
    Certified(Certificate),
    /// A client without a certificate that names a user. It may still send a bearer token.
    Unknown,
}

/// The identity in a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    pub(crate) user: String,
    pub(crate) groups: Vec<String>,
    pub(crate) sha256: [u8; 32],
    /// The start of the validity in Unix seconds, by which a master decides whether the certificate is revoked.
    pub(crate) not_before: i64,
    /// The end of the validity in Unix seconds.
    pub(crate) not_after: i64,
}

/// A permission on this node's Node object. Any one of the subresources is sufficient.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Permission {
    pub(crate) verb: &'static str,
    pub(crate) subresources: &'static [&'static str],
}

impl Peer {
    /// Classifies a client by its certificate, which the handshake has verified.
    pub(crate) fn of_certificate(der: &[u8]) -> Self {
        let (Ok(subject), Ok((_, certificate))) =
            (Subject::of_certificate(der), x509_parser::parse_x509_certificate(der))
        else {
            return Self::Unknown;
        };
        if subject.common_name == MASTER_USER && subject.organizations.iter().any(|group| group == MASTERS_GROUP) {
            return Self::Master;
        }
        Self::Certified(Certificate {
            user: subject.common_name,
            groups: subject.organizations,
            sha256: Sha256::digest(der).into(),
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
        })
    }

    pub(crate) fn is_node(&self) -> bool {
        matches!(self, Self::Certified(certificate) if certificate.groups.iter().any(|group| group == NODES_GROUP))
    }
}

/// Returns the permission that a request needs, or `None` if only masters may send it. `segments` must be the same
/// decoded path segments that select the handler, so that no spelling of a path is authorized as another path.
pub(crate) fn required_permission(method: &Method, segments: &[&str]) -> Option<Permission> {
    let verb = match *method {
        Method::GET | Method::HEAD => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        // This includes CONNECT, the masters' tunnel into the node's network.
        _ => return None,
    };
    let (verb, subresources): (_, &[&str]) = match segments.first().copied().unwrap_or_default() {
        // Pings decide whether the node fences itself.
        "ping" => return None,
        // These sessions read and replace the data of any volume on the node.
        "volumes" => return None,
        // Below the list are the routes that crash a component.
        "components" if segments.len() > 2 => return None,
        // A WebSocket handshake is a GET. The kubelet therefore lets `get` run commands, although monitoring tools
        // commonly have that permission.
        "exec" | "attach" | "run" | "portForward" => ("create", &["proxy"]),
        "pods" | "runningpods" | "allocatedPods" => (verb, &["pods", "proxy"]),
        "healthz" => (verb, &["healthz", "proxy"]),
        "configz" => (verb, &["configz", "proxy"]),
        "flagz" => (verb, &["configz"]),
        "stats" => (verb, &["stats"]),
        "metrics" => (verb, &["metrics"]),
        "logs" => (verb, &["log"]),
        "checkpoint" => (verb, &["checkpoint"]),
        "statusz" => (verb, &["statusz"]),
        _ => (verb, &["proxy"]),
    };
    Some(Permission { verb, subresources })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn required(line: &str) -> String {
        let (method, path) = line.split_once(" /").unwrap();
        required_permission(&method.parse().unwrap(), &path.split('/').collect::<Vec<_>>()).map_or_else(
            || "masters only".to_owned(),
            |permission| format!("{} {}", permission.verb, permission.subresources.join(",")),
        )
    }

    #[test]
    fn paths_map_to_the_subresources_of_the_kubelet() {
        for (line, expected) in [
            ("GET /pods", "get pods,proxy"),
            ("GET /runningpods/", "get pods,proxy"),
            ("GET /healthz/syncloop", "get healthz,proxy"),
            ("GET /configz", "get configz,proxy"),
            ("GET /stats/summary", "get stats"),
            ("POST /stats/summary", "create stats"),
            ("GET /metrics/cadvisor", "get metrics"),
            ("GET /metricsx", "get proxy"),
            ("GET /logs/syslog", "get log"),
            ("GET /containerLogs/n/p/c", "get proxy"),
            ("DELETE /", "delete proxy"),
        ] {
            assert_eq!(required(line), expected, "{line}");
        }
    }

    #[test]
    fn permission_to_read_opens_no_session_and_no_tunnel() {
        for method in ["GET", "HEAD", "POST", "PUT"] {
            for path in ["exec/n/p/c", "attach/n/p/c", "run/n/p/c", "portForward/n/p"] {
                assert_eq!(required(&format!("{method} /{path}")), "create proxy");
            }
        }
        for line in [
            "CONNECT /",
            "CONNECT /metrics",
            "GET /ping",
            "POST /volumes",
            "GET /volumes/",
            "OPTIONS /pods",
        ] {
            assert_eq!(required(line), "masters only", "{line}");
        }
    }
}
