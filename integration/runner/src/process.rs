//! Runs one test program, and stops it if a test exceeds the time limit.

use std::io::{self, Read as _};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::clock;
use crate::program::Program;
use crate::transcript::Transcript;

/// The time limit of one test. The slowest takes a quarter of this on two fast cores.
const TEST_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Gives a suite its own addresses, ports and mounts, and no route to other machines. All of its processes end with it.
/// The shell stays, because the first process of a PID namespace must reap the orphans.
const ISOLATION: [&str; 10] = [
    "--net",
    "--mount",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
    "bash",
    "-c",
    r#"ip link set lo up && "$1"; exit"#,
    "suite",
];

pub(crate) struct Outcome {
    pub(crate) transcript: Transcript,
    pub(crate) elapsed: Duration,
    pub(crate) cpu_time: Duration,
    /// Why the program failed, if it did.
    pub(crate) error: Option<String>,
}

pub(crate) fn run(program: &Program, is_quick: bool) -> Outcome {
    let mut command = Command::new(&program.executable);
    if program.class.is_end_to_end() && !is_quick {
        command = Command::new("unshare");
        command.args(ISOLATION).arg(&program.executable);
    }
    command
        .current_dir(&program.package_dir)
        .env("CARGO_MANIFEST_DIR", &program.package_dir)
        // With one thread, the harness names each test before it runs it. The parallelism comes from other programs.
        .env("RUST_TEST_THREADS", "1");
    // These programs mostly wait, and without the suites they would run alone at the end.
    if is_quick && program.is_long() {
        command.env("RUST_TEST_THREADS", "3");
    }
    supervise(command, TEST_TIMEOUT)
}

fn supervise(command: Command, test_timeout: Duration) -> Outcome {
    let began = clock::now();
    let mut outcome = Outcome {
        transcript: Transcript::default(),
        elapsed: Duration::ZERO,
        cpu_time: Duration::ZERO,
        error: None,
    };
    outcome.error = watch(command, test_timeout, &mut outcome)
        .err()
        .map(|error| error.to_string());
    outcome.elapsed = began.elapsed();
    outcome
}

fn watch(mut command: Command, test_timeout: Duration, outcome: &mut Outcome) -> io::Result<()> {
    let began = clock::now();
    let (mut reader, writer) = io::pipe()?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let mut child = command.spawn()?;
    drop(command);
    let (sender, chunks) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = reader.read(&mut buffer) {
            drop(sender.send(buffer[..length].to_vec()));
        }
    });
    // The end of the output is not the end of the program: a process that it left behind may keep the pipe open.
    let mut has_exited = false;
    loop {
        match chunks.recv_timeout(POLL_INTERVAL) {
            Ok(chunk) => outcome.transcript.push(&chunk, began.elapsed()),
            Err(_) if has_exited => break,
            Err(RecvTimeoutError::Disconnected) => thread::park_timeout(POLL_INTERVAL / 10),
            Err(RecvTimeoutError::Timeout) => {}
        }
        (has_exited, outcome.cpu_time) = state_of(child.id())?;
        if began.elapsed() > outcome.transcript.last_result_at + test_timeout {
            // A process that outlives its test would slow down all the others.
            Command::new("sh")
                .args(["-c", r#"kill -KILL "$@" 2>/dev/null"#, "sh"])
                .args(with_descendants(child.id().to_string()))
                .status()?;
            child.wait()?;
            let test = outcome.transcript.current_test();
            return Err(io::Error::other(format!(
                "{test} did not finish within {test_timeout:?}"
            )));
        }
    }
    let status = child.wait()?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(status.to_string()))
    }
}

/// Returns a process and those below it.
///
/// `Spec:` proc_tid_children(5).
fn with_descendants(pid: String) -> Vec<String> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
    let children: String = threads
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("children")).ok())
        .collect();
    let descendants = children
        .split_whitespace()
        .flat_map(|child| with_descendants(child.to_owned()));
    std::iter::once(pid).chain(descendants).collect()
}

/// Returns whether a child has exited, and the CPU time of it and of the processes that it has reaped.
///
/// `Spec:` proc_pid_stat(5), `state`, and `utime` to `cstime` in ticks of 10 ms.
fn state_of(pid: u32) -> io::Result<(bool, Duration)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(") ").unwrap_or_default();
    let times = fields.split(' ').skip(11).take(4);
    let ticks: u64 = times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Ok((fields.starts_with('Z'), Duration::from_millis(10 * ticks)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, test_timeout: Duration) -> Outcome {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        supervise(command, test_timeout)
    }

    #[test]
    fn a_test_that_hangs_is_stopped_and_named() {
        let script = "printf 'test quick ... ok\ntest stuck ... '; exec sleep 600";
        let error = shell(script, Duration::from_secs(3)).error;
        assert_eq!(error.unwrap(), "the test stuck did not finish within 3s");
    }

    #[test]
    fn the_processes_of_a_test_that_hangs_are_stopped_too() {
        let outcome = shell("sleep 600 & echo $!; wait", Duration::from_secs(3));
        let pid = String::from_utf8(outcome.transcript.text)
            .unwrap()
            .trim()
            .parse()
            .unwrap();
        let began = clock::now();
        while state_of(pid).is_ok_and(|(has_exited, _)| !has_exited) {
            assert!(began.elapsed() < Duration::from_secs(60), "it still runs");
            thread::park_timeout(POLL_INTERVAL);
        }
    }

    #[test]
    fn a_crash_is_an_error_and_keeps_the_output() {
        let outcome = shell("echo out; echo err >&2; exit 3", TEST_TIMEOUT);
        assert_eq!(outcome.error.unwrap(), "exit status: 3");
        assert_eq!(outcome.transcript.text, b"out\nerr\n");
        assert_eq!(shell("true", TEST_TIMEOUT).error, None);
    }
}
