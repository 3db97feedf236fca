//! Finds other programs on the PATH, without ever looping back into this one.

use std::env;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variable that lists the programs that were already tried. A program on the PATH may be a link to
/// this program or a script that runs it.
const TRIED_VARIABLE: &str = "TRIERARCH_KUBECTL_TRIED";
/// The size above which a program is not read as a script.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;

/// Returns a command for the next `kubectl` on the PATH, if there is one.
///
/// # Errors
/// Returns an error if the program's path cannot be stored in an environment variable.
pub fn real_kubectl() -> anyhow::Result<Option<Command>> {
    next_untried("kubectl")
}

pub(crate) fn next_untried(name: &str) -> anyhow::Result<Option<Command>> {
    let mut tried = paths_in(TRIED_VARIABLE);
    let Some(program) = on_path(name)
        .into_iter()
        .find(|path| !tried.contains(path) && !is_own_wrapper(path))
    else {
        return Ok(None);
    };

    let mut command = Command::new(&program);
    tried.push(program);
    command.env(TRIED_VARIABLE, env::join_paths(tried)?);
    Ok(Some(command))
}

/// Returns the executable files of this name, in the order of the PATH.
pub fn on_path(name: &str) -> Vec<PathBuf> {
    // A relative entry would run a file from the current directory, which may be someone else's repository.
    folders()
        .into_iter()
        .filter(|folder| folder.is_absolute())
        .map(|folder| folder.join(name))
        .filter(|path| is_executable(path))
        .collect()
}

/// Returns the first of [`on_path`]. A name with a slash is a path, and is not searched for.
pub fn find(name: &str) -> Option<PathBuf> {
    if name.contains('/') {
        return is_executable(Path::new(name)).then(|| name.into());
    }
    on_path(name).into_iter().next()
}

/// Returns all entries of the PATH, including relative ones.
pub fn folders() -> Vec<PathBuf> {
    paths_in("PATH")
}

/// Returns whether the path is a regular file with an execute permission.
pub fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

fn paths_in(variable: &str) -> Vec<PathBuf> {
    env::var_os(variable).iter().flat_map(env::split_paths).collect()
}

/// Returns whether a file is a script that runs this program. It may select another cluster, or use `sudo`, which drops
/// [`TRIED_VARIABLE`] and so would cause an endless loop.
fn is_own_wrapper(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.len() <= SCRIPT_BYTES_MAX)
        && std::fs::read_to_string(path).is_ok_and(|script| runs_this_program(&script))
}

fn runs_this_program(script: &str) -> bool {
    script.replace(['"', '\''], "").contains("trierarch kubectl")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapper_of_this_program_is_not_a_real_kubectl() {
        assert!(runs_this_program("exec sudo '/opt/trierarch' kubectl $@"));
        assert!(!runs_this_program("exec asdf exec kubectl $@"));
    }
}
