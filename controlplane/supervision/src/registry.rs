//! The list of a process's components, for administrators, health checks and metrics.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{SetOnce, watch};
use trierarch_metrics::Scrape;

use crate::failure::{Failure, Fatal};
use crate::reporter::Reporter;
use crate::status::ComponentStatus;

/// The components of one process. Clones share the list, and any thread may use them.
#[derive(Clone, Default)]
pub struct Components(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// An entry stays when its component stops, so that its counters continue in a later term.
    entries: Mutex<Vec<Entry>>,
    fatal: SetOnce<Fatal>,
    crashes: watch::Sender<()>,
}

#[derive(Clone)]
struct Entry {
    declared: ComponentStatus,
    reporter: Reporter,
    /// More than one exists only while a tree that is stopping overlaps with its successor.
    registrations: usize,
    /// Setting this ends the current run, or during a backoff the next one.
    failure: Arc<SetOnce<Failure>>,
}

/// Keeps a component in the list.
pub(crate) struct Registration {
    pub(crate) components: Components,
    pub(crate) reporter: Reporter,
    index: usize,
}

impl Components {
    /// Returns the components in the order of their start, each followed by those that it has started.
    pub fn list(&self) -> Vec<ComponentStatus> {
        let mut entries = self.0.entries.lock().clone();
        entries.retain(|entry| entry.registrations > 0);

        let mut list = Vec::with_capacity(entries.len());
        append_children(&entries, None, &mut list);
        list
    }

    /// Ends a component as a panic would, without its orderly stop. Returns false if there is none with this name.
    pub fn crash(&self, name: &str) -> bool {
        let entries = self.0.entries.lock();
        let is_wanted = |entry: &&Entry| entry.registrations > 0 && entry.declared.name == name;
        let Some(entry) = entries.iter().find(is_wanted) else {
            return false;
        };

        let _has_failed_already = entry.failure.set(Failure::Requested);
        true
    }

    /// Waits until a vital component fails. The caller then stops the tree and ends the process.
    pub async fn fatal(&self) -> Fatal {
        self.0.fatal.wait().await.clone()
    }

    /// Returns a receiver that is notified of each crash. Other changes of state are found by calling
    /// [`Components::list`] again.
    pub fn crashes(&self) -> watch::Receiver<()> {
        self.0.crashes.subscribe()
    }

    /// Adds the components' metrics to a scrape.
    pub fn collect(&self, scrape: &mut Scrape) {
        for status in self.list() {
            let labels = [("component", status.name.as_str())];
            let help = "Whether the component is neither failing nor stalled.";
            let healthy = scrape.gauge("trierarch_component_healthy", help);
            healthy.series(&labels, u64::from(!status.state.is_unhealthy()));

            let help = "Number of times that the component has crashed.";
            let restarts = scrape.counter("trierarch_component_restarts_total", help);
            restarts.series(&labels, status.restarts);

            let help = "Number of messages or keys that wait for the component.";
            let queue = scrape.gauge("trierarch_component_queue_length", help);
            queue.series(&labels, status.queue_length as u64);

            if let Some(time) = status.last_success {
                let help = "Unix time at which the component last completed its work.";
                let success = scrape.gauge("trierarch_component_last_success_timestamp_seconds", help);
                success.series(&labels, time.as_duration().as_secs_f64());
            }
        }
    }

    pub(crate) fn register(&self, declared: ComponentStatus) -> Registration {
        let mut entries = self.0.entries.lock();
        let known = entries.iter().position(|entry| entry.declared.name == declared.name);
        let index = known.unwrap_or_else(|| {
            entries.push(Entry {
                declared,
                reporter: Reporter::default(),
                registrations: 0,
                failure: Arc::default(),
            });
            entries.len() - 1
        });

        entries[index].registrations += 1;
        Registration {
            components: self.clone(),
            reporter: entries[index].reporter.clone(),
            index,
        }
    }

    pub(crate) fn announce_crash(&self) {
        self.0.crashes.send_replace(());
    }

    pub(crate) fn end_process(&self, fatal: Fatal) {
        let _only_the_first_is_the_cause = self.0.fatal.set(fatal);
    }
}

fn append_children(entries: &[Entry], parent: Option<&str>, list: &mut Vec<ComponentStatus>) {
    for entry in entries {
        if entry.declared.parent.as_deref() == parent {
            list.push(entry.reporter.status(entry.declared.clone()));
            append_children(entries, Some(&entry.declared.name), list);
        }
    }
}

impl Registration {
    /// Returns the cell for the failure of the next run.
    pub(crate) fn expect_run(&self) -> Arc<SetOnce<Failure>> {
        let failure = Arc::default();
        self.components.0.entries.lock()[self.index].failure = Arc::clone(&failure);
        failure
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.components.0.entries.lock()[self.index].registrations -= 1;
    }
}
