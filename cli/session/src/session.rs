//! One command's session with the API server: requests, warnings, discovery and the global flags.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use serde_json::Value;
use tokio::sync::OnceCell;
use trierarch_client::warning::parse_warnings;
use trierarch_client::{Client, Error as ClientError, Request, Response};
use trierarch_console::output::note;

use crate::connection::{self, ConnectOptions, Connection};
use crate::discovery::{Discovery, group_version, legacy_versions};
use crate::globals::Globals;
use crate::request_log::RequestLog;

const AGGREGATED_ACCEPT: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// The connection and state of one command.
pub struct Session {
    /// The underlying API client.
    pub client: Client,
    /// The namespace to work in.
    pub namespace: String,
    /// Whether the namespace was set with a flag.
    pub namespace_given: bool,
    /// The global flags.
    pub globals: Globals,
    /// The reason why the client has no credentials, with which every request fails.
    credential_error: Option<String>,
    discovery: OnceCell<Arc<Discovery>>,
    printed_warnings: RefCell<BTreeSet<String>>,
}

impl Session {
    /// Reads the configuration and builds the client. No request is sent yet.
    ///
    /// # Errors
    /// Returns an error if a file, context, cluster or user does not exist, or if the namespace is invalid.
    pub fn open(globals: &Globals) -> anyhow::Result<Self> {
        Self::open_with(globals, &ConnectOptions::default())
    }

    /// Internal: like [`Session::open`], with the settings that only kubectl has.
    #[doc(hidden)]
    pub fn open_with(globals: &Globals, options: &ConnectOptions) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !globals.match_server_version,
            "--match-server-version works only with kubectl commands"
        );
        // As in the real kubectl, an empty namespace counts as absent.
        let mut globals = globals.clone();
        globals.namespace.take_if(|namespace| namespace.is_empty());

        let Connection {
            client,
            namespace,
            credential_error,
        } = connection::connect(&globals, options)?;
        crate::path_segment::check_namespace(&namespace)?;
        Ok(Self {
            client,
            namespace,
            namespace_given: globals.namespace.is_some(),
            globals,
            credential_error,
            discovery: OnceCell::new(),
            printed_warnings: RefCell::default(),
        })
    }

    /// Creates a session in the namespace `default` for an existing client.
    pub fn with_client(client: Client) -> Self {
        Self {
            client,
            namespace: "default".to_owned(),
            namespace_given: false,
            globals: Globals::default(),
            credential_error: None,
            discovery: OnceCell::new(),
            printed_warnings: RefCell::default(),
        }
    }

    /// Returns the server's discovery data, which is fetched once and then cached.
    ///
    /// # Errors
    /// Returns an error if the discovery requests fail.
    pub async fn discovery(&self) -> anyhow::Result<Arc<Discovery>> {
        let found = self
            .discovery
            .get_or_try_init(|| async { Discovery::fetch(self).await.map(Arc::new) })
            .await?;
        Ok(Arc::clone(found))
    }

    fn begin(&self, request: &Request) -> anyhow::Result<Option<RequestLog>> {
        if let Some(error) = &self.credential_error {
            anyhow::bail!("{error}");
        }
        Ok(RequestLog::begin(self.globals.verbosity, &self.client, request))
    }

    /// Sends a request. An error response from the server is returned as an error.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::request`].
    pub async fn send(&self, request: Request) -> anyhow::Result<Response> {
        let log = self.begin(&request)?;
        let outcome = self.client.request(request).await;
        if let Some(log) = log {
            log.end(outcome.as_ref().map(Some));
        }

        let response = outcome?;
        for header in response.headers.get_all("warning") {
            self.warn(&String::from_utf8_lossy(header.as_bytes()));
        }
        Ok(response)
    }

    fn warn(&self, header: &str) {
        for text in parse_warnings(header) {
            if self.printed_warnings.borrow_mut().insert(text.clone()) {
                note(format!("Warning: {text}"));
            }
        }
    }

    /// Returns the number of distinct warnings that the server has sent.
    pub fn warnings(&self) -> usize {
        self.printed_warnings.borrow().len()
    }

    /// Sends a request and parses the response as JSON.
    ///
    /// # Errors
    /// Returns the same errors as [`Session::send`], or an error if the response is not JSON.
    pub async fn json(&self, request: Request) -> anyhow::Result<Value> {
        let response = self.send(request).await?;
        serde_json::from_slice(&response.body).map_err(|error| ClientError::Decode(error.to_string()).into())
    }

    /// Fetches the object at a path.
    ///
    /// # Errors
    /// Returns the same errors as [`Session::json`].
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.json(Request::get(path)).await
    }

    /// Sends a request and returns the response body as a stream.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::stream`].
    pub async fn stream(
        &self,
        request: Request,
    ) -> anyhow::Result<impl Stream<Item = Result<bytes::Bytes, std::io::Error>> + Send + Unpin + use<>> {
        let log = self.begin(&request)?;
        let outcome = self.client.stream(request).await;
        if let Some(log) = log {
            log.end(outcome.as_ref().map(|_stream| None));
        }
        Ok(outcome?)
    }

    /// Returns the timeout for a single request, if one is set.
    pub fn request_timeout(&self) -> Option<Duration> {
        self.globals
            .parse_request_timeout()
            .ok()
            .filter(|limit| !limit.is_zero())
    }
}

impl Discovery {
    /// Fetches the discovery documents from the server.
    ///
    /// # Errors
    /// Returns an error if the request for `/api` or `/apis` fails.
    pub async fn fetch(session: &Session) -> anyhow::Result<Self> {
        let request = |path: &str| Request {
            accept: Some(AGGREGATED_ACCEPT.to_owned()),
            ..Request::get(path)
        };
        let (core, groups) = futures::try_join!(session.json(request("/api")), session.json(request("/apis")))?;
        let mut found = Self::default();
        for document in [&core, &groups] {
            if document["kind"] == "APIGroupDiscoveryList" {
                found.add_aggregated(document);
            } else {
                found.add_legacy(session, document).await?;
            }
        }
        Ok(found)
    }

    async fn add_legacy(&mut self, session: &Session, document: &Value) -> anyhow::Result<()> {
        for (group, version) in legacy_versions(document) {
            self.versions.push(group_version(&group, &version));
            let path = if group.is_empty() {
                format!("/api/{version}")
            } else {
                format!("/apis/{group}/{version}")
            };
            // An unavailable aggregated API server hides only its own group.
            if let Ok(list) = session.json(Request::get(path)).await {
                self.add_resource_list(&group, &version, &list);
            }
        }
        Ok(())
    }
}
