//! Reads and writes kubeconfig files as raw JSON, so that `kubectl config` keeps the fields that a client ignores.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde_json::{Value, json};
use trierarch_client::kubeconfig;
use trierarch_console::whole_file;

/// The mode of written kubeconfig files, which hold credentials.
const OWNER_ONLY: u32 = 0o600;

/// Merges the files as raw JSON, keeping the fields that a client does not need.
///
/// # Errors
/// Returns an error if a file cannot be read or is not a kubeconfig.
pub fn merge_raw(paths: &[PathBuf]) -> anyhow::Result<Value> {
    let mut merged = json!({"apiVersion": "v1", "kind": "Config", "clusters": [], "contexts": [], "users": [], "current-context": "", "preferences": {}});
    for path in paths {
        let file = read(path)?;
        if merged["current-context"] == "" && file["current-context"].is_string() {
            merged["current-context"] = file["current-context"].clone();
        }
        for (name, value) in file["preferences"].as_object().into_iter().flatten() {
            if merged["preferences"][name].is_null() {
                merged["preferences"][name] = value.clone();
            }
        }
        if merged["extensions"].is_null() && file["extensions"].is_array() {
            merged["extensions"] = json!([]);
        }
        for section in ["clusters", "contexts", "users", "extensions"] {
            for entry in file[section].as_array().into_iter().flatten() {
                let known = merged[section]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .any(|existing| existing["name"] == entry["name"]);
                if !known && let Some(list) = merged[section].as_array_mut() {
                    list.push(entry.clone());
                }
            }
        }
    }
    Ok(merged)
}

/// Removes the members whose value is null, at any depth.
pub fn remove_nulls(value: &mut Value) {
    if let Some(members) = value.as_object_mut() {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    }
    value.as_array_mut().into_iter().flatten().for_each(remove_nulls);
}

/// Reads one kubeconfig file. Returns an empty configuration if the file does not exist.
///
/// # Errors
/// Returns an error if the file cannot be read or is not a kubeconfig, so that a command that changes the configuration
/// never overwrites other content.
pub fn read(path: &Path) -> anyhow::Result<Value> {
    let error_context = || format!("error loading config file {path:?}");
    let text = match trierarch_console::text_file::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(json!({})),
        read => read.with_context(error_context)?,
    };
    let config = kubeconfig::document(&text)
        .map_err(anyhow::Error::msg)
        .with_context(error_context)?;
    let is_other_kind = config["kind"].as_str().is_some_and(|kind| kind != "Config");
    match config {
        Value::Null => Ok(json!({})),
        Value::Object(_) if !is_other_kind => Ok(config),
        _ => Err(anyhow::anyhow!("not a kubeconfig file")).with_context(error_context),
    }
}

/// Replaces a kubeconfig file as a whole, and makes it readable only by its owner.
///
/// # Errors
/// Returns the I/O error, with the path as context.
pub fn write(path: &Path, content: &Value) -> anyhow::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;
    let folder = path.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let written = whole_file::write(path, OWNER_ONLY, |file| {
        file.write_all(super::print::yaml::text(content).as_bytes())?;
        // Do not change the mode of a shared device such as /dev/null.
        if file.metadata()?.is_file() {
            file.set_permissions(std::fs::Permissions::from_mode(OWNER_ONLY))?;
            file.sync_all()?;
        }
        Ok(())
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn raw_merge_keeps_fields_that_clients_ignore() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (one, two) = (folder.path().join("one"), folder.path().join("two"));
        std::fs::write(&one, "users: [{name: u, user: {exec: {command: x}}}]\n").expect("written");
        std::fs::write(
            &two,
            "current-context: b\nusers: [{name: u, user: {token: no}}, {name: v, user: {}}]\n",
        )
        .expect("written");
        let merged = merge_raw(&[one.clone(), two]).expect("both are readable");
        assert_eq!(
            (
                merged["users"][0]["user"]["exec"]["command"].as_str(),
                merged["current-context"].as_str()
            ),
            (Some("x"), Some("b"))
        );
        write(&one, &merged).expect("it can be written");
        assert_eq!(read(&one).expect("it reads back"), merged);
        write(Path::new("/dev/null"), &merged).expect("nothing is kept");
        assert_eq!(
            std::fs::metadata("/dev/null")
                .expect("it is there")
                .permissions()
                .mode()
                & 0o777,
            0o666
        );
    }

    #[test]
    fn a_file_that_is_not_a_kubeconfig_is_rejected() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("notes");
        for text in ["notes", "- a\n- b\n", "kind: Pod\napiVersion: v1\n"] {
            std::fs::write(&path, text).expect("written");
            let error = format!("{:#}", read(&path).expect_err("it is something else"));
            assert_eq!(
                error,
                format!("error loading config file {path:?}: not a kubeconfig file")
            );
        }
        std::fs::write(&path, "\n").expect("written");
        assert_eq!(read(&path).expect("it is empty"), json!({}));
    }
}
