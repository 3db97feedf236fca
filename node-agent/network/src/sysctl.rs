//! Sysctls under `/proc/sys/net`. They apply to the network namespace of the thread that writes them.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// A setting that could not be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot set {path} to {value}{}", remedy(.source))]
pub struct SysctlError {
    path: PathBuf,
    value: String,
    source: io::Error,
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => " (/proc/sys must be writable: start this container with --privileged)",
        _ => "",
    }
}

/// Writes `value` unless the sysctl already has it, so that a read-only `/proc/sys` with the right values works.
///
/// # Errors
/// Returns an error if the sysctl does not exist or is not writable.
pub(crate) fn set(name: &str, value: &str) -> Result<(), SysctlError> {
    let path = Path::new("/proc/sys").join(name);
    if fs::read_to_string(&path).is_ok_and(|present| present.trim() == value) {
        return Ok(());
    }
    fs::write(&path, value).map_err(|source| SysctlError {
        path,
        value: value.to_owned(),
        source,
    })
}

/// Like [`set`], but succeeds if the kernel lacks the sysctl, for example a kernel without IPv6.
pub(crate) fn set_if_exists(name: &str, value: &str) -> Result<(), SysctlError> {
    match set(name, value) {
        Err(e) if e.source.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Returns the value of a numeric sysctl, if it exists.
pub(crate) fn number(name: &str) -> Option<u32> {
    fs::read_to_string(Path::new("/proc/sys").join(name))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Enables IPv6 on a link, whatever the host's defaults are. The link gets only the addresses and routes that are set
/// explicitly, and no link-local address.
pub(crate) fn enable_static_ipv6(link: &str) -> Result<(), SysctlError> {
    [
        ("accept_ra", "0"),
        ("accept_redirects", "0"),
        ("addr_gen_mode", "1"),
        ("keep_addr_on_down", "1"),
        ("disable_ipv6", "0"),
    ]
    .into_iter()
    .try_for_each(|(name, value)| set(&format!("net/ipv6/conf/{link}/{name}"), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_only_proc_gets_a_remedy() {
        let error = |errno| SysctlError {
            path: "/proc/sys/a".into(),
            value: "1".to_owned(),
            source: io::Error::from_raw_os_error(errno),
        };

        assert!(error(libc::EROFS).to_string().contains("--privileged"));
        assert_eq!(error(libc::ENOENT).to_string(), "cannot set /proc/sys/a to 1");
    }
}
