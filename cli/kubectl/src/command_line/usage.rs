//! Help, and the errors for command lines that clap did not accept, worded as in the real kubectl where possible.

use std::error::Error as _;
use std::num::ParseIntError;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use trierarch_console::output::{emit, line};

use crate::errors::Plain;

/// The commands of other tools, and the commands to suggest for them.
const SYNONYMS: [(&str, &str); 6] = [
    ("list", "get"),
    ("ls", "get"),
    ("inspect", "describe"),
    ("rm", "delete"),
    ("remove", "delete"),
    ("stats", "top"),
];

/// Prints the help of the command at `path` if `error` calls for it.
///
/// # Errors
/// Otherwise returns the message for the user.
pub fn explain(error: &clap::Error, root: &mut Command, path: &[String]) -> anyhow::Result<()> {
    let name = format!("kubectl {}", path.join(" "));
    let name = name.trim_end();
    let command = path
        .iter()
        .try_fold(root, |command, name| command.find_subcommand_mut(name));
    let command = command.expect("the path was read from this definition");

    match error.kind() {
        ErrorKind::DisplayHelp => {
            let _ignored = error.print();
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            let _ignored = command.print_help();
        }
        _ => return Err(Plain(message(error, command, name)).into()),
    }
    if command.has_subcommands() {
        // A reader such as `head` may have closed the pipe.
        let _ignored = line(format!(
            "\nUse \"{name} <command> --help\" for more information about a given command."
        ));
    }
    Ok(())
}

fn message(error: &clap::Error, command: &Command, name: &str) -> String {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let argument = context(ContextKind::InvalidArg);
    let flag = argument.split([' ', '=', '[']).next().unwrap_or_default();

    let problem = match error.kind() {
        ErrorKind::UnknownArgument => match flag.strip_prefix('-').and_then(|rest| rest.chars().next()) {
            Some('-') => format!("unknown flag: {flag}"),
            Some(letter) => format!("unknown shorthand flag: {letter:?} in {flag}"),
            None => format!("unexpected argument {argument:?}"),
        },
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let value = context(ContextKind::InvalidValue);
            format!(
                "invalid argument {value:?} for {flag:?} flag: {}",
                invalid_value_reason(error, &value)
            )
        }
        ErrorKind::InvalidSubcommand => {
            return unknown_command(&context(ContextKind::InvalidSubcommand), command, name);
        }
        ErrorKind::MissingRequiredArgument => {
            return missing_arguments_message(list(error, ContextKind::InvalidArg), name);
        }
        _ => return error.to_string(),
    };
    format!("error: {problem}\nSee '{name} --help' for usage.")
}

fn list(error: &clap::Error, kind: ContextKind) -> &[String] {
    match error.get(kind) {
        Some(ContextValue::Strings(all)) => all,
        _ => &[],
    }
}

fn invalid_value_reason(error: &clap::Error, value: &str) -> String {
    let syntax = |function: &str| format!("strconv.{function}: parsing {value:?}: invalid syntax");
    match (error.source(), list(error, ContextKind::ValidValue)) {
        (Some(cause), _) if cause.is::<ParseIntError>() => syntax("ParseInt"),
        (Some(cause), _) => cause.to_string(),
        (None, []) => "flag needs an argument".to_owned(),
        (None, valid) if valid.iter().any(|value| value == "true") => syntax("ParseBool"),
        (None, valid) => format!("must be one of {}", valid.join(", ")),
    }
}

fn unknown_command(given: &str, parent: &Command, parent_name: &str) -> String {
    let text = format!("error: unknown command {given:?} for {parent_name:?}");
    let visible = parent.get_subcommands().filter(|command| !command.is_hide_set());
    match similar_names(given, visible.map(Command::get_name)).as_slice() {
        [] => text,
        names => format!("{text}\n\nDid you mean this?\n\t{}", names.join("\n\t")),
    }
}

/// Returns the error message for missing arguments. Missing flags take precedence, because the real kubectl checks them
/// first.
fn missing_arguments_message(missing: &[String], command_name: &str) -> String {
    let flags: Vec<String> = missing
        .iter()
        .filter_map(|argument| argument.strip_prefix("--"))
        .map(|flag| format!("{:?}", flag.split([' ', '=', '[']).next().unwrap_or_default()))
        .collect();
    if flags.is_empty() {
        format!("error: exactly one NAME is required, got 0\nSee '{command_name} -h' for help and examples")
    } else {
        format!("error: required flag(s) {} not set", flags.join(", "))
    }
}

/// Returns the names that are within an edit distance of two from `given`, begin with it, or mean the same.
fn similar_names<'a>(given: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    const EDIT_DISTANCE_MAX: usize = 2;
    let mut found: Vec<&str> = names
        .filter(|name| {
            strsim::levenshtein(given, name) <= EDIT_DISTANCE_MAX
                || name.starts_with(given)
                || SYNONYMS.contains(&(given, *name))
        })
        .collect();
    found.sort_unstable();
    found
}

/// Prints the output of `options`.
pub fn print_global_flags(root: &Command) -> anyhow::Result<()> {
    let mut text = "The following options can be passed to any command:\n\n".to_owned();
    for arg in root.get_arguments().filter(|arg| arg.is_global_set()) {
        let short = arg
            .get_short()
            .map(|letter| format!("-{letter}, "))
            .unwrap_or_else(|| "    ".to_owned());
        text.push_str(&format!(
            "    {short}--{}:\n\t{}\n\n",
            arg.get_long().unwrap_or_default(),
            arg.get_help().map(ToString::to_string).unwrap_or_default()
        ));
    }
    emit(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_commands_are_suggested() {
        for (given, expected) in [("desc", "describe"), ("gte", "get"), ("rm", "delete")] {
            assert_eq!(
                similar_names(given, ["describe", "delete", "get"].into_iter()),
                [expected]
            );
        }
    }

    #[test]
    fn errors_name_the_missing_arguments() {
        assert_eq!(
            missing_arguments_message(&["--image <IMAGE>".to_owned(), "<NAME>".to_owned()], "run"),
            "error: required flag(s) \"image\" not set"
        );
        assert!(
            missing_arguments_message(&["<NAME>".to_owned()], "kubectl create cm")
                .starts_with("error: exactly one NAME is required, got 0\nSee 'kubectl create cm -h'")
        );
    }
}
