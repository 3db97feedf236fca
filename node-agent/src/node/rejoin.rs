//! Decides whether a node may trust another CA, after its masters have come back with one that it does not know. That
//! happens when a backup from before a CA rotation is restored, or a backup is restored with a new identity.
//!
//! Such masters cannot be told apart from a server that has a leaked key of a retired CA. So only the operator decides,
//! by giving the agent a join token that pins the CA. A token that was left over from before the node's CAs last changed
//! is no such decision.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use trierarch_client::join::AUTHORITY_PATH;
use trierarch_client::{Client, Config, JoinToken, Request, Trust, fetch_authority, tls};

use super::credentials::Credentials;

/// The timeout of a request that checks a master's certificate.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time between two checks of the masters.
const CHECK_PAUSE: Duration = Duration::from_secs(5);

/// What was found at one master's address.
#[derive(Debug)]
enum Probe<T> {
    /// A master with a certificate from a CA that the node trusts.
    Trusted,
    /// A master with a certificate from this CA, which only the join token vouches for.
    Pinned(T),
    /// Another server, or none.
    Unknown,
}

/// Why the node keeps its CAs.
#[derive(Debug, PartialEq, Eq)]
enum Refusal {
    ClusterIsRunning,
    TokenIsOlder,
    NotPinned,
}

/// Waits until the node should join again, and returns the CA to trust. It does nothing until a master's certificate
/// has been refused. `token_given_at` is the time at which the operator supplied `token`.
pub(super) async fn wait_for_other_authority(
    client: &Client,
    credentials: &Credentials,
    token: Option<&JoinToken>,
    token_given_at: Timestamp,
) -> Arc<Trust> {
    loop {
        credentials.unknown_authority.notified().await;
        let servers = client.servers();
        let probes = servers.iter().map(|server| probe(server, &credentials.trust, token));
        let probes = futures::future::join_all(probes).await;
        let masters = servers.join(",");
        match decide(probes, token_given_at, credentials.changed_at()) {
            Ok(trust) => {
                tracing::info!(
                    masters,
                    "Found masters with the CA that the join token pins, joining again"
                );
                return trust;
            }
            Err(Refusal::ClusterIsRunning) => tracing::warn!(
                masters,
                "Found masters of two different clusters, staying with this node's: stop the masters of the old one"
            ),
            Err(refusal) => tracing::error!(
                masters,
                reason = match refusal {
                    Refusal::TokenIsOlder => "the join token was saved before the node's CAs last changed",
                    _ => "the agent has no join token for that CA",
                },
                "Refused masters with a CA that this node does not trust. If the cluster was restored, start the agent \
                 with the command that trierarch join-token prints on a master; pods and images are kept"
            ),
        }
        tokio::time::sleep(CHECK_PAUSE).await;
    }
}

fn decide<T>(probes: Vec<Probe<T>>, token_given_at: Timestamp, trust_changed_at: Timestamp) -> Result<T, Refusal> {
    let mut pinned = None;
    for probe in probes {
        match probe {
            Probe::Trusted => return Err(Refusal::ClusterIsRunning),
            Probe::Pinned(authority) => pinned = Some(authority),
            Probe::Unknown => {}
        }
    }
    let authority = pinned.ok_or(Refusal::NotPinned)?;
    (token_given_at > trust_changed_at)
        .then_some(authority)
        .ok_or(Refusal::TokenIsOlder)
}

async fn probe(server: &str, trust: &Arc<Trust>, token: Option<&JoinToken>) -> Probe<Arc<Trust>> {
    let pinned = async {
        let pinned = Trust::new(&fetch_authority(&[server.to_owned()], token?).await.ok()?).ok()?;
        // The CA's certificate is public, so serving it proves nothing.
        is_verified(server, &pinned).await.then_some(pinned)
    };
    let pinned = pinned.await;
    // This comes last, so that a master that has only just started counts as trusted.
    if is_verified(server, trust).await {
        return Probe::Trusted;
    }
    pinned.map_or(Probe::Unknown, Probe::Pinned)
}

/// Returns whether `server` responds, with a master's certificate from one of these CAs.
async fn is_verified(server: &str, trust: &Arc<Trust>) -> bool {
    let Ok(tls) = tls::config_with_verifier(Arc::<Trust>::clone(trust), None) else {
        return false;
    };
    let client = Client::new(Config {
        servers: vec![server.to_owned()],
        tls: Arc::new(tls),
        token: None,
        user_agent: "trierarch-join".to_owned(),
        timeout: PROBE_TIMEOUT,
    });
    match client {
        Ok(client) => client.raw(Request::get(AUTHORITY_PATH)).await.is_ok(),
        Err(_invalid) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_ca_needs_a_recent_token_that_pins_it_and_no_trusted_master() {
        let check = |probes, token_second| {
            let at = |second| Timestamp::from_second(second).unwrap();
            decide(probes, at(token_second), at(100))
        };
        assert_eq!(check(vec![Probe::Unknown, Probe::Pinned("old")], 101), Ok("old"));
        assert_eq!(check(vec![Probe::Pinned("old")], 99), Err(Refusal::TokenIsOlder));
        assert_eq!(check(vec![Probe::Unknown], 101), Err(Refusal::NotPinned));
        assert_eq!(
            check(vec![Probe::Pinned("old"), Probe::Trusted], 101),
            Err(Refusal::ClusterIsRunning)
        );
    }
}
