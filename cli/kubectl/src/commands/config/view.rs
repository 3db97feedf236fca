//! The `config` subcommands that print the merged kubeconfig or its entries.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use serde_json::{Map, Value, json};
use trierarch_console::output::emit;
use trierarch_console::tabs;

use super::entries::{entry, file_of_entry, read_base64};
use crate::print::{OutputArgs, yaml};

pub fn print_names(merged: &Value, section: &str) -> anyhow::Result<()> {
    let mut names: Vec<&str> = merged[section]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|entry| entry["name"].as_str())
        .collect();
    names.sort_unstable();
    emit(&format!(
        "NAME\n{}",
        names.iter().map(|name| format!("{name}\n")).collect::<String>()
    ))
}

pub fn get_contexts(
    merged: &Value,
    current: &str,
    wanted: &[String],
    output: Option<&str>,
    no_headers: bool,
) -> anyhow::Result<()> {
    ensure!(
        matches!(output, None | Some("" | "name")),
        "--output must be 'name' for kubectl config get-contexts"
    );
    let mut contexts: Vec<&Value> = merged["contexts"].as_array().into_iter().flatten().collect();
    contexts.sort_by_key(|entry| entry["name"].as_str().unwrap_or_default().to_owned());
    for name in wanted {
        if entry(merged, "contexts", name).is_none() {
            bail!("context {name} not found");
        }
    }
    contexts.retain(|entry| wanted.is_empty() || wanted.iter().any(|name| entry["name"] == name.as_str()));
    if output == Some("name") {
        return emit(
            &contexts
                .iter()
                .map(|entry| format!("{}\n", entry["name"].as_str().unwrap_or_default()))
                .collect::<String>(),
        );
    }
    let mut text = if no_headers {
        String::new()
    } else {
        "CURRENT\tNAME\tCLUSTER\tAUTHINFO\tNAMESPACE\n".to_owned()
    };
    for entry in contexts {
        let name = entry["name"].as_str().unwrap_or_default();
        let field = |name: &str| entry["context"][name].as_str().unwrap_or_default().to_owned();
        text.push_str(&format!(
            "{}\t{name}\t{}\t{}\t{}\n",
            if name == current { "*" } else { "" },
            field("cluster"),
            field("user"),
            field("namespace")
        ));
    }
    emit(&tabs::align(&text, 6, 3))
}

/// Prints the `merged` kubeconfig. With `--flatten`, `flatten` lists the kubeconfig files that were merged, and the
/// files that they reference are embedded.
pub fn view(
    mut merged: Value,
    current: &str,
    raw: bool,
    minify: bool,
    flatten: Option<&[PathBuf]>,
    output: &OutputArgs,
) -> anyhow::Result<()> {
    if minify {
        ensure!(!current.is_empty(), "current-context must exist in order to minify");
        let Some(context) = entry(&merged, "contexts", current).cloned() else {
            bail!("cannot locate context {current}")
        };
        for (part, name) in [
            ("clusters", &context["context"]["cluster"]),
            ("users", &context["context"]["user"]),
        ] {
            if let Some(list) = merged[part].as_array_mut() {
                list.retain(|entry| entry["name"] == *name);
            }
        }
        merged["contexts"] = json!([context]);
        merged["current-context"] = json!(current);
    }
    if let Some(paths) = flatten {
        for (part, entry_key, fields) in [
            ("clusters", "cluster", &["certificate-authority"][..]),
            ("users", "user", &["client-certificate", "client-key"]),
        ] {
            for entry in merged[part].as_array_mut().into_iter().flatten() {
                for field in fields {
                    if let Some(path) = entry[entry_key][field].as_str().map(str::to_owned) {
                        // A path is relative to the kubeconfig file that contains it.
                        let file =
                            PathBuf::from(file_of_entry(paths, part, entry["name"].as_str().unwrap_or_default()));
                        entry[entry_key][format!("{field}-data")] =
                            json!(read_base64(&file.with_file_name("").join(path).to_string_lossy())?);
                        if let Some(map) = entry[entry_key].as_object_mut() {
                            map.remove(*field);
                        }
                    }
                }
            }
        }
    }
    if !raw {
        redact(&mut merged);
    }
    if merged["preferences"].as_object().is_some_and(Map::is_empty)
        && let Some(map) = merged.as_object_mut()
    {
        map.remove("preferences");
    }
    for part in ["clusters", "contexts", "users"] {
        if let Some(list) = merged[part].as_array_mut() {
            list.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
        }
        if merged[part].as_array().is_some_and(Vec::is_empty) {
            merged[part] = Value::Null;
        }
    }
    match output.printer()? {
        None => emit(&yaml::text(&merged)),
        Some(printer) => emit(&printer.text(&merged, true, true)?),
    }
}

fn redact(config: &mut Value) {
    for cluster in config["clusters"].as_array_mut().into_iter().flatten() {
        if cluster["cluster"]["certificate-authority-data"].is_string() {
            cluster["cluster"]["certificate-authority-data"] = json!("DATA+OMITTED");
        }
    }
    for user in config["users"].as_array_mut().into_iter().flatten() {
        for field in ["client-certificate-data", "client-key-data"] {
            if user["user"][field].is_string() {
                user["user"][field] = json!("DATA+OMITTED");
            }
        }
        for field in ["token", "password"] {
            if user["user"][field].is_string() {
                user["user"][field] = json!("REDACTED");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted() {
        let mut config = json!({"clusters": [{"cluster": {"certificate-authority-data": "x"}}], "users": [{"user": {"client-key-data": "y", "token": "z"}}]});
        redact(&mut config);
        assert_eq!(
            config.to_string(),
            "{\"clusters\":[{\"cluster\":{\"certificate-authority-data\":\"DATA+OMITTED\"}}],\"users\":[{\"user\":{\"client-key-data\":\"DATA+OMITTED\",\"token\":\"REDACTED\"}}]}"
        );
    }
}
