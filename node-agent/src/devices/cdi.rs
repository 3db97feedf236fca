//! Looks up devices in the files of the Container Device Interface (`Spec:` CDI 1.1, "CDI JSON Specification").

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;
use trierarch_api::decode::parse_yaml_documents;
use trierarch_api::json::items;

/// A device in the first directory hides one of the same name in the second.
pub(super) const DIRECTORIES: [&str; 2] = ["/var/run/cdi", "/etc/cdi"];
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A file's path, and its content or the reason why it is unusable.
pub(super) type File = (PathBuf, Result<Value>);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Edits {
    pub(super) env: Vec<String>,
    pub(super) device_nodes: Vec<Node>,
    pub(super) mounts: Vec<Mount>,
    pub(super) hooks: Vec<Hook>,
    pub(super) additional_gids: Vec<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Node {
    pub(super) path: PathBuf,
    pub(super) host_path: PathBuf,
    pub(super) r#type: String,
    pub(super) major: u32,
    pub(super) minor: u32,
    pub(super) file_mode: Option<u32>,
    pub(super) permissions: String,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Mount {
    pub(super) host_path: String,
    pub(super) container_path: PathBuf,
    pub(super) r#type: String,
    pub(super) options: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Hook {
    pub(super) hook_name: String,
    pub(super) path: PathBuf,
    pub(super) args: Vec<String>,
    pub(super) env: Vec<String>,
    pub(super) timeout: Option<u32>,
}

pub(super) fn read_directory(directory: &str) -> Vec<File> {
    let read = |path: &Path| {
        let found = fs::metadata(path)?;
        ensure!(
            found.is_file() && found.len() <= FILE_BYTES_MAX,
            "it is not a file of at most 4 MiB"
        );
        parse(&fs::read(path)?)
    };
    let paths = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .filter(|path| {
            path.extension()
                .is_some_and(|ending| ending == "json" || ending == "yaml")
        })
        .map(|path| (path.clone(), read(&path)))
        .collect()
}

pub(super) fn parse(bytes: &[u8]) -> Result<Value> {
    let text = trierarch_primitives::text::decode(bytes)?;
    let documents = serde_json::from_str(&text).map_or_else(|_| parse_yaml_documents(&text), |json| Ok(vec![json]))?;
    let mut spec = documents
        .into_iter()
        .find(Value::is_object)
        .context("it holds no object")?;
    let major = spec["cdiVersion"]
        .as_str()
        .and_then(|version| version.trim_start_matches('v').split('.').next());
    ensure!(
        matches!(major, Some("0" | "1")),
        "cdiVersion {} is not supported",
        spec["cdiVersion"]
    );
    remove_nulls(&mut spec);
    Ok(spec)
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(all) => all.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => fields.retain(|_, field| {
            remove_nulls(field);
            !field.is_null()
        }),
        _ => {}
    }
}

/// Returns the edits for the devices with these names. A file's common edits come once, before its first device.
pub(super) fn resolve(names: &[&str], directories: &[Vec<File>]) -> Result<Vec<Edits>> {
    let (mut edits, mut seen_names, mut seen_files) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for name in names.iter().filter(|name| seen_names.insert(**name)) {
        let (path, spec, device) = find(name, directories)?;
        let owners = seen_files.insert(path).then_some(spec).into_iter().chain([device]);
        for found in owners.filter_map(|owner| owner.get("containerEdits")) {
            let unsupported = || format!("CDI device {name} in {} is invalid or not supported", path.display());
            edits.push(serde_json::from_value(found.clone()).with_context(unsupported)?);
        }
    }
    Ok(edits)
}

/// Returns the path and content of the file that defines a device, and the device.
fn find<'a>(name: &str, directories: &'a [Vec<File>]) -> Result<(&'a Path, &'a Value, &'a Value)> {
    let (kind, short_name) = name
        .split_once('=')
        .with_context(|| format!("CDI device {name:?} is not VENDOR/CLASS=NAME"))?;
    // YAML reads `name: 0` as a number.
    let is_wanted = |device: &&Value| device["name"].to_string().trim_matches('"') == short_name;
    let mut unreadable = String::new();
    for files in directories {
        let mut found = Vec::new();
        for (path, content) in files {
            match content {
                Ok(spec) if spec["kind"] == kind => {
                    found.extend(
                        items(spec, "devices")
                            .filter(is_wanted)
                            .map(|device| (path.as_path(), spec, device)),
                    );
                }
                Ok(_) => {}
                Err(error) => unreadable = format!(" (cannot read {}: {error:#})", path.display()),
            }
        }
        match found[..] {
            [] => {}
            [only] => return Ok(only),
            [(one, ..), (other, ..), ..] => bail!(
                "CDI device {name} is defined in both {} and {}",
                one.display(),
                other.display()
            ),
        }
    }
    bail!(
        "CDI device {name} is not defined in {}{unreadable}",
        DIRECTORIES.join(" or ")
    )
}
