//! `trierarch user add`: binds a role to a user and prints a kubeconfig with a new certificate.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::{Reason, names, users};
use trierarch_client::Client;
use trierarch_client::kubeconfig::{KubeConfig, NamedCluster};
use trierarch_console::output;

use super::certificate::{self, Credentials};
use super::{RBAC, RECORDS};

const DAY_SECONDS: u64 = 24 * 3600;
/// The masters sign no certificate with a shorter or longer lifetime.
const LIFETIME_SECONDS: std::ops::RangeInclusive<u64> = 600..=365 * DAY_SECONDS;

/// Arguments of `user add`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Name of the user, as it appears in role bindings
    #[arg(value_parser = super::parse_user_name)]
    name: String,
    /// ClusterRole to give, such as view, edit, admin or cluster-admin, or a Role of the namespace
    #[arg(long, value_parser = parse_role)]
    role: String,
    /// Namespace in which the role applies [default: the whole cluster]
    #[arg(short, long, value_parser = parse_namespace)]
    namespace: Option<String>,
    /// Time after which the kubeconfig expires, from 10m to 365d
    #[arg(long, default_value = "30d", value_parser = parse_lifetime)]
    ttl: Duration,
    /// Name or address at which the user reaches the masters [default: their --api-address, or the one that this
    /// command uses]
    #[arg(long, value_parser = crate::machine::address::master_url)]
    server: Option<String>,
}

/// Adds the user. Adding an existing user again gives an additional role and kubeconfig.
///
/// # Errors
/// Fails if the role or namespace does not exist, or if a master rejects a request.
pub async fn run(data_dir: &Path, args: &Args) -> anyhow::Result<()> {
    ensure!(
        args.name != users::ADMINISTRATOR,
        "{} is the built-in administrator: choose another name, or run trierarch kubeconfig",
        args.name
    );
    let (client, own_kubeconfig) = super::connect(data_dir)?;
    let master = crate::machine::Instance::master(data_dir).ok();
    let master = master.filter(|_| !crate::machine::is_kubeconfig_env_set());
    let server = args.server.clone().or_else(|| master?.floating_server());
    let cluster = shareable_cluster(&own_kubeconfig, server.as_deref())?;
    let role_kind = find_role(&client, args).await?;
    let records = super::labelled(&client, RECORDS, Some(&args.name)).await?;
    let credentials = issue_after_revocations(&client, args, &records).await?;
    // The record comes before the binding, so that `user list` shows the user if the command is interrupted.
    client
        .create::<Value>(RECORDS, &record(&args.name, credentials.not_after))
        .await
        .context("cannot record the user")?;
    bind(&client, args, role_kind).await?;
    let now = Timestamp::now();
    for record in &records {
        if super::time(&record["data"]["expires"]).is_some_and(|expires| expires < now) {
            super::delete(&client, RECORDS, record).await?;
        }
    }
    output::emit(&serde_yaml::to_string(&kubeconfig(args, &cluster, &credentials))?)?;
    let scope = match &args.namespace {
        Some(namespace) => format!("the namespace {namespace}"),
        None => "the whole cluster".to_owned(),
    };
    output::note(format!(
        "{} has the role {} in {scope}. The kubeconfig expires at {}.",
        args.name, args.role, credentials.not_after
    ));
    Ok(())
}

/// Returns the current cluster entry in a form that refers to no local file.
fn shareable_cluster(file: &KubeConfig, server: Option<&str>) -> anyhow::Result<NamedCluster> {
    let context = file.contexts.iter().find(|entry| entry.name == file.current_context);
    let mut entry = context
        .and_then(|context| file.clusters.iter().find(|entry| entry.name == context.context.cluster))
        .context("the kubeconfig has no current cluster")?
        .clone();
    if let Some(path) = entry.cluster.certificate_authority.take() {
        let pem = std::fs::read(&path).with_context(|| format!("cannot read {path}"))?;
        entry.cluster.certificate_authority_data = Some(STANDARD.encode(pem));
    }
    // These settings can contain the caller's own credentials.
    entry.cluster.proxy_url = None;
    entry.cluster.extensions.clear();
    if let Some(server) = server {
        server.clone_into(&mut entry.cluster.server);
    }
    Ok(entry)
}

/// Checks that the namespace and the role exist, and returns the role's kind.
async fn find_role(client: &Client, args: &Args) -> anyhow::Result<&'static str> {
    let exists = async |path: String| match client.get::<Value>(&path).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    };
    let role = &args.role;
    if let Some(namespace) = &args.namespace {
        ensure!(
            exists(format!("/api/v1/namespaces/{namespace}")).await?,
            "the namespace {namespace} does not exist: create it with kubectl create namespace {namespace}"
        );
    }
    // A ClusterRole comes first, because the namespace's administrators choose the names of its Roles.
    if exists(format!("{RBAC}/clusterroles/{role}")).await? {
        return Ok("ClusterRole");
    }
    if let Some(namespace) = &args.namespace
        && exists(format!("{RBAC}/namespaces/{namespace}/roles/{role}")).await?
    {
        return Ok("Role");
    }
    bail!("the role {role} does not exist: the usual roles are view, edit, admin and cluster-admin")
}

/// Issues a certificate to which none of the user's revocations applies. A revocation also applies to certificates from
/// the rest of its second, so a second attempt can be necessary.
async fn issue_after_revocations(client: &Client, args: &Args, records: &[Value]) -> anyhow::Result<Credentials> {
    let revocations = records.iter().filter(|record| super::is_revocation(record));
    let revoked_at = revocations.filter_map(super::creation_time).max();
    for _attempt in 0..3 {
        let credentials = certificate::issue(client, &args.name, args.ttl).await?;
        if !revoked_at.is_some_and(|time| users::revokes(time, credentials.not_before)) {
            return Ok(credentials);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    bail!("the user was revoked at a time that is still in the future for the leader: check the masters' clocks")
}

async fn bind(client: &Client, args: &Args, role_kind: &str) -> anyhow::Result<()> {
    let (collection, binding) = (
        super::bindings_path(args.namespace.as_deref()),
        binding(args, role_kind),
    );
    match client.create::<Value>(&collection, &binding).await {
        Err(error) if error.reason() == Some(Reason::AlreadyExists) => {
            let path = format!("{collection}/{}", super::object_name(&binding));
            client.replace::<Value>(&path, &binding).await
        }
        created => created,
    }
    .context("cannot bind the role")?;
    Ok(())
}

fn binding(args: &Args, role_kind: &str) -> Value {
    let id = users::id(&args.name);
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": if args.namespace.is_some() { "RoleBinding" } else { "ClusterRoleBinding" },
        "metadata": {"name": format!("user-{id}-{}", args.role), "labels": {users::LABEL: id}},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": role_kind, "name": args.role},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": args.name}],
    })
}

/// Returns the ConfigMap that records one issued certificate for `user list`.
fn record(user: &str, expires: Timestamp) -> Value {
    let id = users::id(user);
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"generateName": format!("user-{id}-"), "labels": {users::LABEL: id}},
        "data": {"user": user, "expires": expires},
    })
}

fn kubeconfig(args: &Args, cluster: &NamedCluster, credentials: &Credentials) -> Value {
    let name = format!("{}@{}", args.name, cluster.name);
    let mut context = json!({"cluster": cluster.name, "user": name});
    if let Some(namespace) = &args.namespace {
        context["namespace"] = json!(namespace);
    }
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [cluster],
        "contexts": [{"name": name, "context": context}],
        "current-context": name,
        "users": [{"name": name, "user": {
            "client-certificate-data": credentials.certificate_base64,
            "client-key-data": credentials.key_base64,
        }}],
    })
}

/// Parses a number of days, such as `30d`, or a duration in Go's syntax.
fn parse_lifetime(text: &str) -> anyhow::Result<Duration> {
    let lifetime = match text.strip_suffix('d').and_then(|days| days.parse::<u64>().ok()) {
        Some(days) => Duration::from_secs(days.saturating_mul(DAY_SECONDS)),
        None => trierarch_console::duration::parse(text)?,
    };
    ensure!(
        LIFETIME_SECONDS.contains(&lifetime.as_secs()),
        "the time must be from 10m to 365d"
    );
    Ok(lifetime)
}

fn parse_namespace(name: &str) -> Result<String, String> {
    let problem = names::dns_label(name).into_iter().next();
    problem.map_or_else(|| Ok(name.to_owned()), Err)
}

/// Accepts the role names that need no escaping in a URL.
fn parse_role(name: &str) -> Result<String, &'static str> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || ":._-".contains(character);
    if name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.chars().all(is_allowed) {
        Ok(name.to_owned())
    } else {
        Err("a role name starts with a letter or digit, and contains only letters, digits and the characters : . _ -")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_that_the_masters_would_change_are_refused() {
        let seconds = |text| parse_lifetime(text).ok().map(|lifetime| lifetime.as_secs());
        assert_eq!(seconds("10m"), Some(600));
        assert_eq!(seconds("365d"), Some(365 * DAY_SECONDS));
        for text in ["9m", "366d", "0", "d", "-1d", "18446744073709551615d", "soon"] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }

    #[test]
    fn a_role_name_cannot_change_the_request_path() {
        assert!(parse_role("system:aggregate-to-view").is_ok());
        for name in ["", "..", "a/b", "a?b", "a%2Fb"] {
            assert!(parse_role(name).is_err(), "{name}");
        }
    }

    #[test]
    fn the_shared_cluster_entry_has_no_local_path_or_proxy_password() {
        let ca = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(ca.path(), "PEM").expect("written");
        let own: KubeConfig = serde_json::from_value(json!({
            "current-context": "b",
            "contexts": [{"name": "a", "context": {"cluster": "other"}}, {"name": "b", "context": {"cluster": "ours"}}],
            "clusters": [
                {"name": "other", "cluster": {"server": "https://other"}},
                {"name": "ours", "cluster": {
                    "server": "https://ours", "certificate-authority": ca.path(), "proxy-url": "http://me:password@proxy",
                }},
            ],
        }))
        .expect("a kubeconfig");
        assert_eq!(
            json!(shareable_cluster(&own, Some("https://public:6443")).expect("an entry")),
            json!({"name": "ours", "cluster": {"server": "https://public:6443", "certificate-authority-data": "UEVN"}})
        );
    }
}
