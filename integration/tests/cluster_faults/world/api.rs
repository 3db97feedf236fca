//! The administrator's access to the masters. The test reaches every machine, even one that is partitioned.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use hyper::Method;
use serde_json::Value;
use tokio::runtime::Runtime;
use trierarch_client::kubeconfig::{self, KubeConfig};
use trierarch_client::{Client, Config, Error, PatchKind, Request};

use super::{World, lock};
use crate::machine::{MASTERS, Machine};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// After an error, a client is replaced if it is this old. Its credentials or its master's address may have changed.
const CLIENT_AGE_MIN: Duration = Duration::from_secs(3);
/// Where `trierarch kubeconfig` writes the kubeconfig on a master.
const KUBECONFIG: &str = "/var/lib/trierarch/server/kubeconfig";

pub(super) struct Api {
    runtime: Runtime,
    connections: BTreeMap<Machine, Mutex<Option<Connection>>>,
    /// The master that responded last.
    preferred: Mutex<Machine>,
}

struct Connection {
    client: Result<Client, String>,
    created: Duration,
    has_failed: bool,
}

impl Api {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            runtime: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()?,
            connections: Machine::all().map(|machine| (machine, Mutex::new(None))).collect(),
            preferred: Mutex::new(MASTERS[0]),
        })
    }
}

/// Returns whether the error says something about the object, so that another master would respond alike.
fn is_definite(error: &anyhow::Error) -> bool {
    let code = error
        .downcast_ref::<Error>()
        .and_then(Error::reason)
        .map(|reason| reason.code());
    matches!(code, Some(400 | 404 | 409 | 422))
}

pub(crate) fn is_not_found(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(Error::is_not_found)
}

/// Returns the elements of a JSON array, or none for any other value.
pub(crate) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns whether an object has this condition with the status `True`.
pub(crate) fn has_condition(object: &Value, name: &str) -> bool {
    elements(&object["status"]["conditions"]).any(|it| it["type"] == name && it["status"] == "True")
}

impl World {
    fn connect(&self, master: Machine) -> Result<Client> {
        let host = self.host(master);
        let printed = host.trierarch(&format!("kubeconfig --server {}", host.address()))?;
        let document = kubeconfig::document(&printed).map_err(|error| anyhow!(error))?;
        let config = serde_json::from_value::<KubeConfig>(document)?
            .resolve(None, "cluster-faults")?
            .config;
        Ok(Client::new(Config {
            timeout: REQUEST_TIMEOUT,
            ..config
        })?)
    }

    /// Sends requests to one master.
    pub(crate) fn at<T>(&self, master: Machine, call: impl AsyncFn(&Client) -> Result<T, Error>) -> Result<T> {
        let slot = &self.api.connections[&master];
        let client = {
            let mut slot = lock(slot);
            slot.take_if(|it| (it.has_failed || it.client.is_err()) && it.created + CLIENT_AGE_MIN < self.now());
            let connection = slot.get_or_insert_with(|| Connection {
                client: self.connect(master).map_err(|error| format!("{error:#}")),
                created: self.now(),
                has_failed: false,
            });
            connection.client.clone().map_err(|error| anyhow!(error))?
        };
        let result = self.api.runtime.block_on(call(&client));
        let needs_new_client = |error: &Error| error.reason().is_none_or(|reason| reason.code() == 401);
        if let (true, Some(connection)) = (result.as_ref().is_err_and(needs_new_client), lock(slot).as_mut()) {
            connection.has_failed = true;
        }
        result.with_context(|| format!("at {master}"))
    }

    /// Returns the masters in the order in which an administrator who knows the faults would try them.
    pub(crate) fn masters_by_health(&self) -> [Machine; 3] {
        let (impaired, preferred) = (self.state(|state| state.impaired()), *lock(&self.api.preferred));
        let mut masters = MASTERS;
        masters.sort_by_key(|master| (impaired.contains(master), *master != preferred));
        masters
    }

    /// Calls `attempt` with one master after another. It must be safe to repeat.
    pub(crate) fn at_any_master<T>(&self, attempt: impl Fn(Machine) -> Result<T>) -> Result<T> {
        let mut first_error = None;
        for master in self.masters_by_health() {
            match attempt(master) {
                Err(error) if !is_definite(&error) => first_error = first_error.or(Some(error)),
                result => {
                    *lock(&self.api.preferred) = master;
                    return result;
                }
            }
        }
        Err(first_error.context("there is no master")?)
    }

    /// Sends requests that are safe to repeat to any master that serves them.
    pub(crate) fn call<T>(&self, call: impl AsyncFn(&Client) -> Result<T, Error>) -> Result<T> {
        self.at_any_master(|master| self.at(master, &call))
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.call(async |client| client.get(path).await)
    }

    /// Creates an object in a collection, unless it exists.
    pub(crate) fn create(&self, collection: &str, object: &Value) -> Result<()> {
        self.call(
            async |client| match client.request(Request::json(Method::POST, collection, object)).await {
                Err(error) if error.reason().is_none_or(|reason| reason.code() != 409) => Err(error),
                _ => Ok(()),
            },
        )
    }

    pub(crate) fn patch(&self, path: &str, patch: &Value) -> Result<Value> {
        self.call(async |client| client.patch(path, PatchKind::Strategic, patch).await)
    }

    /// Deletes an object if it exists, or a collection.
    pub(crate) fn delete(&self, path: &str) -> Result<()> {
        self.call(async |client| match client.delete(path, None).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        })
    }

    /// Returns a master that has a quorum.
    pub(crate) fn working_master(&self) -> Result<Machine> {
        self.at_any_master(|master| self.check_serves(master).map(|()| master))
    }

    /// Checks that a master is ready and serves a consistent read.
    pub(super) fn check_serves(&self, master: Machine) -> Result<()> {
        self.at(master, async |client| {
            client.request(Request::get("/readyz")).await?;
            client
                .request(Request::get("/api/v1/namespaces/default"))
                .await
                .map(drop)
        })
    }

    /// Runs a `trierarch` command on a master that has a quorum.
    pub(crate) fn trierarch(&self, arguments: &str) -> Result<String> {
        self.host(self.working_master()?).trierarch(arguments)
    }

    /// Like [`World::trierarch`], for a command that takes a kubeconfig.
    pub(crate) fn trierarch_as_admin(&self, arguments: &str) -> Result<String> {
        let master = self.working_master()?;
        self.host(master)
            .trierarch(&format!("{arguments} {}", self.kubeconfig_option(master)?))
    }

    /// Renews the kubeconfig on a master, and returns the option that selects it.
    pub(crate) fn kubeconfig_option(&self, master: Machine) -> Result<String> {
        self.host(master)
            .trierarch("kubeconfig")
            .map(|_| format!("--kubeconfig={KUBECONFIG}"))
    }
}
