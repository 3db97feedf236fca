//! Runs a `createContainer` hook (`Spec:` OCI runtime specification, "POSIX-platform Hooks"). Runs in the cloned child,
//! which is in the container's namespaces and cgroup but still has the host's root directory.

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use crate::protocol::HookPlan;
use crate::sys;

const POLL_MILLIS: u64 = 5;
/// How much of the end of a failed hook's output is reported.
const OUTPUT_BYTES_MAX: usize = 1024;

pub(crate) fn run(hook: &HookPlan) -> io::Result<()> {
    let ((stdin, state), (output, stdout)) = (sys::new_pipe()?, sys::new_pipe()?);
    // `/proc` is still the host's, so the link holds the ID that the host sees.
    let pid = std::fs::read_link("/proc/self")?;
    let members = hook.state.trim_start_matches('{');
    sys::write_some(
        state.as_fd(),
        format!("{{\"pid\":{},{members}", pid.display()).as_bytes(),
    )?;
    drop(state);
    sys::set_nonblocking(output.as_fd())?;
    sys::close_others_on_exec()?;
    let mut command = Command::new(&hook.path);
    if let Some((name, args)) = hook.args.split_first() {
        command.arg0(name).args(args);
    }
    // The hook is root on the host, so neither its environment nor its directory may come from the image.
    command
        .env_clear()
        .envs(hook.env.iter().filter_map(|entry| entry.split_once('=')))
        .current_dir("/");
    command
        .process_group(0)
        .stdin(stdin)
        .stderr(stdout.try_clone()?)
        .stdout(stdout);
    sys::set_umask(0o022);
    let mut child = command.spawn()?;
    sys::set_umask(0);
    let (mut text, mut buffer, mut status) = (Vec::new(), vec![0; 1 << 16], None);
    for _ in 0..u64::from(hook.timeout_seconds) * 1000 / POLL_MILLIS {
        std::thread::park_timeout(Duration::from_millis(POLL_MILLIS));
        status = child.try_wait()?;
        let count = sys::read_some(output.as_fd(), &mut buffer).unwrap_or(0);
        text.extend_from_slice(&buffer[..count]);
        text.drain(..text.len().saturating_sub(OUTPUT_BYTES_MAX));
        if status.is_some() {
            break;
        }
    }
    // The hook's children must not stay in the container with the host's privileges.
    let _gone = sys::send_signal(-child.id().cast_signed(), 9);
    let reason = match status {
        Some(status) if status.success() => return Ok(()),
        Some(status) => status.to_string(),
        None => format!("timed out after {} s", hook.timeout_seconds),
    };
    Err(io::Error::other(format!(
        "{reason}, output: {}",
        String::from_utf8_lossy(&text).trim()
    )))
}
