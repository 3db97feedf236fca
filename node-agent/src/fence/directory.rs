//! The files that the agent and its watchdog share. They are in memory, so a reboot voids every permit and admission.
//!
//! | file | content |
//! |---|---|
//! | `permit` | the [`Permit`], as JSON |
//! | `pods/UID.STATE` | a pod in one [`State`]. A state changes by a rename, so of two competing changes one fails |
//! | `watchdog.lock`, `timer.lock` | locked while that process runs |
//! | `timer` | the pipe that restarts the software reset timer |

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use trierarch_api::failover::Permit;
use trierarch_primitives::atomic_file::{self, Durability, Mode};

const WATCHDOG_LOCK: &str = "watchdog.lock";
/// How long the watchdog may take to exit after its last pod has gone.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The failover directory of one node.
#[derive(Clone)]
pub struct Fence(pub PathBuf);

/// Returns the time since boot, including the time that the machine was suspended.
pub(crate) fn uptime() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// The state of a pod that has opted in, in the order in which it passes through them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The agent has requested that the watchdog guard the pod.
    Pending,
    /// The watchdog guards the pod. The agent has not yet confirmed with the masters that the pod still belongs to this
    /// node.
    Armed,
    /// The agent may mount the pod's volumes and start its containers.
    Running,
    /// The permit has expired, and the watchdog is stopping the pod.
    Stopping,
    /// The pod's processes have exited and its volumes are unmounted. The agent may request admission again.
    Fenced,
    /// The pod cannot be guarded, and runs without failover. The file holds the reason.
    Declined,
}

impl State {
    const ALL: [Self; 6] = [
        Self::Pending,
        Self::Armed,
        Self::Running,
        Self::Stopping,
        Self::Fenced,
        Self::Declined,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Armed => "armed",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Fenced => "fenced",
            Self::Declined => "declined",
        }
    }
}

impl Fence {
    /// Returns the directory of the node that keeps its data in `data_dir`.
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join("memory/failover"))
    }

    pub(super) fn data_dir(&self) -> io::Result<PathBuf> {
        self.0.join("../..").canonicalize()
    }

    pub(super) fn file(&self, uid: &str, state: State) -> PathBuf {
        self.0.join("pods").join(format!("{uid}.{}", state.name()))
    }

    /// Returns the pods that are guarded or about to be, by uid.
    pub(super) fn pods(&self) -> io::Result<Vec<(String, State)>> {
        let mut pods = Vec::new();
        for entry in fs::read_dir(self.0.join("pods"))? {
            let name = entry?.file_name();
            let (uid, state) = name
                .to_str()
                .and_then(|name| name.rsplit_once('.'))
                .ok_or(io::ErrorKind::InvalidData)?;
            let state = State::ALL
                .into_iter()
                .find(|known| known.name() == state)
                .ok_or(io::ErrorKind::InvalidData)?;
            pods.extend((state != State::Declined).then(|| (uid.to_owned(), state)));
        }
        Ok(pods)
    }

    /// Returns false only if it is certain that no pod is guarded.
    pub(crate) fn has_pods(&self) -> bool {
        self.pods()
            .map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |pods| !pods.is_empty())
    }

    /// Returns the pod's state. The watchdog only moves a pod forward in [`State::ALL`], so this search cannot miss a
    /// file that is being renamed.
    pub(super) fn state(&self, uid: &str) -> io::Result<Option<State>> {
        for state in State::ALL {
            if self.file(uid, state).try_exists()? {
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    pub(super) fn add(&self, uid: &str, state: State, content: &str) -> io::Result<()> {
        fs::create_dir_all(self.0.join("pods"))?;
        fs::write(self.file(uid, state), content)
    }

    /// Returns false if the pod is no longer in the state `from`.
    pub(super) fn transition(&self, uid: &str, from: State, to: State) -> io::Result<bool> {
        match fs::rename(self.file(uid, from), self.file(uid, to)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            renamed => renamed.map(|()| true),
        }
    }

    /// Removes the state file of a pod whose containers have stopped and whose volumes are released.
    pub(crate) fn release(&self, uid: &str) {
        // Most pods have no file, and the others have one.
        State::ALL
            .into_iter()
            .for_each(|state| drop(fs::remove_file(self.file(uid, state))));
    }

    /// Reads the permit. A missing file means that the node has no permit.
    pub(super) fn permit(&self) -> io::Result<Permit> {
        match fs::read(self.0.join("permit")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Permit::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    pub(super) fn store_permit(&self, permit: &Permit) -> io::Result<()> {
        let bytes = serde_json::to_vec(permit)?;
        atomic_file::write(&self.0.join("permit"), &bytes, Mode::Umask, Durability::Unsynced)
    }

    /// Locks a file in the directory. Returns `None` if another process holds the lock.
    pub(super) fn lock(&self, name: &str) -> io::Result<Option<File>> {
        let file = File::create(self.0.join(name))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns whether a file is locked. Releases its own test lock explicitly, because a child that another thread is
    /// starting may hold a copy of the descriptor.
    pub(super) fn is_locked(&self, name: &str) -> io::Result<bool> {
        self.lock(name)?
            .map_or(Ok(true), |lock_file| lock_file.unlock().map(|()| false))
    }

    pub(super) fn lock_as_watchdog(&self) -> io::Result<Option<File>> {
        self.lock(WATCHDOG_LOCK)
    }

    /// Starts the watchdog if a pod needs it and it is not running.
    pub(super) fn ensure_watchdog(&self) -> io::Result<()> {
        if self.has_pods() && !self.is_locked(WATCHDOG_LOCK)? {
            crate::helper_process::start("node-fence", &self.0)?;
        }
        Ok(())
    }

    /// Releases all pods and waits until the watchdog has disarmed the reset timer. The node's containers must have
    /// been removed.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be read or the watchdog does not exit in time.
    pub fn shut_down(&self) -> io::Result<()> {
        if !self.0.join("pods").try_exists()? {
            return Ok(());
        }
        self.pods()?.iter().for_each(|(uid, _)| self.release(uid));
        let deadline = uptime() + EXIT_TIMEOUT;
        while self.is_locked(WATCHDOG_LOCK)? {
            if uptime() > deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::park_timeout(Duration::from_millis(50));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_changes_from_the_same_state_only_the_first_succeeds() {
        let directory = tempfile::tempdir().unwrap();
        let fence = Fence::of(directory.path());
        assert!(!fence.has_pods());
        fence.add("uid", State::Armed, "").unwrap();
        assert!(fence.transition("uid", State::Armed, State::Stopping).unwrap());
        assert!(!fence.transition("uid", State::Armed, State::Running).unwrap());
        assert_eq!(fence.state("uid").unwrap(), Some(State::Stopping));
        fence.release("uid");
        fence.add("other", State::Declined, "no device").unwrap();
        assert!(!fence.has_pods());
    }

    #[test]
    fn an_unreadable_directory_is_not_treated_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("pods"), "").unwrap();
        let fence = Fence(directory.path().to_owned());
        assert!(fence.pods().is_err() && fence.has_pods());
    }
}
