//! `trierarch run`: runs a standalone container, without a cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use trierarch_images::{Image, Reference};
use trierarch_network::HostPort;

use crate::invocation::Exit;
use crate::quantity;
use crate::standalone::engine::Engine;
use crate::standalone::etc_files::NameOptions;
use crate::standalone::launch::{CreateRequest, StartMode, Started};
use crate::standalone::mounts::{self, MountRequest};
use crate::standalone::options::{self, Network, RunOptions};
use crate::standalone::record::Record;
use crate::standalone::restart::Policy;
use crate::standalone::{env_file, monitor, streams};

/// The exit code if the container could not be created or started, as in Docker.
pub const NOT_STARTED_EXIT_CODE: u8 = 125;

/// The image pull policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Pull {
    Always,
    Missing,
    Never,
}

/// Arguments of `run`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch run --rm -it shop:1 sh              a shell in a fresh container, removed when the shell exits
  trierarch run -d --name web -p 8080:8080 shop:1
                                                in the background; manage it with ps, logs, exec, stop and rm
  trierarch run -d --restart unless-stopped -v data:/data --env-file app.env shop:1
  trierarch run --rm -v $PWD:/src:ro --memory 64m --cpus 0.5 shop:1 ls /src

Signals are forwarded to the program; the third one kills it. The exit code is the program's, or 125 when the container could not be
created, or 126 or 127 when its program could not be started.")]
pub struct Args {
    /// Data directory for containers and images
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Run in the background and print the container ID
    #[arg(short, long)]
    pub detach: bool,
    /// Name of the container [default: the image name plus an ID prefix]
    #[arg(long)]
    pub name: Option<String>,
    /// Remove the container when it exits
    #[arg(long)]
    pub rm: bool,
    /// Keep standard input open
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a pseudo-terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Set an environment variable, as NAME=VALUE, or NAME to use its current value (repeatable)
    #[arg(short, long, value_parser = options::parse_variable)]
    pub env: Vec<String>,
    /// Read environment variables from a file, one per line (repeatable)
    #[arg(long)]
    pub env_file: Vec<PathBuf>,
    /// Mount a host path or a volume, as PATH:DESTINATION[:ro], NAME:DESTINATION[:ro], or DESTINATION for an anonymous
    /// volume (repeatable)
    #[arg(short, long, value_parser = mounts::parse_volume)]
    pub volume: Vec<MountRequest>,
    /// Add a mount, as type=volume|bind|tmpfs,source=SOURCE,target=DESTINATION[,readonly] (repeatable)
    #[arg(long, value_parser = mounts::parse_mount)]
    pub mount: Vec<MountRequest>,
    /// Mount a tmpfs, as DESTINATION[:size=64m,mode=1777,exec] (repeatable)
    #[arg(long, value_parser = mounts::parse_tmpfs)]
    pub tmpfs: Vec<MountRequest>,
    /// Restart policy: no, always, unless-stopped, on-failure or on-failure:TIMES
    #[arg(long, default_value = "no")]
    pub restart: Policy,
    /// Run the program under an init process that reaps orphans and forwards signals
    #[arg(long)]
    pub init: bool,
    /// When to pull the image
    #[arg(long, value_enum, default_value = "missing")]
    pub pull: Pull,
    /// Set a label for ps --filter and inspect, as KEY=VALUE (repeatable)
    #[arg(short, long, value_parser = options::parse_label)]
    pub label: Vec<(String, String)>,
    #[command(flatten)]
    pub names: NameOptions,
    /// Publish a container port on the host, as [ADDRESS:]PORT:CONTAINER_PORT[/udp] (repeatable)
    #[arg(short, long, value_parser = options::parse_published_port)]
    pub publish: Vec<HostPort>,
    /// Network mode of the container
    #[arg(long, alias = "net", value_enum, default_value = "private")]
    pub network: Network,
    /// Program to run instead of the image's entry point
    #[arg(long)]
    pub entrypoint: Option<String>,
    /// User to run as, by name or ID, optionally followed by :GROUP
    #[arg(short, long)]
    pub user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long)]
    pub workdir: Option<String>,
    /// Host name [default: the container's name]
    #[arg(long)]
    pub hostname: Option<String>,
    /// Memory limit, such as 64Mi or 64m
    #[arg(short, long, value_parser = options::parse_memory)]
    pub memory: Option<u64>,
    /// CPU limit in cores, such as 0.5
    #[arg(long, value_parser = quantity::cpu_millis)]
    pub cpus: Option<u64>,
    /// Maximum number of processes
    #[arg(long)]
    pub pids_limit: Option<i64>,
    /// Mount the container's root file system read-only
    #[arg(long)]
    pub read_only: bool,
    /// Add a Linux capability, such as NET_ADMIN (repeatable)
    #[arg(long)]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability, or ALL (repeatable)
    #[arg(long)]
    pub cap_drop: Vec<String>,
    /// Give the container all privileges of root on the host
    #[arg(long)]
    pub privileged: bool,
    /// Image to run
    pub image: String,
    /// Arguments for the entry point, replacing the image's default command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

/// Runs the container.
///
/// # Errors
/// Returns [`Exit`] with the program's non-zero exit code, or with the reason why the container could not be created or
/// started.
pub fn run(args: Args) -> anyhow::Result<()> {
    let (detach, stdin) = (args.detach, args.interactive);
    let (mut engine, started) = create_and_start(args).map_err(|error| {
        let start = error
            .downcast_ref::<trierarch_runtime::Error>()
            .and_then(trierarch_runtime::Error::start_error);
        let code = start
            .and_then(|start| u8::try_from(start.exit_code()).ok())
            .filter(|code| matches!(code, 126 | 127));
        Exit::from_error(code.unwrap_or(NOT_STARTED_EXIT_CODE), &error)
    })?;
    if detach {
        println!("{}", started.container.id());
        return Ok(());
    }
    Exit::propagate(engine.run_in_foreground(started, stdin)?)
}

fn create_and_start(args: Args) -> anyhow::Result<(Engine, Started)> {
    if args.rm && args.restart != Policy::No {
        bail!("--rm and --restart cannot be used together: choose one");
    }
    if !args.detach {
        streams::check_terminal(args.tty, args.interactive)?;
    }
    let env = env_file::load(&args.env_file, &args.env)?;
    let data_dir = std::path::absolute(&args.data_dir)?;
    crate::data_dir::prepare_for_containers(&data_dir)?;
    let mut engine = Engine::open(&data_dir)?;
    let image = find_or_pull_image(&engine, &data_dir, &args.image, args.pull)?;
    let start_mode = if args.detach {
        StartMode::Background
    } else {
        StartMode::Foreground {
            stdin: args.interactive,
        }
    };
    let lock = engine.lock()?;
    let record = engine.create(&lock, create_request(args, env, &image), &image)?;
    let id = record.spec.id.clone();
    match engine.start(&lock, record, start_mode) {
        Ok(started) => Ok((engine, started)),
        // A container whose program never ran has nothing to inspect, so remove it.
        Err(error) => engine.remove(&lock, &id, true).and(Err(error)),
    }
}

fn create_request(args: Args, env: Vec<String>, image: &Image) -> CreateRequest {
    let image_labels = image
        .config
        .config()
        .as_ref()
        .and_then(|config| config.labels().clone())
        .unwrap_or_default();
    CreateRequest {
        name: args.name,
        options: RunOptions {
            entrypoint: args.entrypoint,
            command: args.command,
            env,
            workdir: args.workdir.filter(|directory| !directory.is_empty()),
            tty: args.tty,
            interactive: args.interactive,
            init: args.init,
            read_only: args.read_only,
            privileged: args.privileged,
            cap_add: args.cap_add,
            cap_drop: args.cap_drop,
            memory_bytes: args.memory,
            cpu_millis: args.cpus,
            pids: args.pids_limit,
        },
        user: args.user.filter(|user| !user.is_empty()),
        mounts: [args.volume, args.mount, args.tmpfs].concat(),
        record: Record {
            image: args.image,
            created_at: Some(super::containers::now()),
            hostname: args.hostname.unwrap_or_default(),
            network: args.network,
            ports: args.publish,
            names: args.names,
            labels: image_labels.into_iter().chain(args.label).collect(),
            ephemeral: args.rm,
            policy: args.restart,
            ..Record::default()
        },
    }
}

/// Finds or pulls an image, according to `pull`. It is pulled from the cluster of this data directory if one is up, or
/// else from the registry in its name.
fn find_or_pull_image(engine: &Engine, data_dir: &Path, name: &str, pull: Pull) -> anyhow::Result<Image> {
    let reference = Reference::parse(name);
    if pull != Pull::Always {
        let found = match &reference {
            Ok(reference) => engine.store().get(reference)?,
            Err(_maybe_an_id) => None,
        };
        match found.map_or_else(|| engine.store().find(name), |image| Ok(Some(image)))? {
            Some(image) => return Ok(image),
            None if pull == Pull::Never => bail!("no such image: {name}, and --pull is never"),
            None => {}
        }
    }
    let reference = reference.with_context(|| format!("invalid image name {name:?}"))?;
    if pull == Pull::Missing {
        eprintln!("Image {name} not found locally, pulling it");
    }
    let options = engine.tasks().block_on(crate::registries::for_pulls(data_dir));
    let pulled = engine.tasks().block_on(trierarch_images::pull(
        engine.store(),
        &reference,
        &options,
        crate::commands::image::progress(),
    ));
    pulled.with_context(|| match pull {
        Pull::Always => format!("image {name:?} cannot be pulled"),
        _ => {
            format!("image {name:?} was not found locally and cannot be pulled; build it, or import it from an archive")
        }
    })
}

/// Arguments of `run-keeper`.
#[derive(clap::Args, Debug)]
pub struct MonitorArgs {
    /// Data directory for containers.
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Serve the container's DNS queries on the sockets passed as standard input and output.
    #[arg(long)]
    pub names: bool,
    /// Ignored. The first release passed this flag; the container's record now holds the setting.
    #[arg(long)]
    pub rm: bool,
    /// ID of the container to monitor.
    pub id: String,
}

/// Monitors a detached container until it exits.
///
/// # Errors
/// Fails if the cleanup or the restart fails.
pub fn run_monitor(args: &MonitorArgs) -> anyhow::Result<()> {
    monitor::run(&args.data_dir, &args.id, args.names)
}

/// Arguments of `exec`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  trierarch exec -it web sh")]
pub struct ExecArgs {
    /// Data directory for containers
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Keep standard input open
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a pseudo-terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Set an environment variable, as NAME=VALUE, or NAME to use its current value (repeatable)
    #[arg(short, long, value_parser = options::parse_variable)]
    pub env: Vec<String>,
    /// Read environment variables from a file, one per line (repeatable)
    #[arg(long)]
    pub env_file: Vec<PathBuf>,
    /// User to run as, by name or ID, optionally followed by :GROUP
    #[arg(short, long)]
    pub user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long)]
    pub workdir: Option<String>,
    /// Container name, ID or ID prefix
    pub container: String,
    /// Program to run and its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    pub command: Vec<String>,
}

/// Runs an additional process in a container.
///
/// # Errors
/// Returns [`Exit`] with the process's non-zero exit code, or with the reason why it could not be started.
pub fn run_exec(args: &ExecArgs) -> anyhow::Result<()> {
    streams::check_terminal(args.tty, args.interactive)?;
    let engine = Engine::open(&args.data_dir)?;
    let container = engine.find(&args.container)?;
    let spec = trierarch_runtime::ExecSpec {
        args: args.command.clone(),
        env: env_file::load(&args.env_file, &args.env)?,
        cwd: args.workdir.clone().filter(|directory| !directory.is_empty()),
        tty: args.tty,
        stdin: args.interactive,
        ..trierarch_runtime::ExecSpec::default()
    };
    match engine.exec(&container, spec, args.user.as_deref().filter(|user| !user.is_empty())) {
        Ok(code) => Exit::propagate(code),
        Err(error) => {
            let start = error
                .downcast_ref::<trierarch_runtime::Error>()
                .and_then(trierarch_runtime::Error::start_error);
            let code = start.map_or(1, trierarch_runtime::StartError::exit_code);
            Err(Exit::from_error(u8::try_from(code).unwrap_or(1), &error))
        }
    }
}
