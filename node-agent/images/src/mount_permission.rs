//! Detects a root user who may not mount, as in an unprivileged container.

use std::sync::OnceLock;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Internal: returns whether this process is root, but may not mount. Such a process runs no containers, and usually
/// cannot write the whiteouts of overlayfs, so it leaves layers packed. The result of the first probe is cached.
#[doc(hidden)]
pub fn is_root_without_mounts() -> bool {
    static IS_FORBIDDEN: OnceLock<bool> = OnceLock::new();

    let is_forbidden = || matches!(std::thread::spawn(probe).join(), Ok(Err(Errno::EPERM | Errno::EACCES)));
    nix::unistd::geteuid().is_root() && *IS_FORBIDDEN.get_or_init(is_forbidden)
}

/// Moves the calling thread into a private mount namespace.
fn probe() -> nix::Result<()> {
    let none: Option<&str> = None;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
}
