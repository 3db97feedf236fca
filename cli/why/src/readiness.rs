//! Asks single masters whether they can serve.

use std::net::SocketAddr;
use std::time::Duration;

use trierarch_client::{Client, Config, Error, Request};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the reasons in the body of a failed `/readyz` request, as one line.
pub fn unready_reason(body: &str) -> String {
    let failed = body
        .lines()
        .filter_map(|line| Some(line.strip_prefix("[-]")?.split_once(" failed: ")?.1));
    let mut reasons = Vec::from_iter(failed);
    reasons.dedup();
    if reasons.is_empty() {
        reasons.extend(body.lines().next());
    }
    reasons.join("; ")
}

/// Returns a client with the same credentials that connects only to one master.
pub(crate) fn client_of(client: &Client, master: SocketAddr) -> Result<Client, Error> {
    let config = Config {
        servers: vec![trierarch_client::relays::master_url(client, &master.to_string())],
        ..client.config().clone()
    };
    Client::with_route(config, client.route().clone())
}

/// Returns the reason why a master cannot serve, or `None` if it can.
pub(crate) async fn probe(client: &Client, master: SocketAddr) -> Result<Option<String>, Error> {
    let request = Request {
        timeout: Some(TIMEOUT),
        ..Request::get("/readyz?verbose")
    };
    let response = client_of(client, master)?.raw(request).await?;
    // Any other refusal concerns the credentials.
    let is_unready = response.status.is_server_error();
    Ok(is_unready.then(|| unready_reason(&String::from_utf8_lossy(&response.body))))
}

/// Returns the body of a master's list of components.
pub(crate) async fn components(client: &Client, master: SocketAddr) -> Result<bytes::Bytes, Error> {
    let request = Request {
        timeout: Some(TIMEOUT),
        ..Request::get(trierarch_supervision::PATH)
    };
    Ok(client_of(client, master)?.request(request).await?.body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failed_checks_are_quoted() {
        let body =
            "[+]ping ok\n[-]store failed: no quorum: 1 of 3\n[-]shutdown failed: stopping\nreadyz check failed\n";
        assert_eq!(unready_reason(body), "no quorum: 1 of 3; stopping");
        assert_eq!(unready_reason("Bad Gateway\n"), "Bad Gateway");
    }
}
