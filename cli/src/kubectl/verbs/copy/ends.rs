//! From where to where: what the two arguments of `cp` mean, and where in the target a name of an archive belongs. Pure.
//!
//! `Spec:` kubectl's filespec, `[[namespace/]pod:]file/path`. Names in containers are taken as on Unix, with `\` for `/`, too.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::bail;

/// One end of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// On this machine.
    Here(String),
    /// In a container.
    There {
        /// The pod's namespace, if it is said.
        namespace: Option<String>,
        pod: String,
        /// The path in it.
        path: String,
    },
}

impl End {
    /// What an argument means.
    ///
    /// # Errors
    /// In kubectl's words.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        // a name that begins like a path is one, whatever it holds
        let Some((pod, path)) = text.split_once(':').filter(|(pod, _)| !pod.starts_with(['.', '/'])) else {
            return Ok(Self::Here(without_slash(text).to_owned()));
        };
        let (namespace, pod) = match pod.split_once('/') {
            Some((namespace, pod)) => (Some(namespace.to_owned()), pod),
            None => (None, pod),
        };
        if pod.is_empty() || pod.contains('/') {
            bail!("filespec must match the canonical format: [[namespace/]pod:]file/path");
        }
        Ok(Self::There { namespace, pod: pod.to_owned(), path: without_slash(path).replace('\\', "/") })
    }
}

fn without_slash(path: &str) -> &str {
    path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path)
}

/// Where an upload goes: `tar` unpacks in `folder`, and the source is called `name` there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Landing {
    /// A directory of the container.
    pub folder: String,
    /// Empty: what the source holds goes into the folder itself.
    pub name: String,
}

/// Where a local source lands: in a directory that exists under its own name, else as the target. `DIR/.` stands for what a directory
/// holds, and so does `..`, which has no name to go by (the real kubectl spills it beside the target).
pub fn landing(source: &str, target: &str, target_is_directory: bool) -> Landing {
    if target_is_directory {
        let name = match source.trim_end_matches('/').rsplit('/').next() {
            None | Some("" | "." | "..") => String::new(),
            Some(name) => name.to_owned(),
        };
        return Landing { folder: target.to_owned(), name };
    }
    let mut target = target.trim_end_matches('/');
    while let Some(shorter) = target.strip_suffix("/.") {
        target = shorter.trim_end_matches('/');
    }
    let (folder, name) = match target.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some((folder, name)) => (folder, name),
        None => (".", target),
    };
    Landing { folder: folder.to_owned(), name: name.to_owned() }
}

/// How a container's `tar` is asked for a path, and how its archive is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packed {
    /// What follows `tar cf -`.
    pub arguments: Vec<String>,
    /// The parts with which all names of the archive begin.
    pub prefix: Vec<String>,
}

/// How `tar` packs a path so that the names say nothing of what is above it. It would leave out the leading `/` and everything up to a `..`, each
/// `tar` in its own way, and complain; so it goes there first.
pub fn packed(path: &str) -> Packed {
    let parts: Vec<&str> = path.split('/').collect();
    let (above, below) = match parts.iter().rposition(|part| *part == "..") {
        Some(last) => (Some(parts[..=last].join("/")), &parts[last + 1..]),
        None => (path.starts_with('/').then(|| "/".to_owned()), &parts[..]),
    };
    let prefix: Vec<String> = below.iter().filter(|part| !matches!(**part, "" | ".")).map(|part| (*part).to_owned()).collect();
    let name = match below {
        // a link there stands for the directory that it leads to
        [.., "."] if !prefix.is_empty() => format!("{}/.", prefix.join("/")),
        _ if prefix.is_empty() => ".".to_owned(),
        _ => prefix.join("/"),
    };
    // no option
    let name = if name.starts_with('-') { format!("./{name}") } else { name };
    let arguments = above.into_iter().flat_map(|above| ["-C".to_owned(), above]).chain([name]).collect();
    Packed { arguments, prefix }
}

/// Where a name of an archive belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// The target itself (empty), or below it: names only, no `..`.
    Inside(PathBuf),
    /// It climbs out of the target, by this path.
    Outside(PathBuf),
    /// It is no part of what was asked for.
    Foreign,
}

/// Where a name belongs when those of the archive begin with `prefix`.
pub fn place(prefix: &[String], name: &[u8]) -> Place {
    let mut parts = name.split(|byte| matches!(byte, b'/' | b'\\')).filter(|part| !matches!(*part, b"" | b"."));
    for expected in prefix {
        if parts.next() != Some(expected.as_bytes()) {
            return Place::Foreign;
        }
    }
    let path = clean(&parts.map(|part| OsString::from_vec(part.to_vec())).collect::<PathBuf>());
    if path.starts_with("..") { Place::Outside(path) } else { Place::Inside(path) }
}

/// A path without `.` and with no `..` that could be left out, by its names alone; empty for the directory where one is. As for the real kubectl,
/// `link/..` is where the link is, not above where it leads.
pub fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match (part, clean.components().next_back()) {
            (Component::CurDir, _) | (Component::ParentDir, Some(Component::RootDir)) => {}
            (Component::ParentDir, Some(Component::Normal(_))) => {
                clean.pop();
            }
            _ => clean.push(part),
        }
    }
    clean
}
