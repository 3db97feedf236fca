//! `trierarch cp`: copies files to and from a running or stopped container. It needs no program inside the container.
//!
//! `Spec:` Docker's reference of `cp`, for how the destination is determined.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use anyhow::{Context as _, bail};
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

use super::containers::DataDirArg;
use crate::standalone::copy::{self, Ownership};
use crate::standalone::engine::Engine;

/// Arguments of `cp`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch cp web:/var/log/app.log .     copy a file out of a container
  trierarch cp ./site/. web:/srv          copy a directory's contents into a container
  trierarch cp web:/srv - | tar t         - is a tar archive on standard input or output

Symbolic links are copied as links. Links in a container never resolve to a path outside it.")]
pub struct Args {
    #[command(flatten)]
    pub place: DataDirArg,
    /// Preserve file ownership; by default the copies are owned by root
    #[arg(short, long)]
    pub archive: bool,
    /// If the source is a symbolic link, copy its target
    #[arg(short = 'L', long)]
    pub follow_link: bool,
    /// Accepted for compatibility with Docker; has no effect
    #[arg(short, long, hide = true)]
    pub quiet: bool,
    /// Source: PATH, CONTAINER:PATH, or - for a tar archive on standard input
    #[arg(value_parser = parse_end)]
    pub source: String,
    /// Destination: PATH, CONTAINER:PATH, or - for a tar archive on standard output
    #[arg(value_parser = parse_end)]
    pub target: String,
}

/// The file system in which a path is resolved.
#[derive(Clone, Copy)]
enum Side<'a> {
    Host,
    /// Paths are resolved inside this container root.
    Container(BorrowedFd<'a>),
}

impl Side<'_> {
    fn open(self, path: &Path, follow: bool) -> io::Result<OwnedFd> {
        match (self, follow) {
            (Self::Container(root), true) => copy::open_in(root, path),
            (Self::Container(root), false) => copy::entry_in(root, path),
            (Self::Host, _) => {
                let last_link = if follow { OFlag::empty() } else { OFlag::O_NOFOLLOW };
                Ok(open(path, OFlag::O_PATH | OFlag::O_CLOEXEC | last_link, Mode::empty())?)
            }
        }
    }
}

/// The type of the file that already exists at the target path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetKind {
    Nothing,
    File,
    Directory,
}

/// The position of the copy relative to the target path.
#[derive(Debug, PartialEq, Eq)]
enum Placement<'a> {
    /// The source is copied into the target directory under this name.
    Inside(&'a OsStr),
    /// The contents of the source directory are copied into the target directory.
    Contents,
    AsTarget,
}

/// Copies the source to the target.
///
/// # Errors
/// Fails if the container or the source does not exist, or the target cannot be written.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let owners = if args.archive {
        Ownership::Preserved
    } else {
        Ownership::CurrentUser
    };
    let transfer = |from: (Side<'_>, &str), to: (Side<'_>, &str)| transfer(from, to, args.follow_link, owners);
    let with_root = |name: &str, work: &(dyn Fn(Side<'_>) -> anyhow::Result<()> + Sync)| {
        let (engine, lock) = Engine::open_locked(&args.place.data_dir)?;
        engine.with_root(lock, name, |root| work(Side::Container(root)))
    };
    // Archives are staged in a temporary directory, so that the lock is not held while waiting for the other end of the
    // pipe, which may be another `cp`.
    match (split(&args.source), split(&args.target)) {
        ((Some(name), from), (None, "-")) => {
            let staging = staging_dir()?;
            let to = (
                Side::Host,
                staging.path().to_str().context("TMPDIR is not valid UTF-8")?,
            );
            with_root(name, &|container| {
                self::transfer((container, from), to, args.follow_link, Ownership::Preserved)
            })?;
            pack(staging.path()).context("cannot write the archive")
        }
        ((None, "-"), (Some(name), to)) => {
            let staging = staging_dir()?;
            let mut archive = tar::Archive::new(io::stdin().lock());
            archive.set_preserve_permissions(true);
            archive.set_preserve_ownerships(true);
            archive.unpack(staging.path()).context("cannot read the archive")?;
            with_root(name, &|container| match container.open(Path::new(to), true) {
                Ok(target) if copy::is_directory(&target) => {
                    copy::contents(File::open(staging.path())?.as_fd(), target.as_fd(), owners)
                }
                _ => bail!("{to} is not a directory: an archive must be extracted into a directory"),
            })
        }
        ((Some(name), from), (None, to)) => with_root(name, &|container| transfer((container, from), (Side::Host, to))),
        ((None, from), (Some(name), to)) => with_root(name, &|container| transfer((Side::Host, from), (container, to))),
        ((None, _), (None, _)) => bail!("the source or the target must be in a container: use CONTAINER:PATH"),
        ((Some(_), _), (Some(_), _)) => {
            bail!(
                "the source or the target must be on the host; between containers, use: trierarch cp A:PATH - | trierarch cp - B:PATH"
            )
        }
    }
}

/// A temporary directory that other users cannot enter, even if an archive changes its mode.
struct StagingDir {
    path: std::path::PathBuf,
    _private_parent: tempfile::TempDir,
}

impl StagingDir {
    fn path(&self) -> &Path {
        &self.path
    }
}

fn staging_dir() -> anyhow::Result<StagingDir> {
    let private_parent = tempfile::tempdir().context("cannot create a temporary directory")?;
    trierarch_runtime::private::restrict_to_owner(private_parent.path())?;
    let path = private_parent.path().join("files");
    std::fs::create_dir(&path)?;
    Ok(StagingDir {
        path,
        _private_parent: private_parent,
    })
}

fn pack(directory: &Path) -> io::Result<()> {
    let mut archive = tar::Builder::new(io::BufWriter::new(io::stdout().lock()));
    archive.follow_symlinks(false);
    archive.append_dir_all("", directory)?;
    io::Write::flush(&mut archive.into_inner()?)
}

fn parse_end(text: &str) -> Result<String, String> {
    match split(text) {
        (Some(container), "") => Err(format!("the path is empty: write {container}:/ for the root directory")),
        _ => Ok(text.to_owned()),
    }
}

/// Splits `CONTAINER:FAULTS_PATH` into its parts. An argument that starts like a path is a host path, even if it
/// contains a colon.
fn split(text: &str) -> (Option<&str>, &str) {
    match text.split_once(':') {
        Some((container, path)) if !container.is_empty() && !container.starts_with('.') && !container.contains('/') => {
            (Some(container), path)
        }
        _ => (None, text),
    }
}

fn transfer(
    (source_side, from): (Side<'_>, &str),
    (target_side, to): (Side<'_>, &str),
    follow: bool,
    owners: Ownership,
) -> anyhow::Result<()> {
    let source = source_side
        .open(Path::new(from), follow)
        .with_context(|| format!("cannot find {from}"))?;
    let target = match target_side.open(Path::new(to), true) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        target => Some(target.with_context(|| format!("cannot open {to}"))?),
    };
    let target_kind = target.as_ref().map_or(TargetKind::Nothing, |target| {
        if copy::is_directory(target) {
            TargetKind::Directory
        } else {
            TargetKind::File
        }
    });
    // An earlier copy from the container may have created this link, so do not follow it implicitly.
    if matches!(target_side, Side::Host)
        && target_kind == TargetKind::Directory
        && !copy::is_directory(target_side.open(Path::new(to), false)?)
    {
        bail!("{to} is a link: use {to}/ to copy into the directory that it points to");
    }
    match (
        placement(from, copy::is_directory(&source), to, target_kind).map_err(anyhow::Error::msg)?,
        &target,
    ) {
        (Placement::Contents, Some(target)) => copy::contents(source.as_fd(), target.as_fd(), owners),
        (Placement::Inside(name), Some(target)) => copy::entry(source.as_fd(), target.as_fd(), name, owners),
        _ => {
            let (Some(parent_dir), Some(name)) = (Path::new(to).parent(), Path::new(to).file_name()) else {
                bail!("cannot find {to}")
            };
            let folder = target_side
                .open(&Path::new(".").join(parent_dir), true)
                .with_context(|| format!("cannot find {}", parent_dir.display()))?;
            copy::entry(source.as_fd(), folder.as_fd(), name, owners)
        }
    }
}

fn placement<'a>(
    from: &'a str,
    is_directory: bool,
    to: &str,
    target_kind: TargetKind,
) -> Result<Placement<'a>, String> {
    let name = from
        .trim_end_matches('/')
        .rsplit('/')
        .next()
        .filter(|name| !matches!(*name, "" | "." | ".."));
    match (target_kind, is_directory) {
        (TargetKind::Directory, _) => Ok(name.map_or(Placement::Contents, |name| Placement::Inside(OsStr::new(name)))),
        (TargetKind::File, true) => Err(format!("cannot copy a directory onto the file {to}")),
        (TargetKind::Nothing, false) if to.ends_with('/') || to.ends_with("/.") => {
            Err(format!("directory {to} does not exist"))
        }
        (TargetKind::Nothing | TargetKind::File, _) => Ok(Placement::AsTarget),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_goes_into_an_existing_directory_or_becomes_the_target() {
        let inside = |name| Some(Placement::Inside(OsStr::new(name)));
        for (from, is_directory, to, target_kind, expected) in [
            ("/a/file", false, "b", TargetKind::Nothing, Some(Placement::AsTarget)),
            ("/a/file", false, "b/", TargetKind::Nothing, None),
            ("/a/file", false, "b", TargetKind::File, Some(Placement::AsTarget)),
            ("/a/file", false, "b", TargetKind::Directory, inside("file")),
            ("/a/dir", true, "b/", TargetKind::Nothing, Some(Placement::AsTarget)),
            ("/a/dir", true, "b", TargetKind::File, None),
            ("/a/dir/", true, "b", TargetKind::Directory, inside("dir")),
            ("/a/dir/.", true, "b", TargetKind::Directory, Some(Placement::Contents)),
            ("/a/..", true, "b", TargetKind::Directory, Some(Placement::Contents)),
            ("/", true, "b", TargetKind::Directory, Some(Placement::Contents)),
        ] {
            assert_eq!(
                placement(from, is_directory, to, target_kind).ok(),
                expected,
                "{from} {to} {target_kind:?}"
            );
        }
    }

    #[test]
    fn a_path_may_contain_a_colon() {
        assert_eq!(
            [split("web:/a:b"), split("./a:b"), split("/a:b")],
            [(Some("web"), "/a:b"), (None, "./a:b"), (None, "/a:b")]
        );
    }
}
