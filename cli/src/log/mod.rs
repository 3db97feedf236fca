//! Logging setup. Logs go to standard error, and `TRIERARCH_LOG` sets the levels, as in `info,trierarch_raft=debug`.
//! The components of a local cluster write to files that are rotated before they fill the disk; the previous file is
//! kept as `NAME.log.1`.

mod repeats;

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer};
use trierarch_runtime::private;

/// The environment variable that gives a cluster component the path of the log file to which its standard error is
/// redirected.
pub const FILE_VARIABLE: &str = "TRIERARCH_LOG_FILE";
/// The size at which a log file is rotated.
const BYTES_MAX: u64 = 10 << 20;

/// Initialises logging with the filter in `TRIERARCH_LOG`, or with `default` if that is unset or invalid.
pub fn start(default: &str) {
    let env_filter = EnvFilter::try_from_env("TRIERARCH_LOG").ok();
    // A user who sets the filter gets every line.
    let is_verbatim = env_filter.is_some();
    let noise_filter = RaftNoiseFilter {
        show_noise: is_verbatim,
    };
    let format = tracing_subscriber::fmt::format().with_ansi(false);
    let log = tracing_subscriber::fmt()
        .with_env_filter(env_filter.unwrap_or_else(|| EnvFilter::new(default)))
        .with_ansi(false)
        .event_format(repeats::Summarised::new(format, !is_verbatim));
    match std::env::var_os(FILE_VARIABLE).map(PathBuf::from) {
        Some(path) => log
            .with_writer(move || RotatingWriter { path: path.clone() })
            .finish()
            .with(noise_filter)
            .init(),
        None => log.with_writer(io::stderr).finish().with(noise_filter).init(),
    }
}

/// Parts of openraft's messages that are normal in a healthy group, or that repeat what a master reports in its own
/// words.
const RAFT_NOISE: &[&str] = &[
    // A message was in flight during an election.
    "A message will be ignored because",
    // Two masters join at once. The caller gets the error and retries.
    "the first step error",
    // A peer is unreachable or refuses the connection.
    "while requesting ",
    "ReplicationCore recv RPCError",
    "error replication to target",
    " replication to target=",
    " heartbeat failed;",
    "backoff exhausted",
    "update progress error",
    // Raft has stopped.
    "failed to send RaftMsg to RaftCore",
    "stream_append: RaftCore stopped",
];

/// Hides [`RAFT_NOISE`]. It is matched by text, because other faults use the same targets.
struct RaftNoiseFilter {
    show_noise: bool,
}

impl<S: Subscriber> Layer<S> for RaftNoiseFilter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if self.show_noise || !event.metadata().target().starts_with("openraft") {
            return true;
        }
        let mut is_noise = false;
        event.record(&mut |_: &Field, text: &dyn std::fmt::Debug| {
            let text = format!("{text:?}");
            is_noise |= RAFT_NOISE.iter().any(|noise| text.contains(noise));
        });
        !is_noise
    }
}

/// A writer to standard error that rotates the log file at `path`, and reopens it if another process has rotated it.
struct RotatingWriter {
    path: PathBuf,
}

impl Write for RotatingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // if rotation fails, keep writing to the current file
        if let Ok(Some(file)) = rotate_or_reopen(&self.path, &io::stderr(), BYTES_MAX) {
            let _ignored = nix::unistd::dup2_stdout(&file);
            let _ignored = nix::unistd::dup2_stderr(&file);
        }
        io::stderr().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Returns the file to switch to, or `None` if `current` is still the log file and is not full. Several processes write
/// to one log: one of them rotates it, and the others reopen `path`.
fn rotate_or_reopen(path: &Path, current: &impl std::os::fd::AsFd, bytes_max: u64) -> io::Result<Option<File>> {
    let current_metadata = File::from(current.as_fd().try_clone_to_owned()?).metadata()?;
    let is_current_file = || {
        std::fs::metadata(path)
            .is_ok_and(|at_path| (at_path.dev(), at_path.ino()) == (current_metadata.dev(), current_metadata.ino()))
    };
    if current_metadata.len() < bytes_max && is_current_file() {
        return Ok(None);
    }
    let folder = File::open(path.parent().unwrap_or(Path::new("/")))?;
    folder.lock()?;
    if is_current_file() {
        let mut rotated_path = path.as_os_str().to_owned();
        rotated_path.push(".1");
        std::fs::rename(path, rotated_path)?;
    }
    private::open(path, false).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_noise_is_shown_only_with_an_explicit_filter() {
        for (is_shown, expected) in [(false, 2), (true, 4)] {
            let file = tempfile::NamedTempFile::new().expect("a temporary file");
            let log = tracing_subscriber::fmt()
                .with_writer(file.reopen().expect("opened"))
                .finish()
                .with(RaftNoiseFilter { show_noise: is_shown });
            tracing::subscriber::with_default(log, || {
                tracing::warn!(target: "openraft::core::raft_core", "A message will be ignored because {} vote changed", "Leader");
                tracing::error!(target: "openraft::raft::api::management", "the first step error: under way");
                tracing::warn!(target: "openraft::core::raft_core", "real: the log cannot be written");
                tracing::error!(target: "openraft::raft::api::management", "real: the second step error");
            });
            let text = std::fs::read_to_string(file.path()).expect("there");
            assert_eq!(
                (text.lines().count(), text.matches("real: ").count()),
                (expected, 2),
                "{text}"
            );
        }
    }

    #[test]
    fn a_repeated_warning_is_written_only_twice() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let log = tracing_subscriber::fmt()
            .with_writer(file.reopen().expect("opened"))
            .event_format(repeats::Summarised::new(tracing_subscriber::fmt::format(), true))
            .finish();
        tracing::subscriber::with_default(log, || {
            for attempt in 0..10 {
                tracing::warn!(pod = attempt % 2, revision = 1_000_000 + attempt, "Ours");
                tracing::error!(target: "openraft", attempt, "Theirs");
                tracing::info!("Progress");
            }
        });
        let text = std::fs::read_to_string(file.path()).expect("there");
        assert_eq!(
            ["Ours", "Theirs", "Progress"].map(|line| text.matches(line).count()),
            [4, 2, 10]
        );
    }

    #[test]
    fn a_full_log_is_rotated_for_all_writers() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("m1.log");
        let open = || private::open(&path, false).expect("opened");
        let [mut first, mut second] = [open(), open()];
        assert!(rotate_or_reopen(&path, &first, 8).expect("looked").is_none());
        first.write_all(b"12345678").expect("written");
        let mut next = rotate_or_reopen(&path, &first, 8).expect("looked").expect("it is full");
        // the other process still writes to the old file, and switches to the new one at its next line
        second.write_all(b"9").expect("written");
        let mut reopened = rotate_or_reopen(&path, &second, 8)
            .expect("looked")
            .expect("it was replaced");
        next.write_all(b"a").expect("written");
        reopened.write_all(b"b").expect("written");
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("there");
        assert_eq!([read("m1.log.1"), read("m1.log")], ["123456789", "ab"]);
        assert!(rotate_or_reopen(&path, &reopened, 8).expect("looked").is_none());
    }
}
