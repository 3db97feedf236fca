//! `api-resources`, `api-versions`, `version` and `cluster-info`: print information about the server and its APIs.

use std::io::IsTerminal as _;
use std::sync::Arc;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_console::output::{emit, line};
use trierarch_console::{json as json_text, tabs};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::discovery::Resource;

use crate::print::yaml;

/// Arguments of `api-resources`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl api-resources                            all resource types, with their short names
  kubectl api-resources --namespaced=false -o name
  kubectl api-resources --api-group=apps -o wide
  kubectl api-resources --verbs=list,watch --sort-by=name")]
pub struct ResourcesArgs {
    /// List only resources in this API group; an empty value selects the core group
    #[arg(long)]
    pub api_group: Option<String>,
    /// List only namespaced resources (true) or only cluster-scoped resources (false)
    #[arg(long, optional_bool_flag())]
    pub namespaced: Option<bool>,
    /// List only resources that support all of these comma-separated verbs
    #[arg(long, value_delimiter = ',')]
    pub verbs: Vec<String>,
    /// List only resources that belong to all of these comma-separated categories
    #[arg(long, value_delimiter = ',')]
    pub categories: Vec<String>,
    /// Output format: name, wide, json, yaml or kyaml
    #[arg(short, long)]
    pub output: Option<String>,
    /// Do not print column headers
    #[arg(long, bool_flag(false))]
    pub no_headers: bool,
    /// Field to sort by: name or kind
    #[arg(long)]
    pub sort_by: Option<String>,
    /// Allow cached discovery data; this kubectl caches nothing
    #[arg(long, bool_flag(false))]
    pub cached: bool,
    /// Has no effect, because resource types have no managed fields
    #[arg(long = "show-managed-fields", bool_flag(false))]
    _show_managed_fields: bool,
}

fn filter_and_sort(all: &[Arc<Resource>], args: &ResourcesArgs) -> Vec<Arc<Resource>> {
    let mut found: Vec<Arc<Resource>> = Vec::new();
    for resource in all {
        // The preferred version of a resource comes first.
        let known = found
            .iter()
            .any(|existing| existing.group == resource.group && existing.plural == resource.plural);
        let wanted = args.api_group.as_ref().is_none_or(|group| *group == resource.group)
            && args.namespaced.is_none_or(|flag| flag == resource.namespaced)
            && args.verbs.iter().all(|verb| resource.allows(verb))
            && args
                .categories
                .iter()
                .all(|category| resource.categories.contains(category))
            && !resource.verbs.is_empty();
        if wanted && !known {
            found.push(Arc::clone(resource));
        }
    }
    match args.sort_by.as_deref() {
        Some("name") => found.sort_by(|a, b| a.plural.cmp(&b.plural)),
        Some("kind") => found.sort_by(|a, b| a.kind.cmp(&b.kind)),
        _ => found.sort_by(|a, b| (&a.group, &a.plural).cmp(&(&b.group, &b.plural))),
    }
    found
}

/// Lists the server's resource types.
///
/// # Errors
/// Returns an error if a flag is invalid or the discovery request fails.
pub async fn resources(session: &Session, args: ResourcesArgs) -> anyhow::Result<()> {
    if let Some(other) = args.sort_by.as_deref().filter(|by| !["", "name", "kind"].contains(by)) {
        bail!("--sort-by accepts only name or kind, not {other:?}");
    }
    let discovery = session.discovery().await?;
    let found = filter_and_sort(&discovery.resources, &args);
    let wide = match args.output.as_deref() {
        None | Some("") => false,
        Some("wide") => true,
        Some("name") => {
            return emit(
                &found
                    .iter()
                    .map(|resource| resource.group_resource() + "\n")
                    .collect::<String>(),
            );
        }
        Some(form @ ("json" | "yaml" | "kyaml")) => {
            let entries: Vec<Value> = found
                .iter()
                .map(|r| {
                    let mut entry = json!({"name": r.plural, "singularName": r.singular, "namespaced": r.namespaced, "version": r.version, "kind": r.kind, "verbs": r.verbs});
                    for (field, list) in [("shortNames", &r.short_names), ("categories", &r.categories)] {
                        if !list.is_empty() {
                            entry[field] = json!(list);
                        }
                    }
                    if !r.group.is_empty() {
                        entry["group"] = json!(r.group);
                    }
                    entry
                })
                .collect();
            let list = json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "", "resources": entries});
            return emit(&match form {
                "json" => json_text::pretty(&list),
                "yaml" => yaml::text(&list),
                _ => trierarch_console::kyaml::text(&list),
            });
        }
        Some(other) => bail!("--output {other} is not available"),
    };
    let mut text = String::new();
    if !args.no_headers {
        text.push_str("NAME\tSHORTNAMES\tAPIVERSION\tNAMESPACED\tKIND");
        text.push_str(if wide { "\tVERBS\tCATEGORIES\n" } else { "\n" });
    }
    for r in &found {
        text.push_str(&format!(
            "{}\t{}\t{}\t{}\t{}",
            r.plural,
            r.short_names.join(","),
            r.api_version(),
            r.namespaced,
            r.kind
        ));
        if wide {
            let mut verbs = r.verbs.clone();
            verbs.sort();
            text.push_str(&format!("\t{}\t{}", verbs.join(","), r.categories.join(",")));
        }
        text.push('\n');
    }
    emit(&tabs::align(&text, 6, 3))
}

/// Lists the server's API group versions.
///
/// # Errors
/// Returns an error if the discovery request fails.
pub async fn versions(session: &Session) -> anyhow::Result<()> {
    let discovery = session.discovery().await?;
    let mut all = discovery.versions.clone();
    all.sort();
    all.dedup();
    emit(&all.iter().map(|version| format!("{version}\n")).collect::<String>())
}

/// Arguments of `version`.
#[derive(clap::Args, Debug)]
pub struct VersionArgs {
    /// Print only the client version, without contacting a server
    #[arg(long, bool_flag(false))]
    pub client: bool,
    /// Output format: json or yaml
    #[arg(short, long)]
    pub output: Option<String>,
}

fn client_version() -> Value {
    let (major, minor) = trierarch_api::VERSION
        .trim_start_matches('v')
        .split_once('.')
        .unwrap_or(("1", "37"));
    json!({"major": major, "minor": minor.split('.').next().unwrap_or_default(), "gitVersion": trierarch_api::release::kubernetes_version(), "gitTreeState": "clean",
        "compiler": "rustc", "platform": format!("linux/{}", std::env::consts::ARCH.replace("x86_64", "amd64").replace("aarch64", "arm64"))})
}

/// Implements `--match-server-version`.
///
/// # Errors
/// Returns an error if the server's version differs or cannot be read.
pub async fn check_server_version(session: &Session) -> anyhow::Result<()> {
    let server = &session.get("/version").await?["gitVersion"];
    let client = &client_version()["gitVersion"];
    anyhow::ensure!(
        server == client,
        "server version ({server}) differs from client version ({client})"
    );
    Ok(())
}

/// Prints the client and server versions. If `session` is `None`, prints only the client version.
///
/// # Errors
/// Returns an error if the output format is invalid or the request to the server fails.
pub async fn version(session: Option<&Session>, args: VersionArgs) -> anyhow::Result<()> {
    let mut versions = json!({"clientVersion": client_version()});
    let kustomize = trierarch_session::kustomize::version();
    if let Some(version) = &kustomize {
        versions["kustomizeVersion"] = json!(version);
    }

    let mut failure = None;
    if let Some(session) = session {
        match session.get("/version").await {
            Ok(server) => versions["serverVersion"] = server,
            Err(error) => failure = Some(error),
        }
    }
    match args.output.as_deref() {
        Some("json") => emit(&(serde_json::to_string_pretty(&versions)? + "\n"))?,
        Some("yaml") => emit(&yaml::text(&versions))?,
        Some(_) => bail!("--output must be 'yaml' or 'json'"),
        None => {
            line(format!(
                "Client Version: {}",
                trierarch_api::release::kubernetes_version()
            ))?;
            if let Some(version) = kustomize {
                line(format!("Kustomize Version: {version}"))?;
            }
            if let Some(version) = versions["serverVersion"]["gitVersion"].as_str() {
                line(format!("Server Version: {version}"))?;
            }
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Arguments of `cluster-info`.
#[derive(clap::Args, Debug)]
pub struct ClusterInfoArgs {
    #[command(subcommand)]
    command: Option<ClusterInfoCommand>,
}

#[derive(clap::Subcommand, Debug)]
enum ClusterInfoCommand {
    /// Write nodes, workloads, events and logs for troubleshooting
    Dump(super::dump::Args),
}

/// Prints the addresses of the control plane and the cluster services.
///
/// # Errors
/// Returns an error if a request to the server fails.
pub async fn cluster_info(session: &Session, args: ClusterInfoArgs) -> anyhow::Result<()> {
    if let Some(ClusterInfoCommand::Dump(dump)) = args.command {
        return Box::pin(super::dump::run(session, dump)).await;
    }

    let colour = |code: &'static str| if std::io::stdout().is_terminal() { code } else { "" };
    let (green, yellow, reset) = (colour("\u{1b}[0;32m"), colour("\u{1b}[0;33m"), colour("\u{1b}[0m"));
    let server = session.client.server().trim_end_matches('/').to_owned();
    let filter = crate::select::ListFilter {
        labels: crate::select::Selector::labels("kubernetes.io/cluster-service=true"),
        ..Default::default()
    };
    let list = crate::select::list(session, "/api/v1/namespaces/kube-system/services", &filter, None, "").await?;
    line(format!(
        "{green}Kubernetes control plane{reset} is running at {yellow}{server}{reset}"
    ))?;
    for service in list["items"].as_array().into_iter().flatten() {
        let metadata = &service["metadata"];
        let name = metadata["labels"]["kubernetes.io/name"]
            .as_str()
            .or_else(|| metadata["name"].as_str())
            .unwrap_or_default();
        let port = service["spec"]["ports"][0]["name"]
            .as_str()
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        let path = format!(
            "{server}/api/v1/namespaces/kube-system/services/{}{port}/proxy",
            metadata["name"].as_str().unwrap_or_default()
        );
        line(format!("{green}{name}{reset} is running at {yellow}{path}{reset}"))?;
    }
    line("\nTo further debug and diagnose cluster problems, use 'kubectl cluster-info dump'.")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: ResourcesArgs,
    }

    #[test]
    fn each_resource_is_listed_once_in_sorted_order() {
        let discovery = crate::fixtures::sample_discovery();
        let names = |words: &str| -> Vec<String> {
            let args = Line::try_parse_from(words.split(' ')).expect("flags").args;
            filter_and_sort(&discovery.resources, &args)
                .iter()
                .map(|resource| resource.group_resource())
                .collect()
        };
        assert_eq!(
            names("x"),
            [
                "events",
                "namespaces",
                "pods",
                "services",
                "deployments.apps",
                "events.events.k8s.io",
                "ingresses.networking.k8s.io"
            ]
        );
        assert_eq!(names("x --namespaced=false"), ["namespaces"]);
        assert_eq!(names("x --api-group=apps"), ["deployments.apps"]);
        assert_eq!(names("x --verbs=delete"), Vec::<String>::new());
    }
}
