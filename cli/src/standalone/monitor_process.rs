//! Starts the process that monitors a container, and records which process that is.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use trierarch_network::dns::relay::Sockets;

use crate::cluster::process::ProcessId;

/// The file in a container's directory that identifies its monitor process.
pub const PID_FILE: &str = "keeper";

/// Spawns a monitor for the container whose directory is `data`. `dns_sockets` receive the container's DNS queries.
///
/// # Errors
/// Fails if the monitor cannot be started.
pub fn spawn(data: &Path, dns_sockets: Option<Sockets>) -> anyhow::Result<()> {
    let (data_dir, id) = data
        .ancestors()
        .nth(3)
        .zip(data.file_name())
        .context("the container's state directory is not inside a Trierarch data directory")?;
    let program = std::env::current_exe()?;
    // An upgrade may have replaced the executable while the previous monitor was running.
    let mut command = Command::new(if program.exists() {
        &program
    } else {
        Path::new("/proc/self/exe")
    });
    // Run in `/`, so that the monitor does not prevent unmounting the caller's working directory.
    command
        .current_dir("/")
        .arg("run-keeper")
        .arg("--data-dir")
        .arg(data_dir);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if let Some(sockets) = dns_sockets {
        let [tcp, udp] = sockets.into_descriptors();
        command.arg("--names").stdin(tcp).stdout(udp);
    }
    register(
        data,
        command
            .arg(id)
            .spawn()
            .context("cannot start the container monitor")?
            .id(),
    )
}

/// Records `process` as the container's monitor.
///
/// # Errors
/// Fails if the process has exited or the file cannot be written.
pub fn register(data: &Path, process: u32) -> anyhow::Result<()> {
    let monitor = ProcessId::from_pid(process).context("the container monitor has exited")?;
    monitor
        .save(&data.join(PID_FILE))
        .context("cannot record the container monitor's process ID")
}

/// Returns whether this process is the container's monitor.
pub fn is_this_process(data: &Path) -> bool {
    ProcessId::load(&data.join(PID_FILE))
        .is_some_and(|monitor| Some(monitor) == ProcessId::from_pid(std::process::id()))
}
