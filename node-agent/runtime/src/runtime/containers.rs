//! Container operations: create, start, signal, stop and remove.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::{Container, ContainerRuntimeState, Inner, Runtime, Sandbox, check_id};
use crate::cgroup::device_rules;
use crate::error::{Error, Result};
use crate::lifecycle::{ContainerEvent, ContainerState};
use crate::orphans;
use crate::plan::{self, ContainerPaths};
use crate::probe::CgroupMode;
use crate::protocol::{Reply, Request};
use crate::records::{self, Stored};
use crate::shim::{start_error, time_from_nanos, time_to_nanos};
use crate::spec::{ContainerSpec, Resources, RootfsSource};
use crate::status::{ContainerStatus, ExitStatus, RuntimeEvent, Stats};

/// The time to wait for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a shim has to start a container, in addition to that of its hooks. Mounts can be slow.
const START_TIMEOUT: Duration = Duration::from_secs(300);

impl Runtime {
    /// Registers a container without starting a process.
    ///
    /// # Errors
    /// Returns an error if the specification is invalid, the ID is in use, or the sandbox is not ready.
    pub fn create_container(&self, sandbox_id: &str, spec: ContainerSpec) -> Result<ContainerStatus> {
        check_id("container id", &spec.id)?;
        let inner = &self.inner;
        let sandbox = inner.sandbox(sandbox_id)?;
        sandbox.check_ready()?;
        let id = spec.id.clone();
        let dir = sandbox.dir.join("c").join(&id);
        // Build a plan now, so that an invalid specification fails here and not at start.
        plan::container(
            &spec,
            &inner.plan_context(&sandbox.spec, false),
            inner.container_paths(&sandbox, &spec, dir.clone()),
        )?;
        let created_at = inner.config.sys.now();
        let container = Arc::new(Container {
            log_path: Inner::log_path(&sandbox, &spec),
            sandbox_id: sandbox_id.to_owned(),
            dir,
            created_at,
            runtime_state: Mutex::new(ContainerRuntimeState {
                state: ContainerState::Created,
                pid: None,
                started_at: None,
                exit: None,
            }),
            changed: Condvar::new(),
            spec: Arc::new(spec),
        });
        {
            let mut containers = inner.containers.lock();
            if containers.contains_key(&id) {
                return Err(Error::AlreadyExists { what: "container", id });
            }
            containers.insert(id.clone(), container.clone());
        }
        let store = || {
            inner
                .config
                .sys
                .create_dir(&container.dir)
                .map_err(Error::io("creating", &container.dir))?;
            let rootfs = container.dir.join("rootfs");
            std::fs::create_dir(&rootfs).map_err(Error::io("creating", &rootfs))?;
            let stored = Stored {
                created_at_ns: time_to_nanos(created_at),
                spec: container.spec.as_ref().clone(),
            };
            records::store(&container.dir.join("container.json"), &stored)
        };
        if let Err(error) = store() {
            let _ = std::fs::remove_dir_all(&container.dir);
            inner.containers.lock().remove(&id);
            return Err(error);
        }
        Ok(container.status())
    }

    /// Starts the container's process. On return, exec has succeeded and the program is running.
    ///
    /// # Errors
    /// Returns `Error::Start` if the process could not be created. The container is then `Exited` with the code from
    /// `StartError::exit_code`.
    pub fn start_container(&self, id: &str) -> Result<ContainerStatus> {
        let inner = &self.inner;
        let container = inner.container(id)?;
        let sandbox = inner.sandbox(&container.sandbox_id)?;
        let _starting = inner.freezes.admit(&container.sandbox_id, true);
        sandbox.check_ready()?;
        let wrong_state = |state| Error::WrongState {
            id: id.to_owned(),
            state,
            action: "start it",
        };
        container.advance(ContainerEvent::Start, |_| {}).map_err(wrong_state)?;
        match inner.start(&sandbox, &container) {
            Ok((pid, started_at_ns, warnings)) => {
                for warning in warnings {
                    tracing::warn!(container = id, warning, "Container started with a setup warning");
                }
                {
                    let mut current = container.runtime_state.lock();
                    current.pid = Some(pid);
                    current.started_at = Some(time_from_nanos(started_at_ns));
                }
                // The transition is refused only if the container is already gone.
                let _ = container.advance(ContainerEvent::Started, |_| {});
                inner.publish(&RuntimeEvent::ContainerStarted {
                    sandbox_id: container.sandbox_id.clone(),
                    container_id: id.to_owned(),
                });
                Ok(container.status())
            }
            Err(error) => {
                let code = error.start_error().map_or(128, crate::error::StartError::exit_code);
                let exit = ExitStatus {
                    code,
                    signal: None,
                    oom_killed: false,
                    finished_at: inner.config.sys.now(),
                    lost: false,
                };
                if let Err(error) = records::write_exit(&container.dir, &exit) {
                    tracing::warn!(container = id, %error, "Failed to record a container's exit status");
                }
                let _ = container.advance(ContainerEvent::StartFailed, |current| current.exit = Some(exit));
                match inner.cgroups.remove(&Inner::container_cgroup(&sandbox.spec, id)) {
                    Ok(()) => Err(error),
                    Err(cleanup) => Err(Error::Cleanup {
                        primary: Box::new(error),
                        cleanup: Box::new(cleanup),
                    }),
                }
            }
        }
    }

    /// Sends a signal to the container's first process. Succeeds if it has already exited.
    ///
    /// # Errors
    /// Returns an error if the ID is unknown or the container was never started.
    pub fn kill_container(&self, id: &str, signal: i32) -> Result<()> {
        let container = self.inner.container(id)?;
        let state = container.runtime_state.lock().state;
        match state {
            ContainerState::Created => Err(Error::WrongState {
                id: id.to_owned(),
                state,
                action: "signal it",
            }),
            ContainerState::Exited => Ok(()),
            ContainerState::Starting | ContainerState::Running => {
                let sandbox = self.inner.sandbox(&container.sandbox_id)?;
                self.inner.freezes.interrupt(&container.sandbox_id);
                let request = Request::Kill {
                    container_id: id.to_owned(),
                    signal,
                    all: false,
                };
                self.inner
                    .request(&sandbox, "signalling a container", &request, &[])
                    .map(drop)
            }
        }
    }

    /// Sends `signal` (by default the spec's stop signal), waits up to `timeout`, then kills the container. Returns
    /// once it has exited.
    ///
    /// # Errors
    /// Returns an error if the ID is unknown or the process has not exited 10 s after being killed.
    pub fn stop_container(&self, id: &str, signal: Option<i32>, timeout: Duration) -> Result<()> {
        let container = self.inner.container(id)?;
        if container.runtime_state.lock().state == ContainerState::Created {
            return Ok(());
        }
        if !timeout.is_zero() {
            let signal = signal.or(container.spec.stop_signal).unwrap_or(libc::SIGTERM);
            self.kill_container(id, signal)?;
            if self.wait_container(id, Some(timeout))?.is_some() {
                return Ok(());
            }
        }
        self.inner.kill_and_wait(&container)
    }

    /// Waits until the container has exited. Returns `None` after `timeout`.
    ///
    /// # Errors
    /// Returns [`Error::ContainerNotFound`] if the ID is unknown.
    pub fn wait_container(&self, id: &str, timeout: Option<Duration>) -> Result<Option<ExitStatus>> {
        let container = self.inner.container(id)?;
        Ok(self.inner.wait(&container, timeout))
    }

    /// Kills the container if necessary and removes it. Succeeds if the ID is unknown. The log file and the overlay
    /// directories belong to the caller and are kept.
    ///
    /// # Errors
    /// Returns an error if something could not be removed. A retry may succeed.
    pub fn remove_container(&self, id: &str) -> Result<()> {
        let inner = &self.inner;
        let Ok(container) = inner.container(id) else {
            return Ok(());
        };
        let state = container.runtime_state.lock().state;
        if matches!(state, ContainerState::Running | ContainerState::Starting) {
            inner.kill_and_wait(&container)?;
        }
        let wrong_state = |state| Error::WrongState {
            id: id.to_owned(),
            state,
            action: "remove it",
        };
        container.advance(ContainerEvent::Remove, |_| {}).map_err(wrong_state)?;
        if let Ok(sandbox) = inner.sandbox(&container.sandbox_id) {
            if sandbox.check_ready().is_ok() {
                let _ = inner.request(
                    &sandbox,
                    "removing a container",
                    &Request::Forget {
                        container_id: id.to_owned(),
                    },
                    &[],
                );
            }
            inner.cgroups.remove(&Inner::container_cgroup(&sandbox.spec, id))?;
        }
        match std::fs::remove_dir_all(&container.dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(Error::io("removing", &container.dir)(error));
            }
            _ => {}
        }
        inner.containers.lock().remove(id);
        Ok(())
    }

    /// Updates a container's limits in place. Unset fields are left unchanged.
    ///
    /// # Errors
    /// Returns an error if the ID is unknown or the kernel rejects a value.
    pub fn update_container_resources(&self, id: &str, resources: &Resources) -> Result<()> {
        let container = self.inner.container(id)?;
        let sandbox = self.inner.sandbox(&container.sandbox_id)?;
        self.inner
            .cgroups
            .apply(&Inner::container_cgroup(&sandbox.spec, id), resources)
    }

    /// Returns the status of a container.
    ///
    /// # Errors
    /// Returns [`Error::ContainerNotFound`] if the ID is unknown.
    pub fn container(&self, id: &str) -> Result<ContainerStatus> {
        self.inner.container(id).map(|container| container.status())
    }

    /// Returns the status of all containers, sorted by ID.
    pub fn list_containers(&self) -> Vec<ContainerStatus> {
        let containers: Vec<_> = self.inner.containers.lock().values().cloned().collect();
        containers.iter().map(|container| container.status()).collect()
    }

    /// Returns a container's resource usage.
    ///
    /// # Errors
    /// Returns [`Error::ContainerNotFound`] if the ID is unknown.
    pub fn container_stats(&self, id: &str) -> Result<Stats> {
        let container = self.inner.container(id)?;
        let sandbox = self.inner.sandbox(&container.sandbox_id)?;
        Ok(self.inner.cgroups.stats(&Inner::container_cgroup(&sandbox.spec, id)))
    }

    /// Internal: returns the path in the cgroup hierarchy of a sandbox, or of one of its containers.
    #[doc(hidden)]
    pub fn cgroup_path(&self, sandbox_id: &str, container_id: Option<&str>) -> Option<String> {
        let sandbox = self.inner.sandbox(sandbox_id).ok()?;
        let path = match container_id {
            Some(id) => Inner::container_cgroup(&sandbox.spec, id),
            None => Inner::sandbox_cgroup(&sandbox.spec),
        };
        Some(format!(
            "/{}",
            self.inner.cgroups.full_path(&path).trim_start_matches('/')
        ))
    }

    /// Returns a container's CPU throttling, page cache, swap and disk I/O.
    ///
    /// # Errors
    /// Returns an error if the ID is unknown.
    pub fn container_usage_details(&self, id: &str) -> Result<crate::status::UsageDetails> {
        let sandbox = self.inner.sandbox(&self.inner.container(id)?.sandbox_id)?;
        Ok(self.inner.cgroups.details(&Inner::container_cgroup(&sandbox.spec, id)))
    }
}

impl Inner {
    pub(super) fn log_path(sandbox: &Sandbox, spec: &ContainerSpec) -> Option<PathBuf> {
        (!spec.log_path.as_os_str().is_empty()).then(|| sandbox.spec.log_dir.join(&spec.log_path))
    }

    fn container_paths(&self, sandbox: &Sandbox, spec: &ContainerSpec, dir: PathBuf) -> ContainerPaths {
        let cgroup = Self::container_cgroup(&sandbox.spec, &spec.id);
        ContainerPaths {
            dir,
            log_path: Self::log_path(sandbox, spec),
            cgroup: self.cgroups.join(&cgroup),
            oom_file: self.cgroups.oom_file(&cgroup),
            kill_file: self.cgroups.kill_file(&cgroup),
        }
    }

    fn start(&self, sandbox: &Sandbox, container: &Container) -> Result<(u32, u64, Vec<String>)> {
        let spec = &container.spec;
        let cgroup = Self::container_cgroup(&sandbox.spec, &spec.id);
        self.cgroups.create(&cgroup, &spec.resources)?;
        self.cgroups.apply(&cgroup, &spec.resources)?;
        if !spec.privileged {
            let mut rules = device_rules(&spec.devices);
            let allowed = spec
                .device_nodes
                .iter()
                .filter(|node| node.kind != 'p' && !node.access.is_empty());
            rules.extend(allowed.map(|node| (node.kind, node.major, node.minor, node.access.clone())));
            self.cgroups.restrict_devices(&cgroup, &rules);
        }
        if !spec.hooks.is_empty() {
            let (path, config) = (
                container.dir.join("config.json"),
                crate::hooks::config(spec, &container.dir),
            );
            crate::private::write(&path, config.to_string().as_bytes()).map_err(Error::io("writing", &path))?;
        }
        if let RootfsSource::Overlay { upper, work, .. } = &spec.rootfs.source {
            let is_new = !upper.exists();
            for dir in [upper, work] {
                std::fs::create_dir_all(dir).map_err(Error::io("creating", dir))?;
            }
            if is_new {
                // This directory becomes the container's `/`, so its users need access regardless of the agent's umask.
                std::fs::set_permissions(upper, Permissions::from_mode(0o755))
                    .map_err(Error::io("setting the permissions of", upper))?;
            }
        }
        let paths = self.container_paths(sandbox, spec, container.dir.clone());
        let plan = plan::container(spec, &self.plan_context(&sandbox.spec, spec.privileged), paths)?;
        // After a timeout, the caller removes the cgroup, so that the shim cannot start the process later.
        let hook_seconds = spec.hooks.iter().map(|hook| u64::from(hook.timeout_seconds)).sum();
        let timeout = START_TIMEOUT + Duration::from_secs(hook_seconds);
        let (reply, _) = crate::shim::Connection::open(&self.config.sys, &sandbox.dir)
            .and_then(|connection| connection.request(&Request::Start { plan }, &[], Some(timeout)))
            .map_err(sandbox.shim_error("starting a container"))?;
        match reply {
            Reply::Started {
                pid,
                started_at_ns,
                warnings,
            } => {
                if self.cgroups.mode == CgroupMode::None
                    && let Err(error) = orphans::record(&container.dir, pid)
                {
                    tracing::warn!(container = %spec.id, %error, "Failed to record a container's process");
                }
                Ok((pid, started_at_ns, warnings))
            }
            Reply::Failed { failure } => Err(Error::Start(start_error(failure))),
            _ => Err(sandbox.shim_error("starting a container")(
                std::io::ErrorKind::InvalidData.into(),
            )),
        }
    }

    fn wait(&self, container: &Container, timeout: Option<Duration>) -> Option<ExitStatus> {
        let deadline = timeout.map(|timeout| self.config.sys.now() + timeout);
        let mut current = container.runtime_state.lock();
        while current.state != ContainerState::Exited {
            match deadline {
                None => container.changed.wait(&mut current),
                Some(deadline) => {
                    let time_left = deadline.duration_since(self.config.sys.now()).unwrap_or_default();
                    if time_left.is_zero() {
                        return None;
                    }
                    container.changed.wait_for(&mut current, time_left);
                }
            }
        }
        current.exit
    }

    fn kill_and_wait(&self, container: &Container) -> Result<()> {
        let id = &container.spec.id;
        let sandbox = self.sandbox(&container.sandbox_id)?;
        self.freezes.interrupt(&container.sandbox_id);
        if sandbox.check_ready().is_ok() {
            let request = Request::Kill {
                container_id: id.clone(),
                signal: libc::SIGKILL,
                all: true,
            };
            self.request(&sandbox, "killing a container", &request, &[])?;
        } else {
            self.cgroups.kill(&Self::container_cgroup(&sandbox.spec, id));
        }
        match self.wait(container, Some(KILL_TIMEOUT)) {
            Some(_) => Ok(()),
            None => Err(Error::Timeout {
                what: "waiting for a killed container to exit",
            }),
        }
    }
}
