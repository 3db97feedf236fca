//! `config`: displays and modifies kubeconfig files.

mod credentials;
mod entries;
mod property;
mod view;

use std::path::PathBuf;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use trierarch_console::output::line;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::globals::{GivenInsecure, Globals, kubeconfig_paths};

use self::entries::{edit_file, entry, file_of_entry, remove, set_file_field, specified_fields, upsert_entry};
use self::view::{get_contexts, print_names, view};
use crate::config;
use crate::print::OutputArgs;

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
        /// Merge all kubeconfig files; false needs --kubeconfig
        #[arg(long, bool_flag(true))]
        merge: bool,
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
    SetCredentials(Box<credentials::Args>),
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
        /// Take the value of a certificate or key as it is, instead of as base64
        #[arg(long, bool_flag(false))]
        set_raw_bytes: bool,
    },
    /// Unset a single kubeconfig property
    Unset {
        /// Dot-separated path of the property
        path: String,
    },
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
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| merged["current-context"].as_str().unwrap_or_default().to_owned());
    match args.action {
        Action::View { merge: false, .. } if globals.kubeconfig.is_none() => bail!("--merge=false needs --kubeconfig"),
        Action::View {
            raw,
            minify,
            flatten,
            output,
            ..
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
        Action::SetCredentials(user) => credentials::run(globals, &paths, &merged, &user),
        Action::DeleteContext { name } => delete(&paths, &merged, "context", &name),
        Action::DeleteCluster { name } => delete(&paths, &merged, "cluster", &name),
        Action::DeleteUser { name } => delete(&paths, &merged, "user", &name),
        Action::RenameContext { old, new } => rename_context(&paths, &merged, &old, &new),
        Action::Set {
            path,
            value,
            set_raw_bytes,
        } => {
            ensure!(!value.is_empty(), "you cannot use set to unset a property");
            property::set(&paths, &path, Some(&value), set_raw_bytes)?;
            line(format!("Property {path:?} set."))
        }
        Action::Unset { path } => {
            property::set(&paths, &path, None, false)?;
            line(format!("Property {path:?} unset."))
        }
    }
}

fn delete(paths: &[PathBuf], merged: &Value, kind: &str, name: &str) -> anyhow::Result<()> {
    let section = format!("{kind}s");
    let path = file_of_entry(paths, &section, name);
    remove(paths, merged, &section, kind, name)?;

    if kind == "context" && merged["current-context"] == name {
        trierarch_console::output::note(
            "warning: this removed your active context, use \"kubectl config use-context\" to select a different one",
        );
    }
    line(format!("deleted {kind} {name} from {path}"))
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
    let has_authority = globals
        .certificate_authority
        .as_ref()
        .is_some_and(|path| !path.is_empty());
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
    // The stored TLS server name belongs to the earlier server.
    if globals.server.is_some() {
        fields.entry("tls-server-name").or_insert(Value::Null);
    }
    // Clients refuse an entry that has both a CA and insecure mode.
    if insecure == Some(true) {
        fields.extend(
            ["certificate-authority", "certificate-authority-data"].map(|field| (field.to_owned(), Value::Null)),
        );
    }
    if insecure.is_some() || has_authority {
        fields.insert(
            "insecure-skip-tls-verify".to_owned(),
            json!(insecure.filter(|is_set| *is_set)),
        );
    }
    upsert_entry(paths, "clusters", "cluster", name, fields)?;
    line(format!("Cluster {name:?} set."))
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
