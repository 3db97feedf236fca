//! Runs a component's timers, jobs and subscriptions beside its actor. As the actor's own futures, they would be
//! suspended while a handler waits.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, Wake, Waker};

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender};
use futures::future::{AbortHandle, Abortable, LocalBoxFuture};
use futures::stream::{FuturesUnordered, LocalBoxStream};
use futures::task::AtomicWaker;
use futures::{FutureExt as _, StreamExt as _};

use crate::mailbox::{Mailbox, Origin, Payload};

/// One message takes up to this many passes: its delivery, the source's next wait, and the sources that it has added.
const PASSES_MAX: usize = 3;

/// A future that sends messages to a component.
pub(crate) type Source = Abortable<LocalBoxFuture<'static, ()>>;

/// Adds sources to one run of a component.
pub(crate) struct Sources {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) added: UnboundedSender<Source>,
    /// The number of messages that the component has begun to handle.
    pub(crate) handled: Rc<Cell<u64>>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Delivery {
    Each,
    Signal,
}

/// A waker that passes a wake-up on only while the task is not being polled. The actor and its sources wake each other
/// for every message, and a round through the runtime for that would cost system calls.
#[derive(Default)]
struct Relay {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

impl Sources {
    pub(crate) fn add(&self, mut messages: LocalBoxStream<'static, Payload>, delivery: Delivery) -> AbortHandle {
        let (job, registration) = AbortHandle::new_pair();
        let mailbox = Arc::clone(&self.mailbox);
        let handled = Rc::clone(&self.handled);
        let sender = job.clone();
        let source = async move {
            while let Some(message) = messages.next().await {
                let origin = Origin {
                    job: Some(sender.clone()),
                    raised_after: (delivery == Delivery::Signal).then(|| handled.get()),
                };
                mailbox.deliver(message, origin).await;
            }
        };

        let _has_ended = self
            .added
            .unbounded_send(Abortable::new(source.boxed_local(), registration));
        job
    }
}

/// Returns a future that polls `actor` and the sources that are `added`, until the actor ends.
pub(crate) fn run_beside(
    mut actor: LocalBoxFuture<'static, ()>,
    mut added: UnboundedReceiver<Source>,
) -> LocalBoxFuture<'static, ()> {
    let mut sources = FuturesUnordered::new();
    let relay = Arc::new(Relay::default());
    let waker = Waker::from(Arc::clone(&relay));

    let run = poll_fn(move |outer| {
        let inner = &mut task::Context::from_waker(&waker);
        relay.task.take();
        for _ in 0..PASSES_MAX {
            relay.is_woken.store(false, Ordering::SeqCst);
            while let Poll::Ready(Some(source)) = added.poll_next_unpin(inner) {
                sources.push(source);
            }
            while let Poll::Ready(Some(_)) = sources.poll_next_unpin(inner) {}
            if actor.poll_unpin(inner).is_ready() {
                return Poll::Ready(());
            }
            if !relay.is_woken.load(Ordering::SeqCst) {
                break;
            }
        }

        relay.task.register(outer.waker());
        if relay.is_woken.load(Ordering::SeqCst) {
            relay.task.wake();
        }
        Poll::Pending
    });
    run.boxed_local()
}
