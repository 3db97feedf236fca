//! `trierarch ps`, `logs`, `stop` and `rm`: manage standalone containers.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::bail;
use trierarch_console::terminal::escaped;

use crate::standalone::engine::{Container, Engine};
use crate::standalone::filter::{self, Filter};
use crate::standalone::foreground::POLL_INTERVAL;
use crate::standalone::log::{self, LogReader};
use crate::standalone::options;

/// The `--data-dir` option shared by all container commands.
#[derive(clap::Args, Debug)]
pub struct DataDirArg {
    /// Data directory for containers
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
}

/// Arguments of `ps`.
#[derive(clap::Args, Debug)]
#[command(after_help = "To list the pods of a cluster, use kubectl get pods.")]
pub struct PsArgs {
    #[command(flatten)]
    pub place: DataDirArg,
    /// Also list containers that are not running
    #[arg(short, long)]
    pub all: bool,
    /// Print only container IDs
    #[arg(short, long)]
    pub quiet: bool,
    /// Filter by label=KEY[=VALUE], name=SUBSTRING, status=running|restarting|exited|created or volume=NAME
    /// (repeatable)
    #[arg(short, long, value_parser = |text: &str| filter::parse(text, &["label", "name", "status", "volume"]))]
    pub filter: Vec<Filter>,
}

#[expect(
    clippy::disallowed_methods,
    reason = "the CLI needs the wall clock to show ages to the user"
)]
pub fn now() -> SystemTime {
    SystemTime::now()
}

/// Lists containers.
///
/// # Errors
/// Fails if the user is not root.
pub fn ps(args: &PsArgs) -> anyhow::Result<()> {
    let mut listed = Engine::open(&args.place.data_dir)?.list();
    let all = args.all || args.filter.iter().any(|(key, _)| key == "status");
    listed.retain(|container| {
        let matches_filter = |key: &str, value: &str| match key {
            "name" => container.name().contains(value),
            "status" => container.state() == value,
            _ => container.record.volumes.values().any(|name| name == value),
        };
        (all || container.run.is_some() || container.is_restarting())
            && filter::passes(&args.filter, &container.record.labels, matches_filter)
    });
    if args.quiet {
        listed.iter().for_each(|container| println!("{}", container.id()));
        return Ok(());
    }
    let now = now();
    let head = ["CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAME"];
    print_table(head, listed.iter().map(|container| row(container, now)).collect());
    Ok(())
}

/// Prints a header and rows in aligned columns.
pub fn print_table<const COLUMNS: usize>(head: [&str; COLUMNS], mut rows: Vec<[String; COLUMNS]>) {
    rows.insert(0, head.map(str::to_owned));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..COLUMNS).map(width).collect();
    for row in &rows {
        let cells: Vec<String> = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        println!("{}", cells.join("   ").trim_end());
    }
}

fn row(container: &Container, now: SystemTime) -> [String; 7] {
    let record = &container.record;
    // The command can come from an untrusted image, so escape control characters.
    let command = escaped(&record.spec.args.join(" ").replace('\n', " ")).into_owned();
    let short = if command.chars().count() > 24 {
        format!("{}...", command.chars().take(21).collect::<String>())
    } else {
        command
    };
    [
        container.id().to_owned(),
        record.image.clone(),
        short,
        format!("{} ago", age(now, record.created_at.unwrap_or(now))),
        state(container, now),
        record
            .ports
            .iter()
            .map(options::format_port)
            .collect::<Vec<_>>()
            .join(", "),
        container.name().to_owned(),
    ]
}

fn state(container: &Container, now: SystemTime) -> String {
    match (&container.run, container.record.ended) {
        (Some(run), _) => format!("Up {}", age(now, run.started_at.unwrap_or(now))),
        (None, Some(ended)) => {
            let word = if container.is_restarting() {
                "Restarting"
            } else {
                "Exited"
            };
            let oom_note = if ended.oom_killed { ", out of memory" } else { "" };
            format!("{word} ({}{oom_note}) {} ago", ended.code, age(now, ended.finished_at))
        }
        (None, None) => "Created".to_owned(),
    }
}

/// Formats the time since `then` in a single unit, such as "2 hours".
fn age(now: SystemTime, then: SystemTime) -> String {
    let seconds = now.duration_since(then).unwrap_or_default().as_secs();
    let (count, unit) = match seconds {
        0..=119 => (seconds, "second"),
        120..=7199 => (seconds / 60, "minute"),
        7200..=172_799 => (seconds / 3600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// Arguments of `logs`.
#[derive(clap::Args, Debug)]
pub struct LogsArgs {
    #[command(flatten)]
    pub place: DataDirArg,
    /// Stream new output until the container exits
    #[arg(short, long)]
    pub follow: bool,
    /// Start with the last N lines [default: all lines]
    #[arg(short = 'n', long, value_name = "N")]
    pub tail: Option<usize>,
    /// Prefix each line with its timestamp
    #[arg(short, long)]
    pub timestamps: bool,
    /// Container name, ID or ID prefix
    pub container: String,
}

/// Prints a container's output.
///
/// # Errors
/// Fails if the container does not exist.
pub fn logs(args: &LogsArgs) -> anyhow::Result<()> {
    let engine = Engine::open(&args.place.data_dir)?;
    let container = engine.find(&args.container)?;
    let mut reader = LogReader::open(&engine.log_path(container.id()));
    let mut at_line_start = true;
    let mut show = |entry: log::LogEntry| -> std::io::Result<()> {
        let ends_line = entry.ends_line;
        let time = if args.timestamps && at_line_start {
            format!("{} ", entry.time).into_bytes()
        } else {
            Vec::new()
        };
        at_line_start = ends_line;
        let text = [time, entry.text.clone()].concat();
        log::LogEntry { text, ..entry }.show()
    };
    let first = reader.read_new()?;
    for entry in args
        .tail
        .map_or_else(|| first.clone(), |count| log::tail(first.clone(), count))
    {
        show(entry)?;
    }
    let mut exited = !args.follow;
    while !exited {
        exited = container.wait(Some(POLL_INTERVAL))?.is_some();
        for entry in reader.read_new()? {
            show(entry)?;
        }
    }
    Ok(())
}

/// Arguments of `stop`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch stop          stops the pods as a deletion would, then the cluster, and keeps all data; trierarch up resumes it
  trierarch stop -t 0     kills the pods instead, as a second Ctrl-C does
  trierarch stop web db   stops two standalone containers")]
pub struct StopArgs {
    /// Data directory for the cluster and containers
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Maximum seconds to wait before SIGKILL; 0 kills at once [default: each pod's grace period, or 10 for standalone
    /// containers]
    #[arg(short, long, alias = "timeout")]
    pub time: Option<u64>,
    /// Signal to send first [default: the image's stop signal, or SIGTERM]
    #[arg(short, long, value_parser = options::parse_signal, requires = "containers")]
    pub signal: Option<i32>,
    /// Names, IDs or ID prefixes of standalone containers [default: stop the cluster]
    pub containers: Vec<String>,
}

/// Stops the named containers, or the cluster if no container is named.
///
/// # Errors
/// Fails if a container does not exist. The other containers are still stopped.
pub fn stop(args: &StopArgs) -> anyhow::Result<()> {
    if args.containers.is_empty() {
        return crate::commands::cluster::stop::run(&args.data_dir, args.time);
    }
    let signal_and_timeout = (args.signal, Duration::from_secs(args.time.unwrap_or(10)));
    let mut stopped = Engine::open(&args.data_dir)?
        .stop(&args.containers, signal_and_timeout, false)?
        .into_iter();
    for_each_name(&args.containers, |_| stopped.next().unwrap_or(Ok(())))
}

/// Arguments of `rm`.
#[derive(clap::Args, Debug)]
pub struct RmArgs {
    #[command(flatten)]
    pub place: DataDirArg,
    /// Kill running containers, and ignore containers that do not exist
    #[arg(short, long)]
    pub force: bool,
    /// Also remove the containers' anonymous volumes
    #[arg(short, long)]
    pub volumes: bool,
    /// Container names, IDs or ID prefixes
    #[arg(required = true)]
    pub containers: Vec<String>,
}

/// Removes containers.
///
/// # Errors
/// Fails if a container does not exist or is running, unless `--force` is given. The other containers are still
/// removed.
pub fn rm(args: &RmArgs) -> anyhow::Result<()> {
    let (engine, lock) = Engine::open_locked(&args.place.data_dir)?;
    let exists = |name: &&String| {
        engine
            .list()
            .iter()
            .any(|container| container.name() == *name || container.id().starts_with(*name))
    };
    let names: Vec<String> = args
        .containers
        .iter()
        .filter(|name| !args.force || exists(name))
        .cloned()
        .collect();
    for_each_name(&names, |name| {
        let container = engine.find(name)?;
        if (container.run.is_some() || container.is_restarting()) && !args.force {
            bail!("container {name} is running: stop it with trierarch stop, or remove it with --force");
        }
        engine.remove(&lock, container.id(), args.volumes)
    })
}

/// Calls `act` for each name and prints the names for which it succeeded.
///
/// # Errors
/// Returns the combined errors after all names have been processed.
pub fn for_each_name(names: &[String], mut act: impl FnMut(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    collect_errors(names.iter().map(|name| act(name).map(|()| println!("{name}"))))
}

/// Consumes all outcomes and combines their errors.
///
/// # Errors
/// Returns one error with a line for each failed outcome.
pub fn collect_errors(outcomes: impl Iterator<Item = anyhow::Result<()>>) -> anyhow::Result<()> {
    let errors: Vec<String> = outcomes
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .collect();
    if errors.is_empty() {
        Ok(())
    } else {
        bail!(errors.join("\nerror: "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_formatted_in_a_single_unit() {
        let then = SystemTime::UNIX_EPOCH;
        for (seconds, expected) in [
            (1, "1 second"),
            (119, "119 seconds"),
            (120, "2 minutes"),
            (7200, "2 hours"),
            (172_800, "2 days"),
        ] {
            assert_eq!(age(then + Duration::from_secs(seconds), then), expected);
        }
    }

    #[test]
    fn one_failure_does_not_skip_the_other_containers() {
        let done = std::cell::RefCell::new(Vec::new());
        let outcome = for_each_name(&["a".to_owned(), "b".to_owned(), "c".to_owned()], |name| {
            if name == "b" {
                bail!("no such container: b");
            }
            done.borrow_mut().push(name.to_owned());
            Ok(())
        });
        assert_eq!(*done.borrow(), ["a", "c"]);
        assert_eq!(
            outcome.map_err(|error| error.to_string()),
            Err("no such container: b".to_owned())
        );
    }
}
