//! The commands and the global flags. An ordinary run builds the definition of only its own command.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args as _, Command, CommandFactory as _, FromArgMatches, Parser};
use trierarch_session::globals::Globals;

use crate::commands;

/// Arguments of `kubectl`.
#[derive(clap::Args, Debug)]
#[command(args_override_self = true)]
pub struct Args {
    #[command(flatten)]
    pub(super) globals: Globals,
    #[command(flatten)]
    pub(super) extra: KubectlGlobals,
    #[command(subcommand)]
    pub(super) verb: KubectlCommand,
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

The flags and subcommands of a newer kubectl are passed to a real kubectl on the PATH."
)]
struct Program {
    #[command(flatten)]
    args: Args,
}

/// The global flags that Trierarch's other commands do not have.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Global flags", args = go_runtime_flags())]
pub(super) struct KubectlGlobals {
    /// Path to the file with aliases and default flags [default: the file in KUBERC, else ~/.kube/kuberc]
    #[arg(long, global = true, value_name = "FILE", hide_short_help = true)]
    pub kuberc: Option<String>,
    /// URL of the http, https or socks5 proxy for requests to the API server
    #[arg(long, global = true, value_name = "URL", hide_short_help = true)]
    pub proxy_url: Option<String>,
}

/// The arguments of a command that has none.
#[derive(clap::Args, Debug)]
pub(super) struct NoArgs {}

/// Arguments that are collected without being parsed.
#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
pub(super) struct RawArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

/// Defines [`KubectlCommand`]. Unlike clap's derive macro, it can also build a single command by its name.
macro_rules! define_commands {
    ($($name:literal => $variant:ident($args:ty): $about:literal,)*) => {
        #[derive(Debug)]
        #[allow(clippy::large_enum_variant, reason = "only one value exists per process")]
        pub(super) enum KubectlCommand {
            $($variant($args),)*
        }

        const NAMES: &[&str] = &[$($name,)*];

        /// Builds the definition of the built-in command with this name.
        pub(super) fn subcommand(name: &str) -> Option<Command> {
            let (name, about, add_arguments): (&'static str, &'static str, fn(Command) -> Command) = match name {
                $($name => ($name, $about, <$args>::augment_args as fn(Command) -> Command),)*
                _ => return None,
            };
            let is_hidden = matches!(name, "alpha" | "__complete");
            Some(add_arguments(Command::new(name)).about(about).long_about(None).hide(is_hidden))
        }

        impl FromArgMatches for KubectlCommand {
            fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
                match matches.subcommand() {
                    $(Some(($name, inner)) => <$args>::from_arg_matches(inner).map(Self::$variant),)*
                    _ => Err(clap::Error::new(ErrorKind::MissingSubcommand)),
                }
            }

            fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
                Self::from_arg_matches(matches).map(|parsed| *self = parsed)
            }
        }
    };
}

define_commands! {
    "get" => Get(commands::get::Args):
        "Display one or many resources",
    "describe" => Describe(commands::describe::Args):
        "Show details of resources, including related objects and events",
    "events" => Events(commands::events::Args):
        "List events, oldest first",
    "apply" => Apply(commands::apply::Args):
        "Create or update resources from files",
    "diff" => Diff(commands::diff::Args):
        "Show the changes that apply would make",
    "kustomize" => Kustomize(commands::kustomize::Args):
        "Print the objects of a kustomization, using the installed Kustomize",
    "create" => Create(commands::create::Args):
        "Create resources",
    "delete" => Delete(commands::delete::Args):
        "Delete resources",
    "replace" => Replace(commands::replace::Args):
        "Replace resources with the versions in files",
    "edit" => Edit(commands::edit::Args):
        "Edit resources in an editor",
    "patch" => Patch(commands::patch::Args):
        "Update fields of resources",
    "label" => Label(commands::label::Args):
        "Set and remove labels",
    "annotate" => Annotate(commands::label::Args):
        "Set and remove annotations",
    "set" => Set(commands::set::Args):
        "Set images, environment variables, resources and other fields",
    "run" => Run(commands::run::Args):
        "Run an image as a pod",
    "expose" => Expose(commands::expose::Args):
        "Create a Service for a workload or pod",
    "scale" => Scale(commands::scale::Args):
        "Set the number of replicas of a workload",
    "autoscale" => Autoscale(commands::autoscale::Args):
        "Create a HorizontalPodAutoscaler for a workload",
    "rollout" => Rollout(commands::rollout::Args):
        "Monitor, undo, restart, pause and resume rollouts of workloads",
    "history" => History(commands::history::Args):
        "List the versions of an object with time, author and diff (only in Trierarch clusters)",
    "wait" => Wait(commands::wait::Args):
        "Wait for a condition on resources",
    "logs" => Logs(commands::logs::Args):
        "Print the logs of containers",
    "exec" => Exec(commands::exec::Args):
        "Run a command in a container",
    "attach" => Attach(commands::exec::AttachArgs):
        "Attach to a container's process",
    "debug" => Debug(commands::debug::Args):
        "Start a container for troubleshooting a pod or node",
    "port-forward" => PortForward(commands::port_forward::Args):
        "Forward local ports to a pod",
    "proxy" => Proxy(commands::proxy::Args):
        "Serve the API on a local port, with your credentials",
    "cp" => Cp(commands::copy::Args):
        "Copy files to and from containers",
    "top" => Top(commands::top::Args):
        "Show the CPU and memory usage of nodes or pods",
    "cordon" => Cordon(commands::nodes::CordonArgs):
        "Mark nodes as unschedulable",
    "uncordon" => Uncordon(commands::nodes::CordonArgs):
        "Mark node as schedulable again",
    "drain" => Drain(commands::nodes::DrainArgs):
        "Cordon nodes and evict their pods",
    "taint" => Taint(commands::nodes::TaintArgs):
        "Set and remove taints on nodes",
    "auth" => Auth(commands::auth::Args):
        "Inspect your identity and permissions",
    "certificate" => Certificate(commands::certificate::Args):
        "Approve and deny certificate signing requests",
    "explain" => Explain(commands::explain::Args):
        "Show the documentation of a resource's fields",
    "api-resources" => ApiResources(commands::info::ResourcesArgs):
        "List the resource types that the server supports",
    "api-versions" => ApiVersions(NoArgs):
        "List the API versions that the server supports",
    "cluster-info" => ClusterInfo(commands::info::ClusterInfoArgs):
        "Print the address of the control plane",
    "version" => Version(commands::info::VersionArgs):
        "Print the client and server versions",
    "config" => Config(commands::config::Args):
        "Modify kubeconfig files, or view them",
    "kuberc" => Kuberc(commands::kuberc::Args):
        "View and set aliases, default flags and permitted credential plugins",
    "plugin" => Plugin(commands::plugin::Args):
        "List the plugins on the PATH",
    "completion" => Completion(commands::completion::Args):
        "Print a completion script for a shell",
    "options" => Options(NoArgs):
        "List the global flags",
    "alpha" => Alpha(NoArgs):
        "List the experimental commands",
    "__complete" => Complete(RawArgs):
        "Print the candidates for a completion script",
}

impl clap::Subcommand for KubectlCommand {
    fn augment_subcommands(command: Command) -> Command {
        command.subcommands(NAMES.iter().copied().filter_map(subcommand))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        NAMES.contains(&name)
    }
}

/// Returns the clap definition of the command line.
pub fn command() -> Command {
    Program::command()
}

/// Returns the definition of the global flags, without any command.
pub(super) fn root() -> Command {
    let root = Command::new("kubectl").args_override_self(true);
    KubectlGlobals::augment_args(Globals::augment_args(root))
}

/// Returns the flags for Go's profiler and logger. They have no field, because `debug` has a `--profile` of its own.
fn go_runtime_flags() -> [Arg; 4] {
    ["profile", "profile-output", "log-flush-frequency", "vmodule"].map(|name| {
        Arg::new(name)
            .long(name)
            .global(true)
            .hide(true)
            .help("Has no effect, because it configures the profiler or logger of a Go program")
    })
}
