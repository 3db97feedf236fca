//! `trierarch raft transfer`, `step-down`, `campaign`, `remove` and `replace`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::cluster::masters::ClusterMasters;
use crate::cluster::supervisor::{self, SupervisorCommand};
use crate::cluster::topology::Topology;

/// Transfers leadership to the master `to`, or to the most up-to-date one.
///
/// # Errors
/// Fails if the request is rejected or no member takes over.
pub async fn transfer(cluster: &ClusterMasters, to: Option<&str>) -> anyhow::Result<()> {
    let Some(name) = to else {
        cluster.post("/raft/v1/transfer").await?;
        println!("Leadership was transferred.");
        return Ok(());
    };
    let group = cluster.group_status().await?;
    let successor = cluster.member_id_in(&group, name)?;
    // Send the request even if the successor appears to be the leader: the leader may have changed since.
    cluster.post(&format!("/raft/v1/transfer?to={successor}")).await?;
    match group["leader"] == successor {
        true => println!("Member {successor} is already the leader."),
        false => println!("Leadership was transferred to member {successor}."),
    }
    Ok(())
}

/// Makes the leader transfer leadership to another member.
///
/// # Errors
/// Fails if there is no leader or no member takes over.
pub async fn step_down(cluster: &ClusterMasters) -> anyhow::Result<()> {
    let group = cluster.group_status().await?;
    let leader = group["leader"]
        .as_u64()
        .context("the cluster currently has no leader")?;
    let address = address_of(&group, leader);
    let master = cluster
        .masters
        .iter()
        .find(|master| Some(master.address.as_str()) == address)
        .context("the leader is not one of the known masters")?;
    cluster.post_to(master, "/raft/v1/step-down").await?;
    println!("Master {} stepped down as leader.", master.name);
    Ok(())
}

/// Makes a master start an election.
///
/// # Errors
/// Fails if the master is already the leader or is not a voter.
pub async fn campaign(cluster: &ClusterMasters, name: &str) -> anyhow::Result<()> {
    cluster.post_to(cluster.master(name)?, "/raft/v1/campaign").await?;
    println!("Master {name} started an election; trierarch raft status shows who won.");
    Ok(())
}

/// Removes a member from the cluster. In a local cluster, also stops its master.
///
/// # Errors
/// Fails if the remaining members would not have a quorum.
pub async fn remove(cluster: &ClusterMasters, name: &str) -> anyhow::Result<()> {
    let group = cluster.group_status().await?;
    let id = cluster.member_id_in(&group, name)?;
    cluster.post(&format!("/raft/v1/remove?id={id}")).await?;
    // An earlier member of a master that has joined again has the same address.
    let is_its_master = |name: &&String| cluster.member_id_in(&group, name).is_ok_and(|only| only == id);
    let master = cluster.masters.iter().map(|master| &master.name).find(is_its_master);
    match cluster.topology.as_ref().zip(master) {
        Some((topology, name)) => {
            println!("Member {id} was removed.");
            println!("{}", stop_removed(topology, name).await?);
        }
        None => println!(
            "Member {id} was removed. Do not restart it with its old data directory; to rejoin as a new member it needs an empty one."
        ),
    }
    Ok(())
}

/// Makes the supervisor stop a removed master permanently, and returns a message for the user.
///
/// # Errors
/// Fails if the supervisor cannot do that. The next `up` then tries again.
pub async fn stop_removed(topology: &Topology, name: &str) -> anyhow::Result<String> {
    supervisor::send_command(topology, &SupervisorCommand::RemoveMaster(name.to_owned()))
        .await
        .with_context(|| format!("cannot stop the removed master {name}; run trierarch stop and trierarch up"))?;
    Ok(format!(
        "Master {name} is no longer a member, and stays stopped. To bring it back, run: trierarch raft{} replace {name}",
        crate::cluster::data_dir_option(&topology.data_dir)
    ))
}

/// Removes a member, moves its data directory aside, and waits until the master has rejoined as a voter with a new
/// member ID.
///
/// # Errors
/// Fails without changing anything if the remaining members would not have a quorum. Also fails if the master does not
/// rejoin in time.
pub async fn replace(cluster: &ClusterMasters, name: &str, timeout_seconds: u64) -> anyhow::Result<()> {
    let Some(topology) = &cluster.topology else {
        bail!(
            "this machine does not run the masters. Remove the dead one with\n  trierarch raft remove {name}\nand start another, \
             with an empty --data-dir:\n  trierarch server --join https://... --token-file ..."
        );
    };
    let address = match topology.masters.iter().find(|host| host.name == name) {
        // This includes a removed master.
        Some(host) => topology.api_address(host).to_string(),
        None => cluster.master(name)?.address.clone(),
    };
    let others = cluster.masters.iter().filter(|other| other.name != name).count();
    if others == 0 {
        bail!("{name} is the only master: there would be no cluster left to rejoin; see trierarch raft restore");
    }
    let removed_id = match cluster.member_id_in(&cluster.group_status().await?, name) {
        Ok(id) => {
            cluster.post(&format!("/raft/v1/remove?id={id}")).await?;
            println!("Member {id} was removed.");
            id
        }
        Err(error) => {
            // An earlier attempt has already removed the member.
            tracing::debug!(%error, "Nothing to remove");
            0
        }
    };
    supervisor::send_command(topology, &SupervisorCommand::ReplaceMaster(name.to_owned())).await?;
    let wait_for_rejoin = async {
        loop {
            let group = cluster.group_status().await.unwrap_or_default();
            let members = group["members"].as_array().into_iter().flatten();
            let mut voters_at_address =
                members.filter(|member| member["api_address"] == address.as_str() && member["role"] == "Voter");
            if let Some(id) = voters_at_address.find_map(|member| member["id"].as_u64().filter(|id| *id != removed_id))
            {
                return id;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let id = tokio::time::timeout(Duration::from_secs(timeout_seconds), wait_for_rejoin)
        .await
        .map_err(|_elapsed| {
            anyhow::anyhow!(
                "{name} is still not a voter after {timeout_seconds} s; its log is {}",
                topology.log(name).display()
            )
        })?;
    println!("Master {name} has caught up and votes as member {id}.");
    Ok(())
}

fn address_of(group: &Value, id: u64) -> Option<&str> {
    let mut members = group["members"].as_array().into_iter().flatten();
    members
        .find(|member| member["id"] == id)
        .and_then(|member| member["api_address"].as_str())
}
