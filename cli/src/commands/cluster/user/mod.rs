//! `trierarch user`: gives people kubeconfigs that expire, lists them and revokes them.

mod add;
mod certificate;
mod list;
mod revoke;
pub(super) mod revoke_node;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde_json::Value;
use trierarch_api::users;
use trierarch_client::Client;
use trierarch_client::kubeconfig::{self, KubeConfig};

const RECORDS: &str = "/api/v1/namespaces/kube-system/configmaps";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Arguments of `user`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch user add alice --role view --namespace shop > alice.yaml
  trierarch user list
  trierarch user revoke alice
  trierarch user revoke kubernetes-admin    the administrator's kubeconfig has leaked: replace it

If this machine has no cluster created by trierarch up, the cluster is found through $KUBECONFIG.
See docs/manual/guides/users.md in the source, or /usr/share/doc/trierarch/manual/guides/users.md")]
pub struct Args {
    /// Data directory of the cluster
    #[arg(long, global = true, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Subcommand to run
    #[command(subcommand)]
    pub action: Action,
}

/// Subcommands of `user`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Give a user a role, and print a kubeconfig that expires
    Add(add::Args),
    /// List users with their roles and the time at which their access ends
    #[command(visible_alias = "ls")]
    List(list::Args),
    /// Revoke all client certificates that a user has now, and remove the roles that `user add` gave
    Revoke(revoke::Args),
}

/// Runs a `user` subcommand.
///
/// # Errors
/// Fails if no master is reachable or a master rejects a request.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(&args.data_dir)?;
    crate::invocation::block_on(async {
        match &args.action {
            Action::Add(args) => add::run(&data_dir, args).await,
            Action::List(args) => list::run(&data_dir, args).await,
            Action::Revoke(args) => revoke::run(&data_dir, args).await,
        }
    })
}

/// Returns a client for the cluster, and the kubeconfig that it uses.
fn connect(data_dir: &Path) -> anyhow::Result<(Client, KubeConfig)> {
    connect_as(data_dir, "trierarch-user")
}

/// Like [`connect`], for another command.
pub(crate) fn connect_as(data_dir: &Path, user_agent: &str) -> anyhow::Result<(Client, KubeConfig)> {
    let file = match crate::cluster::load(data_dir)? {
        Some(topology) => kubeconfig::load(&[topology.kubeconfig()])?,
        None => crate::machine::kubeconfig(data_dir)?,
    };
    let resolved = file.resolve(None, user_agent).with_context(|| {
        format!(
            "no cluster is up in {}, and $KUBECONFIG does not point to one: start one with trierarch up",
            data_dir.display()
        )
    })?;
    Ok((Client::new(resolved.config)?, file))
}

/// Lists the objects of a collection that belong to `user`, or to any user.
async fn labelled(client: &Client, collection: &str, user: Option<&str>) -> anyhow::Result<Vec<Value>> {
    let value = user.map(|user| format!("%3D{}", users::id(user))).unwrap_or_default();
    let mut list: Value = client
        .get(&format!("{collection}?labelSelector={}{value}", users::LABEL))
        .await
        .with_context(|| format!("cannot list {collection}"))?;
    Ok(serde_json::from_value(list["items"].take()).unwrap_or_default())
}

/// Lists the RoleBindings and ClusterRoleBindings that `user add` created for `user`, or for any user.
async fn bindings(client: &Client, user: Option<&str>) -> anyhow::Result<Vec<Value>> {
    let mut all = labelled(client, &bindings_path(None), user).await?;
    all.extend(labelled(client, &format!("{RBAC}/rolebindings"), user).await?);
    Ok(all)
}

/// Returns the path of a namespace's RoleBindings, or of the ClusterRoleBindings.
fn bindings_path(namespace: Option<&str>) -> String {
    match namespace {
        Some(namespace) => format!("{RBAC}/namespaces/{namespace}/rolebindings"),
        None => format!("{RBAC}/clusterrolebindings"),
    }
}

/// Deletes an object from its collection. It is no error if the object is already gone.
async fn delete(client: &Client, collection: &str, object: &Value) -> anyhow::Result<()> {
    let path = format!("{collection}/{}", object_name(object));
    match client.delete(&path, None).await {
        Err(error) if !error.is_not_found() => Err(error).with_context(|| format!("cannot delete {path}")),
        _ => Ok(()),
    }
}

fn object_name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn is_revocation(record: &Value) -> bool {
    object_name(record).starts_with(users::REVOCATION_PREFIX)
}

fn time(value: &Value) -> Option<jiff::Timestamp> {
    value.as_str()?.parse().ok()
}

fn creation_time(object: &Value) -> Option<jiff::Timestamp> {
    time(&object["metadata"]["creationTimestamp"])
}

/// Checks a user name from the command line.
fn parse_user_name(name: &str) -> Result<String, String> {
    if name.is_empty() || name.chars().any(char::is_control) {
        Err("a user name must not be empty or contain control characters".to_owned())
    } else if name.chars().count() > 64 {
        Err("a user name has at most 64 characters, which is the limit of a certificate's common name".to_owned())
    } else if !users::is_revocable(name) {
        Err("this name is reserved for a component of the cluster".to_owned())
    } else {
        Ok(name.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_components_and_unprintable_names_are_refused() {
        for name in ["alice", "alice@example.com", "Zoë Ng", users::ADMINISTRATOR] {
            assert_eq!(parse_user_name(name).as_deref(), Ok(name));
        }
        let master = trierarch_controlplane::identity::pki::AGENT_CLIENT;
        for name in ["", "a\nb", "system:node:n1", master, &"x".repeat(65)] {
            assert!(parse_user_name(name).is_err(), "{name:?}");
        }
    }
}
