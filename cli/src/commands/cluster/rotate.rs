//! `trierarch rotate`: replaces the join tokens, the service account key or the CAs of a running cluster.
//!
//! The masters take each step. This command requests it, waits until it has spread, and updates this machine's files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::json;
use trierarch_client::{Client, ClientIdentity, Config, Error, tls};
use trierarch_controlplane::identity::{Bundle, LeafRequest, Purpose};
use trierarch_controlplane::rotation::PATH;
use trierarch_controlplane::rotation::plan::{Pending, Status, Step, names};

use crate::cluster::files;
use crate::cluster::sudo_user::SudoUser;
use crate::cluster::topology::Topology;
use crate::machine::Instance;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of the check whether a master that is behind is running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `rotate`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch rotate token          replace both join tokens; the old ones stop working at once
  trierarch rotate ca             add new CAs, and reissue the certificates of masters and nodes
  trierarch rotate ca --finish    stop trusting the old CAs
  trierarch rotate status         show what still uses the old credentials

Run this command on a master, or on the machine of trierarch up. If it is interrupted, run it again.
What each rotation affects, and which token opens which backup:
  docs/manual/guides/rotate-credentials.md in the source, or /usr/share/doc/trierarch/manual/guides/rotate-credentials.md")]
pub struct Args {
    /// Data directory of the cluster, or of this machine's master
    #[arg(long, global = true, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Seconds to wait for running masters, ready nodes and Secrets to catch up
    #[arg(long, global = true, default_value_t = 120)]
    pub timeout: u32,
    /// Subcommand to run
    #[command(subcommand)]
    pub action: Action,
}

/// Subcommands of `rotate`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Replace the permanent join tokens of masters and nodes
    Token,
    /// Replace the key that signs service account tokens; old tokens stay valid until --finish
    ServiceAccountKey(Phase),
    /// Replace the certificate authorities; old certificates stay valid until --finish
    Ca(Phase),
    /// Show which rotations are in progress, and what they wait for
    Status {
        /// Output format
        #[arg(short, long, value_parser = ["text", "json"], default_value = "text")]
        output: String,
    },
}

/// Selects the part of a rotation.
#[derive(clap::Args, Debug)]
pub struct Phase {
    /// Stop trusting the old credentials; refused while a master, node or token Secret depends on them
    #[arg(long)]
    pub finish: bool,
    /// Finish even if nodes or token Secrets still depend on the old credentials
    #[arg(long, requires = "finish")]
    pub force: bool,
}

/// The masters whose files are on this machine.
enum Local {
    Cluster(Box<Topology>),
    Master(Box<Instance>),
}

impl Local {
    fn find(data_dir: &Path) -> anyhow::Result<Self> {
        Ok(match crate::cluster::load(data_dir)? {
            Some(topology) => Self::Cluster(Box::new(topology)),
            None => Self::Master(Box::new(Instance::master(data_dir)?)),
        })
    }

    fn bundle(&self) -> anyhow::Result<Bundle> {
        match self {
            Self::Cluster(topology) => files::newest_bundle(topology).context("no master's keys can be read"),
            Self::Master(master) => master.bundle(),
        }
    }

    /// Returns a client with a new administrator's certificate, because a rotation may have invalidated any other.
    fn client(&self, servers: Option<Vec<String>>, timeout: Duration) -> anyhow::Result<Client> {
        let (bundle, admin) = (
            self.bundle()?,
            LeafRequest::client("kubernetes-admin", Some("system:masters")),
        );
        let admin = bundle.issue(Purpose::Cluster, &admin, jiff::Timestamp::now())?;
        let identity = ClientIdentity::from_pem(&admin.certificate_pem, &admin.key_pem)?;
        Ok(Client::new(Config {
            servers: servers.unwrap_or_else(|| match self {
                Self::Cluster(topology) => topology.servers(),
                Self::Master(master) => master.servers.clone(),
            }),
            tls: Arc::new(tls::config(&bundle.trusted_pem(), Some(identity))?),
            token: None,
            user_agent: "trierarch-rotate".to_owned(),
            timeout,
        })?)
    }

    fn write_files(&self) -> anyhow::Result<()> {
        match self {
            Self::Master(master) => master.write_kubeconfig(),
            Self::Cluster(topology) => {
                files::write_credentials(topology, &self.bundle()?)?;
                if let Some(user) = SudoUser::find().filter(|user| user.kubeconfig(topology).exists()) {
                    user.install_kubeconfig(topology)?;
                }
                Ok(())
            }
        }
    }

    async fn status(&self) -> anyhow::Result<Status> {
        let status = self.client(None, REQUEST_TIMEOUT)?.get(PATH).await;
        let mut status: Status = status.map_err(explain)?;
        for master in &mut status.masters {
            let client = self.client(Some(vec![format!("https://{}", master.name)]), PROBE_TIMEOUT)?;
            master.is_expected = client.get::<serde_json::Value>("/raft/v1/status").await.is_ok();
        }
        Ok(status)
    }

    /// Takes a step, updates this machine's files, and waits until everything that can catch up has done so.
    async fn take(&self, step: Step, force: bool, timeout: Duration) -> anyhow::Result<Status> {
        let path = format!("{PATH}/{}?force={force}", json!(step).as_str().unwrap_or_default());
        let taken: Status = self
            .client(None, REQUEST_TIMEOUT)?
            .create(&path, &json!({}))
            .await
            .map_err(explain)?;
        let (deadline, mut has_written) = (tokio::time::Instant::now() + timeout, false);
        loop {
            if !has_written && self.bundle()?.rotation.generation >= taken.generation {
                self.write_files()?;
                has_written = true;
            }
            let obstacle = match self.status().await {
                Ok(status) => match awaited(step, &status) {
                    None if has_written => return Ok(status),
                    None => "this machine's master".to_owned(),
                    Some(what) => what,
                },
                Err(error) => format!("a master ({error:#})"),
            };
            if tokio::time::Instant::now() >= deadline {
                bail!("the change is stored, but timed out waiting for {obstacle}: see trierarch rotate status");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn explain(error: Error) -> anyhow::Error {
    if error.is_not_found() {
        return anyhow::anyhow!("the master runs a release that cannot rotate credentials: upgrade all masters first");
    }
    error.into()
}

/// Describes what the command must still wait for after `step`.
fn awaited(step: Step, status: &Status) -> Option<String> {
    let expected = |what: &str, pending: &[Pending]| {
        let expected: Vec<Pending> = pending.iter().filter(|one| one.is_expected).cloned().collect();
        (!expected.is_empty()).then(|| format!("{what} {}", names(&expected)))
    };
    expected("the masters", &status.masters).or_else(|| match step {
        Step::Token => (!status.agent_token_is_current).then(|| "the Secret of the agents' token".to_owned()),
        Step::StageKey | Step::FinishKey => None,
        Step::ActivateKey => expected("the nodes", &status.nodes).or_else(|| expected("the Secrets", &status.secrets)),
        Step::StartCa | Step::FinishCa => expected("the nodes", &status.nodes),
    })
}

/// Returns one line for each group that is not up to date.
fn describe_pending(status: &Status) -> Vec<String> {
    [
        ("Masters that cannot rotate", &status.older_masters),
        ("Masters not up to date", &status.masters),
        ("Nodes not up to date", &status.nodes),
        ("Token Secrets not up to date", &status.secrets),
    ]
    .into_iter()
    .filter(|(_, pending)| !pending.is_empty())
    .map(|(what, pending)| format!("{what}: {}", names(pending)))
    .collect()
}

fn describe_progress(status: &Status) -> String {
    let state = |in_progress: bool, subject: &str| match in_progress {
        true => format!("the old and the new are trusted until: trierarch rotate {subject} --finish"),
        false => "no rotation in progress".to_owned(),
    };
    format!(
        "Service account key: {}\nCertificate authorities: {}",
        state(status.key_in_progress, "service-account-key"),
        state(status.ca_in_progress, "ca")
    )
}

/// Runs a `rotate` subcommand.
///
/// # Errors
/// Fails if this machine has no master, the masters refuse a step, or the change does not spread in time.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let local = Local::find(&std::path::absolute(&args.data_dir)?)?;
    let timeout = Duration::from_secs(args.timeout.into());
    crate::invocation::block_on(async {
        let is_continued = match &args.action {
            Action::ServiceAccountKey(Phase { finish: false, .. }) => local.status().await?.key_in_progress,
            Action::Ca(Phase { finish: false, .. }) => local.status().await?.ca_in_progress,
            _ => false,
        };
        let (step, force, message) = match &args.action {
            Action::Status { output } => {
                let status = local.status().await?;
                if output == "json" {
                    println!("{}", serde_json::to_string_pretty(&status)?);
                } else {
                    println!("{}", describe_progress(&status));
                    describe_pending(&status).iter().for_each(|line| println!("{line}"));
                }
                return Ok(());
            }
            Action::Token => (
                Step::Token,
                false,
                "The join tokens are replaced, and the old ones no longer admit masters or nodes.\n\
                 Backups from now on need the new server token: store it away from the backups. Earlier backups still need the old one.",
            ),
            Action::ServiceAccountKey(Phase { finish: false, .. }) => {
                // Every running master must verify the new key before any master signs with it.
                local.take(Step::StageKey, false, timeout).await?;
                (
                    Step::ActivateKey,
                    false,
                    "The new key signs service account tokens. Old tokens stay valid.\n\
                  When applications have reloaded their tokens, run: trierarch rotate service-account-key --finish",
                )
            }
            Action::ServiceAccountKey(Phase { force, .. }) => (
                Step::FinishKey,
                *force,
                "Only tokens from the current service account key are valid.",
            ),
            Action::Ca(Phase { finish: false, .. }) => (
                Step::StartCa,
                false,
                "The new CAs sign certificates, and this machine's kubeconfig is updated. Old certificates stay valid.\n\
                 Replace all other kubeconfigs, including those from trierarch user add. Then run: trierarch rotate ca --finish",
            ),
            Action::Ca(Phase { force, .. }) => (
                Step::FinishCa,
                *force,
                "Only certificates from the current CAs are valid.",
            ),
        };
        let mut status = local.take(step, force, timeout).await?;
        if step == Step::Token {
            // Nodes that have joined do not use the token.
            status.nodes.clear();
        }
        println!("{message}");
        match (&local, step) {
            (Local::Cluster(topology), Step::Token) => println!(
                "The new server token is in {}.",
                topology.data_dir.join("token").display()
            ),
            (Local::Master(_), Step::Token) => println!("To print the new tokens, run: trierarch join-token"),
            _ => {}
        }
        if is_continued {
            println!(
                "This continued an earlier rotation, and created no new keys. After a leak, finish it and rotate again."
            );
        }
        println!("Take a backup now, because a restore brings back the credentials of the backup's time.");
        describe_pending(&status).iter().for_each(|line| println!("{line}"));
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_waits_only_for_what_can_catch_up() {
        let pending = |name: &str, is_expected| Pending {
            name: name.to_owned(),
            is_expected,
        };
        let mut status = Status {
            masters: vec![pending("down", false)],
            nodes: vec![pending("lost", false), pending("n2", true)],
            secrets: vec![pending("shop/ci", true)],
            ..Status::default()
        };
        assert_eq!(awaited(Step::StageKey, &status), None);
        assert_eq!(awaited(Step::StartCa, &status).as_deref(), Some("the nodes n2"));
        assert!(awaited(Step::Token, &status).is_some());
        status.nodes.pop();
        assert_eq!(awaited(Step::StartCa, &status), None);
        assert_eq!(
            awaited(Step::ActivateKey, &status).as_deref(),
            Some("the Secrets shop/ci")
        );
        status.masters.push(pending("m2", true));
        assert_eq!(awaited(Step::StageKey, &status).as_deref(), Some("the masters m2"));
    }
}
