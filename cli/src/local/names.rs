//! Names in containers. Each container asks at 127.0.0.11, in its own network namespace, and a process out here answers with what this machine's
//! name servers say at that time: the command that shows the container, or a keeper of one in the background.

use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use trierarch_network::dns::relay::{Relay, Sockets};

pub use crate::cluster::parts::RESOLV_CONF;

/// A container's questions are answered for as long as this lives.
pub struct Answering {
    _relay: Relay,
    _tasks: tokio::runtime::Runtime,
}

impl Answering {
    /// Begins with the questions that have come already.
    ///
    /// # Errors
    /// When no thread can be had.
    pub fn start(sockets: Sockets) -> anyhow::Result<Self> {
        let tasks = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let relay = tasks.block_on(async { Relay::serve(sockets, RESOLV_CONF.into()) });
        Ok(Self { _relay: relay.context("cannot answer a container's questions for names")?, _tasks: tasks })
    }

    /// Begins with the sockets that [`leave_keeper`] gave to this process.
    ///
    /// # Errors
    /// When they are none.
    pub fn inherited() -> anyhow::Result<Self> {
        let sockets = [std::io::stdin().as_fd().try_clone_to_owned()?, std::io::stdout().as_fd().try_clone_to_owned()?];
        Self::start(Sockets::from_descriptors(sockets).context("these are no sockets")?)
    }
}

/// Leaves a process behind that answers the questions of a container in the background, and removes it when it has ended if it is `ephemeral`. Says
/// which process.
///
/// # Errors
/// When it cannot be started.
pub fn leave_keeper(data_dir: &Path, id: &str, sockets: Option<Sockets>, ephemeral: bool) -> anyhow::Result<u32> {
    let mut command = Command::new(std::env::current_exe()?);
    // it is in nobody's way when the disk that this command was called on is to go
    command
        .current_dir("/")
        .arg("run-keeper")
        .arg("--data-dir")
        .arg(data_dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    if ephemeral {
        command.arg("--rm");
    }
    if let Some(sockets) = sockets {
        let [tcp, udp] = sockets.into_descriptors();
        command.arg("--names").stdin(tcp).stdout(udp);
    }
    Ok(command.arg(id).spawn().context("cannot watch the container")?.id())
}
