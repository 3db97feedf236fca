//! Resolves a kubeconfig context to a client configuration: trusted CAs, credentials and route.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::{Cluster, Impersonation, KubeConfig, User};
use crate::client::Config;
use crate::error::Error;
use crate::route::{Proxy, Route};
use crate::tls;

/// The characters that are percent-encoded when a key becomes part of a header name.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// The name of the cluster extension that is passed to exec plugins.
const EXEC_EXTENSION: &str = "client.authentication.k8s.io/exec";

/// A context resolved to what a client needs.
#[derive(Clone)]
pub struct Resolved {
    /// The client's configuration.
    pub config: Config,
    /// The route for [`crate::Client::with_route`]. It ignores the proxy environment variables, because cluster
    /// components connect to each other directly.
    pub route: Route,
    /// The context's namespace, or `default` if it has none.
    pub namespace: String,
}

impl KubeConfig {
    /// Returns the CA certificate (PEM) of the current context's cluster, if it has one.
    ///
    /// # Errors
    /// Returns [`Error::Config`] if the certificate cannot be read.
    pub fn authority(&self) -> Result<Option<String>, Error> {
        let context = self.contexts.iter().find(|entry| entry.name == self.current_context);
        let cluster =
            context.and_then(|current| self.clusters.iter().find(|entry| entry.name == current.context.cluster));
        cluster.map_or(Ok(None), |entry| entry.cluster.ca_pem())
    }

    /// Resolves `context`, or the current context if it is `None`. This may run the user's exec plugin.
    ///
    /// # Errors
    /// Returns [`Error::Config`], worded as in kubectl, if the context or cluster is missing or the credentials cannot
    /// be obtained.
    pub fn resolve(&self, context: Option<&str>, user_agent: &str) -> Result<Resolved, Error> {
        let name = context.unwrap_or(&self.current_context);
        if name.is_empty() && self.clusters.is_empty() {
            return Err(Error::Config(
                "no configuration has been provided, try setting KUBECONFIG or --kubeconfig".to_owned(),
            ));
        }
        let selected_context = self
            .contexts
            .iter()
            .find(|entry| entry.name == name)
            .map(|entry| &entry.context)
            .ok_or_else(|| Error::Config(format!("context {name:?} does not exist")))?;
        let cluster = self
            .clusters
            .iter()
            .find(|entry| entry.name == selected_context.cluster)
            .map(|entry| &entry.cluster)
            .ok_or_else(|| Error::Config(format!("cluster {:?} does not exist", selected_context.cluster)))?;
        let default_user = User::default();
        let user = self
            .users
            .iter()
            .find(|entry| entry.name == selected_context.user)
            .map_or(&default_user, |entry| &entry.user);
        let (server, ca_pem) = (cluster.address(user), cluster.ca_pem()?);
        let mut route = Route {
            proxy: None,
            server_name: cluster.tls_server_name.clone(),
            headers: user.impersonation.headers()?,
        };
        if let Some(address) = &cluster.proxy_url {
            let proxy_tls_config = || {
                if cluster.insecure_skip_tls_verify {
                    tls::insecure(None)
                } else {
                    tls::public(ca_pem.as_deref(), None)
                }
            };
            route.proxy = Some(Proxy::parse(address, proxy_tls_config).map_err(|e| Error::Config(e.to_string()))?);
        }
        let credentials = user.credentials(cluster.exec_cluster_info(&server, ca_pem.as_deref()))?;
        route
            .headers
            .extend(credentials.basic.map(|value| ("Authorization".to_owned(), value)));
        let tls = match ca_pem {
            // A plain HTTP server has no certificate to verify.
            _ if cluster.insecure_skip_tls_verify || server.starts_with("http://") => {
                tls::insecure(credentials.identity)
            }
            Some(pem) => tls::config(&pem, credentials.identity),
            None => tls::public(None, credentials.identity),
        };
        Ok(Resolved {
            config: Config {
                servers: vec![server],
                tls: Arc::new(tls.map_err(|e| Error::Config(e.to_string()))?),
                token: credentials.token,
                user_agent: user_agent.to_owned(),
                timeout: Duration::from_secs(60),
            },
            route,
            namespace: selected_context
                .namespace
                .clone()
                .filter(|n| !n.is_empty())
                .unwrap_or_else(|| "default".to_owned()),
        })
    }
}

impl Cluster {
    /// Returns the server URL with a scheme. The default scheme is `https` if any TLS option is set, and `http`
    /// otherwise.
    pub fn address(&self, user: &User) -> String {
        let tls_options = [
            &self.certificate_authority,
            &self.certificate_authority_data,
            &user.client_certificate,
            &user.client_certificate_data,
        ];
        let scheme = if self.insecure_skip_tls_verify || tls_options.into_iter().any(Option::is_some) {
            "https"
        } else {
            "http"
        };
        if self.server.contains("://") {
            self.server.clone()
        } else {
            format!("{scheme}://{}", self.server)
        }
    }

    fn ca_pem(&self) -> Result<Option<String>, Error> {
        load_pem(
            "certificate-authority",
            self.certificate_authority_data.as_deref(),
            self.certificate_authority.as_deref(),
        )
    }

    /// Builds `spec.cluster` of an `ExecCredential`.
    fn exec_cluster_info(&self, server: &str, ca_pem: Option<&str>) -> Value {
        let extension = self.extensions.iter().find(|entry| entry["name"] == EXEC_EXTENSION);
        let mut info = json!({
            "server": server,
            "tls-server-name": self.tls_server_name,
            "insecure-skip-tls-verify": self.insecure_skip_tls_verify,
            "certificate-authority-data": ca_pem.map(|pem| base64::engine::general_purpose::STANDARD.encode(pem)),
            "proxy-url": self.proxy_url,
            "disable-compression": self.disable_compression,
            "config": extension.map(|entry| &entry["extension"]),
        });
        if let Some(members) = info.as_object_mut() {
            members.retain(|_, member| !matches!(member, Value::Null | Value::Bool(false)));
        }
        info
    }
}

impl Impersonation {
    /// Returns the impersonation headers. `Spec:` Kubernetes, "User impersonation".
    ///
    /// # Errors
    /// Returns [`Error::Config`] if a UID, groups or extra fields are set without a user.
    pub fn headers(&self) -> Result<Vec<(String, String)>, Error> {
        let header_builder = |name: &'static str| move |value: &String| (format!("Impersonate-{name}"), value.clone());
        let mut headers: Vec<_> = self
            .user
            .iter()
            .map(header_builder("User"))
            .chain(self.uid.iter().map(header_builder("Uid")))
            .collect();
        headers.extend(self.groups.iter().map(header_builder("Group")));
        for (key, values) in &self.extra {
            headers.extend(values.iter().map(|value| {
                (
                    format!("Impersonate-Extra-{}", utf8_percent_encode(key, ESCAPED)),
                    value.clone(),
                )
            }));
        }
        if self.user.is_none() && !headers.is_empty() {
            return Err(Error::Config(
                "requesting uid, groups or user-extra without impersonating a user".to_owned(),
            ));
        }
        Ok(headers)
    }
}

/// Returns the PEM from the inline base64 `data`, or else from `file`.
pub(super) fn load_pem(field: &str, data: Option<&str>, file: Option<&str>) -> Result<Option<String>, Error> {
    if let Some(data) = data.filter(|data| !data.is_empty()) {
        // The `base64` command wraps its output into lines.
        let data: String = data.split_whitespace().collect();
        let bytes = trierarch_api::binary::decode(&data);
        let bytes = bytes.map_err(|e| Error::Config(format!("{field}-data is not base64: {e}")))?;
        return String::from_utf8(bytes)
            .map(Some)
            .map_err(|e| Error::Config(format!("{field}-data is not PEM: {e}")));
    }
    match file.filter(|file| !file.is_empty()) {
        Some(path) => std::fs::read_to_string(path)
            .map(Some)
            .map_err(|e| Error::Config(format!("unable to read {field} {path}: {e}"))),
        None => Ok(None),
    }
}
