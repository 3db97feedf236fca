//! The configuration file of `server` and `agent`. Its keys become command-line options before clap parses them, so a
//! new option needs no code here.

mod settings;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::ensure;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use self::settings::Settings;

const DEFAULT_PATH: &str = "/etc/trierarch/config.yaml";
const SIZE_MAX_BYTES: u64 = 1 << 20;
/// Set when the process restarts itself.
pub const RESTARTED_VARIABLE: &str = "TRIERARCH_RESTARTED";
/// The keys that a unit or a restarted process ignores: a master whose disk is missing must not create a new cluster.
const SETUP_KEYS: [&str; 4] = ["service", "init", "restore", "new-identity"];

/// The file that this process has read, and the keys that took effect.
static LOADED: OnceLock<(PathBuf, Vec<String>)> = OnceLock::new();

#[derive(clap::Args, Debug)]
pub struct ConfigOption {
    /// YAML file with any of these options as keys; flags and environment variables take precedence [default:
    /// /etc/trierarch/config.yaml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Returns whether this process took the option `key` from the file.
pub fn has_set(key: &str) -> bool {
    source_of(key).is_some()
}

/// Returns the path of the file, if this process took the option `key` from it.
pub fn source_of(key: &str) -> Option<&'static Path> {
    let (path, keys) = LOADED.get()?;
    keys.iter().any(|set| set == key).then_some(path)
}

/// Logs which options came from the file, without their values.
pub fn log() {
    if let Some((path, keys)) = LOADED.get() {
        tracing::info!(path = %path.display(), keys = keys.join(","), "Read the configuration file");
    }
}

/// Parses the command line `words`, together with the configuration file if the command has one.
///
/// # Errors
/// Fails if either is invalid.
pub fn matches(program: &mut Command, mut words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let Some((command, given)) = parse_leniently(program, &words) else {
        return program.try_get_matches_from_mut(words);
    };
    let Some(path) = path(&given, Path::new(DEFAULT_PATH)) else {
        return program.try_get_matches_from_mut(words);
    };
    let directory = std::path::absolute(&path)?.with_file_name("");
    let document = read(&path).and_then(|text| settings::document(&text));
    let mut settings = if command.get_name() == "node-shutdown" {
        // A mistake elsewhere in the file must not keep the pods from stopping gracefully.
        let needed = serde_json::json!({"agent": {"data-dir": document.unwrap_or_default()["agent"]["data-dir"]}});
        settings::of_command(program, "agent", &needed, &directory).unwrap_or_default()
    } else {
        document
            .and_then(|document| settings::of_command(program, command.get_name(), &document, &directory))
            .map_err(|error| failure(&format!("{}: {error:#}", path.display())))?
    };
    let is_restart = super::service::is_started_by_unit() || std::env::var_os(RESTARTED_VARIABLE).is_some();
    remove_overridden(&mut settings, &command, &given, is_restart);
    let keys: Vec<String> = settings.keys().cloned().collect();
    words.splice(2..2, settings.into_values().flatten().map(OsString::from));
    let matches = program
        .try_get_matches_from_mut(words)
        .map_err(|error| match error.kind() {
            ErrorKind::ArgumentConflict | ErrorKind::MissingRequiredArgument if !keys.is_empty() => {
                let text = error.to_string();
                let problem = text
                    .trim_start_matches("error: ")
                    .split("\n\n")
                    .next()
                    .unwrap_or_default();
                failure(&format!(
                    "{problem}\n\n{} sets: {}. Keys outside the sections server: and agent: apply to both commands.",
                    path.display(),
                    keys.join(", ")
                ))
            }
            _ => error,
        })?;
    LOADED.get_or_init(|| (path, keys));
    Ok(matches)
}

/// Returns the command and what flags and environment set. Returns `None` for `--help` and commands without a file.
fn parse_leniently(program: &Command, words: &[OsString]) -> Option<(Command, ArgMatches)> {
    let name = words
        .get(1)?
        .to_str()
        .filter(|name| ["server", "agent", "node-shutdown"].contains(name))?;
    let mut command = program.find_subcommand(name)?.clone().version("").ignore_errors(true);
    let given = command.try_get_matches_from_mut(&words[1..]).ok()?;
    Some((command, given))
}

/// Returns the file to read. The masters and nodes of a local cluster never read the machine's file.
fn path(given: &ArgMatches, default: &Path) -> Option<PathBuf> {
    let uses_default = given.get_one("supervised") != Some(&true) && default.symlink_metadata().is_ok();
    given
        .get_one::<PathBuf>("config")
        .cloned()
        .or_else(|| uses_default.then(|| default.to_owned()))
}

fn read(path: &Path) -> anyhow::Result<String> {
    let mut file = std::fs::File::open(path)?.take(SIZE_MAX_BYTES + 1);
    let text = trierarch_console::text_file::read_from(&mut file);
    ensure!(file.limit() > 0, "the file is larger than 1 MiB");
    Ok(text?)
}

/// Removes the settings that a flag or an environment variable replaces or contradicts.
fn remove_overridden(settings: &mut Settings, command: &Command, given: &ArgMatches, is_restart: bool) {
    let is_given = |option: &&Arg| {
        let source = given.value_source(option.get_id().as_str());
        source.is_some_and(|source| source != ValueSource::DefaultValue)
    };
    let excludes = |one: &Arg, other: &Arg| command.get_arg_conflicts_with(one).contains(&other);
    for winner in command.get_arguments().filter(is_given) {
        for option in command.get_arguments() {
            if settings::is_same(winner, option) || excludes(winner, option) || excludes(option, winner) {
                settings.remove(settings::key(option));
            }
        }
    }
    settings.retain(|key, words| !(words.is_empty() || is_restart && SETUP_KEYS.contains(&key.as_str())));
}

/// Returns an error without anything that resembles a join token, wherever a mistake has put it.
fn failure(message: &str) -> clap::Error {
    let token = regex::Regex::new("(tri-server|tri-agent|K10)[!-~]{16,}").expect("the pattern is valid");
    clap::Error::raw(
        ErrorKind::InvalidValue,
        format!("{}\n", token.replace_all(message, "[token]")),
    )
}
