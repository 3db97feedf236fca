//! Path handling for `cp`: parses the source and destination arguments and maps archive entry names to paths in the
//! target. Performs no I/O.
//!
//! `Spec:` kubectl's filespec, `[[namespace/]pod:]file/path`. Container paths are treated as Unix paths, with `\` also
//! accepted as a separator.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::bail;

/// The source or destination of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileSpec {
    /// A local path.
    Local(String),
    /// A path in a container.
    Remote {
        /// The pod's namespace, if specified.
        namespace: Option<String>,
        pod: String,
        /// The path inside the container.
        path: String,
    },
}

impl FileSpec {
    /// Parses a source or destination argument.
    ///
    /// # Errors
    /// Returns kubectl's error if the argument is not a valid filespec.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        // An argument that starts with `.` or `/` is a local path, even if it contains a colon.
        let Some((pod, path)) = text.split_once(':').filter(|(pod, _)| !pod.starts_with(['.', '/'])) else {
            return Ok(Self::Local(trim_trailing_slash(text).to_owned()));
        };
        let (namespace, pod) = match pod.split_once('/') {
            Some((namespace, pod)) => (Some(namespace.to_owned()), pod),
            None => (None, pod),
        };
        if pod.is_empty() || pod.contains('/') {
            bail!("filespec must match the canonical format: [[namespace/]pod:]file/path");
        }
        Ok(Self::Remote {
            namespace,
            pod: pod.to_owned(),
            path: trim_trailing_slash(path).replace('\\', "/"),
        })
    }
}

fn trim_trailing_slash(path: &str) -> &str {
    path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path)
}

/// The destination of an upload: `tar` extracts into `folder`, where the source gets the name `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadDestination {
    /// A directory in the container.
    pub folder: String,
    /// The name of the copy. If empty, the source's contents are extracted directly into `folder`.
    pub name: String,
}

/// Returns the destination of an upload. If `target` is an existing directory, the source is copied into it under its
/// own name. Otherwise the copy is named `target`.
///
/// `DIR/.` means the contents of a directory. So does `..`, which has no usable name (upstream kubectl extracts it next
/// to the target).
pub fn upload_destination(source: &str, target: &str, target_is_directory: bool) -> UploadDestination {
    if target_is_directory {
        let name = match source.trim_end_matches('/').rsplit('/').next() {
            None | Some("" | "." | "..") => String::new(),
            Some(name) => name.to_owned(),
        };
        return UploadDestination {
            folder: target.to_owned(),
            name,
        };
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
    UploadDestination {
        folder: folder.to_owned(),
        name: name.to_owned(),
    }
}

/// The arguments that make a container's `tar` archive a path, and the resulting prefix of the entry names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TarInvocation {
    /// The arguments after `tar cf -`.
    pub arguments: Vec<String>,
    /// The path components that every entry name starts with.
    pub prefix: Vec<String>,
}

/// Returns the `tar` arguments that archive `path` without a leading `/` or any `..` in the entry names. `tar` would
/// strip these itself, but each implementation does so differently and prints a warning, so `-C` changes to that
/// directory first.
pub fn tar_invocation(path: &str) -> TarInvocation {
    let parts: Vec<&str> = path.split('/').collect();
    let (base_dir, relative_parts) = match parts.iter().rposition(|part| *part == "..") {
        Some(last) => (Some(parts[..=last].join("/")), &parts[last + 1..]),
        None => (path.starts_with('/').then(|| "/".to_owned()), &parts[..]),
    };
    let prefix: Vec<String> = relative_parts
        .iter()
        .filter(|part| !matches!(**part, "" | "."))
        .map(|part| (*part).to_owned())
        .collect();
    let name = match relative_parts {
        // Keep the trailing `/.`, so that `tar` follows a symlink to a directory.
        [.., "."] if !prefix.is_empty() => format!("{}/.", prefix.join("/")),
        _ if prefix.is_empty() => ".".to_owned(),
        _ => prefix.join("/"),
    };
    // Prevent `tar` from parsing the name as an option.
    let name = if name.starts_with('-') {
        format!("./{name}")
    } else {
        name
    };
    let arguments = base_dir
        .into_iter()
        .flat_map(|dir| ["-C".to_owned(), dir])
        .chain([name])
        .collect();
    TarInvocation { arguments, prefix }
}

/// The location of an archive entry relative to the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryLocation {
    /// The target itself (an empty path) or a path below it, without `..` components.
    Inside(PathBuf),
    /// A path that escapes the target.
    Outside(PathBuf),
    /// The entry is not under the requested path.
    Unrequested,
}

/// Returns the location of the entry `name` in an archive whose entry names should start with `prefix`.
pub fn locate_entry(prefix: &[String], name: &[u8]) -> EntryLocation {
    let mut parts = name
        .split(|byte| matches!(byte, b'/' | b'\\'))
        .filter(|part| !matches!(*part, b"" | b"."));
    for expected in prefix {
        if parts.next() != Some(expected.as_bytes()) {
            return EntryLocation::Unrequested;
        }
    }
    let path = clean(&parts.map(|part| OsString::from_vec(part.to_vec())).collect::<PathBuf>());
    if path.starts_with("..") {
        EntryLocation::Outside(path)
    } else {
        EntryLocation::Inside(path)
    }
}

/// Normalizes a path lexically: removes `.` and resolves `..` where possible. The current directory becomes an empty
/// path. As in upstream kubectl, `link/..` is the directory that contains the symlink, not the parent of its target.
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
