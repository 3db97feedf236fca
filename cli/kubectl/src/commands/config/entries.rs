//! Finds and changes the named clusters, contexts and users. A change goes to the file that has the entry.

use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use serde_json::{Map, Value, json};

use crate::config;

pub fn entry<'a>(config: &'a Value, section: &str, name: &str) -> Option<&'a Value> {
    config[section].as_array()?.iter().find(|entry| entry["name"] == name)
}

/// Returns the fields whose flags were specified.
pub fn specified_fields(flags: [(&str, &Option<String>); 3]) -> Map<String, Value> {
    flags
        .into_iter()
        .filter_map(|(field, value)| Some((field.to_owned(), json!(value.as_ref()?))))
        .collect()
}

pub fn read_base64(path: &str) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("could not read {path}"))?;
    Ok(base64::engine::general_purpose::STANDARD.encode(bytes))
}

pub fn set_file_field(
    fields: &mut Map<String, Value>,
    name: &str,
    path: Option<&String>,
    embed: bool,
) -> anyhow::Result<()> {
    if path.is_some_and(String::is_empty) {
        fields.insert(name.to_owned(), Value::Null);
    } else if let Some(path) = path {
        // Data that is already embedded would take precedence over a new path.
        fields.extend([name.to_owned(), format!("{name}-data")].map(|field| (field, Value::Null)));
        if embed {
            fields.insert(format!("{name}-data"), json!(read_base64(path)?));
        } else {
            fields.insert(name.to_owned(), json!(std::path::absolute(path)?.to_string_lossy()));
        }
    }
    Ok(())
}

/// Returns the file to modify: the first for which `holds` is true, else the first that exists, else the last of
/// `paths`.
fn file_for(paths: &[PathBuf], holds: impl Fn(&Value) -> bool) -> anyhow::Result<PathBuf> {
    for path in paths {
        if holds(&config::read(path)?) {
            return Ok(path.clone());
        }
    }
    let Some(path) = paths.iter().find(|path| path.exists()).or_else(|| paths.last()) else {
        bail!("cannot determine the kubeconfig path: set KUBECONFIG or HOME")
    };
    Ok(path.clone())
}

pub fn file_of_entry(paths: &[PathBuf], section: &str, name: &str) -> String {
    file_for(paths, |file| entry(file, section, name).is_some())
        .map_or_else(|_none| String::new(), |path| path.display().to_string())
}

pub fn edit_file(
    paths: &[PathBuf],
    holds: impl Fn(&Value) -> bool,
    edit: impl FnOnce(&mut Value),
) -> anyhow::Result<()> {
    let path = file_for(paths, holds)?;
    let mut file = config::read(&path)?;
    if !file.is_object() {
        file = json!({});
    }
    for (field, value) in [("apiVersion", "v1"), ("kind", "Config")] {
        if file[field].is_null() {
            file[field] = json!(value);
        }
    }
    edit(&mut file);
    config::write(&path, &file)
}

pub fn upsert_entry(
    paths: &[PathBuf],
    section: &str,
    entry_key: &str,
    name: &str,
    fields: Map<String, Value>,
) -> anyhow::Result<()> {
    ensure!(!name.is_empty(), "you must specify a non-empty {entry_key} name");
    edit_file(
        paths,
        |file| entry(file, section, name).is_some(),
        |file| {
            if !file[section].is_array() {
                file[section] = json!([]);
            }
            let Some(list) = file[section].as_array_mut() else {
                return;
            };
            if !list.iter().any(|entry| entry["name"] == name) {
                list.push(json!({"name": name, entry_key: {}}));
            }
            for entry in list.iter_mut().filter(|entry| entry["name"] == name) {
                if !entry[entry_key].is_object() {
                    entry[entry_key] = json!({});
                }
                for (field, value) in &fields {
                    entry[entry_key][field] = value.clone();
                }
                if let Some(settings) = entry[entry_key].as_object_mut() {
                    settings.retain(|_, value| !value.is_null() && value != "");
                }
            }
        },
    )
}

pub fn remove(paths: &[PathBuf], merged: &Value, section: &str, entry_kind: &str, name: &str) -> anyhow::Result<()> {
    if entry(merged, section, name).is_none() {
        bail!(
            "cannot delete {entry_kind} {name}, not in {}",
            file_of_entry(paths, section, name)
        );
    }
    edit_file(
        paths,
        |file| entry(file, section, name).is_some(),
        |file| {
            if let Some(list) = file[section].as_array_mut() {
                list.retain(|entry| entry["name"] != name);
            }
        },
    )
}
