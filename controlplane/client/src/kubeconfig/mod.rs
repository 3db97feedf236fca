//! kubeconfig files: `KUBECONFIG`, `~/.kube/config`, `--kubeconfig`, contexts, and the in-cluster configuration of a
//! pod.

mod credentials;
mod plugin;
mod resolve;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::plugin::{Interaction, Plugin, PluginError, Variable};
pub use self::resolve::Resolved;
use crate::client::Client;
use crate::error::Error;

/// The parts of a kubeconfig file that a client needs (`Spec:` client-go `clientcmd/api/v1`).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KubeConfig {
    /// `v1`.
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    /// `Config`.
    pub kind: String,
    /// Clusters by name.
    #[serde(deserialize_with = "or_empty")]
    pub clusters: Vec<NamedCluster>,
    /// Contexts by name.
    #[serde(deserialize_with = "or_empty")]
    pub contexts: Vec<NamedContext>,
    /// The name of the context that is used by default.
    #[serde(rename = "current-context")]
    pub current_context: String,
    /// Users by name.
    #[serde(deserialize_with = "or_empty")]
    pub users: Vec<NamedUser>,
}

/// Deserializes `null` as the default value, because kubectl writes an empty list as `null`.
fn or_empty<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// A cluster with its name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedCluster {
    pub name: String,
    /// The cluster's address and TLS settings.
    pub cluster: Cluster,
}

/// A cluster's address and TLS settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Cluster {
    /// The API server's base URL.
    pub server: String,
    /// The CA certificate as base64-encoded PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority_data: Option<String>,
    /// The path of a PEM file with the CA certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority: Option<String>,
    /// Skips the verification of the server's certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_tls_verify: bool,
    /// The name to expect in the server's certificate, if it differs from the host name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_server_name: Option<String>,
    /// The proxy for all requests. It overrides the proxy environment variables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_url: Option<String>,
    /// Only passed on to exec plugins, because this client never requests compression.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disable_compression: bool,
    /// Entries with a `name` and an `extension`. The entry `client.authentication.k8s.io/exec` is passed to exec
    /// plugins.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extensions: Vec<Value>,
}

/// A context with its name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedContext {
    pub name: String,
    pub context: Context,
}

/// A cluster, a user and a namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Context {
    /// The name of an entry in `clusters`.
    pub cluster: String,
    /// The name of an entry in `users`.
    pub user: String,
    /// Default namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// A user with its name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedUser {
    pub name: String,
    /// Credentials.
    #[serde(deserialize_with = "or_empty")]
    pub user: User,
}

/// A user's credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct User {
    /// The client certificate as base64-encoded PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate_data: Option<String>,
    /// The path of a PEM file with the client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<String>,
    /// The private key as base64-encoded PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_key_data: Option<String>,
    /// The path of a PEM file with the private key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_key: Option<String>,
    /// Bearer token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The path of a file with a bearer token. It is read again for each request.
    #[serde(rename = "tokenFile", skip_serializing_if = "Option::is_none")]
    pub token_file: Option<String>,
    /// The user name for basic authentication, which a proxy in front of the server may require.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// An exec plugin that provides credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exec: Option<Plugin>,
    /// A legacy auth provider, superseded by exec plugins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_provider: Option<AuthProvider>,
    /// The user to impersonate.
    #[serde(flatten)]
    pub impersonation: Impersonation,
}

/// A source of credentials that is built into clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuthProvider {
    pub name: String,
    pub config: BTreeMap<String, String>,
}

/// The user to impersonate. Impersonation is off if all fields are empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Impersonation {
    #[serde(rename = "as", skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(rename = "as-uid", skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    #[serde(rename = "as-groups", skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    #[serde(rename = "as-user-extra", skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

/// Returns the files to read if none is specified: those in `KUBECONFIG`, or else `~/.kube/config`.
pub fn default_paths() -> Vec<PathBuf> {
    match std::env::var_os("KUBECONFIG") {
        Some(list) if !list.is_empty() => std::env::split_paths(&list)
            .filter(|path| !path.as_os_str().is_empty())
            .collect(),
        _ => std::env::var_os("HOME")
            .map(|home| vec![Path::new(&home).join(".kube/config")])
            .unwrap_or_default(),
    }
}

/// Reads and merges kubeconfig files. The first file that defines a cluster, context, user or the current context wins.
/// Missing files are skipped.
///
/// # Errors
/// Returns [`Error::Config`] with the file's path if a file cannot be read or parsed.
pub fn load(paths: &[PathBuf]) -> Result<KubeConfig, Error> {
    load_by(paths, |path| std::fs::read_to_string(path))
}

/// Like [`load`], but reads each file with `read`, so that the caller can support other text encodings.
///
/// # Errors
/// Returns the same errors as [`load`].
pub fn load_by(paths: &[PathBuf], read: fn(&Path) -> std::io::Result<String>) -> Result<KubeConfig, Error> {
    let mut merged = KubeConfig::default();
    for path in paths {
        let text = match read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(Error::Config(format!("{}: {error}", path.display()))),
        };
        let mut file = KubeConfig::parse(&text)
            .map_err(|reason| Error::Config(format!("error loading config file {path:?}: {reason}")))?;
        file.resolve_paths(path.parent().unwrap_or(Path::new(".")));
        merged.merge(file);
    }
    Ok(merged)
}

/// Parses a file as kubectl does: as JSON, or else as the first non-empty YAML 1.1 document. Returns `null` if there is
/// no document.
///
/// # Errors
/// Returns the parser's message if the text is neither JSON nor YAML.
pub fn document(text: &str) -> Result<Value, String> {
    if let Ok(value) = serde_json::from_str(text) {
        return Ok(value);
    }
    let documents = trierarch_api::decode::parse_yaml_documents(text).map_err(|error| error.message)?;
    let document = documents.into_iter().next().unwrap_or_default();
    // A file that is indented with no-break spaces is valid YAML, but its entries are empty.
    match trierarch_api::decode::misplaced_whitespace(text) {
        Some(hint) if document["clusters"][0]["cluster"]["server"].is_null() => Err(hint),
        _ => Ok(document),
    }
}

/// Removes `null` and empty strings, which is how Go writes unset fields. Converts numbers and booleans to strings
/// wherever a string is expected, because a namespace may be named 2024.
fn normalize(key: &str, value: &mut Value) {
    match value {
        _ if [
            "extensions",
            "insecure-skip-tls-verify",
            "disable-compression",
            "provideClusterInfo",
        ]
        .contains(&key) => {}
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null() && member != "");
            members.iter_mut().for_each(|(key, member)| normalize(key, member));
        }
        Value::Array(items) => {
            items.retain(|item| !item.is_null());
            items.iter_mut().for_each(|item| normalize(key, item));
        }
        Value::Bool(_) | Value::Number(_) => *value = Value::String(value.to_string()),
        Value::Null | Value::String(_) => {}
    }
}

impl KubeConfig {
    fn parse(text: &str) -> Result<Self, String> {
        let mut value = document(text)?;
        normalize("", &mut value);
        if value.is_null() {
            Ok(Self::default())
        } else {
            serde_json::from_value(value).map_err(|error| error.to_string())
        }
    }

    fn merge(&mut self, other: Self) {
        if self.current_context.is_empty() {
            self.current_context = other.current_context;
        }
        for entry in other.clusters {
            if !self.clusters.iter().any(|existing| existing.name == entry.name) {
                self.clusters.push(entry);
            }
        }
        for entry in other.contexts {
            if !self.contexts.iter().any(|existing| existing.name == entry.name) {
                self.contexts.push(entry);
            }
        }
        for entry in other.users {
            if !self.users.iter().any(|existing| existing.name == entry.name) {
                self.users.push(entry);
            }
        }
    }

    /// Resolves relative paths against `folder`, the directory of the kubeconfig file.
    fn resolve_paths(&mut self, folder: &Path) {
        let resolve_path = |name: &mut Option<String>| {
            if let Some(text) = name {
                *text = folder.join(&*text).to_string_lossy().into_owned();
            }
        };
        for entry in &mut self.clusters {
            resolve_path(&mut entry.cluster.certificate_authority);
        }
        for entry in &mut self.users {
            resolve_path(&mut entry.user.client_certificate);
            resolve_path(&mut entry.user.client_key);
            resolve_path(&mut entry.user.token_file);
            // A command without a slash is looked up in `PATH`.
            if let Some(plugin) = entry.user.exec.as_mut().filter(|plugin| plugin.command.contains('/')) {
                plugin.command = folder.join(&plugin.command).to_string_lossy().into_owned();
            }
        }
    }
}

/// Creates a client for `context`, or for the current context of these files. Also returns the context's namespace.
///
/// # Errors
/// Returns [`Error::Config`] if the files cannot be loaded or the context cannot be resolved.
pub fn client(paths: &[PathBuf], context: Option<&str>, user_agent: &str) -> Result<(Client, String), Error> {
    let resolved = load(paths)?.resolve(context, user_agent)?;
    Ok((Client::with_route(resolved.config, resolved.route)?, resolved.namespace))
}
