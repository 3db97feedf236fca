//! A master or node that runs directly on a host: the record that it saves about itself, and how other commands find
//! it.

pub mod address;
pub mod address_range;
pub mod api_address;
pub mod audit;
pub mod backups;
pub mod config_file;
pub mod external_auth;
pub mod join_command;
pub mod networks;
pub mod node_options;
mod options;
pub mod own_addresses;
pub mod pods;
pub mod remove;
pub mod restart;
pub mod service;
pub mod trusted_proxies;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use trierarch_agent::node::bootstrap::{Identity, Join};
use trierarch_client::kubeconfig::KubeConfig;
use trierarch_client::{Client, Config};
use trierarch_controlplane::identity::{Bundle, LeafRequest, Purpose, pki};

pub use self::networks::Networks;
use crate::cluster::admin_config;
use crate::cluster::process::ProcessId;

pub const RECORD_FILE: &str = "machine.json";
const PID_FILE: &str = "machine.pid";
const KUBECONFIG: &str = "kubeconfig";
/// The port on which an agent serves the masters and the other nodes.
pub(crate) const STREAMING_PORT: u16 = 10250;
const USER_AGENT: &str = "trierarch-machine";
/// The timeout for requests to a master.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A machine's role in its cluster. A machine can have both roles, with one process and one directory for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    /// Returns the name of the role's command and directory.
    pub fn command_name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
        }
    }
}

/// A master or node on this host, as it was last started. Stored as `machine.json` in its data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Instance {
    #[serde(skip)]
    pub data_dir: PathBuf,
    pub role: Role,
    pub name: String,
    pub address: std::net::IpAddr,
    /// The address of a dual-stack node in the cluster's second family.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<std::net::IpAddr>,
    /// The API server URLs: a master's own address, or the masters through which a node joined.
    pub servers: Vec<String>,
    pub networks: Networks,
    /// A master's additional certificate names and addresses, which the other masters should have too.
    pub sans: Vec<String>,
    /// The cgroup of a node's pods.
    pub cgroup_parent: Option<String>,
    /// The TCP ports that the instance listens on.
    #[serde(default)]
    pub ports: Vec<u16>,
    /// Whether one of our systemd units started the instance.
    pub is_service: bool,
}

impl Instance {
    /// Finds the instance with this role in `directory` or in its `server` or `agent` subdirectory.
    ///
    /// # Errors
    /// Fails if a record exists but cannot be read.
    pub fn find(directory: &Path, role: Role) -> anyhow::Result<Option<Self>> {
        for data_dir in [directory.to_owned(), directory.join(role.command_name())] {
            let path = data_dir.join(RECORD_FILE);
            let error_context = || format!("cannot read {}", path.display());
            let instance: Self = match std::fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => serde_json::from_slice(&read.with_context(error_context)?).with_context(|| {
                    format!(
                        "{} is damaged: restart the master or agent, which writes it again",
                        path.display()
                    )
                })?,
            };
            if instance.role == role {
                return Ok(Some(Self {
                    data_dir: data_dir.canonicalize()?,
                    ..instance
                }));
            }
        }
        Ok(None)
    }

    /// Returns the master on this host.
    ///
    /// # Errors
    /// Fails if there is no master or its record cannot be read.
    pub fn master(directory: &Path) -> anyhow::Result<Self> {
        let not_found_message = || {
            format!(
                "no master found in {}: run this on a master, or create one with trierarch server --init",
                directory.display()
            )
        };
        Self::find(directory, Role::Server)?.with_context(not_found_message)
    }

    /// Saves the record and registers this process as the instance's process.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn save(&self) -> anyhow::Result<()> {
        let error_context = || format!("cannot write to {}", self.data_dir.display());
        pki::write_private(&self.data_dir.join(RECORD_FILE), &serde_json::to_vec_pretty(self)?)
            .with_context(error_context)?;
        ProcessId::from_pid(std::process::id())
            .context("cannot read /proc")?
            .save(&self.data_dir.join(PID_FILE))
            .with_context(error_context)
    }

    /// Returns the instance's addresses, the primary one first.
    pub fn addresses(&self) -> impl Iterator<Item = std::net::IpAddr> + use<> {
        std::iter::once(self.address).chain(self.second_address)
    }

    /// Returns the instance's process, if it is running.
    pub fn process(&self) -> Option<ProcessId> {
        ProcessId::load(&self.data_dir.join(PID_FILE)).filter(ProcessId::is_alive)
    }

    /// Loads a master's copy of the cluster's secrets.
    ///
    /// # Errors
    /// Fails if the bundle is missing or corrupt.
    pub fn bundle(&self) -> anyhow::Result<Bundle> {
        pki::load_bundle(&self.data_dir)?
            .with_context(|| format!("{} contains no cluster keys", self.data_dir.display()))
    }

    /// Creates an administrator kubeconfig with a newly signed certificate. It points to `server`, or by default to
    /// this master.
    ///
    /// # Errors
    /// Fails if the master's keys are missing or corrupt.
    pub fn admin_config(&self, server: Option<&str>) -> anyhow::Result<Value> {
        let server = server
            .or(self.servers.first().map(String::as_str))
            .context("the master's address is not known")?;
        let bundle = self.bundle()?;
        let admin = bundle.issue(
            Purpose::Cluster,
            &LeafRequest::client("kubernetes-admin", Some("system:masters")),
            jiff::Timestamp::now(),
        )?;
        Ok(admin_config::for_server(
            "trierarch",
            server,
            &bundle.trusted_pem(),
            &admin.certificate_pem,
            &admin.key_pem,
        ))
    }

    /// Returns the URL of the API's floating address, if this master knows one.
    pub fn floating_server(&self) -> Option<String> {
        trierarch_controlplane::api_address::last_known(&self.data_dir).map(|address| format!("https://{address}"))
    }

    /// Returns the path of the administrator's kubeconfig on a master.
    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir.join(KUBECONFIG)
    }

    /// Writes the administrator's kubeconfig with a new certificate.
    ///
    /// # Errors
    /// Fails if the keys cannot be read or the file cannot be written.
    pub fn write_kubeconfig(&self) -> anyhow::Result<()> {
        admin_config::write(
            &self.kubeconfig(),
            &self.admin_config(self.floating_server().as_deref())?,
        )
    }

    /// Returns a client with the instance's credentials: the administrator's on a master, the node's on a node.
    ///
    /// # Errors
    /// Fails if the credentials are missing, corrupt or expired.
    pub async fn client(&self) -> anyhow::Result<Client> {
        if self.role == Role::Agent {
            let identity = Identity::obtain_with(self.join_settings(), trierarch_agent::clock::now()).await?;
            return Ok(identity.client);
        }
        let config = serde_json::from_value::<KubeConfig>(self.admin_config(None)?)?
            .resolve(None, USER_AGENT)?
            .config;
        Ok(Client::new(Config {
            timeout: TIMEOUT,
            ..config
        })?)
    }

    /// Returns the URL of the master on the same host as this node, if it belongs to the same cluster. The URL uses the
    /// loopback address, which never changes.
    fn local_master(&self) -> Option<String> {
        let master = Self::find(self.data_dir.parent()?, Role::Server).ok()??;
        let ca_pem = std::fs::read_to_string(self.data_dir.join("pki/authority.pem")).ok()?;
        let port = master.servers.first()?.rsplit_once(':')?.1;
        let bundle = master.bundle().ok()?;
        bundle
            .trusted(Purpose::Cluster)
            .iter()
            .any(|ca| ca_pem.contains(ca))
            .then(|| format!("https://127.0.0.1:{port}"))
    }

    /// Returns the settings with which a node that already has its certificate connects to the masters.
    pub fn join_settings(&self) -> Join {
        Join {
            node_name: self.name.clone(),
            addresses: self.addresses().collect(),
            servers: self.local_master().into_iter().chain(self.servers.clone()).collect(),
            token: None,
            pki_dir: self.data_dir.join("pki"),
            user_agent: concat!("trierarch-agent/", env!("CARGO_PKG_VERSION")).to_owned(),
        }
    }
}

/// Loads the kubeconfig for commands that work on any cluster: `$KUBECONFIG`, else that of this host's master, else
/// `~/.kube/config`.
///
/// # Errors
/// Fails if the kubeconfig cannot be read.
pub fn kubeconfig(directory: &Path) -> anyhow::Result<KubeConfig> {
    use trierarch_client::kubeconfig::{default_paths, load_by};
    match Instance::find(directory, Role::Server) {
        Ok(Some(master)) if !is_kubeconfig_env_set() => Ok(serde_json::from_value(master.admin_config(None)?)?),
        _ => Ok(load_by(&default_paths(), |path| {
            trierarch_console::text_file::read(path)
        })?),
    }
}

/// Returns whether `$KUBECONFIG` is set and not empty.
pub fn is_kubeconfig_env_set() -> bool {
    std::env::var_os("KUBECONFIG").is_some_and(|paths| !paths.is_empty())
}

/// Returns the given name, or else the host name in lowercase, as Kubernetes requires.
///
/// # Errors
/// Fails if the host name cannot be read.
pub fn name(explicit_name: Option<&str>) -> anyhow::Result<String> {
    match explicit_name {
        Some(name) => Ok(name.to_owned()),
        None => Ok(nix::unistd::gethostname()
            .context("cannot read the host name")?
            .to_string_lossy()
            .to_lowercase()),
    }
}
