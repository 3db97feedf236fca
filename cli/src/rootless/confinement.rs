//! Recognises the restrictions of an enclosing container or service, which apply to root too.

use std::fs;

/// The bit of `CAP_SYS_ADMIN` in a capability set. `Spec:` linux/capability.h.
const SYS_ADMIN: u64 = 1 << 21;
/// The directories of `/proc` that exist only as mount points. A mount on one of them hides nothing.
const EMPTY_DIRECTORIES: [&str; 4] = ["/sys/fs/binfmt_misc", "/fs/nfsd", "/openprom", "/xen"];

const NO_SYS_ADMIN: &str = "CAP_SYS_ADMIN is missing from the capability bounding set. Start this container with \
    --privileged, or add the capability to this service's CapabilityBoundingSet.";
const MASKED_PROC: &str = "Parts of /proc are masked or read-only, so containers cannot mount their own. Start this \
    container with --security-opt systempaths=unconfined (Docker), --security-opt unmask=ALL (Podman) or --privileged.";

/// Returns the problem and its remedy if no program that this process starts can gain `CAP_SYS_ADMIN`.
pub(super) fn capability_problem() -> Option<&'static str> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    lacks_sys_admin(&status).then_some(NO_SYS_ADMIN)
}

/// Returns the problem and its remedy if the kernel would refuse to mount `/proc` in a user namespace.
pub(crate) fn proc_problem() -> Option<&'static str> {
    let mountinfo = fs::read_to_string("/proc/self/mountinfo").ok()?;
    is_proc_masked(&mountinfo).then_some(MASKED_PROC)
}

/// Returns the line to append to an error that root would not get, or nothing if root is restricted too.
pub(super) fn root_advice() -> &'static str {
    match capability_problem().or_else(proc_problem) {
        Some(_) => "",
        None => "\nAlternatively, run this command as root.",
    }
}

fn lacks_sys_admin(status: &str) -> bool {
    status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("CapBnd:")?.trim(), 16).ok())
        .is_some_and(|set| set & SYS_ADMIN == 0)
}

/// Returns whether every mount of a whole `/proc` is read-only or partly covered. `Spec:` proc_pid_mountinfo(5), and
/// `mount_too_revealing` in the kernel's fs/namespace.c.
fn is_proc_masked(mountinfo: &str) -> bool {
    let mounts: Vec<Mount<'_>> = mountinfo.lines().filter_map(Mount::parse).collect();
    let hiding_parents: Vec<&str> = mounts
        .iter()
        .filter(|mount| !EMPTY_DIRECTORIES.iter().any(|empty| mount.point.ends_with(empty)))
        .map(|mount| mount.parent)
        .collect();

    let mut procs = mounts.iter().filter(|mount| mount.is_whole_proc).peekable();
    procs.peek().is_some() && procs.all(|mount| mount.is_read_only || hiding_parents.contains(&mount.id))
}

/// A line of `mountinfo`.
struct Mount<'a> {
    id: &'a str,
    parent: &'a str,
    point: &'a str,
    is_read_only: bool,
    is_whole_proc: bool,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let fields: Vec<&str> = line.split(' ').collect();
        let [id, parent, _device, root, point, options, ..] = fields[..] else {
            return None;
        };

        Some(Self {
            id,
            parent,
            point,
            is_read_only: options.starts_with("ro"),
            is_whole_proc: root == "/" && line.contains(" - proc "),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bounding_set_decides_whether_the_capability_is_missing() {
        assert!(lacks_sys_admin("CapEff:\t0\nCapBnd:\t00000000a80425fb\n"));
        assert!(!lacks_sys_admin("CapEff:\t0\nCapBnd:\t000001ffffffffff\n"));
        assert!(!lacks_sys_admin(""));
    }

    #[test]
    fn proc_is_masked_unless_one_mount_shows_all_of_it() {
        let whole = "26 1 0:24 / /proc rw - proc proc rw\n";
        let binfmt = "27 26 0:25 / /proc/sys/fs/binfmt_misc rw shared:1 - autofs systemd-1 rw\n";
        let mask = "28 26 0:24 /sys /proc/sys ro - proc proc rw\n";
        let second = "29 1 0:26 / /dev/.lxc/proc rw - proc proc rw\n";

        assert!(is_proc_masked(&[whole, mask].concat()));
        assert!(is_proc_masked(&whole.replace("rw", "ro")));
        assert!(!is_proc_masked(&[whole, binfmt].concat()));
        assert!(!is_proc_masked(&[whole, mask, second].concat()));
        assert!(!is_proc_masked(""));
    }
}
