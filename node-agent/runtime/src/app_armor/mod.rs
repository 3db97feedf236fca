//! Detects AppArmor, loads the default profile into the kernel, and selects the profile of a container.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;

use crate::protocol::Step;
use crate::spec::ContainerSpec;

/// The name of the profile that [`load_default`] loads.
pub const DEFAULT_PROFILE: &str = "trierarch-default";
const DEFAULT_PROFILE_TEXT: &str = include_str!("default.profile");
/// The label of a container that holds the name of its profile.
const PROFILE_LABEL: &str = "trierarch.io/apparmor-profile";
/// Lists the loaded profiles, each as `NAME (MODE)`.
const LOADED_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// How long `apparmor_parser` may run. Every container that needs the default profile waits for it.
const PARSER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The reason why a profile cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProfileError {
    #[error("cannot list the AppArmor profiles in {LOADED_PROFILES}")]
    List(#[source] io::Error),
    // `why` reads this message and that of a missing parser: keep the markers of `trierarch_api::failures`.
    #[error("the AppArmor profile {0:?} is not loaded on the node")]
    NotLoaded(String),
    #[error(
        "cannot load the default AppArmor profile, because the node has no apparmor_parser: install the package apparmor"
    )]
    NoParser,
    #[error("cannot run apparmor_parser to load the default AppArmor profile")]
    RunParser(#[source] io::Error),
    #[error("cannot load the default AppArmor profile: {0}")]
    Refused(String),
}

/// Returns whether the kernel enforces AppArmor and lets this process use it. Inside a container, it usually does not.
pub fn is_enabled() -> bool {
    static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| std::fs::File::open(LOADED_PROFILES).is_ok());
    *IS_ENABLED
}

/// Returns whether the host has the program that [`load_default`] needs.
pub fn has_parser() -> bool {
    parser().is_some()
}

fn parser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = ["/usr/sbin", "/sbin"].map(PathBuf::from).into_iter();
    folders
        .chain(std::env::split_paths(&path))
        .map(|folder| folder.join("apparmor_parser"))
        .find(|file| file.is_file())
}

/// Checks that the kernel has a profile.
///
/// # Errors
/// Fails if the profile is not loaded, or if the profiles cannot be listed.
pub fn check_loaded(name: &str) -> Result<(), ProfileError> {
    let list = std::fs::read(LOADED_PROFILES).map_err(ProfileError::List)?;
    is_listed(&String::from_utf8_lossy(&list), name)
        .then_some(())
        .ok_or_else(|| ProfileError::NotLoaded(name.to_owned()))
}

fn is_listed(list: &str, name: &str) -> bool {
    list.lines()
        .any(|line| line.rsplit_once(" (").is_some_and(|(listed, _mode)| listed == name))
}

/// Loads [`DEFAULT_PROFILE`] unless the kernel has it. The first call also replaces the version of another release.
///
/// # Errors
/// Fails if `apparmor_parser` is missing, fails or does not finish in time.
pub fn load_default() -> Result<(), ProfileError> {
    static IS_CURRENT: Mutex<bool> = Mutex::new(false);
    let mut is_current = IS_CURRENT.lock();
    // Tools such as aa-remove-unknown unload the profiles that have no file.
    if *is_current && check_loaded(DEFAULT_PROFILE).is_ok() {
        return Ok(());
    }
    let mut child = Command::new(parser().ok_or(ProfileError::NoParser)?)
        .args(["--replace", "--skip-cache"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(ProfileError::RunParser)?;
    // Without this line, the rules would change their meaning with the features that a distribution enables.
    let has_abi = Path::new("/etc/apparmor.d/abi/3.0").exists();
    let text = [if has_abi { "abi <abi/3.0>,\n" } else { "" }, DEFAULT_PROFILE_TEXT].concat();
    let written = child
        .stdin
        .take()
        .map_or(Ok(()), |mut input| input.write_all(text.as_bytes()));
    let output = output_within(child, PARSER_TIMEOUT).map_err(ProfileError::RunParser)?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(ProfileError::Refused(format!("{} ({})", message.trim(), output.status)));
    }
    written.map_err(ProfileError::RunParser)?;
    *is_current = true;
    Ok(())
}

/// Waits for a process whose output fits into a pipe, and kills it after about `timeout`.
fn output_within(mut child: Child, timeout: Duration) -> io::Result<Output> {
    for _ in 0..timeout.as_millis() / POLL_INTERVAL.as_millis() {
        if child.try_wait()?.is_some() {
            return child.wait_with_output();
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
    child.kill()?;
    // A process that is blocked in the kernel does not exit at once.
    std::thread::Builder::new().spawn(move || child.wait())?;
    Err(io::Error::new(
        io::ErrorKind::TimedOut,
        format!("it did not finish within {timeout:?}"),
    ))
}

/// Confines all processes of a container, including those of exec, with a loaded profile. The container fails to start
/// if the kernel or its sandbox's shim cannot apply the profile.
pub fn confine(spec: &mut ContainerSpec, profile: &str) {
    spec.labels.insert(PROFILE_LABEL.to_owned(), profile.to_owned());
}

/// Returns the step that applies the container's profile. It must follow the hooks, which would otherwise be confined.
pub(crate) fn step(spec: &ContainerSpec) -> Option<Step> {
    let profile = spec.labels.get(PROFILE_LABEL)?.clone();
    Some(Step::AppArmor { profile })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_found_by_its_whole_name() {
        let list = "web (enforce)\nweb server (v2) (complain)\n/usr/bin/man//groff (enforce)\n";
        let names = ["web", "web server (v2)", "/usr/bin/man//groff", "we", "web server", ""];
        assert_eq!(
            names.map(|name| is_listed(list, name)),
            [true, true, true, false, false, false]
        );
    }

    #[test]
    fn only_a_confined_container_has_the_step() {
        let mut spec = ContainerSpec::default();
        assert_eq!(step(&spec), None);
        confine(&mut spec, DEFAULT_PROFILE);
        let profile = DEFAULT_PROFILE.to_owned();
        assert!(DEFAULT_PROFILE_TEXT.contains(&format!("\nprofile {profile} ")));
        assert_eq!(step(&spec), Some(Step::AppArmor { profile }));
    }

    #[test]
    fn a_parser_that_hangs_is_not_awaited() {
        let run = |script: &str, timeout| {
            let mut command = Command::new("sh");
            output_within(command.args(["-c", script]).stderr(Stdio::piped()).spawn()?, timeout)
        };
        let failed = run("echo invalid >&2; exit 3", PARSER_TIMEOUT).unwrap();
        assert_eq!((failed.status.code(), failed.stderr), (Some(3), b"invalid\n".to_vec()));
        let hung = run("exec sleep 600", Duration::from_millis(20)).unwrap_err();
        assert_eq!(hung.kind(), io::ErrorKind::TimedOut);
    }
}
