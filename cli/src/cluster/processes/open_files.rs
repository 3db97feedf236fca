//! The open file limits (`RLIMIT_NOFILE`) of the supervisor and its nodes.

use std::process::Child;

use anyhow::bail;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};

/// The default limit of a systemd service (`Spec:` systemd-system.conf, "DefaultLimitNOFILE"). A lower limit inherited
/// from a shell was meant for that shell.
const SYSTEMD_DEFAULT: Rlimit = Rlimit {
    current: Some(1024),
    maximum: Some(512 * 1024),
};

/// The minimum hard limit. A master with a small store opens several hundred files.
const HARD_LIMIT_MIN: u64 = 1024;

/// Checks that the hard limit is enough for masters, and tries to raise it if it is not.
///
/// # Errors
/// Fails with advice if the limit is too low and cannot be raised.
pub fn check() -> anyhow::Result<()> {
    let inherited = getrlimit(Resource::Nofile);
    let Some(hard_limit) = inherited.maximum.filter(|most| *most < HARD_LIMIT_MIN) else {
        return Ok(());
    };
    if setrlimit(
        Resource::Nofile,
        Rlimit {
            current: inherited.current,
            maximum: SYSTEMD_DEFAULT.maximum,
        },
    )
    .is_err()
    {
        bail!(
            "the open file limit is {hard_limit}, but {HARD_LIMIT_MIN} is needed: raise it with ulimit -n, or start the container with a higher limit"
        );
    }
    Ok(())
}

/// The open file limit for a node's containers: that of the user who started the cluster, but at least
/// [`SYSTEMD_DEFAULT`] if permitted.
pub struct OpenFiles(Rlimit);

/// Returns the higher of two limits. `None` means unlimited.
fn higher(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.zip(other).map(|(one, other)| one.max(other))
}

impl OpenFiles {
    /// Raises this process's soft limit to the hard limit, and returns the limit for containers. The supervisor needs
    /// two descriptors per forwarded connection, and masters, which inherit the limit, keep their stores in many files.
    /// The low default soft limit exists for programs that use select(2).
    pub fn raise() -> Self {
        let inherited = getrlimit(Resource::Nofile);
        let desired = Rlimit {
            current: higher(inherited.current, SYSTEMD_DEFAULT.current),
            maximum: higher(inherited.maximum, SYSTEMD_DEFAULT.maximum),
        };
        let set_both_limits = |maximum| {
            setrlimit(
                Resource::Nofile,
                Rlimit {
                    current: maximum,
                    maximum,
                },
            )
        };
        // in a container, even root may be unable to raise the hard limit
        if set_both_limits(desired.maximum).is_ok() {
            return Self(desired);
        }
        if let Err(error) = set_both_limits(inherited.maximum) {
            tracing::warn!(%error, "Could not raise the limit of open files");
        }
        Self(Rlimit {
            current: desired.current.min(inherited.maximum),
            maximum: inherited.maximum,
        })
    }

    /// Sets the limit for containers on a node's process, from which they inherit it.
    pub fn apply_to(&self, child: &Child) {
        if let Err(error) = prlimit(Some(Pid::from_child(child)), Resource::Nofile, self.0) {
            tracing::warn!(%error, "Could not set the limit of open files of a node");
        }
    }
}
