//! Sandbox operations: create, adopt, stop and remove.

use std::fs::Permissions;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::{Container, ContainerRuntimeState, Inner, Runtime, Sandbox, SandboxRuntimeState, check_id};
use crate::error::{Error, Result};
use crate::lifecycle::{ContainerEvent, ContainerState, SandboxState, Transition};
use crate::protocol::{Reply, Request, SandboxPlan, VERSION};
use crate::records::{self, Stored};
use crate::shim::{Connection, SOCKET, exit_status, lost_exit, start_error, time_from_nanos, time_to_nanos};
use crate::spec::{IdMapping, NetworkMode, Resources, SandboxSpec};
use crate::status::{ExitStatus, RuntimeEvent, SandboxStatus, Stats};
use crate::{orphans, private, privileges};

/// The timeout for shim requests, such as creating the namespaces, and for the shim to exit.
const SHIM_TIMEOUT: Duration = Duration::from_secs(20);
const SHM_SIZE_BYTES: u64 = 64 << 20;

impl Runtime {
    /// Creates the namespaces, cgroup and shim. On return the network namespace exists (`netns_path`) and has only
    /// `lo`, which is up.
    ///
    /// # Errors
    /// Returns an error if the specification is invalid, the ID is in use, or a setup step fails. A partly created
    /// sandbox is cleaned up.
    pub fn create_sandbox(&self, spec: SandboxSpec) -> Result<SandboxStatus> {
        self.inner.create_sandbox(spec)
    }

    /// Kills all containers and releases the namespaces. Idempotent.
    ///
    /// # Errors
    /// Returns an error if the ID is unknown or the shim does not exit in time.
    pub fn stop_sandbox(&self, id: &str) -> Result<()> {
        let sandbox = self.inner.sandbox(id)?;
        let _guard = sandbox.lifecycle_lock.lock();
        self.inner.stop(&sandbox)
    }

    /// Stops the sandbox if necessary, and removes its containers, cgroups and state. Succeeds if the ID is unknown.
    ///
    /// # Errors
    /// Returns an error if something could not be removed. A retry may succeed.
    pub fn remove_sandbox(&self, id: &str) -> Result<()> {
        let Ok(sandbox) = self.inner.sandbox(id) else {
            return Ok(());
        };
        let _guard = sandbox.lifecycle_lock.lock();
        self.inner.stop(&sandbox)?;
        self.inner.remove(&sandbox.spec, &sandbox.dir)?;
        self.inner
            .containers
            .lock()
            .retain(|_, container| container.sandbox_id != id);
        self.inner.sandboxes.lock().remove(id);
        Ok(())
    }

    /// Returns the status of a sandbox.
    ///
    /// # Errors
    /// Returns [`Error::SandboxNotFound`] if the ID is unknown.
    pub fn sandbox(&self, id: &str) -> Result<SandboxStatus> {
        self.inner.sandbox(id).map(|sandbox| sandbox.status())
    }

    /// Returns the status of all sandboxes, sorted by ID.
    pub fn list_sandboxes(&self) -> Vec<SandboxStatus> {
        let sandboxes: Vec<_> = self.inner.sandboxes.lock().values().cloned().collect();
        sandboxes.iter().map(|sandbox| sandbox.status()).collect()
    }

    /// Returns a descriptor of the sandbox's network namespace, or `None` with host network.
    ///
    /// # Errors
    /// Returns an error if the ID is unknown or the sandbox is not ready.
    pub fn netns(&self, sandbox_id: &str) -> Result<Option<OwnedFd>> {
        let sandbox = self.inner.sandbox(sandbox_id)?;
        sandbox.check_ready()?;
        let response = self
            .inner
            .request(&sandbox, "requesting the network namespace", &Request::Network {}, &[])?;
        Ok(response.1.into_iter().next())
    }

    /// Updates a sandbox's limits in place. Unset fields are left unchanged.
    ///
    /// # Errors
    /// Returns an error if the ID is unknown or the kernel rejects a value.
    pub fn update_sandbox_resources(&self, id: &str, resources: &Resources) -> Result<()> {
        let sandbox = self.inner.sandbox(id)?;
        self.inner
            .cgroups
            .apply_to_group(&Inner::sandbox_cgroup(&sandbox.spec), resources)
    }

    /// Sets the limits of a cgroup that contains sandboxes, creating it if necessary. The path is relative to
    /// `RuntimeConfig::cgroup_parent`.
    ///
    /// # Errors
    /// Returns an error if the path contains `..` or the kernel rejects a value.
    pub fn set_group_resources(&self, cgroup: &str, resources: &Resources) -> Result<()> {
        check_cgroup(cgroup)?;
        self.inner.cgroups.create(cgroup, resources)?;
        self.inner.cgroups.apply_to_group(cgroup, resources)
    }

    /// Returns the resource usage of a whole sandbox.
    ///
    /// # Errors
    /// Returns [`Error::SandboxNotFound`] if the ID is unknown.
    pub fn sandbox_stats(&self, id: &str) -> Result<Stats> {
        let sandbox = self.inner.sandbox(id)?;
        Ok(self.inner.cgroups.stats(&Inner::sandbox_cgroup(&sandbox.spec)))
    }

    /// Returns the combined resource usage of all sandboxes, including removed ones.
    pub fn stats(&self) -> Stats {
        self.inner.cgroups.stats("")
    }
}

impl Inner {
    fn create_sandbox(self: &Arc<Self>, spec: SandboxSpec) -> Result<SandboxStatus> {
        check_id("sandbox id", &spec.id)?;
        check_cgroup(&spec.cgroup)?;
        if spec.user_namespace.is_some() && privileges::in_user_namespace() {
            return Err(Error::InvalidSpec {
                field: "user namespace",
                reason: "it needs ID-mapped mounts, which cannot be created without root".to_owned(),
            });
        }
        let now = self.config.sys.now();
        let sandbox = Arc::new(Sandbox {
            dir: self.config.root_dir.join(&spec.id),
            spec: Arc::new(spec),
            created_at: now,
            state: Mutex::default(),
            changed: Condvar::new(),
            lifecycle_lock: Mutex::default(),
        });
        let id = sandbox.spec.id.clone();
        let already_exists = || Error::AlreadyExists {
            what: "sandbox",
            id: id.clone(),
        };
        {
            let mut sandboxes = self.sandboxes.lock();
            if sandboxes.contains_key(&id) {
                return Err(already_exists());
            }
            sandboxes.insert(id.clone(), sandbox.clone());
        }
        let _guard = sandbox.lifecycle_lock.lock();
        match self.build_sandbox(&sandbox) {
            Ok(()) => Ok(sandbox.status()),
            Err(primary) => {
                let cleanup = self
                    .stop(&sandbox)
                    .and_then(|()| self.remove(&sandbox.spec, &sandbox.dir));
                self.sandboxes.lock().remove(&id);
                Err(match cleanup {
                    Ok(()) => primary,
                    Err(cleanup) => Error::Cleanup {
                        primary: Box::new(primary),
                        cleanup: Box::new(cleanup),
                    },
                })
            }
        }
    }

    fn build_sandbox(self: &Arc<Self>, sandbox: &Arc<Sandbox>) -> Result<()> {
        let (spec, dir, sys) = (&sandbox.spec, &sandbox.dir, &self.config.sys);
        sys.create_dir(dir).map_err(Error::io("creating", dir))?;
        for name in ["c", "scratch"] {
            std::fs::create_dir(dir.join(name)).map_err(Error::io("creating", dir.join(name)))?;
        }
        // The root of a user namespace starts in this directory and is an unprivileged user on the host.
        let scratch = dir.join("scratch");
        std::fs::set_permissions(&scratch, Permissions::from_mode(0o755))
            .map_err(Error::io("setting the permissions of", &scratch))?;
        let stored = Stored {
            created_at_ns: time_to_nanos(sandbox.created_at),
            spec: spec.as_ref().clone(),
        };
        records::store(&dir.join("sandbox.json"), &stored)?;
        self.cgroups.create(&Self::sandbox_cgroup(spec), &spec.resources)?;
        self.cgroups
            .apply_to_group(&Self::sandbox_cgroup(spec), &spec.resources)?;
        self.cgroups
            .create(&Self::shim_cgroup(&spec.id), &Resources::default())?;
        let listener = sys.listen(dir).map_err(sandbox.shim_error("listening"))?;
        let log_path = dir.join("shim.log");
        let log = private::open(&log_path, false).map_err(Error::io("opening", &log_path))?;
        let child = sys
            .spawn_shim(&self.shim_program, &spec.id, listener, log)
            .map_err(sandbox.shim_error("starting"))?;
        sandbox.state.lock().shim_pid = Some(child.id());
        let (reply, _) = match self.request_setup(
            sandbox,
            &Request::Setup {
                plan: self.sandbox_plan(spec, dir),
            },
        ) {
            Ok(response) => response,
            Err(error) => {
                // The socket does not work, so killing the shim is the only way to stop it.
                kill_shim(child);
                return Err(error);
            }
        };
        let network_fd = match reply {
            Reply::Ready {
                network_fd, warnings, ..
            } => {
                for warning in warnings {
                    tracing::warn!(pod = %spec.id, warning, "Sandbox created with a setup warning");
                }
                network_fd
            }
            Reply::Failed { failure } => {
                kill_shim(child);
                return Err(Error::Start(start_error(failure)));
            }
            _ => {
                kill_shim(child);
                return Err(sandbox.shim_error("creating namespaces")(
                    std::io::ErrorKind::InvalidData.into(),
                ));
            }
        };
        let events = match self.subscribe(sandbox) {
            Ok(events) => events,
            Err(error) => {
                kill_shim(child);
                return Err(error);
            }
        };
        {
            let mut current = sandbox.state.lock();
            current.network_fd = (network_fd >= 0).then_some(network_fd);
            current.ready = true;
        }
        let pid = child.id();
        self.spawn_event_listener(sandbox.clone(), events, Some(child));
        records::write(&dir.join("ready"), format!("{pid}\n").as_bytes())
    }

    fn sandbox_plan(&self, spec: &SandboxSpec, dir: &Path) -> SandboxPlan {
        let map = |mappings: &[IdMapping]| mappings.iter().map(|m| (m.container_id, m.host_id, m.size)).collect();
        let user = spec.user_namespace.as_ref();
        SandboxPlan {
            new_network: spec.network == NetworkMode::New,
            new_ipc: !spec.host_ipc,
            new_uts: spec.network == NetworkMode::New || !spec.hostname.is_empty(),
            hostname: spec.hostname.clone(),
            domainname: spec.domainname.clone(),
            sysctls: spec
                .sysctls
                .iter()
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            shm_size_bytes: if spec.host_ipc {
                0
            } else {
                spec.shm_size_bytes.unwrap_or(SHM_SIZE_BYTES)
            },
            scratch_dir: dir.join("scratch"),
            share_pid: spec.share_process_namespace && !spec.host_pid,
            uid_map: user.map(|user| map(&user.uid_mappings)).unwrap_or_default(),
            gid_map: user.map(|user| map(&user.gid_mappings)).unwrap_or_default(),
            cgroup: self.cgroups.join(&Self::shim_cgroup(&spec.id)),
            state_dir: dir.to_path_buf(),
        }
    }

    /// Sends one request to the sandbox's shim on a new connection.
    pub(super) fn request(
        &self,
        sandbox: &Sandbox,
        action: &'static str,
        request: &Request,
        fds: &[std::os::fd::BorrowedFd<'_>],
    ) -> Result<(Reply, Vec<OwnedFd>)> {
        Connection::open(&self.config.sys, &sandbox.dir)
            .and_then(|connection| connection.request(request, fds, Some(SHIM_TIMEOUT)))
            .map_err(sandbox.shim_error(action))
    }

    fn request_setup(&self, sandbox: &Sandbox, request: &Request) -> Result<(Reply, Vec<OwnedFd>)> {
        self.request(sandbox, "creating namespaces", request, &[])
    }

    fn subscribe(&self, sandbox: &Sandbox) -> Result<Connection> {
        let subscribe = || {
            let connection = Connection::open(&self.config.sys, &sandbox.dir)?;
            match connection.request(&Request::Subscribe {}, &[], Some(SHIM_TIMEOUT))? {
                (
                    Reply::Ready {
                        version, network_fd, ..
                    },
                    _,
                ) => {
                    if version != VERSION {
                        tracing::warn!(pod = %sandbox.spec.id, version, "The shim uses a different protocol version");
                    }
                    sandbox.state.lock().network_fd = (network_fd >= 0).then_some(network_fd);
                    Ok(connection)
                }
                _ => Err(std::io::ErrorKind::InvalidData.into()),
            }
        };
        subscribe().map_err(sandbox.shim_error("subscribing"))
    }

    /// Starts a thread that handles the shim's events until the shim exits.
    fn spawn_event_listener(
        self: &Arc<Self>,
        sandbox: Arc<Sandbox>,
        events: Connection,
        child: Option<std::process::Child>,
    ) {
        let inner: Weak<Inner> = Arc::downgrade(self);
        let body = move || {
            while let Ok((reply, _)) = events.receive(None) {
                let (Reply::ContainerExited { container_id, exit }, Some(inner)) = (reply, inner.upgrade()) else {
                    continue;
                };
                inner.container_exited(&container_id, exit_status(&exit));
            }
            if let Some(mut child) = child {
                let _ = child.wait();
            }
            if let Some(inner) = inner.upgrade() {
                inner.shim_exited(&sandbox);
            }
        };
        let spawned = std::thread::Builder::new()
            .name("shim-events".into())
            .stack_size(128 * 1024)
            .spawn(body);
        if let Err(error) = spawned {
            tracing::error!(%error, "Failed to start the thread for a shim's events");
        }
    }

    pub(super) fn container_exited(&self, id: &str, exit: ExitStatus) {
        let Ok(container) = self.container(id) else { return };
        let advanced = container.advance(ContainerEvent::Exited, |current| current.exit = Some(exit));
        if matches!(advanced, Ok(Transition::To(_))) {
            let sandbox_id = container.sandbox_id.clone();
            self.publish(&RuntimeEvent::ContainerExited {
                sandbox_id,
                container_id: id.to_owned(),
                exit,
            });
        }
    }

    fn shim_exited(&self, sandbox: &Sandbox) {
        let expected = {
            let mut current = sandbox.state.lock();
            current.ready = false;
            current.shim_pid = None;
            current.network_fd = None;
            current.stopping
        };
        if !expected {
            tracing::warn!(pod = %sandbox.spec.id, "A shim exited unexpectedly");
            self.cgroups.kill(&Self::sandbox_cgroup(&sandbox.spec));
        }
        for container in self.containers_of(&sandbox.spec.id) {
            self.finalize_exit(&container);
        }
        sandbox.changed.notify_all();
        if !expected {
            self.publish(&RuntimeEvent::SandboxLost {
                sandbox_id: sandbox.spec.id.clone(),
            });
        }
    }

    /// Marks a container whose shim is gone as exited, with the recorded exit status or else a lost one.
    fn finalize_exit(&self, container: &Container) {
        let state = container.runtime_state.lock().state;
        if !matches!(state, ContainerState::Running | ContainerState::Starting) {
            return;
        }
        let exit = records::read_exit(&container.dir).unwrap_or_else(|| {
            orphans::kill_recorded(&container.dir);
            let exit = lost_exit(self.config.sys.now());
            if let Err(error) = records::write_exit(&container.dir, &exit) {
                tracing::warn!(container = %container.spec.id, %error, "Failed to record a container's exit status");
            }
            exit
        });
        self.container_exited(&container.spec.id, exit);
    }

    fn stop(&self, sandbox: &Sandbox) -> Result<()> {
        self.freezes.interrupt(&sandbox.spec.id);
        let alive = {
            let mut current = sandbox.state.lock();
            current.stopping = true;
            current.ready
        };
        if alive {
            let response = self.request(sandbox, "stopping", &Request::Shutdown {}, &[]);
            if let Err(error) = &response {
                tracing::warn!(pod = %sandbox.spec.id, %error, "The shim did not stop");
                self.cgroups.kill(&Self::sandbox_cgroup(&sandbox.spec));
                self.cgroups.kill(&Self::shim_cgroup(&sandbox.spec.id));
            }
            let deadline = self.config.sys.now() + SHIM_TIMEOUT;
            let mut current = sandbox.state.lock();
            while current.ready {
                let time_left = deadline.duration_since(self.config.sys.now()).unwrap_or_default();
                if sandbox.changed.wait_for(&mut current, time_left).timed_out() && current.ready {
                    return Err(Error::Timeout {
                        what: "waiting for the shim to exit",
                    });
                }
            }
        }
        if sandbox.dir.exists() {
            records::write(&sandbox.dir.join("stopped"), b"")?;
        }
        Ok(())
    }

    fn remove(&self, spec: &SandboxSpec, dir: &Path) -> Result<()> {
        self.cgroups.remove(&Self::sandbox_cgroup(spec))?;
        self.cgroups.remove(&Self::shim_cgroup(&spec.id))?;
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("removing", dir)(error)),
            _ => Ok(()),
        }
    }

    /// Adopts the sandboxes that a previous agent left.
    ///
    /// # Errors
    /// Returns an error if state cannot be read. Ignoring it would abandon containers that are still running.
    pub(super) fn adopt_all(self: &Arc<Self>) -> Result<()> {
        let entries = std::fs::read_dir(&self.config.root_dir).map_err(Error::io("listing", &self.config.root_dir))?;
        for entry in entries {
            let entry = entry.map_err(Error::io("listing", &self.config.root_dir))?;
            let dir = entry.path();
            if entry.file_type().map_err(Error::io("reading", &dir))?.is_dir() {
                self.adopt(&dir)?;
            }
        }
        Ok(())
    }

    fn adopt(self: &Arc<Self>, dir: &Path) -> Result<()> {
        let stored = records::load::<Stored<SandboxSpec>>(&dir.join("sandbox.json"))?;
        let Some(stored) = stored.filter(|stored| dir.ends_with(&stored.spec.id)) else {
            self.discard_sandbox(dir);
            return Ok(());
        };
        let ready = records::read_optional(&dir.join("ready"))?;
        let shim_pid = ready.and_then(|text| String::from_utf8_lossy(&text).trim().parse().ok());
        let sandbox = Arc::new(Sandbox {
            dir: dir.to_path_buf(),
            spec: Arc::new(stored.spec),
            created_at: time_from_nanos(stored.created_at_ns),
            state: Mutex::new(SandboxRuntimeState {
                shim_pid,
                ..SandboxRuntimeState::default()
            }),
            changed: Condvar::new(),
            lifecycle_lock: Mutex::default(),
        });
        let id = sandbox.spec.id.clone();
        // The guard of a freeze may have been killed together with the previous agent.
        if let Some(freezer) = self.cgroups.freezer_of(&Self::sandbox_cgroup(&sandbox.spec)) {
            freezer.thaw();
        }
        let events = if dir.join(SOCKET).exists() {
            self.subscribe(&sandbox).ok()
        } else {
            None
        };
        self.sandboxes.lock().insert(id.clone(), sandbox.clone());
        self.adopt_containers(&sandbox)?;
        match events {
            // The previous agent exited while creating this sandbox, so no caller knows about it.
            Some(_) if shim_pid.is_none() => {
                sandbox.state.lock().stopping = true;
                let _ = self.request(&sandbox, "stopping", &Request::Shutdown {}, &[]);
                sandbox.state.lock().network_fd = None;
            }
            Some(events) => {
                sandbox.state.lock().ready = true;
                self.spawn_event_listener(sandbox.clone(), events, None);
                // Exits that happened before the subscription are recorded on disk.
                for container in self.containers_of(&id) {
                    if let Some(exit) = records::read_exit(&container.dir) {
                        self.container_exited(&container.spec.id, exit);
                    }
                }
            }
            None => {
                sandbox.state.lock().stopping = true;
                // Do not kill the sandbox's whole cgroup: a later sandbox of the same pod may be running in it.
                for container in self.containers_of(&id) {
                    self.cgroups
                        .kill(&Self::container_cgroup(&sandbox.spec, &container.spec.id));
                }
                self.cgroups.kill(&Self::shim_cgroup(&id));
                self.shim_exited(&sandbox);
            }
        }
        let state = sandbox.status().state;
        tracing::info!(pod = %id, adopted = state == SandboxState::Ready, "Found an existing sandbox");
        Ok(())
    }

    /// Stops and removes a sandbox whose record is missing or damaged. Its containers must not keep running, because
    /// the caller will start them again.
    fn discard_sandbox(&self, dir: &Path) {
        tracing::warn!(path = %dir.display(), "Removing a state directory that has no valid sandbox record");
        let _has_no_shim = Connection::open(&self.config.sys, dir)
            .and_then(|connection| connection.request(&Request::Shutdown {}, &[], Some(SHIM_TIMEOUT)));
        if let Some(id) = dir.file_name()
            && let Err(error) = self.cgroups.remove(&Self::shim_cgroup(&id.to_string_lossy()))
        {
            tracing::warn!(%error, "Could not remove the cgroup of a shim");
        }
        let _ = std::fs::remove_dir_all(dir);
    }

    fn adopt_containers(&self, sandbox: &Sandbox) -> Result<()> {
        let containers = sandbox.dir.join("c");
        let entries = match std::fs::read_dir(&containers) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(Error::io("listing", &containers))?,
        };
        for entry in entries {
            let entry = entry.map_err(Error::io("listing", &containers))?;
            let dir = entry.path();
            let stored = records::load::<Stored<crate::spec::ContainerSpec>>(&dir.join("container.json"))?;
            let (started, exit) = (records::read_start(&dir), records::read_exit(&dir));
            let is_start_damaged = started.is_none() && exit.is_none() && dir.join("started").exists();
            let Some(stored) = stored.filter(|stored| dir.ends_with(&stored.spec.id) && !is_start_damaged) else {
                // The caller will start another container in its place, and the two must not run at once.
                tracing::warn!(path = %dir.display(), "Removing a container that has no valid record");
                let id = entry.file_name();
                if let Err(error) = self
                    .cgroups
                    .remove(&Self::container_cgroup(&sandbox.spec, &id.to_string_lossy()))
                {
                    tracing::warn!(%error, "Could not remove the cgroup of a container");
                }
                orphans::kill_recorded(&dir);
                let _ = std::fs::remove_dir_all(&dir);
                continue;
            };
            let state = match (&started, &exit) {
                (_, Some(_)) => ContainerState::Exited,
                (Some(_), None) => ContainerState::Running,
                (None, None) => ContainerState::Created,
            };
            let container = Container {
                log_path: Self::log_path(sandbox, &stored.spec),
                sandbox_id: sandbox.spec.id.clone(),
                dir,
                created_at: time_from_nanos(stored.created_at_ns),
                runtime_state: Mutex::new(ContainerRuntimeState {
                    state,
                    pid: started.map(|(pid, _)| pid),
                    started_at: started.map(|(_, at)| time_from_nanos(at)),
                    exit,
                }),
                changed: Condvar::new(),
                spec: Arc::new(stored.spec),
            };
            self.containers
                .lock()
                .insert(container.spec.id.clone(), Arc::new(container));
        }
        Ok(())
    }
}

fn check_cgroup(path: &str) -> Result<()> {
    match path.split('/').any(|part| part == "..") {
        true => Err(Error::InvalidSpec {
            field: "cgroup",
            reason: format!("{path:?} must not contain .."),
        }),
        false => Ok(()),
    }
}

/// Kills and reaps a shim whose setup failed.
fn kill_shim(mut child: std::process::Child) {
    let _ = child.kill();
    let _ = child.wait();
}
