//! The former names of public items, which keep working. Nothing in this workspace uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod busy {
    #[deprecated = "renamed to `CpuLoad`"]
    pub type Busy = crate::busy::CpuLoad;
}

pub(crate) mod elections {
    #[deprecated = "renamed to `EventSummary`"]
    pub type Account = crate::elections::EventSummary;
}

pub(crate) mod history {
    #[deprecated = "renamed to `RequestOutcome`"]
    pub use crate::history::RequestOutcome as Answer;
}

pub(crate) mod linearizability {
    #[deprecated = "renamed to `CallResult`"]
    pub use crate::linearizability::CallResult as Seen;
    #[deprecated = "renamed to `CallLog`"]
    pub type Record = crate::linearizability::CallLog;
    #[deprecated = "renamed to `CheckStats`"]
    pub type Judged = crate::linearizability::CheckStats;
}

pub(crate) mod load {
    #[deprecated = "renamed to `LoadResults`"]
    pub type Findings = crate::load::LoadResults;
    #[deprecated = "renamed to `send_once`"]
    pub use crate::load::send_once as ask_once;
}

pub(crate) mod stalls {
    #[deprecated = "renamed to `StallDetector`"]
    pub type Stalls = crate::stalls::StallDetector;
}

pub(crate) mod traces {
    #[deprecated = "renamed to `HostResources`"]
    pub type Traces = crate::traces::HostResources;
}

pub(crate) mod watching {
    #[deprecated = "renamed to `BackgroundWatch`"]
    pub type Watching = crate::watching::BackgroundWatch;
}

impl crate::cluster::Cluster {
    #[deprecated = "renamed to `attach`"]
    pub fn there(data_dir: &std::path::Path) -> anyhow::Result<Self> {
        Self::attach(data_dir)
    }

    #[deprecated = "renamed to `kubeconfig_for`"]
    pub fn entrance(&self, master: &str) -> anyhow::Result<kube::config::Kubeconfig> {
        self.kubeconfig_for(master)
    }

    #[deprecated = "renamed to `wait_until_caught_up`"]
    pub fn up_to_date(&self, master: &str, timeout: std::time::Duration) -> anyhow::Result<()> {
        self.wait_until_caught_up(master, timeout)
    }

    #[deprecated = "renamed to `wait_until_stable`"]
    pub fn settled(&self, timeout: std::time::Duration) -> anyhow::Result<String> {
        self.wait_until_stable(timeout)
    }
}

impl crate::elections::EventSummary {
    #[deprecated = "renamed to `record`"]
    pub fn note(&mut self, line: &str, leadership: &crate::elections::Leadership) {
        self.record(line, leadership)
    }
}

impl crate::elections::Listener {
    #[deprecated = "renamed to `summary`"]
    pub fn account(&mut self) -> anyhow::Result<crate::elections::EventSummary> {
        self.summary()
    }
}

impl<T> crate::history::RequestOutcome<T> {
    #[deprecated = "renamed to `needs_reconnect`"]
    pub fn undecided(&self) -> bool {
        self.needs_reconnect()
    }
}

impl crate::history::History {
    #[deprecated = "renamed to `record`"]
    pub fn note<T>(
        &mut self,
        client: usize,
        response: &crate::history::RequestOutcome<T>,
        answered: std::time::Instant,
    ) {
        self.record(client, response, answered)
    }

    #[deprecated = "renamed to `record_creation`"]
    pub fn note_creation<T>(
        &mut self,
        client: usize,
        name: String,
        response: &crate::history::RequestOutcome<T>,
        answered: std::time::Instant,
    ) {
        self.record_creation(client, name, response, answered)
    }

    #[deprecated = "renamed to `check_stored_names`"]
    pub fn found_names(&mut self, names: &std::collections::BTreeSet<String>) {
        self.check_stored_names(names)
    }
}

impl crate::load::LoadResults {
    #[deprecated = "renamed to `check`"]
    pub fn judge(&self) -> anyhow::Result<String> {
        self.check()
    }
}

impl crate::load::Load {
    #[deprecated = "renamed to `start_with_kubeconfigs`"]
    pub fn start_through(
        kubeconfigs: &[kube::config::Kubeconfig],
        label: &str,
        clients: usize,
    ) -> anyhow::Result<Self> {
        Self::start_with_kubeconfigs(kubeconfigs, label, clients)
    }

    #[deprecated = "renamed to `all_clients_wrote`"]
    pub fn everybody_wrote(&self, count: usize, since: std::time::Instant) -> anyhow::Result<()> {
        self.all_clients_wrote(count, since)
    }

    #[deprecated = "renamed to `any_client_wrote`"]
    pub fn somebody_wrote(&self, count: usize, since: std::time::Instant) -> anyhow::Result<()> {
        self.any_client_wrote(count, since)
    }
}

#[allow(deprecated, reason = "the type is deprecated too")]
impl crate::options::Options {
    #[deprecated = "renamed to `finish`"]
    pub fn end(self) -> anyhow::Result<()> {
        self.finish()
    }
}

impl crate::small_disk::SmallDisk {
    #[deprecated = "renamed to `set_mount_point`"]
    pub fn moved(&mut self, directory: std::path::PathBuf) {
        self.set_mount_point(directory)
    }
}

impl crate::stalls::StallDetector {
    #[deprecated = "renamed to `start`"]
    pub fn watch() -> anyhow::Result<Self> {
        Self::start()
    }

    #[deprecated = "renamed to `is_realtime`"]
    pub fn is_important(&self) -> bool {
        self.is_realtime()
    }
}

impl<S> crate::steps::Steps<S> {
    #[deprecated = "renamed to `with_filter`"]
    pub fn chosen(state: S, filter: Option<String>) -> Self {
        Self::with_filter(state, filter)
    }
}

impl crate::traces::HostResources {
    #[deprecated = "renamed to `is_empty`"]
    pub fn is_nothing(&self) -> bool {
        self.is_empty()
    }

    #[deprecated = "renamed to `kill_processes`"]
    pub fn end_processes(name: &str, timeout: std::time::Duration) -> anyhow::Result<()> {
        Self::kill_processes(name, timeout)
    }
}

impl crate::traffic::Traffic {
    #[deprecated = "renamed to `wait_for_progress`"]
    pub fn goes_on(
        &self,
        cluster: &crate::cluster::Cluster,
        node: &str,
        count: u64,
        time_limit: std::time::Duration,
    ) -> anyhow::Result<()> {
        self.wait_for_progress(cluster, node, count, time_limit)
    }
}
