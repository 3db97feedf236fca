//! `trierarch run`: a single container, without a cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use trierarch_images::{Image, Reference};
use trierarch_network::HostPort;

use super::Exit;
use crate::local::engine::Engine;
use crate::local::etc_files::NameOptions;
use crate::local::launch::{Creation, Started, Starter};
use crate::local::mounts::{self, Wanted};
use crate::local::options::{self, Network, Wish};
use crate::local::record::Record;
use crate::local::restart::Policy;
use crate::local::{env_file, keeper, streams};
use crate::quantity;

/// What the command says when the container never began, as container tools do.
pub const NOT_RUN: u8 = 125;

/// When the image is fetched.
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
  trierarch run --rm -it shop:1 sh              a shell in a fresh container, removed when the shell ends
  trierarch run -d --name web -p 8080:8080 shop:1
                                                in the background; see it with ps, logs, exec; end it with stop and rm
  trierarch run -d --restart unless-stopped -v data:/data --env-file app.env shop:1
  trierarch run --rm -v $PWD:/src:ro --memory 64m --cpus 0.5 shop:1 ls /src

Signals reach the program in the container; the third one kills it. The exit code is the program's: 125 when the container could not be
made, 126 or 127 when its program could not be started.")]
pub struct Args {
    /// Where containers and images are kept
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Run in the background and print the container's id
    #[arg(short, long)]
    pub detach: bool,
    /// Name of the container [default: the image's with some of the id]
    #[arg(long)]
    pub name: Option<String>,
    /// Remove the container as soon as it has ended
    #[arg(long)]
    pub rm: bool,
    /// Keep standard input open
    #[arg(short, long)]
    pub interactive: bool,
    /// Give it a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// A variable, NAME=VALUE, or NAME to pass on (may be given several times)
    #[arg(short, long, value_parser = options::variable)]
    pub env: Vec<String>,
    /// A file with a variable on each line (may be given several times)
    #[arg(long)]
    pub env_file: Vec<PathBuf>,
    /// Mount a path or a volume, PATH:DESTINATION[:ro], NAME:DESTINATION[:ro], or DESTINATION for a new volume (may be given several times)
    #[arg(short, long, value_parser = mounts::volume)]
    pub volume: Vec<Wanted>,
    /// The same in full: type=volume|bind|tmpfs,source=SOURCE,target=DESTINATION[,readonly] (may be given several times)
    #[arg(long, value_parser = mounts::mount)]
    pub mount: Vec<Wanted>,
    /// A directory in memory, DESTINATION[:size=64m,mode=1777,exec] (may be given several times)
    #[arg(long, value_parser = mounts::tmpfs)]
    pub tmpfs: Vec<Wanted>,
    /// What follows its end: no, always, unless-stopped, on-failure or on-failure:TIMES
    #[arg(long, default_value = "no")]
    pub restart: Policy,
    /// Run the program below a small first process that reaps orphans and passes signals on
    #[arg(long)]
    pub init: bool,
    /// When the image is fetched
    #[arg(long, value_enum, default_value = "missing")]
    pub pull: Pull,
    /// A note for ps --filter and inspect, KEY=VALUE (may be given several times)
    #[arg(short, long, value_parser = options::label)]
    pub label: Vec<(String, String)>,
    #[command(flatten)]
    pub names: NameOptions,
    /// Make a port of this machine lead to one of the container, [ADDRESS:]PORT:CONTAINER_PORT[/udp] (may be given several times)
    #[arg(short, long, value_parser = options::published)]
    pub publish: Vec<HostPort>,
    /// How it reaches others
    #[arg(long, alias = "net", value_enum, default_value = "private")]
    pub network: Network,
    /// Program instead of the image's entry point
    #[arg(long)]
    pub entrypoint: Option<String>,
    /// Run as this user, NAME or ID, maybe with :GROUP
    #[arg(short, long)]
    pub user: Option<String>,
    /// Working directory
    #[arg(short, long)]
    pub workdir: Option<String>,
    /// Host name [default: the container's name]
    #[arg(long)]
    pub hostname: Option<String>,
    /// Memory limit, such as 64Mi or 64m
    #[arg(short, long, value_parser = options::memory)]
    pub memory: Option<u64>,
    /// CPU limit, such as 0.5
    #[arg(long, value_parser = quantity::cpu_millis)]
    pub cpus: Option<u64>,
    /// Most processes
    #[arg(long)]
    pub pids_limit: Option<i64>,
    /// Refuse writes outside of volumes
    #[arg(long)]
    pub read_only: bool,
    /// A further capability, such as NET_ADMIN (may be given several times)
    #[arg(long)]
    pub cap_add: Vec<String>,
    /// A capability to take away, or ALL (may be given several times)
    #[arg(long)]
    pub cap_drop: Vec<String>,
    /// Everything that root may do on this machine
    #[arg(long)]
    pub privileged: bool,
    /// The image
    pub image: String,
    /// Arguments of the entry point, instead of the image's
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

/// Runs the container.
///
/// # Errors
/// [`Exit`] with the program's exit code, or why the container could not be made.
pub fn run(args: Args) -> anyhow::Result<()> {
    let (detach, stdin) = (args.detach, args.interactive);
    let (mut engine, started) = begin(args).map_err(|error| {
        let start = error.downcast_ref::<trierarch_runtime::Error>().and_then(trierarch_runtime::Error::start_error);
        let code = start.and_then(|start| u8::try_from(start.exit_code()).ok()).filter(|code| matches!(code, 126 | 127));
        Exit::saying(code.unwrap_or(NOT_RUN), &error)
    })?;
    if detach {
        println!("{}", started.container.id());
        return Ok(());
    }
    Exit::with(engine.stay_with(started, stdin)?)
}

fn begin(args: Args) -> anyhow::Result<(Engine, Started)> {
    if args.rm && args.restart != Policy::No {
        bail!("--rm removes what --restart would start again: choose one");
    }
    if !args.detach {
        streams::check_terminal(args.tty, args.interactive)?;
    }
    let env = env_file::with(&args.env_file, &args.env)?;
    let data_dir = std::path::absolute(&args.data_dir)?;
    crate::data_dir::ready(&data_dir)?;
    let mut engine = Engine::open(&data_dir)?;
    let image = image(&engine, &data_dir, &args.image, args.pull)?;
    let starter = if args.detach { Starter::Background } else { Starter::Foreground { stdin: args.interactive } };
    let lock = engine.lock()?;
    let record = engine.create(&lock, creation(args, env, &image), &image)?;
    let id = record.spec.id.clone();
    match engine.start(&lock, record, starter) {
        Ok(started) => Ok((engine, started)),
        // a program that never ran leaves nothing worth looking at
        Err(error) => engine.remove(&lock, &id, true).and(Err(error)),
    }
}

fn creation(args: Args, env: Vec<String>, image: &Image) -> Creation {
    let of_image = image.config.config().as_ref().and_then(|config| config.labels().clone()).unwrap_or_default();
    Creation {
        name: args.name,
        wish: Wish {
            entrypoint: args.entrypoint,
            command: args.command,
            env,
            workdir: args.workdir,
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
        user: args.user,
        mounts: [args.volume, args.mount, args.tmpfs].concat(),
        record: Record {
            image: args.image,
            created_at: Some(super::containers::now()),
            hostname: args.hostname.unwrap_or_default(),
            network: args.network,
            ports: args.publish,
            names: args.names,
            labels: of_image.into_iter().chain(args.label).collect(),
            ephemeral: args.rm,
            policy: args.restart,
            ..Record::default()
        },
    }
}

/// The image by its name. It is pulled from the cluster of this data directory if one is up, else from where the name says.
fn image(engine: &Engine, data_dir: &Path, name: &str, pull: Pull) -> anyhow::Result<Image> {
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
    let reference = reference.with_context(|| format!("{name:?} is no image name"))?;
    if pull == Pull::Missing {
        eprintln!("Image {name} is not here, pulling it");
    }
    let options = engine.tasks().block_on(crate::registries::for_pulls(data_dir));
    let pulled = engine.tasks().block_on(trierarch_images::pull(engine.store(), &reference, &options, super::image::progress()));
    pulled.with_context(|| match pull {
        Pull::Always => format!("image {name:?} cannot be pulled"),
        _ => format!("image {name:?} is not here and cannot be pulled; build it, or import it from an archive"),
    })
}

/// Arguments of `run-keeper`.
#[derive(clap::Args, Debug)]
pub struct KeeperArgs {
    /// Where containers are kept.
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Standard input and output are the sockets by which the container asks for names.
    #[arg(long)]
    pub names: bool,
    /// Passed by the first release; the container's record says it.
    #[arg(long)]
    pub rm: bool,
    /// The container.
    pub id: String,
}

/// Stays with a container in the background until it has ended.
///
/// # Errors
/// When something stays.
pub fn run_keeper(args: &KeeperArgs) -> anyhow::Result<()> {
    keeper::keep(&args.data_dir, &args.id, args.names)
}

/// Arguments of `exec`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  trierarch exec -it web sh")]
pub struct ExecArgs {
    /// Where containers are kept
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Keep standard input open
    #[arg(short, long)]
    pub interactive: bool,
    /// Give it a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// A variable, NAME=VALUE, or NAME to pass on (may be given several times)
    #[arg(short, long, value_parser = options::variable)]
    pub env: Vec<String>,
    /// A file with a variable on each line (may be given several times)
    #[arg(long)]
    pub env_file: Vec<PathBuf>,
    /// Run as this user, NAME or ID, maybe with :GROUP
    #[arg(short, long)]
    pub user: Option<String>,
    /// Working directory
    #[arg(short, long)]
    pub workdir: Option<String>,
    /// The container: its name, its id, or the beginning of its id
    pub container: String,
    /// The program and its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    pub command: Vec<String>,
}

/// Runs a further process in a container.
///
/// # Errors
/// [`Exit`] with the process' exit code, or why it could not be started.
pub fn run_exec(args: &ExecArgs) -> anyhow::Result<()> {
    streams::check_terminal(args.tty, args.interactive)?;
    let engine = Engine::open(&args.data_dir)?;
    let container = engine.find(&args.container)?;
    let spec = trierarch_runtime::ExecSpec {
        args: args.command.clone(),
        env: env_file::with(&args.env_file, &args.env)?,
        cwd: args.workdir.clone(),
        tty: args.tty,
        stdin: args.interactive,
        ..trierarch_runtime::ExecSpec::default()
    };
    match engine.exec(&container, spec, args.user.as_deref()) {
        Ok(code) => Exit::with(code),
        Err(error) => {
            let start = error.downcast_ref::<trierarch_runtime::Error>().and_then(trierarch_runtime::Error::start_error);
            let code = start.map_or(1, trierarch_runtime::StartError::exit_code);
            Err(Exit::saying(u8::try_from(code).unwrap_or(1), &error))
        }
    }
}
