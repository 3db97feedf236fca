//! Determines which cluster a command connects to: kubeconfig files with overrides from flags, or the in-cluster
//! configuration of a pod.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use trierarch_client::Client;
use trierarch_client::kubeconfig::{self, Impersonation, Interaction, KubeConfig, Resolved};

use crate::globals::{Globals, kubeconfig_paths};
use crate::in_pod::{SERVICE_ACCOUNT_DIR, is_in_pod};
use crate::local_cluster::local_kubeconfig;
use crate::plugin_policy::PluginPolicy;
use crate::programs;

/// The request timeout when `--request-timeout` is not set. A server that has not responded for this long is considered
/// dead.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Internal: the settings of a connection that are not among the [`Globals`].
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    /// The proxy to use instead of the one in the kubeconfig or the environment.
    pub proxy_url: Option<String>,
    pub plugin_policy: PluginPolicy,
    /// Whether the command reads its objects from standard input, which a credential plugin then cannot use.
    pub reads_stdin: bool,
    /// Whether the command may need no server, so that missing credentials are an error only at its first request.
    pub may_be_offline: bool,
}

/// A client and the namespace it works in.
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// The namespace from the flags, else from the context, else `default`.
    pub(crate) namespace: String,
    /// The error that [`ConnectOptions::may_be_offline`] has postponed.
    pub(crate) credential_error: Option<String>,
}

/// Builds the client that the flags and kubeconfig files describe.
///
/// # Errors
/// Returns an error, worded as in kubectl, if a file, context, cluster or user does not exist.
pub(crate) fn connect(globals: &Globals, options: &ConnectOptions) -> anyhow::Result<Connection> {
    if let Some(path) = &globals.kubeconfig
        && !path.exists()
    {
        bail!("stat {}: no such file or directory", path.display());
    }
    let paths = local_kubeconfig(globals).map_or_else(|| kubeconfig_paths(globals), |path| vec![path]);
    let mut files = kubeconfig::load_by(&paths, |path| trierarch_console::text_file::read(path))?;
    let empty = files.clusters.is_empty() && files.contexts.is_empty() && files.current_context.is_empty();
    if empty && globals.server.is_none() && globals.context.is_none() && is_in_pod() {
        files = in_cluster();
    }

    let mut effective = apply_overrides(files, globals)?;
    for entry in &mut effective.clusters {
        entry.cluster.proxy_url = options
            .proxy_url
            .clone()
            .or(entry.cluster.proxy_url.take())
            .or_else(|| trierarch_transport::proxies::proxy_for(&entry.cluster.server));
    }

    let mut credential_error = None;
    let mut resolved = match resolve(&mut effective, options) {
        Err(error) if options.may_be_offline => {
            credential_error = Some(format!("{error:#}"));
            effective.users.clear();
            effective.resolve(None, &user_agent())?
        }
        outcome => outcome?,
    };

    let timeout = globals.parse_request_timeout()?;
    resolved.config.timeout = if timeout.is_zero() {
        DEFAULT_REQUEST_TIMEOUT
    } else {
        timeout
    };
    let client = Client::with_route(resolved.config, resolved.route)?;
    // With `--server`, the user wants the response of exactly that master.
    if globals.server.is_none() {
        client.allow_discovery();
    }
    Ok(Connection {
        client,
        namespace: globals.namespace.clone().unwrap_or(resolved.namespace),
        credential_error,
    })
}

/// Obtains the credentials of the configuration's only user.
fn resolve(effective: &mut KubeConfig, options: &ConnectOptions) -> anyhow::Result<Resolved> {
    // Fail at once if the token file is missing. Unlike a cluster component, a command does not wait for it to appear.
    if let Some(kubeconfig::User {
        token: None,
        token_file: Some(path),
        ..
    }) = effective.users.first().map(|entry| &entry.user)
    {
        std::fs::File::open(path).with_context(|| format!("open {path}"))?;
    }

    for entry in &mut effective.users {
        restrict_plugin(&mut entry.user, options).context("getting credentials")?;
    }
    Ok(effective.resolve(None, &user_agent())?)
}

/// Applies the options to the user's credential plugin, or removes the plugin if other credentials take precedence.
fn restrict_plugin(user: &mut kubeconfig::User, options: &ConnectOptions) -> anyhow::Result<()> {
    let others = [
        &user.token,
        &user.token_file,
        &user.username,
        &user.client_certificate,
        &user.client_certificate_data,
    ];
    if others.into_iter().flatten().any(|value| !value.is_empty()) {
        user.exec = None;
    }
    let Some(plugin) = &mut user.exec else { return Ok(()) };

    plugin.command = options.plugin_policy.permit(&plugin.command, programs::find)?;
    if options.reads_stdin {
        if plugin.interactive_mode == Interaction::Always {
            bail!("exec plugin cannot support interactive mode: input is used by stdin resource manifest reader");
        }
        plugin.interactive_mode = Interaction::Never;
    }
    Ok(())
}

fn user_agent() -> String {
    format!(
        "kubectl/{} (linux) trierarch/{}",
        trierarch_api::VERSION,
        env!("CARGO_PKG_VERSION")
    )
}

/// Applies the flags' overrides to the files, and returns a configuration with one context named `chosen`, one cluster
/// and one user.
fn apply_overrides(files: KubeConfig, globals: &Globals) -> anyhow::Result<KubeConfig> {
    let context_name = globals.context.as_deref().unwrap_or(&files.current_context);
    let context = files
        .contexts
        .iter()
        .find(|entry| entry.name == context_name)
        .map(|entry| entry.context.clone());
    if context.is_none() && !context_name.is_empty() {
        match &globals.context {
            // Depending on the command, kubectl prints either wording, and scripts match both.
            Some(name) => {
                bail!("context {name:?} does not exist (context was not found for specified context: {name})")
            }
            None if globals.server.is_none() => bail!("current-context: {context_name:?} does not exist"),
            None => {}
        }
    }
    let context = context.unwrap_or_default();
    let cluster_name = globals.cluster.clone().unwrap_or(context.cluster);
    let mut cluster = match files.clusters.iter().find(|entry| entry.name == cluster_name) {
        Some(entry) => entry.cluster.clone(),
        None if globals.cluster.is_some() => {
            bail!("cluster {cluster_name:?} does not exist (no server found for cluster {cluster_name:?})")
        }
        None => kubeconfig::Cluster::default(),
    };
    let user_name = globals.user.last().cloned().unwrap_or(context.user);
    let mut user = match files.users.iter().find(|entry| entry.name == user_name) {
        Some(entry) => entry.user.clone(),
        None if !globals.user.is_empty() => bail!("auth info {user_name:?} does not exist"),
        None => kubeconfig::User::default(),
    };
    if let Some(server) = &globals.server {
        cluster.server.clone_from(server);
    }
    // The file's TLS server name applies only to the file's server.
    if globals.server.is_some() || globals.tls_server_name.is_some() {
        cluster.tls_server_name = globals.tls_server_name.clone().filter(|name| !name.is_empty());
    }
    if cluster.server.is_empty() {
        cluster.server = "http://localhost:8080".to_owned();
    }
    if let Some(ca_file) = &globals.certificate_authority {
        cluster.certificate_authority_data = None;
        cluster.certificate_authority = Some(ca_file.clone());
        cluster.insecure_skip_tls_verify = false;
    }
    cluster.insecure_skip_tls_verify |= globals.insecure_skip_tls_verify;
    if globals.token.is_some() || globals.username.is_some() {
        let (token, username, password) = (
            globals.token.clone(),
            globals.username.clone(),
            globals.password.clone(),
        );
        user = kubeconfig::User {
            token,
            username,
            password,
            impersonation: user.impersonation,
            ..kubeconfig::User::default()
        };
    }
    user.impersonation = impersonation(user.impersonation, globals)?;
    if let (Some(certificate), Some(key)) = (&globals.client_certificate, &globals.client_key) {
        user.client_certificate_data = None;
        user.client_key_data = None;
        user.client_certificate = Some(certificate.clone());
        user.client_key = Some(key.clone());
    }
    cluster.server = cluster.address(&user);
    let context = kubeconfig::Context {
        cluster: cluster_name,
        user: user_name,
        namespace: context.namespace,
    };
    Ok(single_context(context, cluster, user))
}

/// Applies the impersonation flags. Each flag overrides only its own field of the file's settings.
fn impersonation(file: Impersonation, globals: &Globals) -> anyhow::Result<Impersonation> {
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pair in &globals.as_user_extra {
        let (key, value) = pair
            .split_once('=')
            .with_context(|| format!("--as-user-extra {pair:?}: expected KEY=VALUE"))?;
        extra.entry(key.to_owned()).or_default().push(value.to_owned());
    }
    let non_empty = |flag: &Option<String>| flag.clone().filter(|text| !text.is_empty());
    Ok(Impersonation {
        user: non_empty(&globals.as_user).or(file.user),
        uid: non_empty(&globals.as_uid).or(file.uid),
        groups: if globals.as_group.is_empty() {
            file.groups
        } else {
            globals.as_group.clone()
        },
        extra: if extra.is_empty() { file.extra } else { extra },
    })
}

/// Builds a configuration with a single context, which is the current one.
fn single_context(context: kubeconfig::Context, cluster: kubeconfig::Cluster, user: kubeconfig::User) -> KubeConfig {
    KubeConfig {
        api_version: "v1".to_owned(),
        kind: "Config".to_owned(),
        clusters: vec![kubeconfig::NamedCluster {
            name: context.cluster.clone(),
            cluster,
        }],
        users: vec![kubeconfig::NamedUser {
            name: context.user.clone(),
            user,
        }],
        contexts: vec![kubeconfig::NamedContext {
            name: "chosen".to_owned(),
            context,
        }],
        current_context: "chosen".to_owned(),
    }
}

/// Returns a pod's in-cluster configuration in the form of a kubeconfig.
fn in_cluster() -> KubeConfig {
    let host = std::env::var("KUBERNETES_SERVICE_HOST").unwrap_or_default();
    let port = std::env::var("KUBERNETES_SERVICE_PORT").unwrap_or_else(|_unset| "443".to_owned());
    let server = format!("https://{}:{port}", trierarch_primitives::ip::url_host(host));
    let namespace = std::fs::read_to_string(format!("{SERVICE_ACCOUNT_DIR}/namespace"))
        .ok()
        .map(|text| text.trim().to_owned());
    single_context(
        kubeconfig::Context {
            namespace,
            ..kubeconfig::Context::default()
        },
        kubeconfig::Cluster {
            server,
            certificate_authority: Some(format!("{SERVICE_ACCOUNT_DIR}/ca.crt")),
            ..kubeconfig::Cluster::default()
        },
        kubeconfig::User {
            token_file: Some(format!("{SERVICE_ACCOUNT_DIR}/token")),
            ..kubeconfig::User::default()
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> KubeConfig {
        serde_yaml::from_str(
            "current-context: a\ncontexts: [{name: a, context: {cluster: c, user: u, namespace: shop}}]\n\
             clusters: [{name: c, cluster: {server: 'https://x:1'}}, {name: d, cluster: {server: 'https://y:1'}}]\nusers: [{name: u, user: {token: t}}]\n",
        )
        .expect("it is a kubeconfig")
    }

    #[test]
    fn flags_override_files() {
        let chosen = apply_overrides(files(), &Globals::default()).expect("the context is complete");
        assert_eq!(
            (
                chosen.clusters[0].cluster.server.as_str(),
                chosen.users[0].user.token.as_deref()
            ),
            ("https://x:1", Some("t"))
        );
        let other = Globals {
            cluster: Some("d".to_owned()),
            token: Some("mine".to_owned()),
            ..Globals::default()
        };
        let chosen = apply_overrides(files(), &other).expect("the cluster exists");
        assert_eq!(
            (
                chosen.clusters[0].cluster.server.as_str(),
                chosen.users[0].user.token.as_deref()
            ),
            ("https://y:1", Some("mine"))
        );
        let bare = Globals {
            server: Some("127.0.0.1:1".to_owned()),
            ..Globals::default()
        };
        assert_eq!(
            apply_overrides(files(), &bare).expect("an address is enough").clusters[0]
                .cluster
                .server,
            "http://127.0.0.1:1"
        );
    }

    #[test]
    fn flags_override_only_their_own_impersonation_fields() {
        let mut files = files();
        files.users[0].user.impersonation = serde_yaml::from_str("{as: eve, as-groups: [old]}").expect("it is one");
        files.clusters[0].cluster.tls_server_name = Some("inside".to_owned());
        let flags = Globals {
            as_group: vec!["new".to_owned()],
            token: Some("mine".to_owned()),
            ..Globals::default()
        };
        let chosen = apply_overrides(files.clone(), &flags).expect("the context is complete");
        let Impersonation { user, groups, .. } = &chosen.users[0].user.impersonation;
        assert_eq!(
            (
                user.as_deref(),
                &groups[..],
                chosen.clusters[0].cluster.tls_server_name.is_some()
            ),
            (Some("eve"), &flags.as_group[..], true)
        );
        let other_server = Globals {
            server: Some("https://z".to_owned()),
            ..Globals::default()
        };
        assert_eq!(
            apply_overrides(files, &other_server)
                .expect("an address is enough")
                .clusters[0]
                .cluster
                .tls_server_name,
            None
        );
    }

    #[test]
    fn errors_name_the_missing_context_or_user() {
        let context = Globals {
            context: Some("zzz".to_owned()),
            ..Globals::default()
        };
        assert_eq!(
            apply_overrides(files(), &context)
                .expect_err("no such context")
                .to_string(),
            "context \"zzz\" does not exist (context was not found for specified context: zzz)"
        );
        let user = Globals {
            user: vec!["zzz".to_owned()],
            ..Globals::default()
        };
        assert_eq!(
            apply_overrides(files(), &user).expect_err("no such user").to_string(),
            "auth info \"zzz\" does not exist"
        );
    }
}
