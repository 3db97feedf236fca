//! Makes a fixture's processes disposable: they end with the test, clean up after it and never wait for the disk.

use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;

use nix::libc;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};
use tokio::signal::unix::{SignalKind, signal};

/// The parent is polled, because `PR_SET_PDEATHSIG` also fires when Go ends the thread that started this process.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The test process that started this one.
#[derive(Clone, Copy)]
pub struct Parent(u32);

impl Parent {
    pub fn current() -> Self {
        Self(parent_id())
    }

    fn has_exited(self) -> bool {
        parent_id() != self.0
    }

    /// Returns a future that completes on SIGTERM or SIGINT, or when the parent has exited.
    pub fn stopped(self) -> std::io::Result<impl Future<Output = ()>> {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        Ok(async move {
            while !self.has_exited() {
                tokio::select! {
                    _ = terminate.recv() => break,
                    _ = interrupt.recv() => break,
                    () = tokio::time::sleep(PARENT_CHECK_INTERVAL) => {}
                }
            }
        })
    }

    /// Removes a temporary directory of envtest if the parent can no longer do so. Other directories are kept.
    pub fn remove_abandoned(self, dir: &Path) {
        let name = dir.file_name().unwrap_or_default();
        if self.has_exited() && name.as_encoded_bytes().starts_with(b"k8s_test_framework_") {
            // The API server holds this lock until it has closed the store.
            let _lock = std::fs::File::open(dir).inspect(|dir| drop(dir.lock()));
            let _best_effort = std::fs::remove_dir_all(dir);
        }
    }
}

/// Makes syncs succeed at once and direct I/O look unsupported, for this thread and those that it starts. A seccomp
/// filter also covers RocksDB's own syncs, and the store needs no option that could make a master lose data.
pub fn skip_disk_syncs() -> anyhow::Result<()> {
    let direct = u64::from(libc::O_DIRECT.unsigned_abs());
    let is_direct = SeccompCondition::new(2, SeccompCmpArgLen::Dword, SeccompCmpOp::MaskedEq(direct), direct)?;
    let syncs = [(libc::SYS_fsync, Vec::new()), (libc::SYS_fdatasync, Vec::new())];
    let opens = [(libc::SYS_openat, vec![SeccompRule::new(vec![is_direct])?])];
    for (rules, errno) in [(syncs.into(), 0), (opens.into(), libc::EINVAL.unsigned_abs())] {
        let architecture = std::env::consts::ARCH.try_into()?;
        let filter = SeccompFilter::new(rules, SeccompAction::Allow, SeccompAction::Errno(errno), architecture)?;
        seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?;
    }
    Ok(())
}
