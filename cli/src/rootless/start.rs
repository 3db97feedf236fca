//! Starts a holder, and writes the ID maps of its user namespace, which only a process outside it can do.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use trierarch_runtime::private;

use super::directory::{HolderDir, LOG, RECORD};
use super::holder::MAP_REQUEST;
use super::requirements::IdMap;
use super::{DATA_DIR_VARIABLE, NETWORK_VARIABLE, cgroup, confinement};

/// The package's hard link to `/usr/bin/trierarch`. Its AppArmor profile attaches only to this path, so that root's
/// processes stay unconfined. AppArmor restricts the creation of a user namespace, but not joining one.
pub(super) const PACKAGED_HOLDER: &str = "/usr/lib/trierarch/trierarch";

/// Returns the program from which the holder is started.
pub(super) fn holder_program() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("cannot find the path of this executable")?;
    let is_packaged = own == Path::new("/usr/bin/trierarch") && Path::new(PACKAGED_HOLDER).exists();
    Ok(if is_packaged { PACKAGED_HOLDER.into() } else { own })
}

/// Starts the holder of a locked directory, in a delegated cgroup if systemd provides one.
pub(super) fn holder(directory: &HolderDir, maps: &[IdMap]) -> anyhow::Result<()> {
    let program = holder_program()?;
    // A scope is useless unless commands can follow the holder into it.
    if cgroup::enter_user_manager() && spawn(cgroup::in_new_scope(&program), directory, maps).is_ok() {
        return Ok(());
    }
    spawn(Command::new(program), directory, maps)
}

fn spawn(mut command: Command, directory: &HolderDir, maps: &[IdMap]) -> anyhow::Result<()> {
    let (channel, holder_end) = UnixStream::pair()?;
    command
        .args(["hold-namespaces", "--data-dir"])
        .arg(&directory.data_dir)
        .env(DATA_DIR_VARIABLE, &directory.data_dir)
        .env_remove(NETWORK_VARIABLE)
        .env("PATH", super::search_path())
        .current_dir("/")
        .stdin(OwnedFd::from(directory.listen()?))
        .stdout(OwnedFd::from(holder_end))
        .stderr(private::open(&directory.entry(LOG), true)?);
    let mut child = command.spawn()?;
    // This closes our copies of the holder's sockets, so that its exit is noticed.
    drop(command);
    let outcome = complete_start(&channel, child.id(), directory, maps);
    if outcome.is_err() {
        let _may_have_exited = child.kill();
        child.wait()?;
    }
    outcome
}

fn complete_start(mut channel: &UnixStream, pid: u32, directory: &HolderDir, maps: &[IdMap]) -> anyhow::Result<()> {
    let (mut reader, mut line) = (BufReader::new(channel), String::new());
    reader.read_line(&mut line)?;
    // A holder that takes over existing namespaces needs no maps.
    if line == MAP_REQUEST {
        for map in maps {
            let program = map.program.display();
            let output = Command::new(&map.program)
                .arg(pid.to_string())
                .args(map.lines.iter().flatten().map(u32::to_string))
                .output()
                .with_context(|| format!("cannot run {program}"))?;
            ensure!(
                output.status.success(),
                "{program} failed ({}): {}",
                String::from_utf8_lossy(&output.stderr).trim(),
                confinement::capability_problem()
                    .unwrap_or("it needs its setuid bit or file capabilities, and a session that may gain privileges")
            );
        }
        channel.write_all(b"\n")?;
        line.clear();
        reader.read_line(&mut line)?;
    }
    if line.is_empty() {
        // The holder closes the channel just before it prints its error.
        let read_log = || std::fs::read_to_string(directory.entry(LOG)).unwrap_or_default();
        super::poll_until(|| read_log().ends_with('\n'));
        let remedy = confinement::capability_problem().unwrap_or("Allow them.");
        bail!(
            "{}\nA security policy or an enclosing container may forbid user namespaces. {remedy}{}",
            read_log().trim().trim_start_matches("error: "),
            confinement::root_advice()
        );
    }
    Ok(private::write(&directory.entry(RECORD), line.as_bytes())?)
}
