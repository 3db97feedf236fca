//! Passes a command line that this kubectl does not support to a real kubectl on the PATH.
//!
//! The decision depends only on the command line. It is made before any input is read or any request is sent, so
//! nothing happens twice.

use std::env;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::ArgMatches;
use clap::error::ErrorKind;
use trierarch_client::kubeconfig;

/// The environment variable whose value `off` disables the fallback.
const SWITCH_VARIABLE: &str = "TRIERARCH_KUBECTL_FALLBACK";
/// The environment variable that lists the programs that were already tried. A `kubectl` on the PATH may be a link to
/// this program or a script that runs it.
const TRIED_VARIABLE: &str = "TRIERARCH_KUBECTL_TRIED";
/// The size above which a `kubectl` on the PATH is not read as a script.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;
/// The Boolean flags that this kubectl parses only to refuse them.
const MISSING_FLAGS: [&str; 3] = ["prune", "local", "append_hash"];

/// Returns whether the real kubectl may support a command line that this one does not.
pub fn is_needed(words: &[OsString], parsed: &Result<ArgMatches, clap::Error>) -> bool {
    match parsed {
        Ok(matches) => uses_missing_feature(&crate::command(), matches),
        Err(error) if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) => {
            // The real kubectl lacks `history`, and an unknown top-level command is a plugin or a mistake.
            command_name(words).is_some_and(|name| name != "history")
        }
        Err(_) => false,
    }
}

/// Returns the name of the command, even if the rest of the command line is invalid.
pub fn command_name(words: &[OsString]) -> Option<String> {
    let partial = crate::command().ignore_errors(true).try_get_matches_from(words).ok()?;
    partial.subcommand_name().map(str::to_owned)
}

fn uses_missing_feature(command: &clap::Command, matches: &ArgMatches) -> bool {
    let values = |id| {
        matches
            .try_get_raw(id)
            .into_iter()
            .flatten()
            .flatten()
            .map(|value| value.to_string_lossy())
    };
    let is_url = |name: &str| name.starts_with("http://") || name.starts_with("https://");
    // Missing commands are declared as hidden ones, so that their error can say what to use instead.
    (command.is_hide_set() && command.get_name() != "__complete")
        || (command.get_name() == "cluster-info" && values("what").next().is_some())
        || values("kustomize").next().is_some()
        || MISSING_FLAGS.into_iter().flat_map(values).any(|value| value == "true")
        || values("output").any(|format| format == "kyaml" || format == "plaintext-openapiv2")
        || values("filename").any(|names| names.split(',').any(is_url))
        || matches.subcommand().is_some_and(|(name, inner)| {
            command
                .find_subcommand(name)
                .is_some_and(|command| uses_missing_feature(command, inner))
        })
}

/// Replaces this process with the next `kubectl` on the PATH. Returns `Ok` if there is none.
///
/// # Errors
/// Returns an error if that program cannot be executed.
pub fn exec_real_kubectl(arguments: &[OsString]) -> anyhow::Result<()> {
    if env::var_os(SWITCH_VARIABLE).is_some_and(|value| value == "off") {
        return Ok(());
    }
    let paths = |name| {
        env::var_os(name)
            .iter()
            .flat_map(env::split_paths)
            .collect::<Vec<PathBuf>>()
    };
    let mut tried = paths(TRIED_VARIABLE);
    // A relative entry would run a file from the current directory, which may be someone else's repository.
    let mut candidates = paths("PATH")
        .into_iter()
        .filter(|folder| folder.is_absolute())
        .map(|folder| folder.join("kubectl"));
    let Some(program) = candidates.find(|path| !tried.contains(path) && is_executable(path) && !is_own_wrapper(path))
    else {
        return Ok(());
    };
    tried.push(program.clone());
    let kubeconfigs =
        crate::local_cluster::for_other_program(arguments).map_or_else(kubeconfig::default_paths, |path| vec![path]);
    let error = std::process::Command::new(&program)
        .args(arguments)
        .env(TRIED_VARIABLE, env::join_paths(tried)?)
        .env("KUBECONFIG", kubeconfig_variable(&kubeconfigs)?)
        .exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}

/// Returns a `KUBECONFIG` that names exactly these files. Without it, some programs named `kubectl`, such as that of
/// k3s, would use their own cluster.
fn kubeconfig_variable(paths: &[PathBuf]) -> Result<OsString, env::JoinPathsError> {
    if paths.is_empty() {
        return Ok("/dev/null".into());
    }
    env::join_paths(paths)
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

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_real_kubectl_never_chooses_its_own_kubeconfig() {
        assert_eq!(kubeconfig_variable(&["/a".into(), "b".into()]).unwrap(), "/a:b");
        assert_eq!(kubeconfig_variable(&[]).unwrap(), "/dev/null");
    }

    #[test]
    fn a_wrapper_of_this_program_is_not_a_real_kubectl() {
        assert!(runs_this_program("exec sudo '/opt/trierarch' kubectl $@"));
        assert!(!runs_this_program("exec asdf exec kubectl $@"));
    }

    #[test]
    fn only_missing_features_need_the_real_kubectl() {
        for (line, expected) in [
            ("apply -k .", true),
            ("apply -f - -f a,https://example.com/b", true),
            ("apply -f a --prune", true),
            ("-n shop debug web -it --image=i -- sh", true),
            ("auth reconcile -f a", true),
            ("create priorityclass high --value=1", false),
            ("set resources deploy/web --limits=cpu=1", true),
            ("top pods --sum", true),
            ("get pods -o kyaml", true),
            ("create ing web --rule=a/=web:80", true),
            ("label --local -f a b=c", true),
            ("cluster-info dump", true),
            ("cluster-info", false),
            ("apply -f a", false),
            ("get events", false),
            ("exec web -- kubectl apply -k .", false),
            ("history deploy/web --mistake", false),
            ("mistake", false),
            ("get --help", false),
        ] {
            let words: Vec<OsString> = format!("kubectl {line}").split(' ').map(OsString::from).collect();
            assert_eq!(
                is_needed(&words, &crate::command().try_get_matches_from(&words)),
                expected,
                "{line}"
            );
        }
    }
}
