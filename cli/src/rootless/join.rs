//! Moves a command into the namespaces of a data directory's holder.

use std::convert::Infallible;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail};

use super::directory::HolderDir;
use super::namespaces::{self, Record};
use super::protocol::{self, Request};
use super::{DATA_DIR_VARIABLE, NETWORK_VARIABLE, Scope, cgroup, confinement, mounts, requirements, start};
use crate::cluster::process::ProcessId;

/// Joins the namespaces, starting the holder if necessary, and executes this command again in them. The new program has
/// the same PID, terminal and arguments, and an environment that tells it and its children where they are.
///
/// `starts_containers` means that the command warns about what its containers will lack.
pub(super) fn run_inside(data_dir: &Path, scope: Scope, starts_containers: bool) -> anyhow::Result<Infallible> {
    if starts_containers && let Some(problem) = confinement::proc_problem() {
        bail!("this machine is not set up for containers without root:\n  {problem}");
    }

    let is_running = HolderDir::open(data_dir).is_ok_and(|directory| directory.connect().is_ok());
    // The first check comes before anything is created.
    let checked = (!is_running).then(|| requirements::check(false)).transpose()?;
    // The lock is released when the program is executed.
    let directory = HolderDir::lock(data_dir).with_context(|| {
        format!(
            "cannot use {}: choose a --data-dir that you can write to, or try: sudo trierarch ...",
            data_dir.display()
        )
    })?;
    let stream = match directory.connect() {
        Ok(stream) => stream,
        Err(_no_holder) => {
            let maps = checked.map_or_else(|| requirements::check(false), Ok)?;
            if let Err(error) = start::holder(&directory, &maps) {
                if Record::load(&directory).is_none() {
                    directory.clear();
                }
                return Err(error.context("cannot set up the namespaces for running without root"));
            }
            directory.connect()?
        }
    };
    let request = Request::Namespaces {
        network: scope == Scope::Network,
        needs_uplink: starts_containers,
    };
    let (response, descriptors) =
        protocol::call(stream, &request).context("cannot get the namespaces from trierarch hold-namespaces")?;
    if let Some(warning) = response.warning.filter(|_| starts_containers) {
        eprintln!("warning: {warning}");
    }
    if !super::is_inside()
        && let Some(cgroup) = Record::load(&directory).and_then(|record| record.cgroup)
        && !cgroup::enter(&cgroup)
        && starts_containers
    {
        eprintln!(
            "warning: cannot enter the cgroup {}, which containers need: run this command in a login session",
            cgroup.display()
        );
    }
    let (program, working_dir) = (std::env::current_exe()?, std::env::current_dir());
    namespaces::enter(&descriptors)?;
    if working_dir.and_then(std::env::set_current_dir).is_err() {
        // The directory is deleted or inaccessible. Relative paths must not refer to `/` instead.
        let empty = Path::new(mounts::STATE_DIR).join("empty");
        std::fs::create_dir_all(&empty).and_then(|()| std::env::set_current_dir(&empty))?;
    }
    let mut words = std::env::args_os();
    let mut command = Command::new(&program);
    command
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .env(DATA_DIR_VARIABLE, data_dir)
        .env("PATH", super::search_path())
        .envs(super::home().map(|home| ("HOME", home)))
        // Root of the namespace does not act for the user who ran `sudo -u`.
        .env_remove("SUDO_UID");
    match scope {
        Scope::Files => command.env_remove(NETWORK_VARIABLE),
        Scope::Network => command.env(NETWORK_VARIABLE, "1"),
    };
    Err(command.exec()).with_context(|| format!("cannot run {}", program.display()))
}

/// Makes the holder exit now if this process is its last user, and waits for that. Does nothing outside its namespaces.
pub(crate) fn release_holder() {
    let ask = || {
        let stream = HolderDir::open(&super::joined_data_dir()?).ok()?.connect().ok()?;
        ProcessId::from_pid(protocol::call(stream, &Request::Exit).ok()?.0.exiting?)
    };
    if let Some(holder) = ask() {
        super::poll_until(|| !holder.is_alive());
    }
}
