//! Opens paths that the kernel resolves inside a root directory (`Spec:` openat2(2)).

use std::os::fd::{AsFd, OwnedFd};

use nix::NixPath;
use nix::errno::Errno;
use nix::fcntl::{OpenHow, openat2};

/// The maximum number of attempts. It is high because a busy host can have many racing renames in a row.
const ATTEMPTS_MAX: usize = 10_000;

/// Opens a path relative to a directory with the options in `how`. Retries on EAGAIN, which the kernel returns if a
/// `..` component (for example in a symlink) races with a rename or mount anywhere on the host.
///
/// # Errors
/// Returns the kernel's error. EAGAIN is returned only after many attempts.
pub fn open_below<P: ?Sized + NixPath>(directory: impl AsFd, path: &P, how: OpenHow) -> nix::Result<OwnedFd> {
    retry_on_eagain(|| openat2(directory.as_fd(), path, how))
}

fn retry_on_eagain<T>(mut attempt: impl FnMut() -> nix::Result<T>) -> nix::Result<T> {
    let mut outcome = attempt();
    for _ in 1..ATTEMPTS_MAX {
        if !matches!(outcome, Err(Errno::EAGAIN)) {
            break;
        }
        outcome = attempt();
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_only_on_eagain() {
        let check = |eagain_count: usize, expected: nix::Result<usize>, expected_attempts: usize| {
            let mut count = 0;
            let outcome = retry_on_eagain(|| {
                count += 1;
                if count <= eagain_count {
                    Err(Errno::EAGAIN)
                } else {
                    Ok(count)
                }
            });
            assert_eq!((outcome, count), (expected, expected_attempts));
        };
        check(0, Ok(1), 1);
        check(5, Ok(6), 6);
        check(ATTEMPTS_MAX, Err(Errno::EAGAIN), ATTEMPTS_MAX);
        let mut count = 0;
        let refused: nix::Result<()> = retry_on_eagain(|| {
            count += 1;
            Err(Errno::ENOENT)
        });
        assert_eq!((refused, count), (Err(Errno::ENOENT), 1), "other errors are final");
    }
}
