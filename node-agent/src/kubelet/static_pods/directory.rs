//! Reads the manifests of static pods, and waits for them to change.

use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, Result, ensure};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::net::unix::pipe::Receiver;

use super::manifest::{self, Manifest};
use super::plan::Files;
use crate::task;

/// The interval of the reads that find what inotify misses, such as a change to the target of a symbolic link.
const POLL_PERIOD: Duration = Duration::from_secs(20);
/// The pause between a change and the read. Some editors move a file away before they write its new version.
const SETTLE_TIME: Duration = Duration::from_millis(300);
const FILE_BYTES_MAX: u64 = 3 << 20;
/// The endings of the copies that editors and package managers leave.
const BACKUP_SUFFIXES: &str = "~ .bak .old .orig .save .swp .tmp .dpkg-dist .dpkg-new .dpkg-old .rpmnew .rpmsave";

/// A directory of manifests, or a single manifest.
pub(super) struct Directory {
    path: PathBuf,
    inotify: Option<Inotify>,
    /// False while the directory is watched and empty, so that a node without static pods does no work.
    needs_polling: bool,
}

impl Directory {
    pub(super) fn new(path: PathBuf) -> Self {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok();
        Self {
            path,
            inotify,
            needs_polling: true,
        }
    }

    /// Reads all manifests. A path that does not exist has none.
    pub(super) async fn read(&mut self, node: &str) -> Result<Files> {
        let events = AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVE
            | AddWatchFlags::IN_DELETE_SELF
            | AddWatchFlags::IN_MOVE_SELF;
        // The watch is added every time, because the directory may have been replaced.
        let is_watched = self.inotify.as_ref().is_some_and(|inotify| {
            while inotify.read_events().is_ok() {}
            inotify.add_watch(&self.path, events).is_ok()
        });
        let (path, node) = (self.path.clone(), node.to_owned());
        let files = task::spawn_blocking(move || read_all(&path, &node)).await?;
        self.needs_polling = !is_watched || !files.as_ref().is_ok_and(Files::is_empty);
        files.with_context(|| format!("cannot read {}", self.path.display()))
    }

    /// Returns a future that waits until the manifests may have changed since the last read.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let needs_polling = self.needs_polling;
        let events = self
            .inotify
            .as_ref()
            .and_then(|inotify| Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned().ok()?).ok());
        async move {
            let Some(events) = events else {
                return tokio::time::sleep(POLL_PERIOD).await;
            };
            tokio::select! {
                _ = events.readable() => tokio::time::sleep(SETTLE_TIME).await,
                () = tokio::time::sleep(POLL_PERIOD), if needs_polling => {}
            }
        }
    }
}

fn read_all(path: &Path, node: &str) -> io::Result<Files> {
    let paths = match fs::read_dir(path) {
        Ok(entries) => {
            let all = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
            all.into_iter().filter(|file| is_manifest(file)).collect()
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => vec![path.to_owned()],
        Err(error) => return Err(error),
    };
    Ok(paths
        .iter()
        .map(|file| (file.display().to_string(), read_one(file, node)))
        .collect())
}

fn is_manifest(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    !name.starts_with(['.', '#']) && !BACKUP_SUFFIXES.split(' ').any(|suffix| name.ends_with(suffix)) && !file.is_dir()
}

fn read_one(file: &Path, node: &str) -> Result<Manifest> {
    let metadata = fs::metadata(file)?;
    ensure!(metadata.is_file(), "not a regular file");
    ensure!(
        metadata.len() <= FILE_BYTES_MAX,
        "the file is larger than {} MiB",
        FILE_BYTES_MAX >> 20
    );
    manifest::parse(&trierarch_primitives::text::decode(&fs::read(file)?)?, node)
}
