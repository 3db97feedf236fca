//! Timers, jobs and subscriptions, which send a component its messages.

use std::cell::RefCell;
use std::mem::{Discriminant, discriminant};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::AbortHandle;
use futures::stream::{self, LocalBoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use crate::mailbox::{Address, Origin, Payload};
use crate::scope::Scope;
use crate::sources::{Delivery, Sources};

/// What a component uses to get messages. It also has the methods of [`Scope`] and [`Reporter`](crate::Reporter).
///
/// Everything that is started here runs on the component's thread, also while a handler waits. It ends with the
/// component, and its panic is a crash of the component.
///
/// Timers and subscriptions send *signals*, which mean "look at the current state" and carry no data. If several
/// signals of one enum variant wait, only the first is handled.
pub struct Context<M: Send> {
    scope: Scope,
    sources: Sources,
    time_limit: Duration,
    variants: RefCell<Vec<Variant<M>>>,
}

struct Variant<M> {
    id: Discriminant<M>,
    /// The value of [`Sources::handled`] after the latest message of this variant was taken.
    handled: u64,
    timer: Option<Job>,
}

/// A job, timer or subscription. It continues if this handle is dropped.
#[derive(Clone, Debug)]
pub struct Job(AbortHandle);

impl Job {
    /// Cancels the work, and its message if that already waits in the mailbox. The future is dropped when the component
    /// next waits.
    pub fn cancel(&self) {
        self.0.abort();
    }
}

impl<M: Send + 'static> Context<M> {
    pub(crate) fn new(scope: Scope, sources: Sources, time_limit: Duration) -> Self {
        Self {
            scope,
            sources,
            time_limit,
            variants: RefCell::default(),
        }
    }

    /// Returns this run of the component, for work that reports from elsewhere.
    pub fn scope(&self) -> Scope {
        self.scope.clone()
    }

    /// Makes `address` lead to this component.
    pub fn bind(&self, address: &Address<M>) {
        address.0.send_replace(Some(Arc::clone(&self.sources.mailbox)));
    }

    /// Starts a job, whose result arrives as a message. The component's time limit applies to it.
    pub fn start(&self, work: impl Future<Output = M> + 'static) -> Job {
        let working = self.working(self.time_limit);
        self.wait_for(work.inspect(move |_| drop(working)))
    }

    /// Sends the result of `event`, which may take any time.
    pub fn wait_for(&self, event: impl Future<Output = M> + 'static) -> Job {
        self.add(stream::once(event.boxed_local()), Delivery::Each)
    }

    /// Sends each item of a stream. The next item is read once the component has taken the previous one.
    pub fn forward(&self, messages: impl Stream<Item = M> + 'static) -> Job {
        self.add(messages, Delivery::Each)
    }

    /// Sends each item of a stream as a signal.
    pub fn subscribe(&self, signals: impl Stream<Item = M> + 'static) -> Job {
        self.add(signals, Delivery::Signal)
    }

    /// Sends a signal whenever `receiver` has a value that it has not seen, until its senders are dropped.
    pub fn on_change<T: 'static>(&self, receiver: watch::Receiver<T>, signal: fn() -> M) -> Job {
        self.subscribe(changes(receiver).map(move |()| signal()))
    }

    /// Sends a signal after each `period`, which must not be zero. Missed ticks are not made up.
    pub fn every(&self, period: Duration, signal: fn() -> M) -> Job {
        self.subscribe(ticks(period).map(move |()| signal()))
    }

    /// Sends a signal now, behind the messages that already wait.
    pub fn notify(&self, signal: M) {
        self.subscribe(stream::iter([signal]));
    }

    /// Sends a signal after `delay`. Each enum variant has one such timer, so this replaces an earlier one.
    pub fn after(&self, delay: Duration, signal: M) {
        self.set_timer(tokio::time::sleep(delay), signal);
    }

    /// Sends a signal at `deadline`, with the same timer as [`Context::after`].
    pub fn at(&self, deadline: Instant, signal: M) {
        self.set_timer(tokio::time::sleep_until(deadline), signal);
    }

    /// Cancels the timer of this signal's enum variant.
    pub fn cancel_timer(&self, signal: &M) {
        if let Some(timer) = self.variant(discriminant(signal), |variant| variant.timer.take()) {
            timer.cancel();
        }
    }

    fn set_timer(&self, sleep: tokio::time::Sleep, signal: M) {
        self.cancel_timer(&signal);

        let id = discriminant(&signal);
        let timer = self.subscribe(stream::once(sleep.map(move |()| signal)));
        self.variant(id, |variant| variant.timer = Some(timer));
    }

    fn add(&self, messages: impl Stream<Item = M> + 'static, delivery: Delivery) -> Job {
        let payloads = messages.map(|message| Box::new(message) as Payload);
        Job(self.sources.add(payloads.boxed_local(), delivery))
    }

    /// Returns whether the component should handle a message that it has taken from its mailbox.
    pub(crate) fn accept(&self, message: &M, origin: &Origin) -> bool {
        self.variant(discriminant(message), |variant| {
            let is_cancelled = origin.job.as_ref().is_some_and(AbortHandle::is_aborted);
            let is_covered = origin.raised_after.is_some_and(|raised| variant.handled > raised);
            if is_cancelled || is_covered {
                return false;
            }

            variant.handled = self.sources.handled.get() + 1;
            self.sources.handled.set(variant.handled);
            true
        })
    }

    fn variant<T>(&self, id: Discriminant<M>, access: impl FnOnce(&mut Variant<M>) -> T) -> T {
        let mut variants = self.variants.borrow_mut();
        let index = variants.iter().position(|variant| variant.id == id).unwrap_or_else(|| {
            variants.push(Variant {
                id,
                handled: 0,
                timer: None,
            });
            variants.len() - 1
        });
        access(&mut variants[index])
    }
}

impl<M: Send> Deref for Context<M> {
    type Target = Scope;

    fn deref(&self) -> &Scope {
        &self.scope
    }
}

fn changes<T: 'static>(receiver: watch::Receiver<T>) -> LocalBoxStream<'static, ()> {
    let next = |mut receiver: watch::Receiver<T>| async { receiver.changed().await.is_ok().then_some(((), receiver)) };
    stream::unfold(receiver, next).boxed_local()
}

fn ticks(period: Duration) -> LocalBoxStream<'static, ()> {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval.reset();
    stream::poll_fn(move |task| interval.poll_tick(task).map(|_| Some(()))).boxed_local()
}
