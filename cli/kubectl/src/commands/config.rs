//! `config`: displays and modifies kubeconfig files.

use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use serde_json::{Map, Value, json};
use trierarch_console::output::{emit, line};
use trierarch_console::tabs;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::globals::{GivenInsecure, Globals, kubeconfig_paths};

use crate::config;
use crate::print::{OutputArgs, yaml};

/// Arguments of `config`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl config get-contexts
  kubectl config use-context lab
  kubectl config set-context --current --namespace=shop
  kubectl config view --minify --raw")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Print the merged kubeconfig, with secrets redacted
    View {
        /// Show certificate data and secrets instead of redacting them
        #[arg(long, bool_flag(false))]
        raw: bool,
        /// Show only the entries that the current context uses
        #[arg(long, bool_flag(false))]
        minify: bool,
        /// Embed the referenced certificate and key files in the output; implies --raw
        #[arg(long, bool_flag(false))]
        flatten: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List contexts
    GetContexts {
        /// Names of the contexts to list [default: all]
        names: Vec<String>,
        /// Output format: name prints only the context names
        #[arg(short, long)]
        output: Option<String>,
        /// Do not print column headers
        #[arg(long, bool_flag(false))]
        no_headers: bool,
    },
    /// List clusters
    GetClusters,
    /// List users
    GetUsers,
    /// Print the current context
    CurrentContext,
    /// Set the current context
    #[command(visible_alias = "use")]
    UseContext {
        /// Name of the context
        name: String,
    },
    /// Create or modify a context with --cluster, --user and --namespace
    SetContext {
        /// Name of the context
        name: Option<String>,
        /// Modify the current context
        #[arg(long, bool_flag(false))]
        current: bool,
    },
    /// Create or modify a cluster entry with --server, --certificate-authority, --insecure-skip-tls-verify and
    /// --tls-server-name
    SetCluster {
        /// Name of the cluster entry
        name: String,
        /// URL of the http, https or socks5 proxy for requests to this cluster
        #[arg(long, value_name = "URL")]
        proxy_url: Option<String>,
        #[command(flatten)]
        insecure: GivenInsecure,
        /// Embed the --certificate-authority file in the kubeconfig
        #[arg(long, bool_flag(false))]
        embed_certs: bool,
    },
    /// Create or modify a user entry with --token, --client-certificate and --client-key
    SetCredentials {
        /// Name of the user entry
        name: String,
        /// Embed the client certificate and key files in the kubeconfig
        #[arg(long, bool_flag(false))]
        embed_certs: bool,
    },
    /// Delete a context from the kubeconfig
    DeleteContext {
        /// Name of the context
        name: String,
    },
    /// Delete a cluster from the kubeconfig
    DeleteCluster {
        /// Name of the cluster entry
        name: String,
    },
    /// Delete a user from the kubeconfig
    DeleteUser {
        /// Name of the user entry
        name: String,
    },
    /// Rename a context
    RenameContext {
        /// Current name of the context
        old: String,
        /// New name of the context
        new: String,
    },
    /// Set a single kubeconfig property, for example: current-context lab, or contexts.lab.namespace shop
    Set {
        /// Dot-separated path of the property
        path: String,
        /// New value of the property
        value: String,
    },
    /// Unset a single kubeconfig property
    Unset {
        /// Dot-separated path of the property
        path: String,
    },
}

fn entry<'a>(config: &'a Value, section: &str, name: &str) -> Option<&'a Value> {
    config[section].as_array()?.iter().find(|entry| entry["name"] == name)
}

/// Runs a `config` subcommand.
///
/// # Errors
/// Returns an error, worded as in kubectl, if an argument is invalid, an entry does not exist, or a file cannot be read
/// or written.
pub fn run(globals: &Globals, args: Args) -> anyhow::Result<()> {
    let paths = kubeconfig_paths(globals);
    let merged = config::merge_raw(&paths)?;
    let current = globals
        .context
        .clone()
        .unwrap_or_else(|| merged["current-context"].as_str().unwrap_or_default().to_owned());
    match args.action {
        Action::View {
            raw,
            minify,
            flatten,
            output,
        } => view(
            merged,
            &current,
            raw || flatten,
            minify,
            flatten.then_some(&paths),
            &output,
        ),
        Action::GetContexts {
            names,
            output,
            no_headers,
        } => get_contexts(&merged, &current, &names, output.as_deref(), no_headers),
        Action::GetClusters => print_names(&merged, "clusters"),
        Action::GetUsers => print_names(&merged, "users"),
        Action::CurrentContext => {
            let current = merged["current-context"].as_str().unwrap_or_default();
            if current.is_empty() {
                bail!("current-context is not set");
            }
            line(current)
        }
        Action::UseContext { name } => {
            if entry(&merged, "contexts", &name).is_none() {
                bail!("no context exists with the name: {name:?}");
            }
            edit_file(
                &paths,
                |file| file["current-context"].is_string(),
                |file| file["current-context"] = json!(name),
            )?;
            line(format!("Switched to context {name:?}."))
        }
        Action::SetContext {
            name,
            current: of_current,
        } => {
            let name = match (name, of_current) {
                (Some(name), false) => name,
                (None, true) if current.is_empty() => bail!("no current context is set"),
                (None, true) => current,
                _ => bail!("you must specify a non-empty context name or --current"),
            };
            set_context(globals, &paths, &merged, &name)
        }
        Action::SetCluster {
            name,
            proxy_url,
            insecure,
            embed_certs,
        } => set_cluster(globals, &paths, &name, proxy_url, insecure, embed_certs),
        Action::SetCredentials { name, embed_certs } => set_credentials(globals, &paths, &name, embed_certs),
        Action::DeleteContext { name } => {
            let path = file_of_entry(&paths, "contexts", &name);
            remove(&paths, &merged, "contexts", "context", &name)?;
            if merged["current-context"] == name.as_str() {
                trierarch_console::output::note(
                    "warning: this removed your active context, use \"kubectl config use-context\" to select a different one",
                );
            }
            line(format!("deleted context {name} from {path}"))
        }
        Action::DeleteCluster { name } => {
            let path = file_of_entry(&paths, "clusters", &name);
            remove(&paths, &merged, "clusters", "cluster", &name)?;
            line(format!("deleted cluster {name} from {path}"))
        }
        Action::DeleteUser { name } => {
            let path = file_of_entry(&paths, "users", &name);
            remove(&paths, &merged, "users", "user", &name)?;
            line(format!("deleted user {name} from {path}"))
        }
        Action::RenameContext { old, new } => rename_context(&paths, &merged, &old, &new),
        Action::Set { path, value } => {
            ensure!(!value.is_empty(), "you cannot use set to unset a property");
            set(&paths, &path, Some(&value))?;
            line(format!("Property {path:?} set."))
        }
        Action::Unset { path } => {
            set(&paths, &path, None)?;
            line(format!("Property {path:?} unset."))
        }
    }
}

fn set_context(globals: &Globals, paths: &[PathBuf], merged: &Value, name: &str) -> anyhow::Result<()> {
    let existed = entry(merged, "contexts", name).is_some();
    let fields = specified_fields([
        ("cluster", &globals.cluster),
        ("user", &globals.user.last().cloned()),
        ("namespace", &globals.namespace),
    ]);
    upsert_entry(paths, "contexts", "context", name, fields)?;
    line(format!(
        "Context {name:?} {}.",
        if existed { "modified" } else { "created" }
    ))
}

fn set_cluster(
    globals: &Globals,
    paths: &[PathBuf],
    name: &str,
    proxy_url: Option<String>,
    GivenInsecure(insecure): GivenInsecure,
    embed_certs: bool,
) -> anyhow::Result<()> {
    let has_authority = globals.certificate_authority.is_some();
    ensure!(
        has_authority || !embed_certs,
        "you must specify a --certificate-authority to embed"
    );
    ensure!(
        !has_authority || insecure != Some(true),
        "you cannot specify a certificate authority and insecure mode at the same time"
    );

    let mut fields = specified_fields([
        ("server", &globals.server),
        ("tls-server-name", &globals.tls_server_name),
        ("proxy-url", &proxy_url),
    ]);
    set_file_field(
        &mut fields,
        "certificate-authority",
        globals.certificate_authority.as_ref(),
        embed_certs,
    )?;
    if insecure.is_some() || has_authority {
        fields.insert(
            "insecure-skip-tls-verify".to_owned(),
            json!(insecure.filter(|is_set| *is_set)),
        );
    }
    upsert_entry(paths, "clusters", "cluster", name, fields)?;
    line(format!("Cluster {name:?} set."))
}

fn set_credentials(globals: &Globals, paths: &[PathBuf], name: &str, embed_certs: bool) -> anyhow::Result<()> {
    let is_set = |flag: &Option<String>| flag.as_ref().is_some_and(|text| !text.is_empty());
    ensure!(
        !embed_certs || is_set(&globals.client_certificate) || is_set(&globals.client_key),
        "you must specify a --client-certificate or --client-key to embed"
    );
    ensure!(
        !(is_set(&globals.token) && (is_set(&globals.username) || is_set(&globals.password))),
        "you cannot specify more than one authentication method at the same time: --token, --username/--password"
    );

    let mut fields = specified_fields([
        ("token", &globals.token),
        ("username", &globals.username),
        ("password", &globals.password),
    ]);
    set_file_field(
        &mut fields,
        "client-certificate",
        globals.client_certificate.as_ref(),
        embed_certs,
    )?;
    set_file_field(&mut fields, "client-key", globals.client_key.as_ref(), embed_certs)?;
    upsert_entry(paths, "users", "user", name, fields)?;
    line(format!("User {name:?} set."))
}

fn rename_context(paths: &[PathBuf], merged: &Value, old: &str, new: &str) -> anyhow::Result<()> {
    ensure!(!new.is_empty(), "You must specify a new non-empty context name");
    if entry(merged, "contexts", old).is_none() {
        bail!(
            "cannot rename the context {old:?}, it's not in {}",
            file_of_entry(paths, "contexts", old)
        );
    }
    if entry(merged, "contexts", new).is_some() {
        bail!(
            "cannot rename the context {old:?}, the context {new:?} already exists in {}",
            file_of_entry(paths, "contexts", new)
        );
    }
    edit_file(
        paths,
        |file| entry(file, "contexts", old).is_some(),
        |file| {
            for entry in file["contexts"].as_array_mut().into_iter().flatten() {
                if entry["name"] == old {
                    entry["name"] = json!(new);
                }
            }
            if file["current-context"] == old {
                file["current-context"] = json!(new);
            }
        },
    )?;
    line(format!("Context {old:?} renamed to {new:?}."))
}

/// Returns the fields whose flags were specified.
fn specified_fields(flags: [(&str, &Option<String>); 3]) -> Map<String, Value> {
    flags
        .into_iter()
        .filter_map(|(field, value)| Some((field.to_owned(), json!(value.as_ref()?))))
        .collect()
}

fn print_names(merged: &Value, section: &str) -> anyhow::Result<()> {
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

fn get_contexts(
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
fn view(
    mut merged: Value,
    current: &str,
    raw: bool,
    minify: bool,
    flatten: Option<&[PathBuf]>,
    output: &OutputArgs,
) -> anyhow::Result<()> {
    if minify {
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

fn read_base64(path: &str) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("could not read {path}"))?;
    Ok(base64::engine::general_purpose::STANDARD.encode(bytes))
}

fn set_file_field(
    fields: &mut Map<String, Value>,
    name: &str,
    path: Option<&String>,
    embed: bool,
) -> anyhow::Result<()> {
    if let Some(path) = path {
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

fn file_of_entry(paths: &[PathBuf], section: &str, name: &str) -> String {
    file_for(paths, |file| entry(file, section, name).is_some())
        .map_or_else(|_none| String::new(), |path| path.display().to_string())
}

fn edit_file(paths: &[PathBuf], holds: impl Fn(&Value) -> bool, edit: impl FnOnce(&mut Value)) -> anyhow::Result<()> {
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

fn upsert_entry(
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
                    settings.retain(|_, value| !value.is_null());
                }
            }
        },
    )
}

fn remove(paths: &[PathBuf], merged: &Value, section: &str, entry_kind: &str, name: &str) -> anyhow::Result<()> {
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

/// Sets or unsets a property by its path: `current-context`, `contexts.NAME.FIELD`, `clusters.NAME.FIELD` or
/// `users.NAME.FIELD`.
fn set(paths: &[PathBuf], path: &str, value: Option<&str>) -> anyhow::Result<()> {
    if path == "current-context" {
        return edit_file(
            paths,
            |file| file["current-context"].is_string(),
            |file| file["current-context"] = json!(value.unwrap_or_default()),
        );
    }
    let mut parts = path.splitn(2, '.');
    let (section, rest) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let entry_key = match section {
        "contexts" => "context",
        "clusters" => "cluster",
        "users" => "user",
        _ => bail!(
            "unable to parse {path} at {path}: expected current-context, contexts.NAME.FIELD, clusters.NAME.FIELD or users.NAME.FIELD"
        ),
    };
    // Names may contain dots, so the field starts after the last dot.
    let Some((name, field)) = rest.rsplit_once('.') else {
        bail!("property path {path} must include an entry name and a field, such as contexts.lab.namespace")
    };
    ensure!(
        value.is_none() || section != "contexts" || ["cluster", "user", "namespace", "extensions"].contains(&field),
        "unable to parse {path} at {field}: a context has cluster, user and namespace"
    );
    match value {
        Some(value) => upsert_entry(
            paths,
            section,
            entry_key,
            name,
            [(field.to_owned(), json!(value))].into_iter().collect(),
        ),
        None => edit_file(
            paths,
            |file| entry(file, section, name).is_some(),
            |file| {
                for entry in file[section]
                    .as_array_mut()
                    .into_iter()
                    .flatten()
                    .filter(|entry| entry["name"] == name)
                {
                    if let Some(map) = entry[entry_key].as_object_mut() {
                        map.remove(field);
                    }
                }
            },
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_written_to_the_file_that_contains_the_entry() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (one, two) = (folder.path().join("one"), folder.path().join("two"));
        std::fs::write(
            &one,
            "current-context: a\ncontexts: [{name: a, context: {cluster: c}}]\n",
        )
        .expect("written");
        std::fs::write(&two, "contexts: [{name: b.x, context: {cluster: d}}]\n").expect("written");
        let paths = [one.clone(), two.clone()];
        set(&paths, "contexts.b.x.namespace", Some("shop")).expect("set");
        upsert_entry(&paths, "contexts", "context", "new", Map::new()).expect("put");
        let (first, second) = (
            config::read(&one).expect("readable"),
            config::read(&two).expect("readable"),
        );
        assert_eq!(
            second["contexts"][0]["context"],
            json!({"cluster": "d", "namespace": "shop"})
        );
        assert_eq!(first["contexts"][1]["name"], "new");
        remove(
            &paths,
            &config::merge_raw(&paths).expect("readable"),
            "contexts",
            "context",
            "a",
        )
        .expect("removed");
        assert!(entry(&config::merge_raw(&paths).expect("readable"), "contexts", "a").is_none());
        assert!(set(&paths, "nope", Some("x")).is_err());
    }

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
