//! `--from-literal`, `--from-file` and `--from-env-file`: the data sources of ConfigMaps and Secrets.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use serde_json::{Value, json};
use trierarch_session::bool_flag::BoolFlag as _;

/// Flags that specify data sources.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct SourceArgs {
    /// Key and literal value to add, as KEY=VALUE (may be repeated)
    #[arg(long)]
    pub from_literal: Vec<String>,
    /// File to add, as FILE (the key is its name) or KEY=FILE, or a directory whose files are added (may be repeated)
    #[arg(long)]
    pub from_file: Vec<String>,
    /// File of KEY=VALUE lines to add (may be repeated)
    #[arg(long)]
    pub from_env_file: Vec<String>,
    /// Append a hash of the content to the name
    #[arg(long, bool_flag(false))]
    pub append_hash: bool,
}

impl SourceArgs {
    /// Reads all sources into a map from key to content. `kind` is the kind to name in error messages.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read, or if a key is invalid or duplicated.
    pub fn read(&self, kind: &str) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
        if !self.from_env_file.is_empty() && (!self.from_file.is_empty() || !self.from_literal.is_empty()) {
            bail!("from-env-file cannot be combined with from-file or from-literal");
        }
        let mut data = BTreeMap::new();
        let mut add = |key: String, value: Vec<u8>| {
            if let Some(reason) = invalid_key_reason(&key) {
                bail!("{key:?} is not a valid key name for a {kind}: {reason}");
            }
            if data.contains_key(&key) {
                bail!("cannot add key {key}, another key by that name already exists in Data for {kind}");
            }
            data.insert(key, value);
            Ok(())
        };
        for literal in &self.from_literal {
            let Some((key, value)) = literal.split_once('=').filter(|(key, _)| !key.is_empty()) else {
                bail!("invalid literal source {literal}, expected key=value");
            };
            add(key.to_owned(), value.as_bytes().to_vec())?;
        }
        for source in split_lists(&self.from_file) {
            let (key, path) = match source.split_once('=') {
                Some((key, path)) => (Some(key.to_owned()), Path::new(path)),
                None => (None, Path::new(source)),
            };
            if path.is_dir() {
                if key.is_some() {
                    bail!("cannot give a key name for a directory path");
                }
                let mut entries: Vec<_> = std::fs::read_dir(path)?.collect::<Result<_, _>>()?;
                entries.sort_by_key(std::fs::DirEntry::file_name);
                for entry in entries.into_iter().filter(|entry| entry.path().is_file()) {
                    add(entry.file_name().to_string_lossy().into_owned(), read(&entry.path())?)?;
                }
                continue;
            }
            let name = path
                .file_name()
                .map(|name| name.to_string_lossy().into_owned())
                .unwrap_or_default();
            add(key.unwrap_or(name), read(path)?)?;
        }
        for source in split_lists(&self.from_env_file) {
            let text = trierarch_primitives::text::decode(&read(Path::new(source))?)
                .with_context(|| format!("error reading {source}"))?;
            for (number, line) in text.lines().enumerate() {
                let line = line.trim_start();
                if line.is_empty() || line.starts_with('#') {
                    continue;
                }
                let (key, value) = match line.split_once('=') {
                    Some((key, value)) => (key.to_owned(), value.to_owned()),
                    None => (line.to_owned(), std::env::var(line).unwrap_or_default()),
                };
                if key.is_empty() || key.contains(char::is_whitespace) {
                    bail!("{key:?} is not a valid key name (line {})", number + 1);
                }
                add(key, value.into_bytes())?;
            }
        }
        Ok(data)
    }
}

/// Splits comma-separated sources, except where the comma is part of an existing path.
fn split_lists(sources: &[String]) -> impl Iterator<Item = &str> {
    sources.iter().flat_map(|source| {
        let path =
            source.split_once('=').map_or(
                source.as_str(),
                |(key, path)| {
                    if key.contains(',') { source.as_str() } else { path }
                },
            );
        let is_list = !Path::new(path).exists();
        source.split(move |letter: char| is_list && letter == ',')
    })
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            bail!("error reading {}: no such file or directory", path.display())
        }
        outcome => outcome.with_context(|| format!("error reading {}", path.display())),
    }
}

fn invalid_key_reason(key: &str) -> Option<String> {
    if key.is_empty()
        || !key
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter))
    {
        return Some(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')"
                .to_owned(),
        );
    }
    if key == "." || key == ".." || key.starts_with("..") {
        return Some(format!(
            "must not be or start with '{}'",
            if key == "." { "." } else { ".." }
        ));
    }
    None
}

/// Returns the `data` (UTF-8 values) and `binaryData` (all other values) of a ConfigMap.
pub fn config_map_data(data: BTreeMap<String, Vec<u8>>) -> (Value, Value) {
    let (mut texts, mut binaries) = (serde_json::Map::new(), serde_json::Map::new());
    for (key, bytes) in data {
        match String::from_utf8(bytes) {
            Ok(text) => texts.insert(key, Value::String(text)),
            Err(error) => binaries.insert(key, Value::String(encode(error.as_bytes()))),
        };
    }
    (Value::Object(texts), Value::Object(binaries))
}

/// Returns the base64-encoded `data` of a Secret.
pub fn secret_data(data: &BTreeMap<String, Vec<u8>>) -> Value {
    let map: serde_json::Map<String, Value> = data
        .iter()
        .map(|(key, bytes)| (key.clone(), json!(encode(bytes))))
        .collect();
    Value::Object(map)
}

fn encode(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_become_data() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(folder.path().join("a.txt"), "text").expect("written");
        std::fs::write(folder.path().join("b.bin"), [0xff]).expect("written");
        let args = SourceArgs {
            from_literal: vec!["k=v=w".to_owned()],
            from_file: vec![
                folder.path().to_string_lossy().into_owned(),
                format!("c={}/a.txt", folder.path().display()),
            ],
            ..SourceArgs::default()
        };
        let (texts, binaries) = config_map_data(args.read("ConfigMap").expect("they are readable"));
        assert_eq!(
            (texts, binaries),
            (
                json!({"a.txt": "text", "c": "text", "k": "v=w"}),
                json!({"b.bin": "/w=="})
            )
        );
        std::fs::write(folder.path().join("env"), "\u{feff}# comment\r\nA=1\r\n\r\nB=x=y").expect("written");
        let env = SourceArgs {
            from_env_file: vec![format!("{}/env", folder.path().display())],
            ..SourceArgs::default()
        };
        assert_eq!(
            secret_data(&env.read("Secret").expect("readable")),
            json!({"A": "MQ==", "B": "eD15"})
        );
    }

    #[test]
    fn invalid_sources_are_rejected() {
        let literal = |texts: &[&str]| SourceArgs {
            from_literal: texts.iter().map(|text| (*text).to_owned()).collect(),
            ..SourceArgs::default()
        };
        assert!(
            literal(&["x"])
                .read("Secret")
                .expect_err("no value")
                .to_string()
                .ends_with("expected key=value")
        );
        assert!(
            literal(&["a=1", "a=2"])
                .read("Secret")
                .expect_err("twice")
                .to_string()
                .contains("another key by that name")
        );
        assert!(literal(&["a b=1"]).read("Secret").is_err());
        let file = SourceArgs {
            from_file: vec!["/nope".to_owned()],
            ..SourceArgs::default()
        };
        assert_eq!(
            file.read("Secret").expect_err("missing").to_string(),
            "error reading /nope: no such file or directory"
        );
    }
}
