//! Decides which kind of word can follow in a command line.

use clap::{Arg, Command};

use crate::command_line::words::needs_value;

/// The source of the completion candidates for the last word of a command line.
#[derive(Debug, PartialEq, Eq)]
pub enum CompletionSource {
    /// A fixed list of words.
    Words(Vec<String>),
    /// The resource types.
    Types,
    /// The names of objects of type `kind`, written as `TYPE/NAME` if `with_type` is set.
    Names { kind: String, with_type: bool },
    /// The namespaces.
    Namespaces,
    /// The entries in a section of the kubeconfig.
    Entries(&'static str),
    /// The containers of `pod`.
    Containers { pod: String },
    /// No candidates: the shell completes file names.
    Files,
}

/// Determines how to complete the last of `words`.
pub fn completion_source(program: &Command, words: &[String]) -> CompletionSource {
    let Some((current, before)) = words.split_last() else {
        return CompletionSource::Files;
    };
    let mut command = program;
    let mut positionals: Vec<&str> = Vec::new();
    let mut command_path: Vec<&str> = Vec::new();
    let mut flag_awaiting_value: Option<&Arg> = None;
    for word in before {
        if flag_awaiting_value.take().is_some() {
            continue;
        }
        if word == "--" {
            return CompletionSource::Files;
        }
        if word.starts_with('-') && word.len() > 1 {
            flag_awaiting_value = if word.contains('=') {
                None
            } else {
                find_flag(program, command, word).filter(|arg| needs_value(arg))
            };
            continue;
        }
        match command.find_subcommand(word) {
            Some(next) if positionals.is_empty() => {
                command = next;
                command_path.push(next.get_name());
            }
            _ => positionals.push(word),
        }
    }
    if let Some(arg) = flag_awaiting_value {
        return flag_value_source(arg, positionals.first().copied());
    }
    if current.starts_with('-') {
        if let Some((name, _)) = current.split_once('=') {
            return find_flag(program, command, name).map_or(CompletionSource::Files, |arg| {
                flag_value_source(arg, positionals.first().copied())
            });
        }
        let mut flags: Vec<String> = command
            .get_arguments()
            .chain(program.get_arguments().filter(|arg| arg.is_global_set()))
            .filter(|arg| !arg.is_hide_set())
            .filter_map(|arg| arg.get_long().map(|long| format!("--{long}")))
            .collect();
        flags.sort();
        flags.dedup();
        return CompletionSource::Words(flags);
    }
    if command.has_subcommands() && positionals.is_empty() {
        return CompletionSource::Words(
            command
                .get_subcommands()
                .filter(|sub| !sub.is_hide_set())
                .map(|sub| sub.get_name().to_owned())
                .collect(),
        );
    }
    operand_source(&command_path, &positionals, current)
}

fn operand_source(command_path: &[&str], positionals: &[&str], current: &str) -> CompletionSource {
    let command_name = command_path.first().copied().unwrap_or_default();
    let names = |kind: &str, with_type: bool| CompletionSource::Names {
        kind: kind.to_owned(),
        with_type,
    };
    match (command_name, command_path.get(1).copied()) {
        ("logs" | "exec" | "attach" | "debug" | "port-forward", _) => {
            match (current.split_once('/'), positionals.len()) {
                (Some((kind, _)), 0) => names(kind, true),
                (None, 0) => names("pods", false),
                (_, 1) if command_name == "logs" => CompletionSource::Containers {
                    pod: positionals[0].to_owned(),
                },
                _ => CompletionSource::Files,
            }
        }
        ("cordon" | "uncordon" | "drain", _) => names("nodes", false),
        ("top", Some(kind)) => names(kind, false),
        ("certificate", _) => names("certificatesigningrequests", false),
        ("config", Some("delete-cluster" | "set-cluster")) => CompletionSource::Entries("clusters"),
        ("config", Some("delete-user" | "set-credentials")) => CompletionSource::Entries("users"),
        ("config", Some("use-context" | "delete-context" | "set-context" | "rename-context")) => {
            CompletionSource::Entries("contexts")
        }
        (
            "get" | "describe" | "delete" | "label" | "annotate" | "scale" | "patch" | "edit" | "expose" | "wait"
            | "rollout" | "history" | "set" | "taint" | "explain" | "auth" | "apply" | "autoscale",
            _,
        ) => match (current.split_once('/'), positionals.first()) {
            (Some((kind, _)), _) => names(kind, true),
            (None, None) => CompletionSource::Types,
            (None, Some(first)) if first.contains('/') => CompletionSource::Types,
            (None, Some(first)) => names(first, false),
        },
        _ => CompletionSource::Files,
    }
}

fn find_flag<'a>(program: &'a Command, command: &'a Command, word: &str) -> Option<&'a Arg> {
    let all = || command.get_arguments().chain(program.get_arguments());
    match word.strip_prefix("--") {
        Some(long) => all().find(|arg| arg.get_long() == Some(long)),
        None => {
            let letter = word.chars().last()?;
            all().find(|arg| arg.get_short() == Some(letter))
        }
    }
}

fn flag_value_source(arg: &Arg, pod: Option<&str>) -> CompletionSource {
    match arg.get_id().as_str() {
        "namespace" => CompletionSource::Namespaces,
        "context" => CompletionSource::Entries("contexts"),
        "cluster" => CompletionSource::Entries("clusters"),
        "user" => CompletionSource::Entries("users"),
        "container" => pod.map_or(CompletionSource::Files, |pod| CompletionSource::Containers {
            pod: pod.to_owned(),
        }),
        "output" => CompletionSource::Words(
            ["json", "yaml", "name", "wide", "jsonpath=", "custom-columns="]
                .map(str::to_owned)
                .to_vec(),
        ),
        "dry_run" => CompletionSource::Words(["none", "client", "server"].map(str::to_owned).to_vec()),
        _ => {
            let values: Vec<String> = arg
                .get_possible_values()
                .iter()
                .map(|value| value.get_name().to_owned())
                .collect();
            if values.is_empty() {
                CompletionSource::Files
            } else {
                CompletionSource::Words(values)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command;

    fn source_for(line: &str) -> CompletionSource {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        completion_source(&command(), &words)
    }

    #[test]
    fn completion_source_depends_on_the_preceding_words() {
        let names = |kind: &str, with_type| CompletionSource::Names {
            kind: kind.to_owned(),
            with_type,
        };
        assert!(
            matches!(source_for("ge"), CompletionSource::Words(words) if words.contains(&"get".to_owned()) && words.contains(&"rollout".to_owned()))
        );
        assert_eq!(source_for("get po"), CompletionSource::Types);
        assert_eq!(source_for("get pods we"), names("pods", false));
        assert_eq!(source_for("get -o wide pods we"), names("pods", false));
        assert_eq!(source_for("describe deploy/we"), names("deploy", true));
        assert_eq!(source_for("logs we"), names("pods", false));
        assert_eq!(
            source_for("logs web -c "),
            CompletionSource::Containers { pod: "web".to_owned() }
        );
        assert_eq!(source_for("get pods -n "), CompletionSource::Namespaces);
        assert_eq!(source_for("-n shop get pods "), names("pods", false));
        assert_eq!(source_for("config use-context "), CompletionSource::Entries("contexts"));
        assert!(
            matches!(source_for("rollout "), CompletionSource::Words(words) if words.contains(&"status".to_owned()))
        );
        assert_eq!(source_for("rollout status deploy/"), names("deploy", true));
        assert!(
            matches!(source_for("get pods --al"), CompletionSource::Words(words) if words.contains(&"--all-namespaces".to_owned()) && words.contains(&"--kubeconfig".to_owned()))
        );
        assert!(
            matches!(source_for("get pods -o "), CompletionSource::Words(words) if words.contains(&"yaml".to_owned()))
        );
        assert_eq!(source_for("exec web -- l"), CompletionSource::Files);
        assert_eq!(source_for("apply -f "), CompletionSource::Files);
    }
}
