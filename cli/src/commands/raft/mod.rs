//! `trierarch raft`: inspects the replicated store, manages leadership and membership, takes and restores backups, and
//! runs election experiments.

use std::path::PathBuf;

mod backup;
mod disaster;
mod events;
mod experiments;
mod fault;
mod lab;
pub mod members;
mod progress;
mod status;
mod timers;

/// Arguments of `raft`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch raft status                        term, leader and log of every master
  trierarch raft events -f                     elections and commits as they happen
  trierarch raft transfer m2                   transfer leadership to m2
  trierarch raft replace m3                    m3 has lost its disk: rejoin it as a new member
  trierarch raft backup /backup/today          back up the running cluster to one file
  trierarch raft backup verify /backup/today   verify the backup's checksum
  trierarch raft fault add pause --master leader --for 5s
                                               an experiment: pause the leader, so that a new one is elected

If this machine has no cluster created by trierarch up, the masters are found through $KUBECONFIG and named by their member IDs.
What each command requires, and what to do when quorum is permanently lost:
  docs/manual/guides/operate-the-store.md in the source, or /usr/share/doc/trierarch/manual/guides/operate-the-store.md
Faults and timers, which need trierarch raft experiments enable, or masters that were started with --experiments:
  docs/manual/guides/experiment-with-elections.md in the source, or /usr/share/doc/trierarch/manual/guides/experiment-with-elections.md")]
pub struct Args {
    /// Data directory of the cluster
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Subcommand to run
    #[command(subcommand)]
    pub action: Action,
}

/// Subcommands of `raft`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Show the term, leader, log and members as each master sees them
    Status {
        /// Output format
        #[arg(short, long, value_parser = ["table", "json"], default_value = "table")]
        output: String,
    },
    /// Print each master's Raft state (role, vote, leader, log); with -f, stream new events
    Events(events::Args),
    /// Transfer leadership to another master
    Transfer {
        /// Name of the new leader, such as m2 [default: the most up-to-date master]
        to: Option<String>,
    },
    /// Make the current leader transfer leadership to another master
    StepDown,
    /// Make a master start an election, even if there is a healthy leader
    Campaign {
        /// Name of the master, such as m2
        master: String,
    },
    /// Remove a master from the cluster permanently; its member ID is never reused
    Remove {
        /// Name of the master, such as m2, or its member ID
        master: String,
    },
    /// Rejoin a master whose data is lost or corrupt as a new member
    Replace {
        /// Name of the master, such as m2
        master: String,
        /// Seconds to wait for the master to become a voter again
        #[arg(long, default_value_t = 120)]
        timeout: u64,
    },
    /// Enable or disable faults and timer changes on a running local cluster
    #[command(subcommand)]
    Experiments(experiments::Action),
    /// Inject temporary faults on masters, for experiments
    #[command(subcommand)]
    Fault(fault::Action),
    /// Show the election timers, or change them temporarily for experiments
    Timers(timers::Args),
    /// Run an experiment from a file on a temporary cluster and report the results
    #[command(subcommand)]
    Lab(lab::Action),
    /// Back up the complete state of the running cluster to one file
    Backup(backup::Args),
    /// Restore a backup into a stopped local cluster, or into the data directory of a new cluster's first master
    Restore(disaster::RestoreArgs),
    /// Force a single-member cluster from a surviving master after quorum is permanently lost
    Recover(disaster::RecoverArgs),
}

/// Runs a `raft` subcommand.
///
/// # Errors
/// Fails if no master is reachable, a master rejects the request, or an offline subcommand fails.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(&args.data_dir)?;
    let find_cluster = || crate::cluster::masters::ClusterMasters::find(&data_dir);
    // These subcommands do not need a running cluster.
    match &args.action {
        Action::Lab(action) => return lab::run(action),
        Action::Restore(args) => return disaster::restore(args, &data_dir),
        Action::Recover(args) => return disaster::recover(args, &data_dir),
        Action::Backup(backup::Args {
            action: Some(backup::Action::Verify { file }),
            ..
        }) => return backup::verify(file),
        _ => {}
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    crate::invocation::block_on_runtime(&runtime, async {
        match &args.action {
            Action::Status { output } => status::run(&find_cluster().await?, output).await,
            Action::Events(args) => events::run(&find_cluster().await?, args).await,
            Action::Transfer { to } => members::transfer(&find_cluster().await?, to.as_deref()).await,
            Action::StepDown => members::step_down(&find_cluster().await?).await,
            Action::Campaign { master } => members::campaign(&find_cluster().await?, master).await,
            Action::Remove { master } => members::remove(&find_cluster().await?, master).await,
            Action::Replace { master, timeout } => members::replace(&find_cluster().await?, master, *timeout).await,
            Action::Experiments(action) => experiments::run(&find_cluster().await?, action).await,
            Action::Fault(action) => fault::run(&find_cluster().await?, action).await,
            Action::Timers(args) => timers::run(&find_cluster().await?, args).await,
            Action::Backup(args) => backup::run(&find_cluster().await?, args).await,
            Action::Lab(_) | Action::Restore(_) | Action::Recover(_) => Ok(()),
        }
    })
}
