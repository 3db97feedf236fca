//! `trierarch kubectl`, also run when the program is named `kubectl`. It has the real kubectl's syntax, messages and
//! exit codes, and works with any Kubernetes API server.
//!
//! Each command is a file in `commands` with its arguments, validation and `run`. Logic that needs no server is in
//! testable functions: [`print`] and [`describe`] turn objects into text, [`select`] turns arguments into API paths,
//! and [`three_way`] turns files and live objects into patches. [`fallback`] passes unsupported commands to a real
//! kubectl. The connection, the global flags and the reading of files are in `trierarch-session`.

#![allow(
    unreachable_pub,
    reason = "all modules are private, so pub means visible in this crate"
)]

mod commands;
mod config;
mod deletion;
mod deprecated;
mod describe;
mod drain;
mod errors;
mod fallback;
#[cfg(test)]
mod fixtures;
mod last_applied;
mod local_cluster;
mod mutate;
mod pods;
mod print;
mod raw;
mod recreate;
mod remote;
mod select;
mod three_way;
mod waiting;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
pub use commands::apply::{apply_object, check_object, last_applied_object};
pub use commands::create::job_from_cron_job;
pub use commands::port_target::PortTarget;
pub use describe::generic::label as field_label;
pub use describe::pod::probe as describe_probe;
pub use drain::DrainConcerns;
pub use trierarch_client::warning::parse_warnings;
pub use trierarch_session::discovery::{Discovery, Resource};
pub use trierarch_session::globals::Globals;
pub use trierarch_session::local_cluster::{local_kubeconfig, set_local_kubeconfig};
pub use trierarch_session::manifest::{document_objects, documents};
pub use trierarch_session::{Session, escape};

pub use crate::deprecated::*;

/// Arguments of `kubectl`.
#[derive(clap::Args, Debug)]
#[command(args_override_self = true)]
pub struct Args {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    verb: KubectlCommand,
}

/// Manage a Kubernetes cluster.
#[derive(Parser, Debug)]
#[command(
    name = "kubectl",
    arg_required_else_help = true,
    disable_version_flag = true,
    after_help = "\
Examples:
  kubectl get nodes -o wide              list the cluster's nodes
  kubectl apply -f app.yaml              create or update the objects in a file
  kubectl get pods -w                    watch the pods
  kubectl describe pod NAME              show a pod's details and events
  kubectl logs NAME; kubectl exec -it NAME -- sh
  source <(kubectl completion bash)      enable Tab completion, including object names

Other commands and flags, such as debug, events, proxy and -k, are passed to a real kubectl on the PATH."
)]
struct Program {
    #[command(flatten)]
    args: Args,
}

#[derive(Subcommand, Debug)]
enum KubectlCommand {
    /// Display one or many resources
    Get(commands::get::Args),
    /// Show details of resources, including related objects and events
    Describe(commands::describe::Args),
    /// Create or update resources from files
    Apply(commands::apply::Args),
    /// Show the changes that apply would make
    Diff(commands::diff::Args),
    /// Create resources
    Create(commands::create::Args),
    /// Delete resources
    Delete(commands::delete::Args),
    /// Replace resources with the versions in files
    Replace(commands::replace::ReplaceArgs),
    /// Edit resources in an editor
    Edit(commands::replace::EditArgs),
    /// Update fields of resources
    Patch(commands::patch::Args),
    /// Set and remove labels
    Label(commands::label::Args),
    /// Set and remove annotations
    Annotate(commands::label::Args),
    /// Set container images and environment variables
    Set(commands::set::Args),
    /// Run an image as a pod
    Run(commands::run::RunArgs),
    /// Create a Service for a workload or pod
    Expose(commands::run::ExposeArgs),
    /// Set the number of replicas of a workload
    Scale(commands::scale::Args),
    /// Monitor, undo, restart, pause and resume rollouts of workloads
    Rollout(commands::rollout::Args),
    /// List the versions of an object with time, author and diff (only in Trierarch clusters)
    History(commands::history::Args),
    /// Wait for a condition on resources
    Wait(commands::wait::Args),
    /// Print the logs of containers
    Logs(commands::logs::Args),
    /// Run a command in a container
    Exec(commands::exec::Args),
    /// Attach to a container's process
    Attach(commands::exec::AttachArgs),
    /// Forward local ports to a pod
    PortForward(commands::port_forward::Args),
    /// Copy files to and from containers
    Cp(commands::copy::Args),
    /// Show the CPU and memory usage of nodes or pods
    Top(commands::top::Args),
    /// Mark nodes as unschedulable
    Cordon(commands::nodes::CordonArgs),
    /// Mark nodes as schedulable
    Uncordon(commands::nodes::CordonArgs),
    /// Cordon nodes and evict their pods
    Drain(commands::nodes::DrainArgs),
    /// Set and remove taints on nodes
    Taint(commands::nodes::TaintArgs),
    /// Inspect your identity and permissions
    Auth(commands::auth::Args),
    /// Show the documentation of a resource's fields
    Explain(commands::explain::Args),
    /// List the resource types that the server supports
    ApiResources(commands::info::ResourcesArgs),
    /// List the API versions that the server supports
    ApiVersions,
    /// Print the address of the control plane
    ClusterInfo(commands::info::ClusterInfoArgs),
    /// Print the client and server versions
    Version(commands::info::VersionArgs),
    /// View and modify kubeconfig files
    Config(commands::config::Args),
    /// Print a completion script for a shell
    Completion(commands::completion::Args),
    /// List the global flags
    Options,
    #[command(name = "__complete", hide = true)]
    Complete(RawArgs),
    #[command(hide = true)]
    Alpha(RawArgs),
    #[command(hide = true)]
    Autoscale(RawArgs),
    #[command(hide = true)]
    Certificate(RawArgs),
    #[command(hide = true)]
    Debug(RawArgs),
    #[command(hide = true)]
    Events(RawArgs),
    #[command(hide = true)]
    Kustomize(RawArgs),
    #[command(hide = true)]
    Kuberc(RawArgs),
    #[command(hide = true)]
    Plugin(RawArgs),
    #[command(hide = true)]
    Proxy(RawArgs),
}

/// Arguments that are collected without being parsed.
#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
struct RawArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Returns kubectl's arguments if the program was invoked as `kubectl` or `trierarch kubectl`.
pub fn called_as_kubectl(args: &[OsString]) -> Option<Vec<OsString>> {
    let name = Path::new(args.first()?).file_name()?;
    if name == "kubectl" {
        return Some(args[1..].to_vec());
    }
    (args.get(1)? == "kubectl").then(|| args[2..].to_vec())
}

/// Returns the clap definition of the command line.
pub fn command() -> clap::Command {
    Program::command()
}

/// Parses the arguments, runs the command and prints any error.
pub fn main(args: Vec<OsString>) -> ExitCode {
    let words: Vec<OsString> = std::iter::once(OsString::from("kubectl")).chain(args).collect();
    // A command line that is being completed is still incomplete, so it must not be parsed.
    if words.get(1).is_some_and(|word| word == "__complete") {
        let words: Vec<String> = words[2..]
            .iter()
            .map(|word| word.to_string_lossy().into_owned())
            .collect();
        return report(run(Args {
            globals: Globals::default(),
            verb: KubectlCommand::Complete(RawArgs { words }),
        }));
    }
    let parsed = command().try_get_matches_from(&words);
    if fallback::is_needed(&words, &parsed)
        && let Err(error) = fallback::exec_real_kubectl(&words[1..])
    {
        return report(Err(error));
    }
    let code = match parsed.and_then(|matches| Program::from_arg_matches(&matches)) {
        Ok(program) => match run(program.args) {
            Err(error) if error.is::<trierarch_console::exit::Exit>() => return report(Err(error)),
            outcome => report(outcome),
        },
        Err(error) => report_parse_error(&error, &words),
    };

    // For `diff`, the exit code 1 means that there are differences, upon which scripts apply them.
    if code == ExitCode::FAILURE && fallback::command_name(&words).as_deref() == Some("diff") {
        return ExitCode::from(2);
    }
    code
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

/// Runs the parsed command.
///
/// # Errors
/// Returns the command's error, which [`errors::explain`] formats for the user.
pub fn run(args: Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(dispatch(args));
    // A thread that is blocked on standard input must not keep the program from exiting.
    runtime.shutdown_background();
    outcome
}

async fn dispatch(mut args: Args) -> anyhow::Result<()> {
    if let KubectlCommand::Create(create) = &mut args.verb {
        commands::create::take_subjects(create, &mut args.globals.user);
    }
    // Handle the commands that need no server first.
    let subcommand = match args.verb {
        KubectlCommand::Config(config) => return commands::config::run(&args.globals, config),
        KubectlCommand::Completion(completion) => return commands::completion::script(&completion),
        KubectlCommand::Complete(rest) => {
            return commands::completion::complete(&command(), &args.globals, &rest.words).await;
        }
        KubectlCommand::Version(version) if version.client => {
            return commands::info::version(None, version).await;
        }
        KubectlCommand::Options => return print_global_flags(),
        KubectlCommand::Alpha(_) => return unsupported("alpha"),
        KubectlCommand::Autoscale(_) => return unsupported("autoscale"),
        KubectlCommand::Certificate(_) => return unsupported("certificate"),
        KubectlCommand::Debug(_) => return unsupported("debug"),
        KubectlCommand::Events(_) => return unsupported("events"),
        KubectlCommand::Kustomize(_) => return unsupported("kustomize"),
        KubectlCommand::Kuberc(_) => return unsupported("kuberc"),
        KubectlCommand::Plugin(_) => return unsupported("plugin"),
        KubectlCommand::Proxy(_) => return unsupported("proxy"),
        verb => verb,
    };
    let must_match_version = std::mem::take(&mut args.globals.match_server_version);
    let session = Session::open(&args.globals)?;
    if must_match_version {
        Box::pin(commands::info::check_server_version(&session)).await?;
    }
    // Boxed, because the combined future of all commands is large.
    Box::pin(run_with_session(&session, subcommand)).await?;
    if session.globals.warnings_as_errors && session.warnings() > 0 {
        let count = session.warnings();
        anyhow::bail!("{count} warning{} received", if count == 1 { "" } else { "s" });
    }
    Ok(())
}

async fn run_with_session(session: &Session, subcommand: KubectlCommand) -> anyhow::Result<()> {
    match subcommand {
        KubectlCommand::Get(args) => Box::pin(commands::get::run(session, args)).await,
        KubectlCommand::Describe(args) => Box::pin(commands::describe::run(session, args)).await,
        KubectlCommand::Apply(args) => Box::pin(commands::apply::run(session, args)).await,
        KubectlCommand::Diff(args) => Box::pin(commands::diff::run(session, args)).await,
        KubectlCommand::Create(args) => Box::pin(commands::create::run(session, args)).await,
        KubectlCommand::Delete(args) => Box::pin(commands::delete::run(session, args)).await,
        KubectlCommand::Replace(args) => Box::pin(commands::replace::replace(session, args)).await,
        KubectlCommand::Edit(args) => Box::pin(commands::replace::edit(session, args)).await,
        KubectlCommand::Patch(args) => Box::pin(commands::patch::run(session, args)).await,
        KubectlCommand::Label(args) => {
            Box::pin(commands::label::run(
                session,
                args,
                commands::label::MetadataMap::Labels,
            ))
            .await
        }
        KubectlCommand::Annotate(args) => {
            Box::pin(commands::label::run(
                session,
                args,
                commands::label::MetadataMap::Annotations,
            ))
            .await
        }
        KubectlCommand::Set(args) => Box::pin(commands::set::run(session, args)).await,
        KubectlCommand::Run(args) => Box::pin(commands::run::run(session, args)).await,
        KubectlCommand::Expose(args) => Box::pin(commands::run::expose(session, args)).await,
        KubectlCommand::Scale(args) => Box::pin(commands::scale::run(session, args)).await,
        KubectlCommand::Rollout(args) => Box::pin(commands::rollout::run(session, args)).await,
        KubectlCommand::History(args) => Box::pin(commands::history::run(session, args)).await,
        KubectlCommand::Wait(args) => Box::pin(commands::wait::run(session, args)).await,
        KubectlCommand::Logs(args) => Box::pin(commands::logs::run(session, args)).await,
        KubectlCommand::Exec(args) => Box::pin(commands::exec::run(session, args)).await,
        KubectlCommand::Attach(args) => Box::pin(commands::exec::attach(session, args)).await,
        KubectlCommand::PortForward(args) => Box::pin(commands::port_forward::run(session, args)).await,
        KubectlCommand::Cp(args) => Box::pin(commands::copy::run(session, args)).await,
        KubectlCommand::Cordon(args) => Box::pin(commands::nodes::cordon(session, args, true)).await,
        KubectlCommand::Uncordon(args) => Box::pin(commands::nodes::cordon(session, args, false)).await,
        KubectlCommand::Drain(args) => Box::pin(commands::nodes::drain(session, args)).await,
        KubectlCommand::Taint(args) => Box::pin(commands::nodes::taint(session, args)).await,
        KubectlCommand::Auth(args) => Box::pin(commands::auth::run(session, args)).await,
        KubectlCommand::Explain(args) => Box::pin(commands::explain::run(session, args)).await,
        KubectlCommand::ApiResources(args) => Box::pin(commands::info::resources(session, args)).await,
        KubectlCommand::ApiVersions => Box::pin(commands::info::versions(session)).await,
        KubectlCommand::ClusterInfo(args) => Box::pin(commands::info::cluster_info(session, args)).await,
        KubectlCommand::Version(args) => Box::pin(commands::info::version(Some(session), args)).await,
        KubectlCommand::Top(args) => Box::pin(commands::top::run(session, args)).await,
        // `dispatch` has handled the other commands.
        _ => Ok(()),
    }
}

fn unsupported(command_name: &str) -> anyhow::Result<()> {
    anyhow::bail!(
        "this kubectl does not support {command_name:?}: install the real kubectl (https://kubernetes.io/docs/tasks/tools/) on the PATH, and this command will use it"
    )
}

fn print_global_flags() -> anyhow::Result<()> {
    let mut text = "The following options can be passed to any command:\n\n".to_owned();
    for arg in command()
        .get_arguments()
        .filter(|arg| arg.is_global_set() && !arg.is_hide_set())
    {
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
    trierarch_console::output::emit(&text)
}

/// Executes the plugin `kubectl-COMMAND` from `PATH`, as the real kubectl does. Returns `None` if there is no such
/// plugin, and the error if it cannot be executed.
fn exec_plugin(words: &[OsString]) -> Option<std::io::Error> {
    use std::os::unix::process::CommandExt as _;
    let command_name = words.get(1)?.to_str()?.replace('-', "_");
    let name = format!("kubectl-{command_name}");
    let path = std::env::split_paths(&std::env::var_os("PATH")?)
        .map(|folder| folder.join(&name))
        .find(|path| path.is_file())?;
    let kubeconfig = local_cluster::for_other_program(&words[2..]).map(|path| ("KUBECONFIG", path));
    Some(
        std::process::Command::new(path)
            .args(&words[2..])
            .envs(kubeconfig)
            .exec(),
    )
}

/// Prints the help or the error for a command line that clap did not accept, worded as in the real kubectl where
/// possible.
fn report_parse_error(error: &clap::Error, words: &[OsString]) -> ExitCode {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        _ => String::new(),
    };
    let root_command = command();
    let mut current_command = &root_command;
    let mut command_path = Vec::new();
    for word in words[1..].iter().map(|word| word.to_string_lossy()) {
        if let Some(next) = current_command.find_subcommand(word.as_ref()) {
            command_path.push(next.get_name().to_owned());
            current_command = next;
        }
    }
    let usage = format!("See 'kubectl {} --help' for usage.", command_path.join(" ")).replace("  ", " ");
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ignored = error.print();
            ExitCode::SUCCESS
        }
        ErrorKind::UnknownArgument => {
            let argument = context(ContextKind::InvalidArg);
            let flag = argument.split('=').next().unwrap_or_default();
            if flag.starts_with("--") {
                trierarch_console::output::note(format!("error: unknown flag: {flag}\n{usage}"));
            } else if let Some(letter) = flag.strip_prefix('-').and_then(|letters| letters.chars().next()) {
                trierarch_console::output::note(format!(
                    "error: unknown shorthand flag: {letter:?} in {flag}\n{usage}"
                ));
            } else {
                trierarch_console::output::note(format!("error: unexpected argument {flag:?}\n{usage}"));
            }
            ExitCode::FAILURE
        }
        ErrorKind::InvalidSubcommand => {
            if command_path.is_empty()
                && let Some(exec_error) = exec_plugin(words)
            {
                trierarch_console::output::note(format!("error: cannot run the plugin: {exec_error}"));
                return ExitCode::FAILURE;
            }
            let parent = if command_path.is_empty() {
                "kubectl".to_owned()
            } else {
                format!("kubectl {}", command_path.join(" "))
            };
            let unknown_name = context(ContextKind::InvalidSubcommand);
            let suggestions = similar_names(
                &unknown_name,
                root_command.get_subcommands().map(clap::Command::get_name),
            );
            let hint = if command_path.is_empty() && !suggestions.is_empty() {
                format!("\n\nDid you mean this?\n\t{}", suggestions.join("\n\t"))
            } else {
                String::new()
            };
            trierarch_console::output::note(format!("error: unknown command {unknown_name:?} for {parent:?}{hint}"));
            ExitCode::FAILURE
        }
        ErrorKind::MissingRequiredArgument => {
            let missing = match error.get(ContextKind::InvalidArg) {
                Some(ContextValue::Strings(all)) => all.clone(),
                _ => Vec::new(),
            };
            trierarch_console::output::note(missing_arguments_message(&missing, &command_path.join(" ")));
            ExitCode::FAILURE
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let (argument, value) = (context(ContextKind::InvalidArg), context(ContextKind::InvalidValue));
            let flag = argument.split([' ', '=', '[']).next().unwrap_or_default();
            let is_boolean_flag = matches!(error.get(ContextKind::ValidValue), Some(ContextValue::Strings(values)) if values.iter().any(|value| value == "true"));
            let function = if is_boolean_flag { "ParseBool" } else { "ParseInt" };
            trierarch_console::output::note(format!(
                "error: invalid argument {value:?} for {flag:?} flag: strconv.{function}: parsing {value:?}: invalid syntax\n{usage}"
            ));
            ExitCode::FAILURE
        }
        _ => {
            trierarch_console::output::note(error.to_string().trim_end());
            ExitCode::FAILURE
        }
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
        format!("error: exactly one NAME is required, got 0\nSee 'kubectl {command_name} -h' for help and examples")
    } else {
        format!("error: required flag(s) {} not set", flags.join(", "))
    }
}

/// Returns the names that are within an edit distance of two from `given`, or that begin with it.
fn similar_names<'a>(given: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    const EDIT_DISTANCE_MAX: usize = 2;
    let mut found: Vec<&str> = names
        .filter(|name| {
            !name.starts_with('_') && (edit_distance(given, name) <= EDIT_DISTANCE_MAX || name.starts_with(given))
        })
        .collect();
    found.sort_unstable();
    found
}

/// Returns the Levenshtein distance between two strings.
fn edit_distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (at, letter) in left.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], at + 1);
        for (column, other) in right.iter().enumerate() {
            let replaced = diagonal + usize::from(letter != *other);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use clap::ArgAction;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn kubectl_mode_depends_on_the_program_name() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(
            called_as_kubectl(&words("/usr/bin/kubectl get pods")),
            Some(words("get pods"))
        );
        assert_eq!(called_as_kubectl(&words("trierarch kubectl get")), Some(words("get")));
        assert_eq!(called_as_kubectl(&words("trierarch up kubectl")), None);
    }

    #[test]
    fn similar_commands_are_suggested() {
        assert_eq!(
            (
                edit_distance("get", "get"),
                edit_distance("gte", "get"),
                edit_distance("bogus", "logs")
            ),
            (0, 2, 2)
        );
        assert_eq!(similar_names("desc", ["describe", "delete"].into_iter()), ["describe"]);
    }

    #[test]
    fn errors_name_the_missing_arguments() {
        assert_eq!(
            missing_arguments_message(&["--image <IMAGE>".to_owned(), "<NAME>".to_owned()], "run"),
            "error: required flag(s) \"image\" not set"
        );
        assert!(
            missing_arguments_message(&["<NAME>".to_owned()], "create cm")
                .starts_with("error: exactly one NAME is required, got 0\nSee 'kubectl create cm -h'")
        );
    }

    #[test]
    fn command_lines_of_the_real_kubectl_are_accepted() {
        for line in [
            "-n shop get pods -o=wide --show-labels",
            "get pods,svc -A -l app=x --sort-by=.metadata.name --no-headers",
            "get --raw /healthz",
            "apply -f - --server-side --force-conflicts --dry-run=server",
            "apply -R -f dir --validate=false",
            "delete pod a --grace-period=0 --force --wait=false --ignore-not-found",
            "delete pods --all --cascade=orphan",
            "logs -f a -c b --tail=5 --since=1m --timestamps",
            "exec -it a -c b -- sh -c ls",
            "exec a -i -t -n shop -- cat /x",
            "run x --image=i --restart=Never --rm -it --command -- sh -c ls",
            "run x --image=i --env=A=b -- arg1 --arg2",
            "create deployment x --image=a --replicas=2 -- cmd",
            "create rolebinding x --role=r --user=u --serviceaccount=a:b",
            "create secret generic x --from-literal=a=b --dry-run=client -o yaml",
            "label pods a x=y z- --overwrite",
            "rollout undo deploy/x --to-revision=2",
            "rollout status deploy x --watch=false",
            "scale --replicas=3 rc/x",
            "wait --for=condition=Ready pod/x --timeout=-1s",
            "patch node n --type=json -p [{}]",
            "port-forward svc/x 8080:80 --address 0.0.0.0",
            "config set-context --current --namespace=x",
            "config set-cluster c --server=https://x",
            "auth can-i get pods --as=system:serviceaccount:a:b",
            "taint nodes n k=v:NoSchedule k2-",
            "top pods --containers",
            "expose deploy x --port=80 --target-port=http",
            "explain pod.spec --recursive",
            "api-resources --verbs=list --namespaced=false -o name",
            "set image deploy/x a=b",
            "cp a b:/c",
        ] {
            let words = std::iter::once("kubectl").chain(line.split(' '));
            assert!(
                Program::try_parse_from(words.clone()).is_ok(),
                "{line}: {}",
                Program::try_parse_from(words).expect_err("it cannot be read")
            );
        }
    }

    #[test]
    fn every_boolean_flag_of_kubectl_takes_a_value() {
        let mut pending = vec![kubectl()];
        while let Some(command) = pending.pop() {
            for flag in command.get_arguments() {
                let is_plain = matches!(flag.get_action(), ArgAction::SetTrue | ArgAction::SetFalse);
                assert!(!is_plain, "{flag:?} of {} needs bool_flag", command.get_name());
            }
            pending.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn the_last_value_of_a_repeated_flag_counts() {
        let matches = kubectl().get_matches_from(["kubectl", "get", "pods", "-Aw", "--watch=false"]);
        let get = matches.subcommand_matches("get").unwrap();
        assert_eq!(
            ["watch", "all_namespaces"].map(|flag| get.get_flag(flag)),
            [false, true]
        );
    }

    fn kubectl() -> clap::Command {
        <Args as clap::Args>::augment_args(clap::Command::new("kubectl"))
    }
}
