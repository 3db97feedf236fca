//! Detects that the data directory can no longer be written, as after the kernel has remounted it because of errors.

use std::io;
use std::path::Path;

use rustix::io::Errno;

/// A file that exists on every node that has joined.
const PROBED_FILE: &str = "pki/authority.pem";

/// Opens a file for writing without changing it, so that an idle disk stays idle. This blocks. A full disk is not an
/// error here, because the condition `DiskPressure` reports it.
pub(crate) fn check(data_dir: &Path) -> io::Result<()> {
    match std::fs::File::options().append(true).open(data_dir.join(PROBED_FILE)) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ROFS | Errno::IO)) => {
            Err(io::Error::other(format!("{}: {error}", data_dir.display())))
        }
        _ => Ok(()),
    }
}
