//! Asks the masters about themselves and the nodes. All masters are asked at once and every request has a timeout, so a
//! broken master does not hold up the checks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::users;
use trierarch_client::{Client, Config, Error, Request};
use trierarch_why::{components, live_masters};

use super::checks::{self, Check, Outcome, Readiness};
use super::{advice, backups, peers, pod_paths};
use crate::cluster::masters::{ClusterMasters, Master};
use crate::machine::Instance;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const READINESS_TIMEOUT: Duration = Duration::from_secs(3);
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks all masters and nodes. `own` is this machine's master, which the others may have removed.
pub(super) async fn cluster(cluster: &ClusterMasters, own: Option<Master>) -> Vec<Check> {
    let own = own.filter(|own| cluster.masters.iter().all(|master| master.address != own.address));
    let masters = Vec::from_iter(cluster.masters.iter().chain(&own));
    let probe = async |master: &Master| {
        let client = cluster.client(master, LIST_TIMEOUT)?;
        let quick_client = cluster.quick_client(master)?;
        let encryption = quick_client.get::<Value>("/raft/v1/encryption?problems");
        let components = Box::pin(components::list(&quick_client, None));
        let (status, readiness, encryption, components) =
            tokio::join!(cluster.status(master), readiness(&client), encryption, components);
        Ok::<_, Error>((status?, readiness?, client, encryption.unwrap_or_default(), components))
    };
    let probes = join_all(masters.iter().map(|master| probe(master))).await;
    let serving = probes
        .iter()
        .flatten()
        .find(|(_, readiness, ..)| readiness.problem.is_none());
    let mut checks = Vec::new();
    for (master, probe) in masters.iter().zip(&probes) {
        let subject = format!("master {} at {}", master.name, master.address);
        match probe {
            Ok((status, readiness, _, encryption, components)) => {
                checks.push(checks::master(status, readiness, serving.is_some()).for_subject(&subject));
                checks.extend(checks::log_syncs(status).map(|slow| slow.for_subject(format!("disk of {subject}"))));
                checks.extend(clock(readiness, &subject));
                let encryption = checks::encryption(encryption);
                checks.extend(encryption.map(|failure| failure.for_subject(format!("encryption on {subject}"))));
                let components = checks::components(&master.name, components.as_deref());
                checks.extend(components.map(|outcome| outcome.for_subject(format!("components of {subject}"))));
            }
            Err(error) => checks.push(checks::silent_master(&master.name, error).for_subject(subject)),
        }
    }
    checks.push(checks::redundancy(cluster.masters.len()).for_subject("number of masters"));
    match serving {
        Some((_, _, client, ..)) => {
            checks.extend(nodes(client).await.unwrap_or_else(|error| failed("nodes", &error)));
            let backups = Box::pin(backups::check(client)).await;
            checks.extend(backups.unwrap_or_else(|error| failed("backup schedules", &error)));
        }
        None => checks.push(unchecked("nodes")),
    }
    checks
}

/// Checks this host's node, and its connections to the masters and the other nodes. A node's credentials can read only
/// its own Node object in full.
pub(super) async fn own_node(instance: &Instance) -> anyhow::Result<Vec<Check>> {
    let client = instance.client().await?;
    let probe = async |server: &String| {
        let client = Client::new(Config {
            servers: vec![server.clone()],
            timeout: LIST_TIMEOUT,
            ..client.config().clone()
        })?;
        Ok::<_, Error>((readiness(&client).await?, client))
    };
    let servers = client.servers();
    let probes = join_all(servers.iter().map(probe)).await;
    let serving = probes
        .iter()
        .flatten()
        .find(|(readiness, _)| readiness.problem.is_none());
    let live = match serving {
        Some((_, client)) => client.get(live_masters::PATH).await.unwrap_or_default(),
        None => Value::Null,
    };
    let mut checks = Vec::new();
    for (server, probe) in servers.iter().zip(&probes) {
        if probe.is_err() && checks::is_replaced(server, &live) {
            continue;
        }
        let subject = format!("master at {}", server.trim_start_matches("https://"));
        let readiness = probe.as_ref().map(|(readiness, _)| readiness);
        checks
            .push(checks::connection(readiness, serving.is_some()).for_subject(format!("connection to the {subject}")));
        checks.extend(readiness.ok().and_then(|readiness| clock(readiness, &subject)));
    }
    let subject = format!("node {}", instance.name);
    match serving {
        Some((_, client)) => checks.extend(match client.get(&format!("/api/v1/nodes/{}", instance.name)).await {
            Ok(node) => node_checks(&instance.name, &node, &Value::Null),
            Err(error) => failed(&subject, &error),
        }),
        None => checks.push(unchecked(&subject)),
    }
    if let Some((_, client)) = serving {
        checks.extend(match client.get("/api/v1/nodes").await {
            Ok(nodes) => peers::unreachable(&nodes, &instance.name).await,
            Err(error) => failed("other nodes", &error),
        });
    }
    Ok(checks)
}

async fn readiness(client: &Client) -> Result<Readiness, Error> {
    let request = Request {
        timeout: Some(READINESS_TIMEOUT),
        ..Request::get("/readyz?verbose")
    };
    let response = client.raw(request).await?;
    let date = response.headers.get(http::header::DATE);
    let time = date.and_then(|date| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
    // Any other refusal concerns the credentials, and the next request reports it.
    let is_unready = response.status.is_server_error();
    Ok(Readiness {
        problem: is_unready.then(|| trierarch_why::unready_reason(&String::from_utf8_lossy(&response.body))),
        skew_seconds: time.map(|time| time.duration_since(Timestamp::now()).as_secs()),
    })
}

fn clock(readiness: &Readiness, subject: &str) -> Option<Check> {
    Some(checks::clock(readiness.skew_seconds?, 0)?.for_subject(format!("clock of {subject}")))
}

async fn nodes(client: &Client) -> Result<Vec<Check>, Error> {
    let (nodes, leases): (Value, Value) = tokio::try_join!(client.get("/api/v1/nodes"), client.get(LEASES))?;
    let leases = by_name(&leases);
    // Without the right to read these records, a revoked node is reported like any other silent node.
    let records: Value = client.get(users::RECORDS_PATH).await.unwrap_or_default();
    let check = |(name, node)| {
        if users::is_node_revoked(node, &records) {
            return revoked(name);
        }
        node_checks(name, node, leases.get(name).unwrap_or(&&Value::Null))
    };
    let mut checks = Vec::from_iter(by_name(&nodes).into_iter().flat_map(check));
    let (agents, paths) = tokio::join!(
        peers::unreachable_from_master(client, &nodes),
        pod_paths::check(client, &nodes)
    );
    checks.extend(agents.into_iter().chain(paths));
    Ok(checks)
}

fn node_checks(name: &str, node: &Value, lease: &Value) -> Vec<Check> {
    let outcomes = checks::node(node, lease, Timestamp::now()).into_iter();
    outcomes
        .map(|outcome| outcome.for_subject(format!("node {name}")))
        .collect()
}

fn revoked(name: &str) -> Vec<Check> {
    let fix =
        format!("turn its machine off or run trierarch leave --force there, and then run kubectl delete node {name}");
    vec![Outcome::failure("its certificates have been revoked", fix).for_subject(format!("node {name}"))]
}

fn failed(subject: &str, error: &Error) -> Vec<Check> {
    vec![Outcome::failure(error.to_string(), advice::for_request(error)).for_subject(subject)]
}

fn unchecked(subject: &str) -> Check {
    Outcome::failure("not checked, because no master is ready", "repair the masters first").for_subject(subject)
}

fn by_name(list: &Value) -> BTreeMap<&str, &Value> {
    trierarch_api::json::items(list, "items")
        .filter_map(|object| Some((object["metadata"]["name"].as_str()?, object)))
        .collect()
}
