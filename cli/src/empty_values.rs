//! Refuses empty values on the command line. They usually come from an unset variable in a script, and a command could
//! take one for "all" or "the default". The rule covers every argument, including new ones, unless it is listed here.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

/// The commands that have kubectl's options, whose empty values follow kubectl's rules.
const KUBECTL_COMMANDS: [&str; 8] = ["kubectl", "backup", "changes", "kept", "move", "undo", "why", "ui"];
/// The commands whose options are saved, and with which a machine must still start after an upgrade.
const SERVICE_COMMANDS: [&str; 2] = ["server", "agent"];

/// Checks the parsed command line.
///
/// # Errors
/// Names the first argument that has an empty value without a meaning.
pub fn refuse(program: &Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    match subcommand(program, matches) {
        Some((command, matches)) if is_checked(command) => check(command, matches),
        _ => Ok(()),
    }
}

fn is_checked(command: &Command) -> bool {
    let name = command.get_name();
    // Hidden commands get their arguments from this program.
    !command.is_hide_set() && !KUBECTL_COMMANDS.contains(&name) && !SERVICE_COMMANDS.contains(&name)
}

/// Returns whether an empty value is data, or means the same as in Docker.
fn may_be_empty(command: &Command, argument: &Arg) -> bool {
    matches!(
        (command.get_name(), argument.get_id().as_str()),
        ("run" | "exec", "command" | "user" | "workdir")
            | ("run", "entrypoint" | "hostname")
            | ("build", "target")
            | ("inspect" | "history", "format")
            | ("up", "server_args")
    )
}

fn check(command: &Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        let mut values = matches.try_get_raw(id).into_iter().flatten().flatten();
        if values.any(|value| value.is_empty())
            && matches.value_source(id) == Some(ValueSource::CommandLine)
            && !may_be_empty(command, argument)
        {
            let message = format!("the value of '{argument}' is empty: check whether a variable is unset\n");
            return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
        }
    }

    subcommand(command, matches).map_or(Ok(()), |(command, matches)| check(command, matches))
}

fn subcommand<'a>(command: &'a Command, matches: &'a ArgMatches) -> Option<(&'a Command, &'a ArgMatches)> {
    let (name, matches) = matches.subcommand()?;
    Some((command.find_subcommand(name)?, matches))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use clap::builder::Resettable;

    use super::*;

    /// Lets each argument appear alone, so that only its value can be the reason for an error.
    fn without_requirements(command: Command) -> Command {
        command
            .subcommand_required(false)
            .mut_args(|argument| argument.required(false).requires(Resettable::Reset))
            .mut_subcommands(without_requirements)
    }

    fn is_refused(program: &mut Command, line: &str) -> bool {
        let parsed = program.try_get_matches_from_mut(line.split(' '));
        let Err(error) = parsed.and_then(|matches| refuse(program, &matches)) else {
            return false;
        };
        assert!(
            matches!(error.kind(), ErrorKind::InvalidValue | ErrorKind::ValueValidation),
            "{line}: {error}"
        );
        true
    }

    /// Gives each argument of `command` and its subcommands an empty value, and returns the number of arguments.
    fn try_all(program: &mut Command, command: &Command, parents: &str) -> usize {
        let path = format!("{parents} {}", command.get_name());
        let mut count = 0;
        for argument in command
            .get_arguments()
            .filter(|argument| argument.get_action().takes_values())
        {
            let line = match command.get_positionals().position(|other| other == argument) {
                Some(position) => format!("{path} {}", "x ".repeat(position)),
                None => format!("{path} --{}=", argument.get_long().unwrap()),
            };
            assert_eq!(is_refused(program, &line), !may_be_empty(command, argument), "{line:?}");
            count += 1;
        }

        count
            + command
                .get_subcommands()
                .map(|child| try_all(program, child, &path))
                .sum::<usize>()
    }

    #[test]
    fn every_argument_of_every_command_refuses_an_empty_value() {
        let tree = without_requirements(crate::help::grouped(crate::Cli::command()));
        let mut program = tree.clone();
        let checked = tree.get_subcommands().filter(|command| is_checked(command));
        let count: usize = checked.map(|command| try_all(&mut program, command, "trierarch")).sum();
        assert!(count > 200, "{count}");
    }

    #[test]
    fn an_empty_part_of_a_value_selects_nothing() {
        let mut program = crate::Cli::command();
        for line in [
            "rm -f web  db",
            "ps -q --filter name=",
            "ps --filter label==a",
            "volume ls --filter name=",
            "volume ls --filter dangling=yes",
            "volume prune --filter label=",
            "image prune --filter label!=",
            "image prune --filter label!==a",
            "image prune --filter label!=keep=",
            "image prune --filter until=",
            "run -v :/data box",
            "cp site web:",
            "cp web: .",
            "dev --image web=",
        ] {
            assert!(is_refused(&mut program, &format!("trierarch {line}")), "{line}");
        }
    }
}
