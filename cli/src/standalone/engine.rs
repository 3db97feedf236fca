//! Finds, stops and removes standalone containers. There is no daemon: each command opens the engine, reconciles what
//! has happened since the previous command, and exits.
//!
//! ```text
//! local/lock       held while anything below is created, changed, adopted or removed
//! local/runtime/   runtime state: one uniquely named sandbox for each run that has not been cleaned up
//! local/data/ID/   a container's record, writable layer, log and /etc files, and its monitor's PID file
//! local/volumes/   see volumes.rs
//! ```

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use trierarch_images::{Digest, Store};
use trierarch_network::dns::relay::Sockets;
use trierarch_primitives::stored;
use trierarch_runtime::spec::MountKind;
use trierarch_runtime::{ContainerState, ContainerStatus, Runtime, RuntimeConfig};

use super::options::{self, Network};
use super::record::{Record, RunOutcome};
use super::volumes::{Volume, Volumes};
use super::{monitor_process, network};
use crate::cluster::cgroup;
use crate::cluster::process::{ProcessId, boot_id};

/// The owner name of the pins that keep the images of containers from being removed.
pub(super) const PIN_OWNER: &str = "run";
/// The PID file, in a container's directory, of the process that is about to restart it. `--rm` is deferred while that
/// process is running.
pub(super) const RESTARTER_PID_FILE: &str = "restarter";

/// A snapshot of a container's state.
#[derive(Clone)]
pub struct Container {
    pub record: Record,
    /// The run that was in progress, if any.
    pub run: Option<ContainerStatus>,
    /// The runtime that tracks `run`. It stays valid after the engine has reloaded its own runtime state.
    pub(super) runtime: Arc<Runtime>,
}

impl Container {
    pub fn id(&self) -> &str {
        &self.record.spec.id
    }

    pub fn name(&self) -> &str {
        &self.record.spec.name
    }

    /// Returns `created`, `running`, `restarting` or `exited`.
    pub fn state(&self) -> &'static str {
        match (&self.run, self.record.ended) {
            (Some(_), _) => "running",
            (None, None) => "created",
            (None, Some(_)) if self.is_restarting() => "restarting",
            (None, Some(_)) => "exited",
        }
    }

    /// Returns whether the container has exited and its restart policy will restart it.
    pub fn is_restarting(&self) -> bool {
        self.run.is_none() && self.record.restart_delay(&boot_id()).is_some()
    }

    /// Returns the current run.
    ///
    /// # Errors
    /// Fails if the container is not running.
    pub fn running(&self) -> anyhow::Result<&ContainerStatus> {
        self.run
            .as_ref()
            .with_context(|| format!("container {} is not running", self.name()))
    }

    /// Returns the exit code of the current run, or of the last one. Returns `None` if the container does not exit
    /// within `timeout`.
    ///
    /// # Errors
    /// Fails if the runtime no longer knows the container.
    pub fn wait(&self, timeout: Option<Duration>) -> anyhow::Result<Option<i32>> {
        match self.run {
            Some(_) => Ok(self.runtime.wait_container(self.id(), timeout)?.map(|exit| exit.code)),
            None => Ok(Some(self.record.ended.map_or(0, |ended| ended.code))),
        }
    }

    /// Sends a signal to the container's main process.
    ///
    /// # Errors
    /// Fails if the container is not running.
    pub fn signal(&self, signal: i32) -> anyhow::Result<()> {
        Ok(self.runtime.kill_container(&self.running()?.id, signal)?)
    }

    /// Stops the container if it is running: sends the stop signal, then SIGKILL after `timeout`.
    ///
    /// # Errors
    /// Fails if the container cannot be killed.
    fn stop(&self, signal: Option<i32>, timeout: Duration) -> anyhow::Result<()> {
        match self
            .run
            .as_ref()
            .map(|run| self.runtime.stop_container(&run.id, signal, timeout))
        {
            // the container may have exited by itself, and another command may have removed its sandbox
            Some(Err(error)) if self.wait(Some(Duration::from_secs(1)))?.is_none() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns the container's current resource usage.
    pub fn stats(&self) -> trierarch_runtime::Stats {
        self.run
            .as_ref()
            .and_then(|run| self.runtime.container_stats(&run.id).ok())
            .unwrap_or_default()
    }
}

/// The engine's lock guard. While it is held, no other command changes containers or volumes, so the engine's view of
/// them is current.
pub struct Lock {
    _file: File,
}

/// All containers of a data directory.
pub struct Engine {
    pub(super) runtime: Arc<Runtime>,
    store: Store,
    base: PathBuf,
    tasks: tokio::runtime::Runtime,
}

impl Engine {
    /// Opens the engine and cleans up after exited containers.
    ///
    /// # Errors
    /// Fails if this process is not root, or the engine's directories cannot be created.
    pub fn open(data_dir: &Path) -> anyhow::Result<Self> {
        Self::open_locked(data_dir).map(|(engine, _lock)| engine)
    }

    /// Like [`Engine::open`], but keeps the lock, for a command that changes something immediately.
    ///
    /// # Errors
    /// Fails as [`Engine::open`] does.
    pub fn open_locked(data_dir: &Path) -> anyhow::Result<(Self, Lock)> {
        if !nix::unistd::geteuid().is_root() {
            bail!("containers need root: they use namespaces, mounts and cgroups. Try: sudo trierarch ...");
        }
        let data_dir = std::path::absolute(data_dir)?;
        crate::data_dir::prepare(&data_dir)?;
        let base = data_dir.join("local");
        trierarch_runtime::private::create_dir(&base).with_context(|| format!("cannot create {}", base.display()))?;
        let lock = lock(&base)?;
        let engine = Self {
            runtime: runtime(&base)?,
            store: Store::open(data_dir.join("images"))
                .with_context(|| format!("cannot open the images in {}", data_dir.display()))?,
            tasks: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()?,
            base,
        };
        engine.reconcile(&lock)?;
        Ok((engine, lock))
    }

    /// Takes the lock, picks up changes made by other commands, and cleans up after exited containers.
    ///
    /// # Errors
    /// Fails if the runtime state cannot be read or an exited container cannot be cleaned up.
    pub fn lock(&mut self) -> anyhow::Result<Lock> {
        let lock = lock(&self.base)?;
        // the shims report exits, but runs that other commands started or removed are visible only on disk
        let known: BTreeSet<String> = self
            .runtime
            .list_sandboxes()
            .into_iter()
            .map(|sandbox| sandbox.id)
            .collect();
        if known != subdirectory_names(&self.base.join("runtime")) {
            self.runtime = runtime(&self.base)?;
        }
        self.reconcile(&lock)?;
        Ok(lock)
    }

    /// Returns the image store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the Tokio runtime for the engine's tasks.
    pub fn tasks(&self) -> &tokio::runtime::Runtime {
        &self.tasks
    }

    pub fn volumes(&self) -> Volumes {
        Volumes::new(self.base.join("volumes"))
    }

    /// Returns a container's directory.
    pub fn container_dir(&self, id: &str) -> PathBuf {
        self.base.join("data").join(id)
    }

    /// Returns the path of a container's log.
    pub fn log_path(&self, id: &str) -> PathBuf {
        self.container_dir(id).join("log")
    }

    /// Returns the container with this full ID.
    pub fn get(&self, id: &str) -> Option<Container> {
        let mut record = Record::load(&self.container_dir(id)).ok()?;
        let run = self.runtime.container(id).ok();
        record.ended = run.as_ref().and_then(RunOutcome::of).or(record.ended);
        Some(Container {
            record,
            run: run.filter(|run| run.state == ContainerState::Running),
            runtime: Arc::clone(&self.runtime),
        })
    }

    /// Returns all containers, newest first.
    pub fn list(&self) -> Vec<Container> {
        let mut all: Vec<Container> = subdirectory_names(&self.base.join("data"))
            .iter()
            .filter_map(|id| self.get(id))
            .collect();
        all.sort_by_key(|container| std::cmp::Reverse(container.record.created_at));
        all
    }

    /// Finds a container by name, ID or ID prefix.
    ///
    /// # Errors
    /// Fails if no container matches, or if several do.
    pub fn find(&self, text: &str) -> anyhow::Result<Container> {
        let all = self.list();
        let names: Vec<_> = all
            .iter()
            .map(|container| (container.id().to_owned(), container.name().to_owned()))
            .collect();
        let id = options::find(&names, text).map_err(anyhow::Error::msg)?;
        all.into_iter()
            .find(|container| container.id() == id)
            .with_context(|| format!("no such container: {text}"))
    }

    /// Stops containers concurrently and prevents their restart policies from restarting them. `to_restart` means that
    /// this process will restart them. Returns one result for each name.
    ///
    /// # Errors
    /// Fails if the engine cannot be locked or reconciled.
    pub fn stop(
        &mut self,
        names: &[String],
        (signal, timeout): (Option<i32>, Duration),
        to_restart: bool,
    ) -> anyhow::Result<Vec<anyhow::Result<()>>> {
        let lock = self.lock()?;
        let mark_one = |name: &String| -> anyhow::Result<Container> {
            let container = self.find(name)?;
            self.mark_stopped(&lock, &container)?;
            if to_restart {
                ProcessId::from_pid(std::process::id())
                    .context("cannot read /proc")?
                    .save(&self.container_dir(container.id()).join(RESTARTER_PID_FILE))?;
            }
            Ok(container)
        };
        let containers: Vec<_> = names.iter().map(mark_one).collect();
        drop(lock);
        let outcomes = std::thread::scope(|scope| {
            let stop_threads: Vec<_> = containers
                .into_iter()
                .map(|container| scope.spawn(move || container?.stop(signal, timeout)))
                .collect();
            stop_threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        self.lock()?;
        Ok(outcomes)
    }

    /// Prevents a container's restart policy from restarting it.
    ///
    /// # Errors
    /// Fails if the container's record cannot be written.
    pub fn mark_stopped(&self, _lock: &Lock, container: &Container) -> anyhow::Result<()> {
        if container.record.policy == super::restart::Policy::No {
            return Ok(());
        }
        let mut record = container.record.clone();
        record.history.stopped_in_boot = Some(boot_id());
        record.save(&self.container_dir(container.id()))
    }

    /// Removes a container, killing it if necessary. With `volumes`, also removes its anonymous volumes that no other
    /// container uses.
    ///
    /// # Errors
    /// Fails if something cannot be removed. A retry may succeed.
    pub fn remove(&self, lock: &Lock, id: &str, volumes: bool) -> anyhow::Result<()> {
        let data = self.container_dir(id);
        let mounted = Record::load(&data).map(|record| record.volumes).unwrap_or_default();
        self.clean_up_run(lock, id)?;
        self.store.unpin(PIN_OWNER, id)?;
        trierarch_runtime::trees::remove(&data).with_context(|| format!("cannot remove {}", data.display()))?;
        for volume in mounted
            .values()
            .filter(|_| volumes)
            .filter_map(|name| self.volumes().get(name))
        {
            if volume.anonymous && self.users_of(&volume).is_ok_and(|users| users.is_empty()) {
                self.volumes().remove(&volume.name)?;
            }
        }
        Ok(())
    }

    /// Returns the names of the containers, running or not, that use a volume.
    ///
    /// # Errors
    /// Fails if the record of a container cannot be read, because that container may use the volume.
    pub fn users_of(&self, volume: &Volume) -> anyhow::Result<Vec<String>> {
        let unknown = |path: &Path| {
            format!(
                "cannot tell whether volume {} is in use: repair or delete {}, which cannot be read",
                volume.name,
                path.display()
            )
        };
        let containers = self.base.join("data");

        let mut users = Vec::new();
        for data in stored::entries(&containers).with_context(|| unknown(&containers))? {
            let record = match Record::load(&data) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
                record => record.with_context(|| unknown(&data))?,
            };
            // A record that was rebuilt from a running container has only the mounts.
            let mut mounts = record.spec.mounts.iter();
            if record.volumes.values().any(|name| *name == volume.name)
                || mounts.any(|mount| matches!(&mount.kind, MountKind::Bind { source, .. } if *source == volume.path))
            {
                users.push(record.spec.name);
            }
        }

        users.sort();
        Ok(users)
    }

    /// Releases a run's processes, namespaces, address and ports. After the last run, also removes the shared parent
    /// cgroup.
    pub(super) fn clean_up_run(&self, _lock: &Lock, id: &str) -> anyhow::Result<()> {
        // do this first: once the sandbox is gone, a later command could not know that the address must be released
        self.tasks.block_on(network::leave(id))?;
        for sandbox in self
            .runtime
            .list_sandboxes()
            .iter()
            .filter(|sandbox| container_of(&sandbox.id) == id)
        {
            self.runtime.remove_sandbox(&sandbox.id)?;
        }
        if self.runtime.list_sandboxes().is_empty() {
            self.runtime.purge()?;
            cgroup::remove_parent_if_unused();
        }
        Ok(())
    }

    /// Records finished runs, removes exited `--rm` containers and the leftovers of killed commands, and restarts
    /// missing container monitors.
    fn reconcile(&self, lock: &Lock) -> anyhow::Result<()> {
        for sandbox in self.runtime.list_sandboxes() {
            let id = container_of(&sandbox.id);
            let (data, run) = (
                self.container_dir(id),
                self.runtime
                    .container(id)
                    .ok()
                    .filter(|run| run.state != ContainerState::Created),
            );
            if let (Some(run), Err(_)) = (&run, Record::load(&data))
                && data.is_dir()
            {
                let hosts = std::fs::read_to_string(data.join("hosts")).unwrap_or_default();
                Record::from_first_release(run, &sandbox.spec, &hosts).save(&data)?;
            }
            match self.get(id) {
                Some(Container { run: Some(_), .. }) => continue,
                // a full disk must not prevent removing containers
                Some(container) => drop(container.record.save(&data).inspect_err(|error| {
                    tracing::warn!(
                        container = id,
                        error = format!("{error:#}"),
                        "Could not record a container's exit"
                    );
                })),
                None => {}
            }
            self.clean_up_run(lock, id)?;
        }
        for id in subdirectory_names(&self.base.join("data")) {
            let is_process_alive = |file: &str| {
                ProcessId::load(&self.container_dir(&id).join(file)).is_some_and(|process| process.is_alive())
            };
            match self.get(&id) {
                None if Record::load(&self.container_dir(&id))
                    .is_err_and(|error| error.kind() == ErrorKind::NotFound) =>
                {
                    self.remove(lock, &id, false)?
                }
                None => {
                    tracing::warn!(path = %self.container_dir(&id).display(), "The record of a container cannot be read")
                }
                Some(Container { run: None, record, .. })
                    if record.ephemeral && !is_process_alive(RESTARTER_PID_FILE) =>
                {
                    self.remove(lock, &id, true)?
                }
                Some(container) => {
                    // the monitor may have been killed by a user or lost in a reboot
                    let needs_monitor =
                        container.is_restarting() || (container.run.is_some() && container.record.needs_monitor());
                    if needs_monitor && !is_process_alive(monitor_process::PID_FILE) {
                        self.restart_monitor(&container);
                    }
                }
            }
        }
        Ok(())
    }

    fn restart_monitor(&self, container: &Container) {
        let respawn = || -> anyhow::Result<()> {
            let run = container
                .run
                .as_ref()
                .filter(|_| container.record.network == Network::Private);
            let sockets = run.map(|run| self.dns_sockets(&run.sandbox_id)).transpose()?;
            monitor_process::spawn(&self.container_dir(container.id()), sockets)
        };
        if let Err(error) = respawn() {
            tracing::warn!(
                container = container.id(),
                error = format!("{error:#}"),
                "Could not restart a container's monitor"
            );
        }
    }

    /// Opens the sockets that receive the DNS queries of the container in `sandbox`.
    pub(super) fn dns_sockets(&self, sandbox: &str) -> anyhow::Result<Sockets> {
        let netns = self
            .runtime
            .netns(sandbox)?
            .context("the sandbox has no network namespace")?;
        self.tasks
            .block_on(Sockets::in_container(Arc::new(netns)))
            .context("cannot open the container's DNS sockets")
    }
}

/// Returns the sandbox name for one run of a container. Names are never reused, because other processes may still be
/// notified of an earlier run's exit and then kill everything in its cgroup.
pub(super) fn sandbox_of(id: &str, run: u32) -> String {
    format!("{id}.{run}")
}

fn container_of(sandbox: &str) -> &str {
    sandbox.split('.').next().unwrap_or(sandbox)
}

fn runtime(base: &Path) -> anyhow::Result<Arc<Runtime>> {
    // several data directories may be in use, and their cgroups must not collide
    let dir_digest = Digest::of(base.as_os_str().as_encoded_bytes());
    let cgroup_parent = format!("trierarch/run-{}", &dir_digest.hex()[..8]);
    let config = RuntimeConfig {
        root_dir: base.join("runtime"),
        cgroup_parent,
        sys: trierarch_runtime::sys::linux(),
    };
    Ok(Arc::new(
        Runtime::new(config).context("cannot start the container runtime")?,
    ))
}

fn lock(base: &Path) -> anyhow::Result<Lock> {
    let file = File::create(base.join("lock")).and_then(|file| file.lock().map(|()| file));
    Ok(Lock {
        _file: file.with_context(|| format!("cannot lock {}", base.display()))?,
    })
}

/// Returns the names of the subdirectories of `directory`.
fn subdirectory_names(directory: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.path().is_dir());
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}
