//! Identifies the processes that Trierarch started by PID and start time, so that a reused PID never causes an
//! unrelated process to be killed.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The identity of a process, as stored in a PID file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId {
    pub pid: i32,
    /// The start time in clock ticks since boot (`proc(5)`: field 22 of `/proc/PID/stat`). PIDs are reused, but the
    /// pair of PID and start time is not.
    pub started: u64,
}

/// Parses field 22 of `/proc/PID/stat`. The command name in field 2 may contain spaces and parentheses.
fn parse_start(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

fn parse_state(stat: &str) -> Option<char> {
    stat.rsplit_once(')')?.1.split_whitespace().next()?.chars().next()
}

/// Returns the kernel's boot ID, which changes at every boot (`Spec:` random(4)). PIDs and start times are meaningful
/// only within one boot.
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .unwrap_or_default()
        .trim()
        .to_owned()
}

impl ProcessId {
    /// Returns the identity of the process `pid`, or `None` if it does not exist.
    pub fn from_pid(pid: u32) -> Option<Self> {
        let pid = i32::try_from(pid).ok()?;
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        Some(Self {
            pid,
            started: parse_start(&stat)?,
        })
    }

    /// Writes the PID file.
    ///
    /// # Errors
    /// Fails if the file or its directory cannot be written.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder)?;
        }
        std::fs::write(path, format!("{} {} {}\n", self.pid, self.started, boot_id()))
    }

    /// Reads a PID file. Returns `None` if it is unreadable or from an earlier boot. Files of the first release have no
    /// boot ID and are accepted.
    pub fn load(path: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(path).ok()?;
        let mut words = text.split_whitespace();
        let process = Self {
            pid: words.next()?.parse().ok()?,
            started: words.next()?.parse().ok()?,
        };
        words.next().is_none_or(|boot| boot == boot_id()).then_some(process)
    }

    /// Returns whether the process is still running. A zombie is not.
    pub fn is_alive(&self) -> bool {
        std::fs::read_to_string(format!("/proc/{}/stat", self.pid))
            .is_ok_and(|stat| parse_start(&stat) == Some(self.started) && parse_state(&stat) != Some('Z'))
    }

    /// Sends a signal if the process is still running.
    pub fn signal(&self, signal: Signal) {
        if self.is_alive() {
            // the process may have exited since the check
            let _ignored = kill(Pid::from_raw(self.pid), signal);
        }
    }

    /// Sends SIGTERM, then SIGKILL after `timeout`, and returns when the process has exited.
    pub async fn terminate(&self, timeout: Duration) {
        self.signal(Signal::SIGTERM);
        if tokio::time::timeout(timeout, self.wait_for_exit()).await.is_err() {
            self.signal(Signal::SIGKILL);
            self.wait_for_exit().await;
        }
    }

    /// Waits until the process has exited.
    pub async fn wait_for_exit(&self) {
        // /proc offers no notification to a process that is not the parent
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        while self.is_alive() {
            ticks.tick().await;
        }
    }
}

/// Returns the path of a component's PID file.
pub fn pid_file(run_dir: &Path, component: &str) -> PathBuf {
    run_dir.join("pids").join(component)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stat_with_parentheses_in_the_command_name() {
        let stat = "42 (a) b (c)) S 1 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 1 2";
        assert_eq!(parse_start(stat), Some(98765));
        assert_eq!(parse_state(stat), Some('S'));
    }

    #[test]
    fn another_process_with_the_same_id_is_not_ours() {
        let me = ProcessId::from_pid(std::process::id()).expect("this process lives");
        assert!(me.is_alive());
        assert!(
            !ProcessId {
                started: me.started + 1,
                ..me
            }
            .is_alive()
        );
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = pid_file(folder.path(), "m1");
        me.save(&path).expect("written");
        assert_eq!(ProcessId::load(&path), Some(me));
        let first_version = format!("{} {}\n", me.pid, me.started);
        std::fs::write(&path, &first_version).expect("written");
        assert_eq!(ProcessId::load(&path), Some(me));
        std::fs::write(&path, format!("{} an-earlier-boot\n", first_version.trim_end())).expect("written");
        assert_eq!(ProcessId::load(&path), None);
    }
}
