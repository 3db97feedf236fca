//! `Runtime`, the interface of this crate, and its in-memory state.

mod containers;
mod freeze;
mod sandboxes;
mod streams;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::SystemTime;

use parking_lot::{Condvar, Mutex};

pub use self::freeze::Freeze;
use crate::cgroup::Cgroups;
use crate::error::{Error, Result};
use crate::lifecycle::{ContainerEvent, ContainerState, SandboxState, Transition, container_transition};
use crate::plan::{HostDevice, PlanContext};
use crate::privileges::in_user_namespace;
use crate::probe::{KernelFeatures, probe};
use crate::spec::{ContainerSpec, SandboxSpec};
use crate::status::{ContainerStatus, ExitStatus, RuntimeEvent, SandboxStatus};
use crate::sys::Sys;
use crate::{capabilities, private, shim};

/// The runtime's state directory and parent cgroup.
#[derive(Clone)]
pub struct RuntimeConfig {
    /// The directory with one subdirectory per sandbox. It must survive agent restarts, but not necessarily reboots.
    pub root_dir: PathBuf,
    /// Cgroup (relative to each hierarchy's mount) that everything is created below, e.g. `trierarch/cluster/node`.
    pub cgroup_parent: String,
    /// System calls; `sys::linux()` outside tests.
    pub sys: Arc<dyn Sys>,
}

/// The container runtime. All calls block and may come from any thread.
pub struct Runtime {
    inner: Arc<Inner>,
}

struct Inner {
    config: RuntimeConfig,
    cgroups: Cgroups,
    features: KernelFeatures,
    capabilities: u64,
    oom_score_adj: i32,
    shim_program: File,
    sandboxes: Mutex<BTreeMap<String, Arc<Sandbox>>>,
    containers: Mutex<BTreeMap<String, Arc<Container>>>,
    subscribers: Mutex<Vec<Sender<RuntimeEvent>>>,
    freezes: freeze::Freezes,
}

struct Sandbox {
    spec: Arc<SandboxSpec>,
    dir: PathBuf,
    created_at: SystemTime,
    state: Mutex<SandboxRuntimeState>,
    /// Notified when the shim has exited.
    changed: Condvar,
    /// Held while the sandbox is being created, stopped or removed.
    lifecycle_lock: Mutex<()>,
}

#[derive(Default)]
struct SandboxRuntimeState {
    shim_pid: Option<u32>,
    network_fd: Option<i32>,
    ready: bool,
    /// Whether the runtime is stopping the shim, so that its exit is expected.
    stopping: bool,
    /// The runtime's number of ended freezes when the sandbox was last thawed, or the maximum while it is frozen.
    last_freeze: u64,
}

struct Container {
    spec: Arc<ContainerSpec>,
    sandbox_id: String,
    dir: PathBuf,
    log_path: Option<PathBuf>,
    created_at: SystemTime,
    runtime_state: Mutex<ContainerRuntimeState>,
    changed: Condvar,
}

struct ContainerRuntimeState {
    state: ContainerState,
    pid: Option<u32>,
    started_at: Option<SystemTime>,
    exit: Option<ExitStatus>,
}

impl Runtime {
    /// Creates a runtime and adopts every sandbox in `root_dir` whose shim is still running.
    ///
    /// # Errors
    /// Returns an error if the state directory or the shim executable cannot be created, or if existing state cannot be
    /// read, or if `cgroup_parent` is not below the root cgroup.
    pub fn new(config: RuntimeConfig) -> Result<Runtime> {
        crate::cgroup::check_parent(&config.cgroup_parent)?;
        let cgroups = Cgroups::find(&config.cgroup_parent, config.sys.clone());
        Runtime::with_cgroups(config, cgroups)
    }

    fn with_cgroups(config: RuntimeConfig, cgroups: Cgroups) -> Result<Runtime> {
        // Specifications contain environment variables with Secrets, and access to a shim's socket gives control over
        // its containers.
        private::create_dir(&config.root_dir).map_err(Error::io("creating", &config.root_dir))?;
        let program = config
            .sys
            .shim_program(shim::PROGRAM)
            .map_err(Error::io("creating the shim executable", "memfd"))?;
        let capabilities = capabilities::available();
        let oom_score_adj = std::fs::read_to_string("/proc/self/oom_score_adj")
            .ok()
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(0);
        let features = probe(Path::new("/proc"), &cgroups, capabilities);
        for warning in &features.warnings {
            tracing::warn!(warning, "A kernel feature or privilege is missing");
        }
        let inner = Arc::new(Inner {
            config,
            cgroups,
            features,
            capabilities,
            oom_score_adj,
            shim_program: program,
            sandboxes: Mutex::default(),
            containers: Mutex::default(),
            subscribers: Mutex::default(),
            freezes: freeze::Freezes::default(),
        });
        inner.adopt_all()?;
        Ok(Runtime { inner })
    }

    /// Reports all later operations on cgroups to `observer`. Only the first call has an effect.
    pub fn observe_cgroups(&self, observer: crate::CgroupObserver) {
        self.inner.cgroups.observer.get_or_init(|| observer);
    }

    /// Returns the kernel features and privileges that were detected at startup.
    pub fn features(&self) -> &KernelFeatures {
        &self.inner.features
    }

    /// Removes all sandboxes and their parent cgroup, leaving only the empty state directory.
    ///
    /// # Errors
    /// Returns the error of the first removal that fails. A retry may succeed.
    pub fn purge(&self) -> Result<()> {
        for sandbox in self.list_sandboxes() {
            self.remove_sandbox(&sandbox.id)?;
        }
        self.inner.cgroups.remove("")
    }

    /// Subscribes to future events. Each call returns an independent receiver. Call `list_containers` after
    /// subscribing, so that no change is missed.
    pub fn events(&self) -> Receiver<RuntimeEvent> {
        let (sender, receiver) = channel();
        self.inner.subscribers.lock().push(sender);
        receiver
    }
}

impl Inner {
    fn publish(&self, event: &RuntimeEvent) {
        self.subscribers
            .lock()
            .retain(|subscriber| subscriber.send(event.clone()).is_ok());
    }

    fn sandbox(&self, id: &str) -> Result<Arc<Sandbox>> {
        self.sandboxes
            .lock()
            .get(id)
            .cloned()
            .ok_or_else(|| Error::SandboxNotFound { id: id.to_owned() })
    }

    fn container(&self, id: &str) -> Result<Arc<Container>> {
        self.containers
            .lock()
            .get(id)
            .cloned()
            .ok_or_else(|| Error::ContainerNotFound { id: id.to_owned() })
    }

    fn containers_of(&self, sandbox_id: &str) -> Vec<Arc<Container>> {
        self.containers
            .lock()
            .values()
            .filter(|container| container.sandbox_id == sandbox_id)
            .cloned()
            .collect()
    }

    fn sandbox_cgroup(spec: &SandboxSpec) -> String {
        let path = spec.cgroup.trim_matches('/');
        if path.is_empty() {
            format!("pods/{}", spec.id)
        } else {
            path.to_owned()
        }
    }

    fn container_cgroup(sandbox: &SandboxSpec, id: &str) -> String {
        format!("{}/{id}", Self::sandbox_cgroup(sandbox))
    }

    fn shim_cgroup(id: &str) -> String {
        format!("shims/{id}")
    }

    fn plan_context<'a>(&self, sandbox: &'a SandboxSpec, privileged: bool) -> PlanContext<'a> {
        PlanContext {
            cgroup_mode: self.features.cgroup,
            v1_mounts: self
                .cgroups
                .v1_mounts()
                .map(|(name, dir)| (name, dir.to_path_buf()))
                .collect(),
            capabilities: self.capabilities,
            seccomp: self.features.seccomp,
            is_rootless: in_user_namespace(),
            oom_score_adj: self.oom_score_adj,
            host_devices: if privileged {
                host_devices(Path::new("/dev"))
            } else {
                Vec::new()
            },
            sandbox,
        }
    }
}

/// Returns the device nodes under `/dev`, except those that every container gets separately.
fn host_devices(dir: &Path) -> Vec<HostDevice> {
    const PER_CONTAINER_ENTRIES: [&str; 13] = [
        "pts", "shm", "fd", "mqueue", "console", "null", "zero", "full", "random", "urandom", "tty", "ptmx", ".udev",
    ];
    let Ok(entries) = std::fs::read_dir(dir) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for entry in entries.filter_map(std::result::Result::ok) {
        if PER_CONTAINER_ENTRIES.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(host_devices(&entry.path())),
            Ok(kind) if !kind.is_symlink() => found.extend(HostDevice::find(&entry.path(), &entry.path())),
            _ => {}
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

impl Sandbox {
    fn status(&self) -> SandboxStatus {
        let current = self.state.lock();
        let netns_path = match (current.ready, current.shim_pid, current.network_fd) {
            (true, Some(pid), Some(fd)) => Some(PathBuf::from(format!("/proc/{pid}/fd/{fd}"))),
            _ => None,
        };
        SandboxStatus {
            id: self.spec.id.clone(),
            state: if current.ready {
                SandboxState::Ready
            } else {
                SandboxState::NotReady
            },
            created_at: self.created_at,
            shim_pid: current.shim_pid,
            netns_path,
            spec: self.spec.clone(),
        }
    }

    fn check_ready(&self) -> Result<()> {
        if self.state.lock().ready {
            Ok(())
        } else {
            Err(Error::SandboxNotReady {
                id: self.spec.id.clone(),
            })
        }
    }

    fn shim_error(&self, action: &'static str) -> impl FnOnce(std::io::Error) -> Error {
        let id = self.spec.id.clone();
        move |source| Error::Shim { id, action, source }
    }
}

impl Container {
    fn status(&self) -> ContainerStatus {
        let current = self.runtime_state.lock();
        ContainerStatus {
            id: self.spec.id.clone(),
            sandbox_id: self.sandbox_id.clone(),
            state: current.state,
            created_at: self.created_at,
            started_at: current.started_at,
            pid: current.pid.filter(|_| current.state == ContainerState::Running),
            exit: current.exit,
            log_path: self.log_path.clone(),
            spec: self.spec.clone(),
        }
    }

    /// Applies an event to the state machine and calls `change` if the state changes. Returns the current state as an
    /// error if the event is not allowed.
    fn advance(
        &self,
        event: ContainerEvent,
        change: impl FnOnce(&mut ContainerRuntimeState),
    ) -> std::result::Result<Transition, ContainerState> {
        let mut current = self.runtime_state.lock();
        let transition = container_transition(current.state, event);
        match transition {
            Transition::Refused => return Err(current.state),
            Transition::To(state) => {
                current.state = state;
                change(&mut current);
            }
            Transition::Stay | Transition::Gone => {}
        }
        self.changed.notify_all();
        Ok(transition)
    }
}

/// Validates an ID, which is used as a directory and cgroup name.
fn check_id(field: &'static str, id: &str) -> Result<()> {
    let is_well_formed = !id.is_empty() && id.len() <= 128 && !id.starts_with('.');
    if is_well_formed
        && id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    {
        return Ok(());
    }
    Err(Error::InvalidSpec {
        field,
        reason: format!("{id:?} must be 1 to 128 characters from [A-Za-z0-9._-]"),
    })
}
