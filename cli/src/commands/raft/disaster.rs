//! `trierarch raft restore` and `trierarch raft recover`. Both work offline, on a stopped local cluster or on the
//! data directory of one master.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use trierarch_api::cluster_network::ClusterNetwork;
use trierarch_controlplane::disaster;
use trierarch_raft::recover::Survivor;
use trierarch_raft::restore::REVISIONS_SKIPPED;

use super::progress::Progress;
use crate::cluster::data_dir_option;
use crate::cluster::disaster::StoppedCluster;
use crate::commands::machine::agent::token;
use crate::machine::backups::{describe_credentials, describe_encrypted, describe_pod_traffic, identity};
use crate::machine::networks;

/// Arguments of `raft restore`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
A local cluster keeps its nodes and images, and its old masters are moved to aside-TIME in the data directory:
  trierarch stop
  trierarch raft restore /backup/today
  trierarch up

A cluster on several machines:
  trierarch raft restore /backup/today --data-dir /var/lib/trierarch/server --token-file token
  trierarch server --data-dir /var/lib/trierarch/server --advertise 10.0.0.1

Stop all masters of the old cluster first. Other masters join the new cluster as usual, with empty data directories and the same token.")]
pub struct RestoreArgs {
    /// Path of the backup file
    pub file: PathBuf,
    /// Data directory of the local cluster, or an empty one for a new master, as passed to trierarch server --data-dir
    /// [default: that of the local cluster]
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Server join token of the cluster that the backup was taken from
    #[arg(long, env = "TRIERARCH_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// File that contains the server join token [default in a local cluster: the file token in its data directory]
    #[arg(long)]
    pub token_file: Option<PathBuf>,
    /// Generate new CAs and keys, for when the token is lost. Every kubeconfig, agent and pod then needs new
    /// credentials, and the Secrets that the cluster's own key encrypted are lost
    #[arg(long, conflicts_with_all = ["token_file"])]
    pub new_identity: bool,
}

/// Arguments of `raft recover`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Use this only if quorum is permanently lost. The given master continues as a single-member cluster with the data it has, and
removes the other members. If a majority is running or can be restarted, use trierarch raft replace instead.

In a stopped local cluster, the intact master with the newest log continues. The others are moved to aside-TIME in the data directory, and
join again at the next trierarch up.")]
pub struct RecoverArgs {
    /// Data directory of the local cluster, or of the surviving master as passed to trierarch server --data-dir; it must
    /// be stopped [default: that of the local cluster]
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Returns the directory to work on, and its local cluster if it has one. Only a local cluster is found in `default`.
fn target<'a>(given: Option<&'a Path>, default: &'a Path) -> anyhow::Result<(&'a Path, Option<StoppedCluster>)> {
    let directory = given.unwrap_or(default);
    let cluster = StoppedCluster::find(directory)?;
    if given.is_none() && cluster.is_none() {
        bail!(
            "no local cluster found in {}: pass the data directory of a master with --data-dir. To restore a local cluster \
             that no longer exists, first create one with trierarch up, and stop it",
            directory.display()
        );
    }
    Ok((directory, cluster))
}

/// Restores a backup into a local cluster, or into the data directory of a new master.
///
/// # Errors
/// Fails if the backup is unusable, the local cluster is running, or the directory already contains a master.
pub fn restore(args: &RestoreArgs, default_dir: &Path) -> anyhow::Result<()> {
    // clap's own check would also refuse a token that is only in the environment.
    if args.new_identity && args.token != std::env::var("TRIERARCH_TOKEN").ok() {
        bail!("--new-identity discards the keys that --token would restore: pass only one of them");
    }

    let (data_dir, cluster) = target(args.data_dir.as_deref(), default_dir)?;
    let own_token_file = cluster.as_ref().map(|_| data_dir.join("token"));
    let token = match args.new_identity {
        true => None,
        false => token(
            args.token.as_deref(),
            args.token_file.as_deref().or(own_token_file.as_deref()),
        )?,
    };
    let identity = identity(token, args.new_identity)?;
    let mut progress = Progress::new("Restoring:");
    let mut show = |done, total| progress.show(done, Some(total));
    let (restored, network, next_steps) = match &cluster {
        Some(cluster) => {
            let (restored, network, old) = cluster.restore(&args.file, &identity, &mut show)?;
            (restored, network, local_next_steps(cluster, &old))
        }
        None => {
            let (restored, network) = disaster::restore_with_network(&args.file, data_dir, &identity, &mut show)?;
            let steps = machine_next_steps(data_dir, network);
            (
                restored,
                network,
                format!("{steps}\n{}", describe_credentials(&identity)),
            )
        }
    };
    drop(progress);
    let header = &restored.header;
    println!(
        "Restored revision {} of {} into {}; the next revision is at least {}.\n{next_steps}",
        header.revision,
        jiff::Timestamp::from_millisecond(header.time_unix_ms)?,
        data_dir.display(),
        header.revision + REVISIONS_SKIPPED + 1,
    );
    print!("{}", describe_encrypted(&restored));
    let replaced = cluster.map(|cluster| cluster.topology.settings());
    print!("{}", describe_pod_traffic(replaced, network));
    Ok(())
}

fn machine_next_steps(data_dir: &Path, network: Option<ClusterNetwork>) -> String {
    let ranges = String::from_iter(
        network
            .iter()
            .flat_map(networks::range_options)
            .map(|option| format!(" {option}")),
    );
    let unknown = network.map_or(
        "--pod-cidr, --service-cidr and --cluster-domain",
        |_| "--cluster-domain",
    );
    format!(
        "Start the master with\n  trierarch server --data-dir {}{ranges} --service\nwhich prints the path of the \
         kubeconfig. Add any other options that the old masters had, such as {unknown}. Then run trierarch join-token \
         to see how to join the other machines.",
        data_dir.display()
    )
}

fn local_next_steps(cluster: &StoppedCluster, old_masters: &Path) -> String {
    let moved = match old_masters.exists() {
        true => format!("The replaced masters were moved to {}. ", old_masters.display()),
        false => String::new(),
    };
    let option = data_dir_option(&cluster.topology.data_dir);
    format!("{moved}Start the cluster with\n  trierarch up{option}")
}

/// Turns a surviving master into a single-member cluster.
///
/// # Errors
/// Fails if the directory contains no intact master, the master is still running, or the user does not confirm.
pub fn recover(args: &RecoverArgs, default_dir: &Path) -> anyhow::Result<()> {
    let (data_dir, cluster) = target(args.data_dir.as_deref(), default_dir)?;
    let local = match cluster {
        Some(cluster) => Some(cluster.best_survivor().map(|host| (cluster, host))?),
        None => StoppedCluster::find_by_master(data_dir)?,
    };
    let master_dir = match &local {
        Some((cluster, host)) => cluster.topology.master_dir(host),
        None => data_dir.to_owned(),
    };
    let survivor = disaster::inspect(&master_dir)?;
    println!("{}", consequences(&survivor)?);
    if !args.yes && !confirm()? {
        bail!("aborted: nothing was changed");
    }
    if let Some((cluster, host)) = &local {
        let next_steps = local_next_steps(cluster, &cluster.recover(host)?);
        println!(
            "Master {} is now the only member of its cluster. {next_steps}",
            host.name
        );
        return Ok(());
    }
    disaster::recover(&master_dir)?;
    println!(
        "Member {} is now the only member of its cluster. Start it with trierarch server, join new masters with empty data directories,\n\
         and never start the old masters again.",
        survivor.node_id
    );
    Ok(())
}

/// Describes the effects of a recovery, to be shown before the confirmation prompt.
fn consequences(survivor: &Survivor) -> anyhow::Result<String> {
    let last_change = match survivor.last_change_unix_ms {
        Some(time) => jiff::Timestamp::from_millisecond(time)?.to_string(),
        None => "an unknown time (the store has no history)".to_owned(),
    };
    let lost: Vec<String> = survivor
        .lost
        .iter()
        .map(|(id, address)| format!("member {id} ({address})"))
        .collect();
    Ok(format!(
        "Member {} of cluster {} will continue as the only member.\n\
         \x20 keeps      log index {} of term {}; revision {} and {} log entries after it; the last change was made at {last_change}\n\
         \x20 may lose   writes that the other members acknowledged after that\n\
         \x20 removes    {}\n\
         \x20 skips      at least {REVISIONS_SKIPPED} revisions, so that no revision is reused; every watch must restart",
        survivor.node_id,
        survivor.cluster_id,
        survivor.last.1,
        survivor.last.0,
        survivor.revision,
        survivor.unapplied,
        if lost.is_empty() {
            "no members".to_owned()
        } else {
            lost.join(", ")
        },
    ))
}

fn confirm() -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        bail!("cannot prompt for confirmation because standard input is not a terminal: pass --yes");
    }
    print!("Continue? Type yes: ");
    std::io::stdout().flush()?;
    let mut input = String::new();
    std::io::stdin()
        .read_line(&mut input)
        .context("cannot read the confirmation")?;
    Ok(input.trim() == "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_summary_lists_what_is_kept_and_what_may_be_lost() {
        let survivor = Survivor {
            cluster_id: "c1".to_owned(),
            node_id: 2,
            last: (5, 120),
            revision: 100,
            unapplied: 7,
            last_change_unix_ms: Some(0),
            lost: [(1, "10.0.0.1:6444".to_owned()), (3, "10.0.0.3:6444".to_owned())].into(),
        };
        assert_eq!(
            consequences(&survivor).expect("a time"),
            "Member 2 of cluster c1 will continue as the only member.\n  \
             keeps      log index 120 of term 5; revision 100 and 7 log entries after it; the last change was made at 1970-01-01T00:00:00Z\n  \
             may lose   writes that the other members acknowledged after that\n  \
             removes    member 1 (10.0.0.1:6444), member 3 (10.0.0.3:6444)\n  \
             skips      at least 1000000000 revisions, so that no revision is reused; every watch must restart"
        );
    }

    #[test]
    fn the_start_command_has_the_ranges_of_the_backup() {
        let text = machine_next_steps("/d".as_ref(), Some(networks::for_test("fd01::/56", "fd02::/112")));
        assert!(
            text.contains("/d --pod-cidr=fd01::/56 --service-cidr=fd02::/112 --service\n"),
            "{text}"
        );
        let text = machine_next_steps("/d".as_ref(), None);
        assert!(
            text.contains("/d --service\n") && text.contains("such as --pod-cidr"),
            "{text}"
        );
    }
}
