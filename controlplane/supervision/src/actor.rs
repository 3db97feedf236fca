//! The actix actor that holds a [`Component`].

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use actix::{Actor, AsyncContext as _, Handler};
use futures::channel::mpsc::{self, UnboundedReceiver};
use futures::future::LocalBoxFuture;
use futures::lock::Mutex;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::Semaphore;

use crate::component::Component;
use crate::context::{Context, Source};
use crate::failure::Failure;
use crate::mailbox::{Envelope, Mailbox};
use crate::scope::Scope;

/// An actor that has been created. Its supervisor polls it, in order to catch its panics.
pub(crate) struct Instance {
    /// This must not be an `async` block around an actix context. A panic would drop the context while unwinding, which
    /// calls the actor again, and a second panic then aborts the process.
    pub(crate) run: LocalBoxFuture<'static, ()>,
    /// The orderly stop, which is polled after `run` was dropped.
    pub(crate) stop: Option<LocalBoxFuture<'static, ()>>,
}

struct ComponentActor<C: Component> {
    /// The lock is never contended. It lends the state to a handler, and gets it back if the handler is cancelled.
    state: Rc<Mutex<Option<C>>>,
    context: Rc<Context<C::Message>>,
}

impl<C: Component> Actor for ComponentActor<C> {
    type Context = actix::Context<Self>;
}

impl<C: Component> Handler<Envelope<C::Message>> for ComponentActor<C> {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<C::Message>, actor: &mut Self::Context) {
        if !self.context.accept(&envelope.message, &envelope.origin) {
            return;
        }

        let message = envelope.message;
        let state = Rc::clone(&self.state);
        let context = Rc::clone(&self.context);
        let handling = async move {
            let _working = context.working(C::TIME_LIMIT);
            if let Some(component) = state.lock().await.as_mut() {
                component.handle(message, &context).await;
            }
        };
        actor.wait(actix::fut::wrap_future(handling.boxed_local()));
    }
}

impl Instance {
    pub(crate) fn of_component<C: Component>(input: C::Input, scope: &Scope) -> Self {
        let mut actor = actix::Context::<ComponentActor<C>>::new();
        // With one more than the slots, actix never suspends a sender that has a slot.
        actor.set_mailbox_capacity(C::MAILBOX_CAPACITY + 1);
        let slots = Arc::new(Semaphore::new(C::MAILBOX_CAPACITY));
        let mailbox = Mailbox {
            recipient: actor.address().recipient(),
            slots: Arc::clone(&slots),
        };
        scope.measure_queue(move || C::MAILBOX_CAPACITY - slots.available_permits());

        let (sources, new_sources) = mpsc::unbounded();
        let context = Rc::new(Context::new(scope.clone(), mailbox, sources, C::TIME_LIMIT));
        let state = Rc::new(Mutex::new(None));
        let starting = start::<C>(input, Rc::clone(&state), Rc::clone(&context));
        actor.wait(actix::fut::wrap_future(starting.boxed_local()));

        let stop = stop(Rc::clone(&state)).boxed_local();
        let actor = actor.into_future(ComponentActor { state, context });
        Self {
            run: with_sources(actor.boxed_local(), new_sources),
            stop: Some(stop),
        }
    }

    pub(crate) fn of_actor<A>(create: impl FnOnce(&mut actix::Context<A>) -> A, scope: Scope) -> Self
    where
        A: Actor<Context = actix::Context<A>>,
    {
        let mut context = actix::Context::new();
        let actor = create(&mut context);
        let address = context.address();
        let mut actor = context.into_future(actor);

        let mut starting = Some(scope);
        let run = poll_fn(move |task| {
            let _actix_stops_an_actor_without_an_address = &address;
            let poll = actor.poll_unpin(task);
            if let Some(scope) = starting.take() {
                scope.mark_started();
            }
            poll
        });
        Self {
            run: run.boxed_local(),
            stop: None,
        }
    }
}

async fn start<C: Component>(input: C::Input, state: Rc<Mutex<Option<C>>>, context: Rc<Context<C::Message>>) {
    match C::start(input, &context).await {
        Ok(component) => {
            *state.lock().await = Some(component);
            context.mark_started();
        }
        Err(error) => context.fail(Failure::from_error(&*error)),
    }
}

async fn stop<C: Component>(state: Rc<Mutex<Option<C>>>) {
    let stopping = state.lock().await.take().map(|component| Box::pin(component.stop()));
    if let Some(stopping) = stopping {
        stopping.await;
    }
}

/// Polls the sources beside the actor. As the actor's own futures, they would be suspended while a handler waits.
fn with_sources(
    mut actor: LocalBoxFuture<'static, ()>,
    mut new_sources: UnboundedReceiver<Source>,
) -> LocalBoxFuture<'static, ()> {
    let mut sources = FuturesUnordered::new();
    let run = poll_fn(move |task| {
        while let Poll::Ready(Some(source)) = new_sources.poll_next_unpin(task) {
            sources.push(source);
        }
        while let Poll::Ready(Some(_)) = sources.poll_next_unpin(task) {}
        actor.poll_unpin(task)
    });
    run.boxed_local()
}
