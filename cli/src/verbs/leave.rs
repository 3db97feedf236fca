//! `trierarch leave`: takes this machine out of its cluster, and the cluster off this machine.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::json::items;
use trierarch_client::{Client, Config, PatchKind, Request};
use trierarch_controlplane::join::load_membership;
use trierarch_raft::{MemberRole, Status};

use crate::machine::{Part, Role, remove};

/// How long pods may take to end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `leave`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
A master gives up its vote, a node's pods are evicted. Then the services end, and their store, keys, containers, volumes, images, links, rules
and cgroups are removed. The program stays, and so do the files of hostPath volumes and of claims.")]
pub struct Args {
    /// Where this machine's master and node are kept
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Do not ask or tell the cluster. On the last master this removes every object for good
    #[arg(long)]
    pub force: bool,
}

/// Leaves.
///
/// # Errors
/// The cluster cannot do without this master or does not answer; or something stays on the machine.
pub fn run(args: &Args) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "leaving needs root. Try: sudo trierarch leave");
    let (master, node) = (Part::find(&args.data_dir, Role::Server)?, Part::find(&args.data_dir, Role::Agent)?);
    if master.is_none() && node.is_none() {
        bail!("no master and no node is kept in {}; a cluster of trierarch up is removed by trierarch down", args.data_dir.display());
    }
    let hint = "cannot leave in order (--force leaves without the cluster's consent)";
    super::block_on(async {
        let mut admin = None;
        if let Some(master) = &master {
            if !args.force {
                admin = Some(give_up_vote(master).await.context(hint)?);
            }
            remove::stop(master).await?;
            remove::wipe(master)?;
            println!("Master {} has left: its store, keys and images are removed.", master.name);
            if args.force {
                println!("If other masters are left, tell them: trierarch raft status, trierarch raft remove NUMBER");
            }
        }
        let Some(node) = &node else { return Ok(()) };
        if !args.force {
            drain(node).await.context(hint)?;
        }
        remove::stop(node).await?;
        remove::wipe(node)?;
        println!("Node {} has left: its containers, volumes, images, keys and network are removed.", node.name);
        if let Some(kept) = Some(node.data_dir.join("volumes")).filter(|kept| kept.exists()) {
            println!("The data of claims stays in {}.", kept.display());
        }
        // no node may delete its own Node, or it could shed labels and taints
        match admin {
            Some(admin) if admin.delete(&format!("/api/v1/nodes/{}", node.name), None).await.is_ok() => {}
            _ => println!("Unless another machine has this name now, on a master: trierarch kubectl delete node {}", node.name),
        }
        Ok(())
    })?;
    let _other_things_stay = std::fs::remove_dir(&args.data_dir);
    Ok(())
}

/// Has the others remove this master; returns the administrator's client of them.
async fn give_up_vote(master: &Part) -> anyhow::Result<Client> {
    let id = load_membership(&master.data_dir)?.context("this master has not joined")?.id;
    let own = master.client().await?;
    let status: Status = own.get("/raft/v1/status").await?;
    let others = status.members.iter().filter(|member| member.id != id && member.role == MemberRole::Voter);
    let servers: Vec<String> = others.map(|member| format!("https://{}", member.api_address)).collect();
    ensure!(!servers.is_empty(), "this is the last master, and every object would go with it");
    let others = Client::new(Config { servers, ..own.config().clone() })?;
    others.request(Request { method: http::Method::POST, path: format!("/raft/v1/remove?id={id}"), ..Request::default() }).await?;
    Ok(others)
}

/// Cordons the node and evicts its pods, with its own rights.
async fn drain(node: &Part) -> anyhow::Result<()> {
    ensure!(node.process().is_some(), "the agent does not run, so no pod can end in order");
    let client = node.client().await?;
    let cordon = json!({"spec": {"unschedulable": true}});
    if let Err(error) = client.patch::<Value>(&format!("/api/v1/nodes/{}", node.name), PatchKind::Merge, &cordon).await
        && !error.is_not_found()
    {
        return Err(error.into());
    }
    eprintln!("Waiting for the pods of {} to end ...", node.name);
    let emptied = async {
        let mut looks = tokio::time::interval(Duration::from_millis(500));
        while evict_all(&client, &node.name).await? > 0 {
            looks.tick().await;
        }
        Ok(())
    };
    tokio::time::timeout(DRAIN_TIMEOUT, emptied)
        .await
        .ok()
        .with_context(|| format!("pods still run after {} s", DRAIN_TIMEOUT.as_secs()))?
}

/// Returns how many pods the node still had.
async fn evict_all(client: &Client, node: &str) -> anyhow::Result<usize> {
    let list: Value = client.get(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")).await?;
    // a daemon would be made again at once
    let is_daemon = |pod: &Value| items(&pod["metadata"], "ownerReferences").any(|owner| owner["kind"] == "DaemonSet");
    let pods: Vec<&Value> = items(&list, "items").filter(|pod| !is_daemon(pod)).collect();
    for pod in pods.iter().map(|pod| &pod["metadata"]).filter(|pod| pod["deletionTimestamp"].is_null()) {
        let [namespace, name] = ["namespace", "name"].map(|field| pod[field].as_str().unwrap_or_default());
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"namespace": namespace, "name": name}});
        if let Err(error) = client.create::<Value>(&format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction"), &eviction).await
            // its disruption budget may allow it later
            && !matches!(error.reason(), Some(Reason::NotFound | Reason::TooManyRequests))
        {
            return Err(error).with_context(|| format!("cannot evict {namespace}/{name}"));
        }
    }
    Ok(pods.len())
}
