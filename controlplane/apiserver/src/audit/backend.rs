//! Delivers events to one sink. Requests put events in a queue, and a thread encodes and writes them in batches. The
//! thread exists only while there are events.

#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;
use trierarch_supervision::{Scope, panic_text};

use super::event::Event;
use super::queue::{Item, Queue};
use super::rate::TokenBucket;
use crate::clock;

/// The thread exits after this time without events.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// The number of attempts to write a batch in batch mode, and the factor by which the delay between them grows.
const ATTEMPTS_MAX: usize = 5;
const BACKOFF_FACTOR: f64 = 1.5;
/// A loss of events is logged again only after this time without one.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// A sink that blocks for this long in one write makes the component stalled.
const WRITE_TIME_LIMIT: Duration = Duration::from_secs(300);

/// The cause of a failed write.
pub type SinkError = Box<dyn std::error::Error + Send + Sync>;

/// A destination of audit events. It is called on the backend's own thread, and may block.
pub trait Sink: Send {
    /// Stores events, each of which is JSON on one line without a line break.
    ///
    /// # Errors
    /// Fails if some of the events may not have been stored.
    fn write(&mut self, events: &[Vec<u8>]) -> Result<(), SinkError>;

    /// Closes files and connections, because there have been no events for some time.
    fn release(&mut self);
}

/// Whether requests wait for a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Requests never wait.
    Batch,
    /// Requests wait until their events are stored or have failed.
    Blocking,
    /// Like `Blocking`, and a request fails before it is handled if its `RequestReceived` event is not stored.
    BlockingStrict,
}

/// How events are delivered to a sink.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub mode: Mode,
    /// The number of events that may wait. Further events are dropped.
    pub buffer_events: usize,
    pub batch_events_max: usize,
    pub batch_bytes_max: usize,
    /// How long the first event of a batch waits for more in batch mode.
    pub batch_wait: Duration,
    /// The average interval between batches and the size of a burst, if batch mode is throttled.
    pub throttle: Option<(Duration, u32)>,
    /// A larger event loses its bodies, and is dropped if that does not suffice.
    pub event_bytes_max: usize,
    /// The delay before the first retry in batch mode, or `None` if failed writes are not retried.
    pub initial_backoff: Option<Duration>,
}

impl Default for Delivery {
    /// Returns the settings for a local file.
    fn default() -> Self {
        Self {
            mode: Mode::Batch,
            buffer_events: 10_000,
            batch_events_max: 400,
            batch_bytes_max: 10 << 20,
            batch_wait: Duration::from_millis(100),
            throttle: None,
            event_bytes_max: usize::MAX,
            initial_backoff: None,
        }
    }
}

pub(super) struct Backend {
    /// `log` or `webhook`.
    name: &'static str,
    pub(super) delivery: Delivery,
    /// The number of events that were not stored.
    dropped: Counter,
    state: Mutex<State>,
    wake: Condvar,
    sink: Mutex<Box<dyn Sink>>,
    loss: Mutex<Option<Loss>>,
    /// The run of the component to which the thread reports.
    owner: Mutex<Scope>,
}

struct State {
    queue: Queue,
    throttle: Option<TokenBucket>,
    has_thread: bool,
    is_stopping: bool,
}

/// A period in which events are being lost.
struct Loss {
    events: u64,
    latest: Instant,
}

impl Backend {
    pub(super) fn new(name: &'static str, sink: Box<dyn Sink>, delivery: Delivery, dropped: Counter) -> Arc<Self> {
        let throttle = delivery.throttle.filter(|_| delivery.mode == Mode::Batch);
        Arc::new(Self {
            name,
            dropped,
            state: Mutex::new(State {
                queue: Queue::new(delivery.buffer_events),
                throttle: throttle.map(|(interval, burst)| TokenBucket::new(interval, burst)),
                has_thread: false,
                is_stopping: false,
            }),
            delivery,
            wake: Condvar::new(),
            sink: Mutex::new(sink),
            loss: Mutex::default(),
            owner: Mutex::default(),
        })
    }

    /// Makes the thread report to `owner`, and starts it if a failed thread has left events in the queue.
    pub(super) fn attach(self: &Arc<Self>, owner: Scope) {
        *self.owner.lock() = owner;

        let mut state = self.state.lock();
        if state.queue.len() != 0 {
            self.ensure_thread(&mut state);
        }
    }

    pub(super) fn queue_length(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Queues an event without waiting. In the blocking modes, returns a channel that receives `true` once the event
    /// is stored.
    pub(super) fn submit(self: &Arc<Self>, event: Arc<Event>) -> Option<oneshot::Receiver<bool>> {
        let (waiter, outcome) = (self.delivery.mode != Mode::Batch).then(oneshot::channel).unzip();
        let event = Some(event);
        if !self.push(Item { event, waiter }) {
            self.lose(1, "the buffer is full");
        }
        outcome
    }

    /// Returns a channel that completes when all the events that are queued now have been handled.
    pub(super) fn flush(self: &Arc<Self>) -> Option<oneshot::Receiver<bool>> {
        let state = self.state.lock();
        if !state.has_thread && state.queue.len() == 0 {
            return None;
        }
        drop(state);
        let (waiter, outcome) = oneshot::channel();
        let waiter = Some(waiter);
        self.push(Item { event: None, waiter }).then_some(outcome)
    }

    /// Ends all delays and retries, so that a following [`Self::flush`] completes quickly.
    pub(super) fn hurry(&self) {
        self.state.lock().is_stopping = true;
        self.wake.notify_one();
    }

    fn push(self: &Arc<Self>, item: Item) -> bool {
        let mut state = self.state.lock();
        let was_ready = state.queue.is_ready(self.delivery.batch_events_max);
        if !state.queue.push(item) {
            // The queue may be full because the thread could not be started.
            self.ensure_thread(&mut state);
            return false;
        }
        self.ensure_thread(&mut state);
        // Most events of a batch wake no thread, and so cost no system call.
        if state.queue.len() == 1 || (!was_ready && state.queue.is_ready(self.delivery.batch_events_max)) {
            self.wake.notify_one();
        }
        true
    }

    fn ensure_thread(self: &Arc<Self>, state: &mut State) {
        if !state.has_thread {
            let (backend, name) = (Arc::clone(self), format!("audit-{}", self.name));
            let thread = std::thread::Builder::new().name(name).spawn(move || backend.run());
            state.has_thread = thread.is_ok();
            if let Err(error) = thread {
                self.owner
                    .lock()
                    .exit(&format!("cannot start the thread audit-{}: {error}", self.name));
            }
        }
    }

    /// Runs the thread. Its panic is a crash of the owner, whose restart or the next event starts another thread.
    fn run(&self) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.deliver_until_idle())) {
            self.state.lock().has_thread = false;

            let reason = format!("the thread audit-{} panicked: {}", self.name, panic_text(&*panic));
            self.owner.lock().exit(&reason);
        }
    }

    fn deliver_until_idle(&self) {
        loop {
            match self.next_batch() {
                Some(batch) => self.deliver(batch),
                None => {
                    self.sink.lock().release();
                    let mut state = self.state.lock();
                    if state.queue.len() == 0 {
                        state.queue.shrink();
                        state.has_thread = false;
                        return;
                    }
                }
            }
        }
    }

    /// Waits for a batch. Returns `None` if no event arrives for some time.
    fn next_batch(&self) -> Option<Vec<Item>> {
        let (mut state, events_max) = (self.state.lock(), self.delivery.batch_events_max);
        let is_empty = |state: &mut State| state.queue.len() == 0;
        self.wake.wait_while_for(&mut state, is_empty, IDLE_TIME);
        if is_empty(&mut state) {
            return None;
        }
        let is_filling = |state: &mut State| !state.is_stopping && !state.queue.is_ready(events_max);
        self.wake
            .wait_while_for(&mut state, is_filling, self.delivery.batch_wait);
        while !state.is_stopping
            && let Some(Err(until)) = state.throttle.as_mut().map(|bucket| bucket.take(clock::monotonic()))
        {
            self.wake.wait_until(&mut state, until);
        }
        Some(state.queue.take(events_max))
    }

    fn deliver(&self, batch: Vec<Item>) {
        let (mut lines, mut waiters, mut bytes) = (Vec::new(), Vec::new(), 0);
        for Item { event, waiter } in batch {
            if let Some(event) = event {
                let encoded = catch_unwind(AssertUnwindSafe(|| event.encode(self.delivery.event_bytes_max)));
                let Ok(Some(line)) = encoded else {
                    self.lose(1, "the event cannot be encoded within the size limit");
                    continue;
                };
                if bytes + line.len() > self.delivery.batch_bytes_max {
                    self.write(&std::mem::take(&mut lines), std::mem::take(&mut waiters));
                    bytes = 0;
                }
                bytes += line.len();
                lines.push(line);
            }
            waiters.extend(waiter);
        }
        self.write(&lines, waiters);
    }

    fn write(&self, lines: &[Vec<u8>], waiters: Vec<oneshot::Sender<bool>>) {
        let outcome = if lines.is_empty() {
            Ok(())
        } else {
            self.write_with_retries(lines)
        };
        match &outcome {
            Ok(()) => {
                self.owner.lock().succeeded();
                self.note_recovery();
            }
            Err(error) => self.lose(lines.len() as u64, &error.to_string()),
        }
        for waiter in waiters {
            let _no_longer_waits = waiter.send(outcome.is_ok());
        }
    }

    fn write_with_retries(&self, lines: &[Vec<u8>]) -> Result<(), SinkError> {
        let attempt = || {
            let _working = self.owner.lock().working(WRITE_TIME_LIMIT);
            catch_unwind(AssertUnwindSafe(|| self.sink.lock().write(lines)))
                .unwrap_or_else(|_panic| Err("the sink panicked".into()))
        };
        let mut outcome = attempt();
        let Some(mut delay) = self.delivery.initial_backoff else {
            return outcome;
        };
        if self.delivery.mode != Mode::Batch {
            // Requests are waiting, so the only retry is immediate. It covers a connection that the peer has closed.
            return outcome.or_else(|_first_error| attempt());
        }
        for _ in 1..ATTEMPTS_MAX {
            let mut state = self.state.lock();
            if outcome.is_ok() || state.is_stopping {
                break;
            }
            self.wake.wait_while_for(&mut state, |state| !state.is_stopping, delay);
            drop(state);
            delay = delay.mul_f64(BACKOFF_FACTOR);
            outcome = attempt();
        }
        outcome
    }

    /// Counts lost events, and logs the first loss of a period.
    fn lose(&self, events: u64, error: &str) {
        self.dropped.inc_by(events);
        self.owner
            .lock()
            .note_error(&format_args!("the {} has lost events: {error}", self.name));

        let mut loss = self.loss.lock();
        let earlier = loss.as_ref().map(|loss| loss.events);
        *loss = Some(Loss {
            events: earlier.unwrap_or(0) + events,
            latest: clock::monotonic(),
        });
        drop(loss);
        if earlier.is_none() {
            tracing::error!(
                backend = self.name,
                ?error,
                "Dropped audit events; apiserver_audit_error_total counts further losses"
            );
        }
    }

    fn note_recovery(&self) {
        let is_over = |loss: &mut Loss| clock::monotonic() - loss.latest >= RECOVERY_TIME;
        let ended = self.loss.lock().take_if(is_over);
        if let Some(loss) = ended {
            tracing::warn!(
                backend = self.name,
                dropped = loss.events,
                "Resumed storing all audit events"
            );
        }
    }
}
