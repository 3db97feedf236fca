//! Turns a value of `-f` into the places to read: standard input, a URL, or the files of a path or pattern.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regex::Regex;
use trierarch_console::text_file;

use crate::{download, kustomize};

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// A place that holds manifests.
pub(crate) enum Source {
    Stdin,
    Url(reqwest::Url),
    File(PathBuf),
    Kustomization(String),
}

impl Source {
    /// Returns at least one source, or an error.
    pub(crate) fn expand(name: &str, recursive: bool) -> anyhow::Result<Vec<Self>> {
        if name == "-" {
            return Ok(vec![Self::Stdin]);
        }
        if name.starts_with("http://") || name.starts_with("https://") {
            return Ok(vec![Self::Url(
                name.parse().context("the URL passed to filename is not valid")?,
            )]);
        }

        let paths = matching_paths(Path::new(name))?;
        ensure!(!paths.is_empty(), "the path {name:?} does not exist");

        let mut files = Vec::new();
        for path in paths {
            if path.is_dir() {
                walk(&path, recursive, &mut files)?;
            } else {
                files.push(path);
            }
        }
        ensure!(
            !files.is_empty(),
            "error reading [{name}]: recognized file extensions are [.json .yaml .yml]"
        );
        Ok(files.into_iter().map(Self::File).collect())
    }

    /// Returns the name that messages use.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Stdin => "STDIN".to_owned(),
            Self::Url(url) => download::display_name(url),
            Self::File(path) => path.display().to_string(),
            Self::Kustomization(target) => target.clone(),
        }
    }

    pub(crate) fn read(&self) -> anyhow::Result<String> {
        match self {
            Self::Stdin => text_file::read_from(std::io::stdin()).context("cannot read standard input"),
            Self::Url(url) => download::text(url),
            Self::File(path) => text_file::read(path).with_context(|| format!("cannot read {}", path.display())),
            Self::Kustomization(target) => kustomize::build(target, &[]),
        }
    }
}

/// Returns the path itself if it exists, and otherwise the paths that match it as a pattern.
fn matching_paths(pattern: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if pattern.exists() {
        return Ok(vec![pattern.to_owned()]);
    }

    let mut paths = vec![PathBuf::new()];
    for part in pattern {
        let Some(text) = part.to_str().filter(|text| text.contains(WILDCARDS)) else {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        };

        let expression = name_expression(text).with_context(|| format!("pattern {text:?} is not valid"))?;
        for parent in std::mem::take(&mut paths) {
            let folder = parent.join(".");
            if folder.is_dir() {
                let entries = sorted_entries(&folder)?;
                let names = entries.iter().filter_map(|entry| entry.file_name()?.to_str());
                paths.extend(
                    names
                        .filter(|name| expression.is_match(name))
                        .map(|name| parent.join(name)),
                );
            }
        }
    }
    paths.retain(|path| path.exists());
    Ok(paths)
}

/// Compiles a pattern for one file name. Returns `None` if it is invalid.
fn name_expression(pattern: &str) -> Option<Regex> {
    let mut expression = String::new();
    let mut in_class = false;
    let mut letters = pattern.chars();
    while let Some(letter) = letters.next() {
        match (letter, in_class) {
            ('*', false) => expression.push_str(".*"),
            ('?', false) => expression.push('.'),
            ('[', false) | (']' | '^' | '-', true) => {
                in_class = letter != ']';
                expression.push(letter);
            }
            ('\\', _) => expression.push_str(&regex::escape(&letters.next()?.to_string())),
            _ => expression.push_str(&regex::escape(&letter.to_string())),
        }
    }
    Regex::new(&format!("(?s)^{expression}$")).ok()
}

fn sorted_entries(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut entries: Vec<PathBuf> = std::fs::read_dir(folder)
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect())
        .with_context(|| format!("cannot read {}", folder.display()))?;
    entries.sort();
    Ok(entries)
}

fn walk(folder: &Path, recursive: bool, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for path in sorted_entries(folder)? {
        if path.is_dir() {
            if recursive {
                walk(&path, recursive, found)?;
            }
        } else if path
            .extension()
            .is_some_and(|extension| ["json", "yaml", "yml"].iter().any(|known| extension == *known))
        {
            found.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_and_patterns_are_read_in_order() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("below")).unwrap();
        for name in ["b.yaml", "a.json", "c.txt", "below/d.yml"] {
            std::fs::write(folder.path().join(name), "{}").unwrap();
        }

        let prefix = format!("{}/", folder.path().display());
        let names = |name: &str, recursive| -> anyhow::Result<Vec<String>> {
            let sources = Source::expand(&format!("{prefix}{name}"), recursive)?;
            Ok(sources
                .iter()
                .map(|source| source.name().replace(&prefix, ""))
                .collect())
        };

        assert_eq!(names("", false).unwrap(), ["a.json", "b.yaml"]);
        assert_eq!(names("", true).unwrap(), ["a.json", "b.yaml", "below/d.yml"]);
        assert_eq!(names("[^a-b].*", false).unwrap(), ["c.txt"]);
        assert_eq!(names("*/?.yml", false).unwrap(), ["below/d.yml"]);
        for name in ["nope", "x*", "[a"] {
            assert!(names(name, false).is_err(), "{name}");
        }
        assert!(Source::expand("", true).is_err());
    }
}
