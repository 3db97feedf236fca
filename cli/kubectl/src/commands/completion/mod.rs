//! `completion`: shell tab completion for commands, flags and object names.
//!
//! Each shell's script runs `kubectl __complete WORDS...`, which prints one candidate per line.

mod scripts;
mod source;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Command;
use serde_json::Value;
use trierarch_console::output::line;
use trierarch_session::globals::{Globals, kubeconfig_paths};
use trierarch_session::{ConnectOptions, Session};

pub use self::scripts::{Args, script};
use self::source::{CompletionSource, completion_source};
use crate::command_line::words::Line;
use crate::{config, kuberc, plugins};

/// The maximum time spent fetching completion candidates.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Prints the completion candidates for the last of `words`. Prints nothing if the server is unreachable.
///
/// # Errors
/// Returns an error if standard output cannot be written.
pub async fn complete(program: &Command, words: &[String]) -> anyhow::Result<()> {
    let Some((current, before)) = words.split_last() else {
        return Ok(());
    };
    let search = Box::pin(all_candidates(program, before, current));
    let Ok(Ok(found)) = tokio::time::timeout(TIMEOUT, search).await else {
        return Ok(());
    };

    let prefix = current
        .split_once('=')
        .filter(|_| current.starts_with('-'))
        .map_or(current.as_str(), |(_, value)| value);
    let matching = found
        .iter()
        .filter(|word| word.starts_with(prefix) && !word.contains(char::is_control));
    BTreeSet::from_iter(matching).into_iter().try_for_each(line)
}

async fn all_candidates(program: &Command, before: &[String], current: &str) -> anyhow::Result<Vec<String>> {
    let mut words = Vec::from_iter(before.iter().map(OsString::from));
    let typed = Line::read(program, &words);
    let preferences = kuberc::load(typed.value("kuberc").as_deref(), 0)?;
    let mut found = Vec::new();
    if before.is_empty() {
        found.extend(preferences.aliases.iter().map(|alias| alias.name.clone()));
    } else if typed.path.is_empty()
        && let Some(alias) = preferences.expand_alias(&mut words, 0)
    {
        words.truncate(words.len() - alias.append_args.len());
    }

    if typed.path.is_empty() || typed.path == ["create"] {
        for plugin in plugins::list() {
            found.extend(
                plugin
                    .words()
                    .strip_prefix(before)
                    .and_then(|rest| rest.first())
                    .cloned(),
            );
        }
        if let Some(mut helper) = plugins::command("kubectl_complete-", &words, typed.path.len() + 1) {
            helper.arg(current);
            found.extend(plugin_candidates(helper).await?);
            return Ok(found);
        }
    }

    // Flags that were already typed select the cluster and the namespace. The value that is being typed is still empty.
    let mut words = Vec::from_iter(words.iter().map(|word| word.to_string_lossy().into_owned()));
    let typed = Line::read(
        program,
        &Vec::from_iter(words.iter().map(OsString::from).chain([OsString::new()])),
    );
    let value = |flag: &str| typed.value(flag).filter(|value| !value.is_empty());
    let globals = Globals {
        kubeconfig: value("kubeconfig").map(PathBuf::from),
        context: value("context"),
        cluster: value("cluster"),
        user: Vec::from_iter(value("user")),
        namespace: value("namespace"),
        ..Globals::default()
    };
    let options = ConnectOptions {
        plugin_policy: preferences.plugin_policy()?,
        proxy_url: value("proxy-url"),
        ..ConnectOptions::default()
    };

    words.push(current.to_owned());
    found.extend(Box::pin(candidates(&globals, &options, completion_source(program, &words))).await?);
    Ok(found)
}

/// Runs a plugin's completion program. It prints a description after a tab, and a last line such as `:4`.
async fn plugin_candidates(helper: std::process::Command) -> anyhow::Result<Vec<String>> {
    let output = tokio::process::Command::from(helper)
        .kill_on_drop(true)
        .output()
        .await?;
    let text = String::from_utf8_lossy(&output.stdout);
    let rows = text.lines().filter(|row| !row.is_empty() && !row.starts_with(':'));
    Ok(rows
        .filter_map(|row| row.split('\t').next())
        .map(str::to_owned)
        .collect())
}

async fn candidates(
    globals: &Globals,
    options: &ConnectOptions,
    source: CompletionSource,
) -> anyhow::Result<Vec<String>> {
    let names = |list: &Value| -> Vec<String> {
        list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|item| item["metadata"]["name"].as_str().map(str::to_owned))
            .collect()
    };
    match source {
        CompletionSource::Words(words) => Ok(words),
        CompletionSource::Files => Ok(Vec::new()),
        CompletionSource::Entries(section) => {
            let all = config::merge_raw(&kubeconfig_paths(globals))?;
            Ok(all[section]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|entry| entry["name"].as_str().map(str::to_owned))
                .collect())
        }
        CompletionSource::Types => {
            let session = Session::open_with(globals, options)?;
            Ok(session
                .discovery()
                .await?
                .resources
                .iter()
                .map(|resource| resource.plural.clone())
                .collect())
        }
        CompletionSource::Namespaces => Ok(names(
            &Session::open_with(globals, options)?.get("/api/v1/namespaces").await?,
        )),
        CompletionSource::Names { kind, with_type } => {
            let session = Session::open_with(globals, options)?;
            let resource = session.discovery().await?.resource(&kind)?;
            let list = session.get(&resource.collection_path(Some(&session.namespace))).await?;
            Ok(names(&list)
                .into_iter()
                .map(|name| if with_type { format!("{kind}/{name}") } else { name })
                .collect())
        }
        CompletionSource::Containers { pod } => {
            let session = Session::open_with(globals, options)?;
            let pod = session
                .get(&format!("/api/v1/namespaces/{}/pods/{pod}", session.namespace))
                .await?;
            Ok(crate::pods::container_names(&pod))
        }
    }
}
