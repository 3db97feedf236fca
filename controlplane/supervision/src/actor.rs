//! The actix actor that holds a [`Component`].

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;

use actix::{Actor, AsyncContext as _, Handler};
use futures::FutureExt as _;
use futures::channel::mpsc;
use futures::future::{LocalBoxFuture, OptionFuture};
use futures::lock::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::component::Component;
use crate::context::Context;
use crate::failure::Failure;
use crate::mailbox::{Envelope, Mailbox, Origin, Payload, unpack};
use crate::record::DEFAULT_TIME_LIMIT;
use crate::scope::Scope;
use crate::sources::{self, Sources};

/// An actor that has been created. Its supervisor polls it, in order to catch its panics.
pub(crate) struct Instance {
    /// This must not be an `async` block around an actix context. A panic would drop the context while unwinding, which
    /// calls the actor again, and a second panic then aborts the process.
    pub(crate) run: LocalBoxFuture<'static, ()>,
    /// The orderly stop, which is polled after `run` was dropped.
    pub(crate) stop: Option<LocalBoxFuture<'static, ()>>,
}

struct ComponentActor(Rc<dyn Behaviour>);

/// A component without its type.
trait Behaviour {
    fn start(self: Rc<Self>) -> LocalBoxFuture<'static, ()>;
    fn handle(self: Rc<Self>, message: Payload, origin: Origin) -> LocalBoxFuture<'static, ()>;
    fn stop(self: Rc<Self>) -> LocalBoxFuture<'static, ()>;
}

struct Typed<C: Component> {
    input: Cell<Option<C::Input>>,
    /// The lock is never contended. It lends the state to a handler, and gets it back if the handler is cancelled.
    state: Mutex<Option<C>>,
    context: Context<C::Message>,
}

impl Actor for ComponentActor {
    type Context = actix::Context<Self>;
}

impl Handler<Envelope> for ComponentActor {
    type Result = ();

    fn handle(&mut self, envelope: Envelope, actor: &mut Self::Context) {
        let handling = Rc::clone(&self.0).handle(envelope.message, envelope.origin);
        actor.wait(actix::fut::wrap_future(handling));
    }
}

impl<C: Component> Behaviour for Typed<C> {
    fn start(self: Rc<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let input = self.input.take().expect("a run starts once");
            let _working = self.context.working(DEFAULT_TIME_LIMIT);
            match C::start(input, &self.context).await {
                Ok(component) => {
                    *self.state() = Some(component);
                    self.context.mark_started();
                }
                Err(error) => self.context.fail(Failure::from_error(&*error)),
            }
        })
    }

    fn handle(self: Rc<Self>, message: Payload, origin: Origin) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let message = unpack(message);
            if !self.context.has_failed()
                && self.context.accept(&message, &origin)
                && let Some(component) = self.state().as_mut()
            {
                let _working = self.context.working(C::TIME_LIMIT);
                component.handle(message, &self.context).await;
            }
        })
    }

    fn stop(self: Rc<Self>) -> LocalBoxFuture<'static, ()> {
        let component = self.state().take();
        OptionFuture::from(component.map(C::stop)).map(drop).boxed_local()
    }
}

impl<C: Component> Typed<C> {
    fn state(&self) -> MutexGuard<'_, Option<C>> {
        self.state.try_lock().expect("a component does one thing at a time")
    }
}

impl Instance {
    pub(crate) fn of_component<C: Component>(input: &C::Input, scope: &Scope) -> Self {
        Self::with_mailbox(C::MAILBOX_CAPACITY, scope, &|sources| {
            Rc::new(Typed::<C> {
                input: Cell::new(Some(input.clone())),
                state: Mutex::new(None),
                context: Context::new(scope.clone(), sources, C::TIME_LIMIT),
            })
        })
    }

    fn with_mailbox(capacity: usize, scope: &Scope, create: &dyn Fn(Sources) -> Rc<dyn Behaviour>) -> Self {
        let mut actor = actix::Context::<ComponentActor>::new();
        // With one more than the slots, actix never suspends a sender that has a slot.
        actor.set_mailbox_capacity(capacity + 1);
        let slots = Arc::new(Semaphore::new(capacity));
        let mailbox = Arc::new(Mailbox {
            recipient: actor.address().recipient(),
            slots: Arc::clone(&slots),
        });
        scope.measure_queue(move || capacity - slots.available_permits());

        let (added, new_sources) = mpsc::unbounded();
        let handled = Rc::default();
        let component = create(Sources {
            mailbox,
            added,
            handled,
        });
        actor.wait(actix::fut::wrap_future(Rc::clone(&component).start()));

        let actor = actor.into_future(ComponentActor(Rc::clone(&component)));
        Self {
            run: sources::run_beside(actor.boxed_local(), new_sources),
            stop: Some(Box::pin(async { component.stop().await })),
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
