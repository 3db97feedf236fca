//! The steps of one run: apply the user's preferences, look for a plugin, parse, run and report.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, FromArgMatches as _, Subcommand as _};
use trierarch_console::exit::Exit;
use trierarch_primitives::boolean;
use trierarch_session::ConnectOptions;

use super::grammar::{self, Args, KubectlCommand};
use super::words::{Flags, Line};
use super::{dispatch, usage};
use crate::kuberc::{self, Preferences};
use crate::{commands, errors, fallback, plugins};

/// The exit code of a failed `diff`. The code 1 means that there are differences, upon which scripts apply them.
const DIFF_FAILED: u8 = 2;

/// Returns kubectl's arguments if the program was invoked as `kubectl` or `trierarch kubectl`.
pub fn called_as_kubectl(args: &[OsString]) -> Option<Vec<OsString>> {
    let name = Path::new(args.first()?).file_name()?;
    if name == "kubectl" {
        return Some(args[1..].to_vec());
    }
    (args.get(1)? == "kubectl").then(|| args[2..].to_vec())
}

/// Parses the arguments, runs the command and prints any error.
pub fn main(args: Vec<OsString>) -> ExitCode {
    // A command line that is being completed is still incomplete, so it must not be parsed.
    if args.first().is_some_and(|word| word == "__complete") {
        let words = Vec::from_iter(args[1..].iter().map(|word| word.to_string_lossy().into_owned()));
        return report(dispatch::block_on(commands::completion::complete(
            &grammar::command(),
            &words,
        )));
    }

    let root = grammar::root();
    let is_diff = Flags::of(&root, &[])
        .first_operand(&args)
        .is_some_and(|at| args[at] == "diff");
    let mut failure_code = if is_diff { DIFF_FAILED } else { 1 };
    match parse_and_run(root, &args, &mut failure_code) {
        Err(error) if !error.is::<Exit>() => {
            report(Err(error));
            ExitCode::from(failure_code)
        }
        outcome => report(outcome),
    }
}

fn parse_and_run(root: Command, args: &[OsString], failure_code: &mut u8) -> anyhow::Result<()> {
    let globals = Line::read(&root, args);
    let verbosity = globals.value("v").and_then(|level| level.parse().ok()).unwrap_or(0);
    let preferences = kuberc::load(globals.value("kuberc").as_deref(), verbosity)?;

    let (mut root, line) = prepare(root, args, &preferences)?;
    match line.path.as_slice() {
        [] => plugins::exec(args, 1)?,
        [name] if name == "create" => plugins::exec(args, 2)?,
        [name] if name == "diff" => *failure_code = DIFF_FAILED,
        _ => {}
    }

    let parsed = root.try_get_matches_from_mut(line.words());
    match parsed.and_then(|matches| Args::from_arg_matches(&matches)) {
        Ok(parsed) => dispatch::run_with(parsed, connect_options(&line, &preferences)?),
        Err(error) => {
            if fallback::is_needed(&line.path, &error) {
                fallback::exec_real_kubectl(args)?;
            }
            usage::explain(&error, &mut root, &line.path)
        }
    }
}

/// Applies aliases and defaults. Returns the line to parse, and `root` with the definitions that this line needs.
pub(super) fn prepare(root: Command, args: &[OsString], preferences: &Preferences) -> anyhow::Result<(Command, Line)> {
    let flags = Flags::of(&root, &[]);
    let mut words = args.to_vec();
    if let Some(at) = flags.first_operand(&words)
        && words[at] == "help"
    {
        words[at] = "--help".into();
    }

    let mut alias = None;
    if let Some(at) = flags.first_operand(&words)
        && !KubectlCommand::has_subcommand(&words[at].to_string_lossy())
    {
        alias = preferences.expand_alias(&mut words, at);
    }

    let named = flags
        .first_operand(&words)
        .and_then(|at| grammar::subcommand(words[at].to_str()?));
    let root = named.map_or_else(grammar::command, |command| root.subcommand(command));
    let mut line = Line::read(&root, &words);
    preferences.add_defaults(&root, &mut line, alias)?;

    // An empty path counts as absent, but clap would refuse it.
    if line.value("kubeconfig").is_some_and(|path| path.is_empty()) {
        line.remove("kubeconfig");
    }
    Ok((root, line))
}

fn connect_options(line: &Line, preferences: &Preferences) -> anyhow::Result<ConnectOptions> {
    let is_local = line
        .value("local")
        .is_some_and(|value| boolean::parse(&value) == Some(true));
    Ok(ConnectOptions {
        plugin_policy: preferences.plugin_policy()?,
        reads_stdin: line
            .own_arguments()
            .any(|word| matches!(word.to_str(), Some("-" | "--filename=-" | "--env=-"))),
        may_be_offline: is_local || matches!(line.value("dry-run").as_deref(), Some("client" | "true")),
        ..ConnectOptions::default()
    })
}

fn report(outcome: anyhow::Result<()>) -> ExitCode {
    let Err(error) = outcome else {
        return ExitCode::SUCCESS;
    };
    let (text, code) = errors::explain(&error);
    if !text.is_empty() {
        trierarch_console::output::note(text.trim_end());
    }
    ExitCode::from(code)
}
