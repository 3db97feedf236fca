//! `completion`: shell tab completion for commands, flags and object names.
//!
//! Each shell's script runs `kubectl __complete WORDS...`, which prints one candidate per line.

use std::time::Duration;

use clap::{Arg, Command};
use serde_json::Value;
use trierarch_console::output::emit;
use trierarch_session::Session;
use trierarch_session::globals::{Globals, kubeconfig_paths};

use crate::config;

/// The maximum time spent fetching completion candidates.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `completion`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  source <(kubectl completion bash)                    enable completion in the current shell
  kubectl completion zsh > \"${fpath[1]}/_kubectl\"      install completion permanently
  kubectl completion fish | source")]
pub struct Args {
    /// Shell to print the completion script for
    #[arg(value_parser = ["bash", "zsh", "fish"])]
    pub shell: String,
}

/// Returns the executable's file name and the command that the scripts use to run kubectl.
fn program() -> (String, String) {
    let first = std::env::args().next().unwrap_or_else(|| "kubectl".to_owned());
    let base = first.rsplit('/').next().unwrap_or("kubectl").to_owned();
    if base == "kubectl" {
        (base, "kubectl".to_owned())
    } else {
        (base.clone(), format!("{base} kubectl"))
    }
}

/// Prints the completion script for a shell.
///
/// # Errors
/// Returns an error if standard output cannot be written.
pub fn script(args: &Args) -> anyhow::Result<()> {
    let (base, command) = program();
    // Skip the words of the command itself: two if it is invoked as `trierarch kubectl`.
    let skip = command.split(' ').count();
    let text = match args.shell.as_str() {
        "bash" => format!(
            "_kubectl_words() {{\n  local IFS=$'\\n' cur=\"${{COMP_WORDS[COMP_CWORD]}}\"\n  \
             COMPREPLY=($({command} __complete \"${{COMP_WORDS[@]:{skip}:COMP_CWORD-{skip}+1}}\" 2>/dev/null))\n  \
             [[ ${{COMPREPLY[0]}} == */ || ${{COMPREPLY[0]}} == *= ]] && compopt -o nospace\n}}\n\
             complete -o default -F _kubectl_words kubectl\n"
        ),
        "zsh" => format!(
            "#compdef kubectl\n_kubectl() {{\n  local -a found\n  found=(\"${{(@f)$({command} __complete \"${{(@)words[{from},CURRENT]}}\" 2>/dev/null)}}\")\n  \
             [[ -n ${{found[1]}} ]] && compadd -Q -- $found || _files\n}}\ncompdef _kubectl kubectl\n",
            from = skip + 1
        ),
        _ => format!(
            "function __kubectl_complete\n  set -l words (commandline -opc) (commandline -ct)\n  {command} __complete $words[{from}..-1] 2>/dev/null\nend\n\
             complete -c kubectl -f -a '(__kubectl_complete)'\n",
            from = skip + 1
        ),
    };
    let text = if base == "kubectl" {
        text
    } else {
        text.replace(
            "complete -o default -F _kubectl_words kubectl",
            "complete -o default -F _kubectl_words kubectl\nalias kubectl='trierarch kubectl'",
        )
    };
    emit(&text)
}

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
    /// The contexts in the kubeconfig.
    Contexts,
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
                find_flag(program, command, word).filter(|arg| takes_value(arg))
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
    let command_name = command_path.first().copied().unwrap_or_default();
    let names = |kind: &str, with_type: bool| CompletionSource::Names {
        kind: kind.to_owned(),
        with_type,
    };
    match (command_name, command_path.get(1).copied()) {
        ("logs" | "exec" | "attach" | "port-forward", _) => match (current.split_once('/'), positionals.len()) {
            (Some((kind, _)), 0) => names(kind, true),
            (None, 0) => names("pods", false),
            (_, 1) if command_name == "logs" => CompletionSource::Containers {
                pod: positionals[0].to_owned(),
            },
            _ => CompletionSource::Files,
        },
        ("cordon" | "uncordon" | "drain", _) => names("nodes", false),
        ("config", Some("use-context" | "delete-context" | "set-context" | "rename-context")) => {
            CompletionSource::Contexts
        }
        (
            "get" | "describe" | "delete" | "label" | "annotate" | "scale" | "patch" | "edit" | "expose" | "wait"
            | "rollout" | "history" | "set" | "taint" | "explain" | "auth" | "apply",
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

fn takes_value(arg: &Arg) -> bool {
    arg.get_action().takes_values() && !arg.is_require_equals_set()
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
        "context" => CompletionSource::Contexts,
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

/// Prints the completion candidates for the last of `words`. Prints nothing if the server is unreachable.
///
/// # Errors
/// Returns an error if standard output cannot be written.
pub async fn complete(program: &Command, globals: &Globals, words: &[String]) -> anyhow::Result<()> {
    let mut globals = globals.clone();
    // Flags that were already typed select the cluster and the namespace.
    let mut typed = words.iter();
    while let Some(word) = typed.next() {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (word.as_str(), None),
        };
        let slot = match name {
            "-n" | "--namespace" => &mut globals.namespace,
            "--context" => &mut globals.context,
            _ => continue,
        };
        *slot = value.or_else(|| typed.next().cloned());
    }
    let current = words.last().cloned().unwrap_or_default();
    let found = tokio::time::timeout(TIMEOUT, candidates(&globals, completion_source(program, words)))
        .await
        .unwrap_or_else(|_elapsed| Ok(Vec::new()))
        .unwrap_or_default();
    let prefix = current
        .split_once('=')
        .filter(|_| current.starts_with('-'))
        .map_or(current.as_str(), |(_, value)| value);
    let mut matching: Vec<&String> = found.iter().filter(|candidate| candidate.starts_with(prefix)).collect();
    matching.sort();
    matching.dedup();
    emit(
        &matching
            .into_iter()
            .map(|candidate| format!("{candidate}\n"))
            .collect::<String>(),
    )
}

async fn candidates(globals: &Globals, source: CompletionSource) -> anyhow::Result<Vec<String>> {
    let names = |list: &Value| -> Vec<String> {
        list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|item| item["metadata"]["name"].as_str().map(str::to_owned))
            .collect()
    };
    match source {
        CompletionSource::Words(words) => Ok(words),
        CompletionSource::Files => Ok(Vec::new()),
        CompletionSource::Contexts => {
            let all = config::merge_raw(&kubeconfig_paths(globals))?;
            Ok(all["contexts"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|entry| entry["name"].as_str().map(str::to_owned))
                .collect())
        }
        CompletionSource::Types => {
            let session = Session::open(globals)?;
            Ok(session
                .discovery()
                .await?
                .resources
                .iter()
                .map(|resource| resource.plural.clone())
                .collect())
        }
        CompletionSource::Namespaces => Ok(names(&Session::open(globals)?.get("/api/v1/namespaces").await?)),
        CompletionSource::Names { kind, with_type } => {
            let session = Session::open(globals)?;
            let resource = session.discovery().await?.resource(&kind)?;
            let list = session.get(&resource.collection_path(Some(&session.namespace))).await?;
            Ok(names(&list)
                .into_iter()
                .map(|name| if with_type { format!("{kind}/{name}") } else { name })
                .collect())
        }
        CompletionSource::Containers { pod } => {
            let session = Session::open(globals)?;
            let pod = session
                .get(&format!("/api/v1/namespaces/{}/pods/{pod}", session.namespace))
                .await?;
            Ok(crate::pods::container_names(&pod))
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
        assert_eq!(source_for("config use-context "), CompletionSource::Contexts);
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
