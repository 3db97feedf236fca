//! Stops a local cluster's processes and removes their links, namespaces and cgroups. The cluster's data is kept.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cluster::process::{ProcessId, pid_file};
use crate::cluster::supervisor::{self, CONTAINER_GRACE_PERIOD, SupervisorCommand};
use crate::cluster::topology::Topology;
use crate::waiting_for_pods::{Progress, second_interrupt};

/// The time that the supervisor has to stop everything, in addition to the containers' grace period.
const TIMEOUT: Duration = Duration::from_secs(20);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Stops the pods as a deletion would, with grace periods capped at `grace_seconds_max`, and then stops the cluster.
/// Shows progress, and kills the pods at the second Ctrl-C; `was_interrupted` means that the first one has already been
/// received.
///
/// # Errors
/// Fails if a link, namespace, firewall rule or cgroup cannot be removed.
pub async fn gracefully(
    topology: &Topology,
    grace_seconds_max: Option<u64>,
    was_interrupted: bool,
) -> anyhow::Result<()> {
    let command = grace_seconds_max.map_or(SupervisorCommand::Shutdown, SupervisorCommand::Stop);
    if crate::cluster::saved::supervisor(topology).is_some() {
        tokio::select! {
            // a supervisor of an earlier version refuses `Shutdown`; `stop` then sends it SIGTERM
            _response = supervisor::send_command(topology, &command) => {}
            () = show_progress(topology) => {}
            () = second_interrupt(was_interrupted) => return stop(topology, &SupervisorCommand::Down).await,
        }
    }
    stop(topology, &command).await
}

/// Returns when the supervisor no longer responds, because the pods have stopped or because it hangs.
async fn show_progress(topology: &Topology) {
    let mut progress = Progress::default();
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let Ok(Ok(report)) =
            tokio::time::timeout(TIMEOUT, supervisor::send_command(topology, &SupervisorCommand::Status)).await
        else {
            return;
        };
        progress.show(&report.stopping);
    }
}

/// Stops a cluster in any state. It is safe to call on a cluster that is not running.
///
/// # Errors
/// Fails if a link, namespace, firewall rule or cgroup cannot be removed.
pub async fn stop(topology: &Topology, command: &SupervisorCommand) -> anyhow::Result<()> {
    if let Some(process) = crate::cluster::saved::supervisor(topology) {
        let timeout = if *command == SupervisorCommand::Down {
            TIMEOUT
        } else {
            TIMEOUT + CONTAINER_GRACE_PERIOD
        };
        // the response is ignored, because an older supervisor may not know this command; it still handles the SIGTERM
        // that follows
        let _response = tokio::time::timeout(timeout, supervisor::send_command(topology, command)).await;
        process.terminate(timeout).await;
    }
    kill_orphans(topology).await;
    supervisor::remove(topology).await
}

/// Kills the processes that a killed supervisor left running.
async fn kill_orphans(topology: &Topology) {
    let mut orphans = Vec::new();
    for host in topology.nodes.iter().chain(&topology.masters) {
        orphans.extend(ProcessId::load(&pid_file(&topology.run_dir(), &host.name)));
        // the supervisor may have been killed before it wrote the PID file
        if topology.is_simulated() {
            orphans.extend(processes_with_log(&topology.log(&host.name)));
        } else {
            orphans.extend(processes_in_netns(&topology.netns(host)));
        }
    }
    for process in &orphans {
        process.signal(Signal::SIGKILL);
    }
    crate::cluster::parts::thaw_nodes(topology);
    for process in &orphans {
        process.wait_for_exit().await;
    }
}

/// Returns the processes in the network namespace that is bound to the file `namespace`.
fn processes_in_netns(namespace: &Path) -> Vec<ProcessId> {
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let Some(namespace_id) = identity(namespace) else {
        return Vec::new();
    };
    processes_where(|directory| identity(&directory.join("ns/net")) == Some(namespace_id))
}

/// Returns the processes that a supervisor has started with this log file.
fn processes_with_log(log: &Path) -> Vec<ProcessId> {
    let variable = [crate::log::FILE_VARIABLE.as_bytes(), log.as_os_str().as_encoded_bytes()].join(&b'=');
    processes_where(|directory| {
        let environment = std::fs::read(directory.join("environ"));
        environment.is_ok_and(|all| all.split(|byte| *byte == 0).any(|each| each == variable))
    })
}

/// Returns the processes whose directory in `/proc` satisfies a condition.
fn processes_where(is_wanted: impl Fn(&Path) -> bool) -> Vec<ProcessId> {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| is_wanted(Path::new(&format!("/proc/{pid}"))))
        .filter_map(ProcessId::from_pid)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_found_by_their_log_and_not_by_a_similar_one() {
        use std::io::Read as _;
        use std::process::{Command, Stdio};

        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("m1.log");
        let mut command = Command::new("sh");
        command
            .args(["-c", "echo; read line"])
            .env(crate::log::FILE_VARIABLE, &log);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

        assert_eq!(processes_with_log(&log), [ProcessId::from_pid(child.id()).unwrap()]);
        assert_eq!(processes_with_log(&folder.path().join("m1")), []);
        child.wait().unwrap();
    }

    #[test]
    fn processes_are_found_by_their_namespace() {
        let own_pid = std::process::id();
        assert!(
            processes_in_netns(Path::new("/proc/self/ns/net"))
                .iter()
                .any(|process| u32::try_from(process.pid) == Ok(own_pid))
        );
        // after a reboot, the mount point of a namespace is an ordinary file
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        assert_eq!(processes_in_netns(file.path()), []);
        assert_eq!(processes_in_netns(Path::new("/missing")), []);
    }
}
