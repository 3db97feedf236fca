//! The node's half of [`trierarch_api::fencing`]. Containers outlive their agent, so a process of its own kills them when the Lease has run out.
//!
//! Its directory is in memory: `until` has the end of the Lease in milliseconds since boot, `pods/` a file for each fenced pod, and the watchdog holds
//! `lock`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use trierarch_api::fencing::{CONDITION, KILLED_AFTER};
use trierarch_client::{Client, PatchKind};

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The directory of one node.
#[derive(Clone)]
pub struct Fence(pub PathBuf);

/// Counts on while the machine sleeps.
pub(crate) fn uptime() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// Whether a pod is to be fenced. `can_move`: there is another node, and no claim ties it to this one.
pub(crate) fn applies(pod: &Pod, can_move: bool) -> bool {
    let is_stateful =
        pod.metadata.owner_references.iter().flatten().any(|owner| owner.controller == Some(true) && owner.kind == "StatefulSet");
    let mut tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    let leaves_soon = tolerations.any(|toleration| {
        toleration.key.as_deref() == Some("node.kubernetes.io/unreachable")
            && toleration.toleration_seconds.is_some_and(|seconds| seconds <= KILLED_AFTER.as_secs().cast_signed())
    });
    // a promise holds, also after a reboot
    (is_stateful && leaves_soon && can_move)
        || pod.status.iter().flat_map(|status| status.conditions.iter().flatten()).any(|condition| condition.type_ == CONDITION)
}

impl Fence {
    pub(crate) fn of(data_dir: &Path) -> Self {
        Self(data_dir.join("memory/fence"))
    }

    fn pods(&self) -> Vec<String> {
        fs::read_dir(self.0.join("pods")).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    pub(crate) fn has_pods(&self) -> bool {
        !self.pods().is_empty()
    }

    fn holds(&self) -> bool {
        fs::read_to_string(self.0.join("until")).ok().and_then(|text| text.parse().ok()) > Some(uptime().as_millis())
    }

    /// `None` if a watchdog has it.
    fn lock(&self) -> io::Result<Option<File>> {
        File::create(self.0.join("lock")).map(|file| Some(file).filter(|file| file.try_lock().is_ok()))
    }

    fn ensure_watchdog(&self) -> io::Result<()> {
        if self.has_pods() && self.lock()?.is_some_and(|free| free.unlock().is_ok()) {
            crate::companion::start("node-fence", &self.0)?;
        }
        Ok(())
    }

    /// A renewal of the Lease that began at this [`uptime`] has succeeded.
    pub(crate) fn renewed(&self, began: Duration) -> io::Result<()> {
        fs::create_dir_all(self.0.join("pods"))?;
        fs::write(self.0.join("until.new"), (began + KILLED_AFTER).as_millis().to_string())?;
        fs::rename(self.0.join("until.new"), self.0.join("until"))?;
        self.ensure_watchdog()
    }

    /// Before each start of a container. The masters are asked, since a node that comes back may not have heard yet that the pod has moved.
    pub(crate) async fn admit(&self, client: &Client, pod: &Pod) -> io::Result<()> {
        let [namespace, name, uid] =
            [&pod.metadata.namespace, &pod.metadata.name, &pod.metadata.uid].map(|text| text.as_deref().unwrap_or_default());
        if !self.holds() {
            return Err(io::Error::other("the node's lease has run out"));
        }
        fs::write(self.0.join("pods").join(uid), "")?;
        self.ensure_watchdog()?;
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/status");
        let promise = json!({"metadata": {"uid": uid}, "status": {"conditions": [{"type": CONDITION, "status": "True"}]}});
        let stored: Value = client.patch(&path, PatchKind::Strategic, &promise).await.map_err(io::Error::other)?;
        if stored["metadata"]["deletionTimestamp"].is_null() { Ok(()) } else { Err(io::Error::other("the pod is being deleted")) }
    }

    pub(crate) fn release(&self, uid: &str) {
        let _most_pods_have_none = fs::remove_file(self.0.join("pods").join(uid));
    }

    /// The watchdog. Returns when no pod is fenced any more, or another one is there.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub fn watch(&self) -> io::Result<()> {
        crate::threads::raise_priority();
        let _without_the_right = fs::write("/proc/self/oom_score_adj", "-1000");
        // once more after the lock is given up: a pod may have come whose agent still saw it held
        while !self.pods().is_empty()
            && let Some(_lock) = self.lock()?
        {
            while let pods @ [_, ..] = &self.pods()[..] {
                if !self.holds() {
                    kill_all(pods);
                }
                std::thread::park_timeout(LOOK_EVERY);
            }
        }
        Ok(())
    }
}

/// The cgroup of a pod has its uid in its name.
fn kill_all(pods: &[String]) {
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let cgroups = fs::read_to_string(process.path().join("cgroup")).unwrap_or_default();
        if let Some(uid) = pods.iter().find(|uid| cgroups.contains(*uid))
            && let Ok(pid) = process.file_name().to_string_lossy().parse()
            && kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok()
        {
            tracing::warn!(uid, pid, "Killed a process of a fenced pod, since the node's lease has run out");
        }
    }
}
