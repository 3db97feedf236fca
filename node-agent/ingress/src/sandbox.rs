//! Drops the privileges that the proxy inherits from the agent.

use std::collections::BTreeMap;
use std::io;

use rustix::io::Errno;
use rustix::process::{self, DumpableBehavior, Gid, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

/// The user and group of the proxy. Neither Debian nor systemd assigns this id, and it exists in a user namespace with
/// 65,536 ids.
///
/// Network policies recognise the proxy by it. The agent compiles only if it equals
/// `trierarch_network::ingress_peer::USER_ID`.
pub const USER_ID: u32 = 65_521;

/// The system calls that Tokio, the allocator and the C library's resolver use with any arguments.
#[rustfmt::skip]
const ALLOWED: &[libc::c_long] = {
    use libc::*;
    &[
        // sockets
        SYS_accept4, SYS_bind, SYS_connect, SYS_getpeername, SYS_getsockname, SYS_getsockopt, SYS_listen, SYS_recvfrom,
        SYS_recvmsg, SYS_sendmmsg, SYS_sendmsg, SYS_sendto, SYS_setsockopt, SYS_shutdown, SYS_socketpair,
        // descriptors and files
        SYS_close, SYS_faccessat, SYS_fcntl, SYS_fstat, SYS_getdents64, SYS_lseek, SYS_newfstatat, SYS_openat,
        SYS_pread64, SYS_read, SYS_readlinkat, SYS_readv, SYS_renameat2, SYS_statx, SYS_write, SYS_writev,
        // waiting and time
        SYS_clock_gettime, SYS_clock_nanosleep, SYS_epoll_create1, SYS_epoll_ctl, SYS_epoll_pwait, SYS_eventfd2,
        SYS_futex, SYS_gettimeofday, SYS_nanosleep, SYS_ppoll, SYS_restart_syscall, SYS_sched_yield,
        // memory
        SYS_brk, SYS_madvise, SYS_mmap, SYS_mprotect, SYS_mremap, SYS_munmap,
        // threads and signals
        SYS_exit, SYS_exit_group, SYS_rseq, SYS_rt_sigaction, SYS_rt_sigprocmask, SYS_rt_sigreturn, SYS_set_robust_list,
        SYS_sigaltstack, SYS_tgkill,
        // facts about the process
        SYS_getcpu, SYS_getegid, SYS_geteuid, SYS_getgid, SYS_getpid, SYS_getrandom, SYS_gettid, SYS_getuid,
        SYS_prlimit64, SYS_sched_getaffinity, SYS_sysinfo, SYS_uname,
    ]
};

/// The older forms of allowed calls, which newer architectures do not have.
#[cfg(target_arch = "x86_64")]
const LEGACY: &[libc::c_long] = {
    use libc::*;
    &[SYS_access, SYS_epoll_wait, SYS_open, SYS_poll, SYS_readlink, SYS_stat]
};
#[cfg(not(target_arch = "x86_64"))]
const LEGACY: &[libc::c_long] = &[];

/// Confines the calling thread and the threads that it starts afterwards. The process must not have other threads yet.
pub(crate) fn enter() -> io::Result<()> {
    if process::geteuid().is_root() {
        leave_root()?;
    }
    // Other processes of the same user must not read the private keys.
    process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    thread::set_no_new_privs(true)?;
    match seccompiler::apply_filter(&filter().map_err(io::Error::other)?) {
        // Kernels without seccomp are supported for containers too.
        Err(seccompiler::Error::Seccomp(error))
            if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EINVAL)) =>
        {
            tracing::warn!(%error, "Started the Ingress proxy without a seccomp filter");
            Ok(())
        }
        result => result.map_err(io::Error::other),
    }
}

/// Keeps only the capability to bind ports 80 and 443, which another program may still be using at this time.
fn leave_root() -> rustix::io::Result<()> {
    let kept = CapabilitySet::NET_BIND_SERVICE & thread::capabilities(None)?.permitted;
    for bit in 0..u64::BITS {
        match thread::remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(1 << bit)) {
            // The kernel has no further capabilities.
            Err(Errno::INVAL) => break,
            result => result?,
        }
    }
    thread::set_keep_capabilities(true)?;
    thread::set_thread_groups(&[])?;
    thread::set_thread_gid(Gid::from_raw(USER_ID))?;
    thread::set_thread_uid(Uid::from_raw(USER_ID))?;
    let sets = CapabilitySets {
        effective: kept,
        permitted: kept,
        inheritable: CapabilitySet::empty(),
    };
    thread::set_capabilities(None, sets)
}

/// Returns the seccomp filter. Other calls fail with `ENOSYS`, so that the C library falls back to an older call, for
/// example from `clone3`, whose flags a filter cannot read, to `clone`.
fn filter() -> Result<BpfProgram, BackendError> {
    use SeccompCmpOp::{Eq, MaskedEq};
    let number = |constant: libc::c_int| u64::from(constant.cast_unsigned());
    let mut rules = BTreeMap::from_iter(ALLOWED.iter().chain(LEGACY).map(|call| (*call, Vec::new())));
    let new_thread = number(libc::CLONE_THREAD);
    for (call, argument, comparison, value) in [
        (libc::SYS_clone, 0, MaskedEq(new_thread), new_thread),
        (libc::SYS_socket, 0, Eq, number(libc::AF_INET)),
        (libc::SYS_socket, 0, Eq, number(libc::AF_INET6)),
        // The resolver may use nscd or systemd-resolved.
        (libc::SYS_socket, 0, Eq, number(libc::AF_UNIX)),
        (libc::SYS_ioctl, 1, Eq, libc::FIONBIO),
        (libc::SYS_ioctl, 1, Eq, libc::FIONREAD),
        (libc::SYS_prctl, 0, Eq, number(libc::PR_SET_NAME)),
    ] {
        let condition = SeccompCondition::new(argument, SeccompCmpArgLen::Dword, comparison, value)?;
        rules.entry(call).or_default().push(SeccompRule::new(vec![condition])?);
    }
    let refusal = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
    SeccompFilter::new(rules, refusal, SeccompAction::Allow, std::env::consts::ARCH.try_into()?)?.try_into()
}

#[cfg(test)]
mod tests {
    use std::net::ToSocketAddrs as _;

    use super::*;

    #[test]
    fn root_is_dropped_on_a_kernel_without_seccomp() {
        let confined = || {
            let (rules, missing) = (
                [(libc::SYS_seccomp, Vec::new())].into(),
                SeccompAction::Errno(libc::ENOSYS.cast_unsigned()),
            );
            let kernel = SeccompFilter::new(
                rules,
                SeccompAction::Allow,
                missing,
                std::env::consts::ARCH.try_into().unwrap(),
            );
            seccompiler::apply_filter(&BpfProgram::try_from(kernel.unwrap()).unwrap()).unwrap();
            enter().unwrap();
            assert!(!process::geteuid().is_root());
        };
        std::thread::spawn(confined).join().unwrap();
    }

    #[test]
    fn a_confined_thread_resolves_names_but_starts_no_program() {
        let confined = || {
            enter().unwrap();
            assert!(!process::geteuid().is_root());
            assert!(std::process::Command::new("/bin/true").status().is_err());
            std::thread::spawn(|| "localhost:80".to_socket_addrs().unwrap())
                .join()
                .unwrap();
        };
        std::thread::spawn(confined).join().unwrap();
    }
}
