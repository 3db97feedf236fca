//! The entry point of `trierarch`: parses the command line and dispatches to a command. Each command is a module in
//! `commands`.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this crate prints the user-facing output"
)]
#![allow(
    unreachable_pub,
    reason = "in a binary crate, pub only means visible to the other modules"
)]

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use trierarch_allocator as _;

mod build_kind;
mod cluster;
mod commands;
mod data_dir;
mod empty_values;
mod help;
mod invocation;
mod lab;
mod log;
mod machine;
mod oom_score;
mod quantity;
mod registries;
mod rootless;
mod standalone;
mod waiting_for_pods;

/// The version with the Git commit, if `build.rs` has found one.
const VERSION: &str = env!("TRIERARCH_VERSION");

/// Root's default data directory. For other users, `rootless::set_default` replaces it in the options.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/trierarch";

/// A Kubernetes-compatible orchestrator in one program: masters, nodes, container runtime, network, DNS and registry.
#[derive(Parser, Debug)]
#[command(
    name = "trierarch",
    version = build_kind::DESCRIBED_VERSION,
    propagate_version = true,
    arg_required_else_help = true,
    after_help = "\
Getting started:
  trierarch up                       start a local cluster of three masters and two nodes
  export KUBECONFIG=$(trierarch kubeconfig)
  trierarch kubectl get nodes        list the nodes; the real kubectl works too
  trierarch ui                       open the web UI
  trierarch demo                     write a sample application and print how to deploy it
  trierarch stop                     stop the cluster and keep its data; up resumes it
  trierarch down                     stop and delete the cluster

On several machines (as root):
  trierarch server --init --service  start the first master and print the join commands

Without a cluster:
  trierarch run --rm -it alpine sh   run a standalone container
  trierarch ps -a                    list all standalone containers

Completion:
  bash  source <(trierarch completion bash)
  zsh   trierarch completion zsh > \"${fpath[1]}/_trierarch\"
  fish  trierarch completion fish | source"
)]
struct Cli {
    #[command(subcommand)]
    verb: CliCommand,
}

#[derive(Subcommand, Debug)]
#[allow(clippy::large_enum_variant, reason = "only one value exists per process")]
enum CliCommand {
    /// Start a local cluster on this machine, or resume the existing one
    Up(commands::cluster::up::Args),
    /// Stop the local cluster without deleting its data, or stop the named standalone containers
    Stop(commands::container::containers::StopArgs),
    /// Stop and delete the local cluster
    Down(commands::cluster::down::Args),
    /// Print the path of the administrator's kubeconfig
    Kubeconfig(commands::cluster::kubeconfig::Args),
    /// Write a sample application for trying out a cluster
    Demo(commands::cluster::demo::Args),
    /// Build and deploy an application whenever one of its files is saved, and show its logs
    Dev(commands::dev::Args),
    /// Stop and start nodes of the local cluster, or revoke a node's certificates
    Node(commands::cluster::node::Args),
    /// Build, list, import, export, push and pull images
    Image(commands::image::Args),
    /// Build an image from a Containerfile
    #[command(after_help = commands::image::build::EXAMPLES)]
    Build(commands::image::TopLevel<Box<commands::image::build::Args>>),
    /// List images
    Images(commands::image::TopLevel<commands::image::LsArgs>),
    /// Push an image to the cluster's registry, or to the registry host in the image name
    Push(commands::image::TopLevel<commands::image::Named>),
    /// Pull an image from the cluster's registry, or from the registry host in the image name
    Pull(commands::image::TopLevel<commands::image::Named>),
    /// Give an image an additional name
    Tag(commands::image::TopLevel<commands::image::TagArgs>),
    /// Remove images
    Rmi(commands::image::TopLevel<commands::image::removal::RmArgs>),
    /// List the build steps of an image, or the versions of a cluster's TYPE/NAME
    History(commands::image::TopLevel<commands::image::details::HistoryArgs>),
    /// Store a user name and password for an external registry
    Login(commands::image::login::Args),
    /// Remove the stored user name and password for a registry
    Logout(commands::image::login::Registry),
    /// Run a standalone container, without a cluster
    Run(commands::container::run::Args),
    /// List standalone containers
    Ps(commands::container::containers::PsArgs),
    /// Show the output of a standalone container, or of a cluster's TYPE/NAME
    Logs(commands::container::containers::LogsArgs),
    /// Run a command in a running standalone container
    Exec(commands::container::run::ExecArgs),
    /// Start stopped standalone containers
    Start(commands::container::start::Args),
    /// Restart standalone containers
    Restart(commands::container::restart::Args),
    /// Send a signal to standalone containers
    Kill(commands::container::kill::Args),
    /// Wait for standalone containers to exit, and print their exit codes
    Wait(commands::container::wait::Args),
    /// Attach this terminal to a standalone container
    Attach(commands::container::attach::Args),
    /// Print details of standalone containers as JSON
    Inspect(commands::container::inspect::Args),
    /// Show the resource usage of standalone containers
    Stats(commands::container::stats::Args),
    /// Copy files to and from a standalone container
    Cp(commands::container::cp::Args),
    /// List, create and remove volumes for standalone containers
    Volume(commands::container::volume::Args),
    /// Remove standalone containers
    Rm(commands::container::containers::RmArgs),
    /// Run kubectl commands against a cluster with the built-in kubectl
    Kubectl(trierarch_kubectl::Args),
    /// Find the root cause of a problem, and suggest a command that fixes it
    Why(commands::why::Args),
    /// Open the web UI in a browser, with the rights of your kubeconfig
    Ui(commands::ui::Args),
    /// Back up and restore namespaces with their data (for the cluster's store, see `raft backup`)
    Backup(trierarch_data_commands::backup::Args),
    /// List the recent changes by people and tools, grouped into the commands that made them
    Changes(trierarch_data_commands::changes::Args),
    /// Take back a command, or restore earlier versions of objects, deleted objects or a namespace
    Undo(trierarch_data_commands::undo::Args),
    /// List, restore or purge the data that is kept of deleted PersistentVolumeClaims
    Kept(trierarch_data_commands::kept::Args),
    /// Move the data of a PersistentVolumeClaim, or of all claims of a node, to another node
    Move(trierarch_data_commands::move_claims::Args),
    /// Inspect and manage the Raft group that replicates the store
    Raft(commands::raft::Args),
    /// Show the pod network, add IPv6 to it, or encrypt it
    Network(commands::network::Args),
    /// Show the state of the encryption at rest, or rotate its keys
    Encryption(commands::cluster::encryption::Args),
    /// Replace the join tokens, the service account key or the certificate authorities
    Rotate(commands::cluster::rotate::Args),
    /// Show who sent which requests, from the audit logs of all masters
    Audit(commands::audit::Args),
    /// Run a master (a control plane node)
    Server(commands::machine::server::Args),
    /// Run the node agent, which makes this machine a node
    Agent(commands::machine::agent::Args),
    /// Print the commands with which additional masters and nodes join the cluster
    JoinToken(commands::machine::join_token::Args),
    /// Add or upgrade the machines of the cluster over SSH
    Machines(commands::machine::machines::Args),
    /// Remove this machine from its cluster and delete its cluster data
    Leave(commands::machine::leave::Args),
    /// Check this machine and its cluster, and suggest a fix for each failed check
    Health(commands::cluster::health::Args),
    /// List the supervised components of masters and nodes, or crash one as an experiment
    Components(commands::components::Args),
    /// Create a support bundle of logs, state and metrics, without secrets
    Support(commands::cluster::support::Args),
    /// Give people kubeconfigs that expire, list them and revoke them
    User(commands::cluster::user::Args),
    /// Print a KUBEBUILDER_ASSETS directory with which controller-runtime's envtest runs Trierarch
    Envtest(commands::envtest::Args),
    /// Write the manual pages
    #[command(hide = true)]
    Man { directory: std::path::PathBuf },
    /// Print a completion script for a shell
    Completion {
        /// Shell to print the completion script for
        shell: clap_complete::Shell,
    },
    #[command(hide = true)]
    RunKeeper(commands::container::run::MonitorArgs),
    #[command(hide = true)]
    HoldNamespaces {
        #[arg(long)]
        data_dir: std::path::PathBuf,
    },
    #[command(hide = true)]
    Supervise(commands::internal::supervise::Args),
    #[command(hide = true)]
    NodeInit(commands::internal::node_init::Args),
    #[command(hide = true)]
    #[command(mut_arg("join", |join| join.required(false)))]
    NodeShutdown(commands::machine::agent::Args),
    #[command(hide = true)]
    SimulatedNode {
        directory: std::path::PathBuf,
        name: String,
    },
    #[command(hide = true)]
    NodeIngress { directory: std::path::PathBuf },
    #[command(hide = true)]
    NodeDns { directory: std::path::PathBuf },
    #[command(hide = true)]
    NodeFence { directory: std::path::PathBuf },
    #[command(hide = true)]
    NodeResetTimer { directory: std::path::PathBuf },
    #[command(hide = true)]
    NodeRestic {
        sandbox: String,
        #[arg(last = true, required = true)]
        restic: Vec<std::ffi::OsString>,
    },
}

impl CliCommand {
    /// Returns the log filter to use if `TRIERARCH_LOG` is unset. Cluster components log at the info level; other
    /// commands log only warnings and errors.
    fn default_log(&self) -> &'static str {
        match self {
            // an unreachable peer would be logged at every heartbeat, and a client that closes its watch is not an
            // error
            Self::Server(_) | Self::Agent(_) | Self::Supervise(_) | Self::NodeInit(_) => {
                "info,openraft=warn,openraft::core::heartbeat=error,actix_server=warn,actix_http=error,h2=warn"
            }
            // any client can make rustls warn, for example by sending an IP address as the server name
            Self::NodeIngress { .. } => "info,h2=warn,rustls=error",
            // missing kernel features are logged by the long-running components, not again by every command
            _ => "warn,trierarch_runtime=error",
        }
    }
}

/// Installs a panic hook that exits silently with code 141, which shells show for SIGPIPE, if `println!` panics on a
/// closed pipe. That is normal when the output is piped to `head`.
fn exit_quietly_on_broken_pipe() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload_as_str().is_some_and(is_broken_pipe_panic) {
            std::process::exit(141);
        }
        default_hook(panic);
    }));
}

fn is_broken_pipe_panic(panic: &str) -> bool {
    panic.starts_with("failed printing to std") && panic.contains("Broken pipe")
}

fn main() -> ExitCode {
    exit_quietly_on_broken_pipe();
    trierarch_api::release::set_version(VERSION);
    let words: Vec<std::ffi::OsString> = std::env::args_os().collect();
    if !words
        .first()
        .is_some_and(|program| std::path::Path::new(program).ends_with("kubectl"))
    {
        commands::cluster::kubeconfig::use_by_default(None);
    }
    if let Some(words) = trierarch_kubectl::called_as_kubectl(&words) {
        let _installed = trierarch_tls::provider().install_default();
        return trierarch_kubectl::main(words);
    }
    if let Some(code) = commands::envtest::run_as_asset(&words) {
        return code;
    }
    if let Some(outcome) = commands::cluster_object::run(&words) {
        return exit_code(outcome);
    }
    let (cli, needs) = match parse() {
        Ok(parsed) => parsed,
        // clap's usual exit code 2 could be mistaken for the exit code of the container's program
        Err(error) if error.use_stderr() && words.get(1).is_some_and(|verb| verb == "run") => {
            let _ignored = error.print();
            return ExitCode::from(commands::container::run::NOT_STARTED_EXIT_CODE);
        }
        Err(error) => error.exit(),
    };
    // this must come before anything starts a thread
    if let Some(Err(error)) = needs.map(|needs| needs.satisfy()) {
        return exit_code(Err(match cli.verb {
            CliCommand::Run(_) => invocation::Exit::from_error(commands::container::run::NOT_STARTED_EXIT_CODE, &error),
            _ => error,
        }));
    }
    log::start(cli.verb.default_log());
    machine::config_file::log();
    // sets the crypto provider for all TLS in this process; it fails only if one is already installed
    let _installed = trierarch_tls::provider().install_default();
    exit_code(run(cli.verb))
}

/// Prints a command's error, and returns the exit code.
fn exit_code(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let exit = error.downcast_ref::<invocation::Exit>();
            if exit.is_none_or(|exit| !exit.text.is_empty()) {
                trierarch_console::output::note(format!("error: {error:#}"));
            }
            exit.map_or(ExitCode::FAILURE, |exit| ExitCode::from(exit.code))
        }
    }
}

/// Parses the command line, on a temporary thread if one can be spawned. Building the definitions of all commands takes
/// almost a megabyte of stack and two of heap, which a mostly idle process would never release.
fn parse() -> Result<(Cli, Option<rootless::Needs>), clap::Error> {
    let parse = || {
        let command = std::env::args_os().nth(1).unwrap_or_default();
        let mut program = rootless::set_default(help::grouped(Cli::command()), &command);
        let mut matches = machine::config_file::matches(&mut program, std::env::args_os().collect())?;
        empty_values::refuse(&program, &matches)?;
        let needs = rootless::Needs::of(&matches);
        let cli = Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut program));
        cli.map(|cli| (cli, needs))
    };
    match std::thread::Builder::new().stack_size(8 << 20).spawn(parse) {
        Ok(thread) => {
            let parsed = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            trierarch_runtime::sys::trim_mimalloc();
            parsed
        }
        Err(_no_thread) => parse(),
    }
}

/// Unmaps the program's code pages 30 seconds after startup. Startup runs most of the code once, and a long-running
/// component would otherwise keep all of it resident.
fn release_code_after_start() {
    const STARTUP_DURATION: std::time::Duration = std::time::Duration::from_secs(30);
    let _best_effort = std::thread::Builder::new().spawn(|| {
        std::thread::park_timeout(STARTUP_DURATION);
        trierarch_runtime::sys::unmap_program()
    });
}

/// Periodically returns free heap memory to the kernel. Otherwise mimalloc and the C library's allocator, which RocksDB
/// uses, would keep their peak usage.
fn trim_heaps() {
    const TRIM_INTERVAL: std::time::Duration = std::time::Duration::from_secs(20);
    let _best_effort = std::thread::Builder::new().name("trim".to_owned()).spawn(|| {
        loop {
            std::thread::park_timeout(TRIM_INTERVAL);
            trierarch_allocator::request_collection();
            trierarch_runtime::sys::trim_mimalloc();
            trierarch_runtime::sys::trim_c_heap();
        }
    });
}

fn run(command: CliCommand) -> anyhow::Result<()> {
    oom_score::apply(&command);
    if matches!(
        command,
        CliCommand::Server(_) | CliCommand::Agent(_) | CliCommand::Supervise(_)
    ) {
        release_code_after_start();
    }
    if matches!(command, CliCommand::Server(_)) {
        trim_heaps();
    }
    match command {
        CliCommand::Up(args) => commands::cluster::up::run(&args),
        CliCommand::Down(args) => commands::cluster::down::run(&args),
        CliCommand::Kubeconfig(args) => commands::cluster::kubeconfig::run(&args),
        CliCommand::User(args) => commands::cluster::user::run(&args),
        CliCommand::Encryption(args) => commands::cluster::encryption::run(&args),
        CliCommand::Node(args) => commands::cluster::node::run(&args),
        CliCommand::Image(args) => image(args),
        CliCommand::Build(top_level) => image(top_level.into_image(commands::image::Action::Build)),
        CliCommand::Images(top_level) => commands::image::run(top_level.into_image(commands::image::Action::Ls)),
        CliCommand::Tag(top_level) => commands::image::run(top_level.into_image(commands::image::Action::Tag)),
        CliCommand::Rmi(top_level) => commands::image::run(top_level.into_image(commands::image::Action::Rm)),
        CliCommand::History(top_level) => commands::image::run(top_level.into_image(commands::image::Action::History)),
        CliCommand::Push(top_level) => commands::image::run(top_level.into_image(commands::image::Action::Push)),
        CliCommand::Pull(top_level) => image(top_level.into_image(commands::image::Action::Pull)),
        CliCommand::Run(args) => commands::container::run::run(args),
        CliCommand::Ps(args) => commands::container::containers::ps(&args),
        CliCommand::Logs(args) => commands::container::containers::logs(&args),
        CliCommand::Exec(args) => commands::container::run::run_exec(&args),
        CliCommand::Stop(args) => commands::container::containers::stop(&args),
        CliCommand::Rm(args) => commands::container::containers::rm(&args),
        CliCommand::Start(args) => commands::container::start::run(&args),
        CliCommand::Restart(args) => commands::container::restart::run(&args),
        CliCommand::Kill(args) => commands::container::kill::run(&args),
        CliCommand::Wait(args) => commands::container::wait::run(&args),
        CliCommand::Attach(args) => commands::container::attach::run(&args),
        CliCommand::Inspect(args) => commands::container::inspect::run(&args),
        CliCommand::Stats(args) => commands::container::stats::run(&args),
        CliCommand::Cp(args) => commands::container::cp::run(&args),
        CliCommand::Volume(args) => commands::container::volume::run(&args),
        CliCommand::RunKeeper(args) => commands::container::run::run_monitor(&args),
        CliCommand::Kubectl(args) => trierarch_kubectl::run(args),
        CliCommand::Why(args) => commands::why::run(&args),
        CliCommand::Backup(args) => trierarch_data_commands::backup::run(&args),
        CliCommand::Changes(args) => trierarch_data_commands::changes::run(&args),
        CliCommand::Undo(args) => trierarch_data_commands::undo::run(&args),
        CliCommand::Kept(args) => trierarch_data_commands::kept::run(&args),
        CliCommand::Move(args) => trierarch_data_commands::move_claims::run(&args),
        CliCommand::Ui(args) => commands::ui::run(&args),
        CliCommand::Raft(args) => commands::raft::run(&args),
        CliCommand::Network(args) => commands::network::run(&args),
        CliCommand::Rotate(args) => commands::cluster::rotate::run(&args),
        CliCommand::Components(args) => commands::components::run(&args),
        CliCommand::Audit(args) => commands::audit::run(&args),
        CliCommand::Server(args) => commands::machine::server::run(args).map_err(data_dir::advise_on_disk_failure),
        CliCommand::Agent(args) => commands::machine::agent::run(args),
        CliCommand::JoinToken(args) => commands::machine::join_token::run(&args),
        CliCommand::Machines(args) => commands::machine::machines::run(&args),
        CliCommand::Leave(args) => commands::machine::leave::run(&args),
        CliCommand::Health(args) => commands::cluster::health::run(&args),
        CliCommand::SimulatedNode { directory, name } => {
            invocation::block_on(cluster::simulated::node::run(&directory, &name))
        }
        CliCommand::Support(args) => commands::cluster::support::run(&args),
        CliCommand::Login(args) => commands::image::login::login(&args),
        CliCommand::Logout(registry) => commands::image::login::logout(&registry),
        CliCommand::Dev(args) => commands::dev::run(&args),
        CliCommand::Envtest(args) => commands::envtest::run(&args),
        CliCommand::Demo(args) => commands::cluster::demo::run(&args),
        CliCommand::Man { directory } => Ok(clap_mangen::generate_to(
            rootless::describe_defaults(Cli::command()),
            directory,
        )?),
        CliCommand::Completion { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "trierarch", &mut std::io::stdout());
            Ok(())
        }
        CliCommand::HoldNamespaces { data_dir } => rootless::holder::run(&data_dir),
        CliCommand::Supervise(args) => commands::internal::supervise::run(&args),
        CliCommand::NodeInit(args) => commands::internal::node_init::run(&args),
        CliCommand::NodeShutdown(args) => commands::internal::node_shutdown::run(&args),
        CliCommand::NodeIngress { directory } => commands::internal::node_ingress::run(&directory),
        CliCommand::NodeDns { directory } => Ok(trierarch_agent::network::dns::run(&directory)?),
        CliCommand::NodeFence { directory } => Ok(trierarch_agent::fence::Fence(directory).watch()?),
        CliCommand::NodeResetTimer { directory } => Ok(trierarch_agent::fence::Fence(directory).run_reset_timer()?),
        CliCommand::NodeRestic { sandbox, restic } => trierarch_agent::run_confined_restic(&sandbox, &restic),
    }
}

/// Runs an image command, after preparing the data directory if the command may unpack images.
fn image(args: commands::image::Args) -> anyhow::Result<()> {
    use commands::image::Action;
    let data_dir = std::path::absolute(&args.data_dir)?;
    match args.action {
        Action::Build(_) => data_dir::prepare_for_build(&data_dir)?,
        // these only store archives, which works on any file system; a later command that needs more reports the
        // problem
        Action::Pull(_) | Action::Import { .. } => drop(data_dir::prepare_for_containers(&data_dir)),
        _ => {}
    }
    commands::image::run(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_broken_pipe_exits_quietly() {
        assert!(is_broken_pipe_panic(
            "failed printing to stdout: Broken pipe (os error 32)"
        ));
        assert!(!is_broken_pipe_panic(
            "failed printing to stdout: No space left on device (os error 28)"
        ));
        assert!(!is_broken_pipe_panic("index out of bounds"));
    }

    #[test]
    fn every_released_command_and_option_still_exists() {
        let mut program = Cli::command();
        program.build();
        let releases = [
            include_str!("../tests/released/cd99fc9/command-line.txt"),
            include_str!("../tests/released/5025015/command-line.txt"),
            include_str!("../tests/released/1947cde7/command-line.txt"),
            include_str!("../tests/released/b3795c48/command-line.txt"),
        ];
        for line in releases.into_iter().flat_map(str::lines) {
            let (options, command_path): (Vec<_>, Vec<_>) =
                line.split(' ').skip(1).partition(|word| word.starts_with('-'));
            let subcommand = command_path
                .iter()
                .try_fold(&program, |parent, command_name| parent.find_subcommand(command_name))
                .expect(line);
            let spellings = |option: &clap::Arg| {
                let long = option
                    .get_long()
                    .into_iter()
                    .chain(option.get_all_aliases().unwrap_or_default());
                long.map(|name| format!("--{name}"))
                    .chain(option.get_short().map(|letter| format!("-{letter}")))
                    .collect::<Vec<_>>()
            };
            let known: Vec<String> = subcommand.get_arguments().flat_map(spellings).collect();
            for option in options {
                assert!(
                    known.iter().any(|spelling| spelling == option),
                    "{command_path:?} has lost {option}"
                );
            }
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
