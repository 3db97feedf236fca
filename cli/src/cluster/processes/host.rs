//! Starts processes in the network namespace of a local cluster's master or node. A node also gets other namespaces of
//! its own.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

/// Starts a command in a network namespace, and in the new namespaces given by `new_namespaces`. With `CLONE_NEWPID`
/// the command becomes PID 1.
///
/// A temporary thread enters the namespaces and spawns the child, which inherits them. The rest of this process is
/// unaffected.
///
/// # Errors
/// Fails if a namespace cannot be entered or created, or if the program cannot be executed.
pub fn spawn(netns: &Path, new_namespaces: CloneFlags, command: Command) -> io::Result<Child> {
    spawn_after(netns, new_namespaces, command, || Ok(()))
}

/// Starts a command in a network namespace, and in a new mount namespace in which `resolv_conf` replaces the host's file.
///
/// # Errors
/// Fails if a namespace cannot be set up, or if the program cannot be executed.
pub fn spawn_with_resolver(netns: &Path, resolv_conf: &Path, command: Command) -> io::Result<Child> {
    spawn_after(netns, CloneFlags::CLONE_NEWNS, command, || {
        let none: Option<&str> = None;
        // The bind mount must not propagate to the host.
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        mount(
            Some(resolv_conf),
            crate::cluster::parts::RESOLV_CONF,
            none,
            MsFlags::MS_BIND,
            none,
        )
    })
}

fn spawn_after(
    netns: &Path,
    new_namespaces: CloneFlags,
    mut command: Command,
    prepare: impl FnOnce() -> nix::Result<()> + Send,
) -> io::Result<Child> {
    let namespace = File::open(netns)?;
    std::thread::scope(|scope| {
        let spawner = scope.spawn(move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            if !new_namespaces.is_empty() {
                unshare(new_namespaces)?;
            }
            prepare()?;
            command.spawn()
        });
        spawner
            .join()
            .unwrap_or_else(|_panic| Err(io::Error::other("the thread that spawns the process panicked")))
    })
}

/// The namespaces that a node gets in addition to its network namespace.
pub const NODE_NAMESPACES: CloneFlags = CloneFlags::CLONE_NEWNS
    .union(CloneFlags::CLONE_NEWPID)
    .union(CloneFlags::CLONE_NEWUTS);
