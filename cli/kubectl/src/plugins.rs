//! Plugins: the program `kubectl-a-b_c` on the PATH provides the command `kubectl a b-c`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context as _;
use trierarch_session::programs;

use crate::local_cluster;

const PREFIX: &str = "kubectl-";
/// The maximum number of words in a plugin's command. More would not fit into a file name.
const WORDS_MAX: usize = 128;

/// A file on the PATH that is named like a plugin.
pub struct Plugin {
    pub path: PathBuf,
    pub file_name: String,
}

impl Plugin {
    /// Returns the words of the command that runs the plugin.
    pub fn words(&self) -> Vec<String> {
        self.file_name
            .split('-')
            .skip(1)
            .map(|word| word.replace('_', "-"))
            .collect()
    }
}

/// Lists the plugins in the order of the PATH. Directories that cannot be read are skipped, as by a shell.
pub fn list() -> Vec<Plugin> {
    let mut folders = programs::folders();
    let mut seen = BTreeSet::new();
    folders.retain(|folder| seen.insert(folder.clone()));

    let mut plugins = Vec::new();
    for folder in folders {
        let entries = folder.read_dir().into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        for file_name in BTreeSet::from_iter(names.filter(|name| name.starts_with(PREFIX))) {
            plugins.push(Plugin {
                path: folder.join(&file_name),
                file_name,
            });
        }
    }
    plugins.retain(|plugin| !plugin.path.is_dir());
    plugins
}

/// Replaces this process with the plugin that at least `words_min` leading words name. Returns `Ok` if there is none.
///
/// # Errors
/// Returns an error if the plugin cannot be executed.
pub fn exec(words: &[OsString], words_min: usize) -> anyhow::Result<()> {
    let Some(mut plugin) = command(PREFIX, words, words_min) else {
        return Ok(());
    };
    Err(plugin.exec()).context("cannot run the plugin")
}

/// Returns the call of the program whose name is `prefix` with the most leading words. The rest are its arguments.
pub fn command(prefix: &str, words: &[OsString], words_min: usize) -> Option<Command> {
    let (path, count) = longest_match(words, words_min, |name| find(&format!("{prefix}{name}")))?;
    let arguments = &words[count..];

    let mut command = Command::new(path);
    command
        .args(arguments)
        .env_remove("KUBECTL_PATH")
        .envs(kubectl_path().map(|path| ("KUBECTL_PATH", path)))
        .envs(local_cluster::for_other_program(arguments).map(|path| ("KUBECONFIG", path)));
    Some(command)
}

/// Finds a plugin's file. As in kubectl and in a shell, relative entries of the PATH count.
fn find(file_name: &str) -> Option<PathBuf> {
    programs::folders()
        .into_iter()
        .map(|folder| folder.join(file_name))
        .find(|path| programs::is_executable(path))
}

fn longest_match<T>(words: &[OsString], words_min: usize, find: impl Fn(&str) -> Option<T>) -> Option<(T, usize)> {
    let parts: Vec<String> = words
        .iter()
        .take(WORDS_MAX)
        .map_while(|word| word.to_str())
        .take_while(|word| !word.starts_with('-') && !word.contains('/'))
        .map(|word| word.replace('-', "_"))
        .collect();
    (words_min..=parts.len())
        .rev()
        .find_map(|count| Some((find(&parts[..count].join("-"))?, count)))
}

/// Returns the program with which a plugin can call kubectl. This executable is kubectl only under that name.
fn kubectl_path() -> Option<PathBuf> {
    let called_as = PathBuf::from(std::env::args_os().next()?);
    let name = called_as.to_str().filter(|_| called_as.ends_with("kubectl"));
    std::path::absolute(programs::find(name.unwrap_or("kubectl"))?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_name_before_any_flag_or_path_wins() {
        let find = |name: &str| ["db", "db-back_up", "db-a/b"].contains(&name).then_some(());
        for (line, words_min, expected) in [
            ("db back-up now", 1, Some(2)),
            ("db -v back-up", 1, Some(1)),
            ("db a/b", 1, Some(1)),
            ("db other", 2, None),
            ("-v db", 1, None),
        ] {
            let words = Vec::from_iter(line.split(' ').map(OsString::from));
            assert_eq!(
                longest_match(&words, words_min, find).map(|found| found.1),
                expected,
                "{line}"
            );
        }
    }
}
