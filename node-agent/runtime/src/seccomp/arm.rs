//! The system call numbers of 32-bit ARM programs (EABI), which most arm64 machines can run.

use std::ops::RangeInclusive;

/// Outside this range, ARM numbers its calls as i386 does, or leaves the number unused.
const OWN_NUMBERS: RangeInclusive<u32> = 217..=402;
/// The calls of [`OWN_NUMBERS`] in order. A dash is an unused number.
const OWN: &str = "
    getdents64 pivot_root mincore madvise fcntl64 - - gettid readahead setxattr lsetxattr fsetxattr getxattr lgetxattr
    fgetxattr listxattr llistxattr flistxattr removexattr lremovexattr fremovexattr tkill sendfile64 futex
    sched_setaffinity sched_getaffinity io_setup io_destroy io_getevents io_submit io_cancel exit_group lookup_dcookie
    epoll_create epoll_ctl epoll_wait remap_file_pages - - set_tid_address timer_create timer_settime timer_gettime
    timer_getoverrun timer_delete clock_settime clock_gettime clock_getres clock_nanosleep statfs64 fstatfs64 tgkill
    utimes arm_fadvise64_64 pciconfig_iobase pciconfig_read pciconfig_write mq_open mq_unlink mq_timedsend
    mq_timedreceive mq_notify mq_getsetattr waitid socket bind connect listen accept getsockname getpeername
    socketpair send sendto recv recvfrom shutdown setsockopt getsockopt sendmsg recvmsg semop semget semctl msgsnd
    msgrcv msgget msgctl shmat shmdt shmget shmctl add_key request_key keyctl semtimedop vserver ioprio_set ioprio_get
    inotify_init inotify_add_watch inotify_rm_watch mbind get_mempolicy set_mempolicy openat mkdirat mknodat fchownat
    futimesat fstatat64 unlinkat renameat linkat symlinkat readlinkat fchmodat faccessat pselect6 ppoll unshare
    set_robust_list get_robust_list splice arm_sync_file_range tee vmsplice move_pages getcpu epoll_pwait kexec_load
    utimensat signalfd timerfd_create eventfd fallocate timerfd_settime timerfd_gettime signalfd4 eventfd2
    epoll_create1 dup3 pipe2 inotify_init1 preadv pwritev rt_tgsigqueueinfo perf_event_open recvmmsg accept4
    fanotify_init fanotify_mark prlimit64 name_to_handle_at open_by_handle_at clock_adjtime syncfs sendmmsg setns
    process_vm_readv process_vm_writev kcmp finit_module sched_setattr sched_getattr renameat2 seccomp getrandom
    memfd_create bpf execveat userfaultfd membarrier mlock2 copy_file_range preadv2 pwritev2 pkey_mprotect pkey_alloc
    pkey_free statx rseq io_pgetevents migrate_pages kexec_file_load -";

/// The number of the first of the [`PRIVATE`] calls, which are outside the kernel's table.
pub(super) const PRIVATE_MIN: u32 = 0xf_0001;
const PRIVATE: &str = "breakpoint cacheflush usr26 usr32 set_tls get_tls";

pub(super) fn syscall_number(name: &str) -> Option<u32> {
    let name = match name {
        "sync_file_range2" => "arm_sync_file_range",
        other => other,
    };
    let i386 = name
        .parse::<syscalls::x86::Sysno>()
        .map(|call| call.id().cast_unsigned());
    i386.ok().filter(|number| !OWN_NUMBERS.contains(number)).or_else(|| {
        let private = PRIVATE.split(' ').zip(PRIVATE_MIN..);
        let mut calls = OWN.split_ascii_whitespace().zip(OWN_NUMBERS).chain(private);
        calls.find_map(|(call, number)| (call == name).then_some(number))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_the_kernels() {
        let calls = [
            "exit",
            "getdents64",
            "socket",
            "sync_file_range2",
            "kexec_file_load",
            "clone3",
            "set_tls",
        ];
        assert_eq!(
            calls.map(syscall_number),
            [1, 217, 281, 341, 401, 435, 0xf_0005].map(Some)
        );
        // Its number on i386 belongs to another call on ARM.
        assert_eq!(syscall_number("arch_prctl"), None);
    }
}
