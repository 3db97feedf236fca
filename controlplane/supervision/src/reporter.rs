//! The handle through which a component reports its progress.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::failure::Failure;
use crate::record::Record;
use crate::status::{ComponentStatus, LastError};

/// Error messages may quote users' objects, and end up in a Node's status.
const MESSAGE_BYTES_MAX: usize = 512;

type QueueLength = dyn Fn() -> usize + Send + Sync;

/// Records the outcomes of a component's work. It does not log, and any thread may use it.
#[derive(Clone)]
pub struct Reporter {
    epoch: Instant,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    record: Record,
    restarts: u64,
    last_success: Option<Timestamp>,
    last_error: Option<LastError>,
    queue_length: Option<Arc<QueueLength>>,
}

/// A piece of work in progress, which ends when this is dropped.
#[must_use]
pub struct Working {
    reporter: Reporter,
    deadline: Duration,
}

impl Default for Reporter {
    fn default() -> Self {
        Self {
            epoch: Instant::now(),
            shared: Arc::default(),
        }
    }
}

impl Reporter {
    /// Records that the component has done its work, or has found that there is none.
    pub fn succeeded(&self) {
        let mut shared = self.shared.lock();
        shared.record.succeeded();
        shared.last_success = Some(Timestamp::now());
    }

    /// Records an error after which the component tries again. Errors that last make it `Failing`, until
    /// [`Reporter::succeeded`].
    pub fn failed(&self, error: &dyn Display) {
        self.note_error(error);
        self.update(Record::failed);
    }

    /// Records a success or an error.
    pub fn record<T, E: Display>(&self, outcome: &Result<T, E>) {
        match outcome {
            Ok(_) => self.succeeded(),
            Err(error) => self.failed(error),
        }
    }

    /// Records an error that says nothing about the component's health, such as one that a user's object causes.
    pub fn note_error(&self, error: &dyn Display) {
        let text = format!("{error:#}");
        let message = text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].replace(char::is_control, " ");
        let time = Timestamp::now();
        self.shared.lock().last_error = Some(LastError { time, message });
    }

    /// Declares the component `Failing` in spite of other successes, or withdraws that with `None`.
    pub fn set_problem(&self, problem: Option<&dyn Display>) {
        if let Some(problem) = problem {
            self.note_error(problem);
        }
        self.shared.lock().record.has_problem = problem.is_some();
    }

    /// Makes the component `Stalled` if the result is still alive after `limit`. This sets no timer.
    pub fn working(&self, limit: Duration) -> Working {
        let deadline = self.epoch.elapsed().saturating_add(limit);
        self.shared.lock().record.begin_work(deadline);
        Working {
            reporter: self.clone(),
            deadline,
        }
    }

    /// Sets the function that measures the component's queue, until the component ends. It must not block.
    pub fn measure_queue(&self, length: impl Fn() -> usize + Send + Sync + 'static) {
        self.shared.lock().queue_length = Some(Arc::new(length));
    }

    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Record, Duration) -> T) -> T {
        change(&mut self.shared.lock().record, self.epoch.elapsed())
    }

    /// Records a crash, and returns the delay before the restart.
    pub(crate) fn crashed(&self, failure: &Failure) -> Duration {
        self.note_error(failure);

        let mut shared = self.shared.lock();
        shared.restarts += 1;
        shared.queue_length = None;
        shared.record.crashed(self.epoch.elapsed())
    }

    pub(crate) fn stopped(&self) {
        let mut shared = self.shared.lock();
        shared.queue_length = None;
        shared.record.stopped();
    }

    /// Returns `declared` with the fields that change over time.
    pub(crate) fn status(&self, declared: ComponentStatus) -> ComponentStatus {
        // The function may take a lock under which the component reports.
        let measure = self.shared.lock().queue_length.clone();
        let queue_length = measure.map_or(0, |measure| measure());

        let shared = self.shared.lock();
        ComponentStatus {
            state: shared.record.state(self.epoch.elapsed()),
            restarts: shared.restarts,
            queue_length,
            last_success: shared.last_success,
            last_error: shared.last_error.clone(),
            ..declared
        }
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        self.reporter.shared.lock().record.end_work(self.deadline);
    }
}
