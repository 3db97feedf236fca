//! The declaration of one component in a tree.

use std::time::Duration;

use actix::Actor;

use crate::actor::Instance;
use crate::component::Component;
use crate::scope::Scope;

/// Creates the actor for each run of a component.
pub(crate) type Factory = Box<dyn FnMut(&Scope) -> Instance>;

/// A component's name, how it is created, and what its failure leads to.
#[must_use]
pub struct Child {
    pub(crate) name: &'static str,
    pub(crate) body: Body,
    pub(crate) after: Vec<&'static str>,
    pub(crate) on_failure: OnFailure,
    pub(crate) is_serving: bool,
    pub(crate) backoff_max: Duration,
}

pub(crate) enum Body {
    Actor(Factory),
    Group(Box<dyn FnMut() -> Vec<Child>>),
    Thread(Box<dyn FnMut() -> Vec<Child> + Send>),
}

/// What happens when a component panics or ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnFailure {
    /// The component is restarted after a backoff.
    #[default]
    Restart,
    /// The process ends.
    EndProcess,
}

impl Child {
    /// Declares a component. Its `name` must be unique in the process.
    pub fn new<C: Component>(name: &'static str, input: C::Input) -> Self {
        let factory = move |scope: &Scope| Instance::of_component::<C>(&input, scope);
        Self::with_body(name, Body::Actor(Box::new(factory)))
    }

    /// Declares an actor that implements actix's traits itself, which suits one whose handlers never wait. `create` is
    /// called for each run. actix calls the actor's `stopped` after a failure too.
    pub fn actor<A>(name: &'static str, mut create: impl FnMut(Scope, &mut actix::Context<A>) -> A + 'static) -> Self
    where
        A: Actor<Context = actix::Context<A>>,
    {
        let factory = move |scope: &Scope| Instance::of_actor(|context| create(scope.clone(), context), scope.clone());
        Self::with_body(name, Body::Actor(Box::new(factory)))
    }

    /// Declares a parent that only supervises `children`, which is called for each of its runs. It has started once all
    /// of them have.
    pub fn group(name: &'static str, children: impl FnMut() -> Vec<Self> + 'static) -> Self {
        Self::with_body(name, Body::Group(Box::new(children)))
    }

    /// Declares a [group](Child::group) with its own thread and actix system, on which `children` is called. The thread
    /// and its tokio tasks outlive restarts of the group, and end when the tree stops.
    pub fn thread(name: &'static str, children: impl FnMut() -> Vec<Self> + Send + 'static) -> Self {
        Self::with_body(name, Body::Thread(Box::new(children)))
    }

    /// Delays the first start until `earlier`, which stands before this child in the same list, has finished starting.
    pub fn after(mut self, earlier: &'static str) -> Self {
        self.after.push(earlier);
        self
    }

    pub fn on_failure(mut self, on_failure: OnFailure) -> Self {
        self.on_failure = on_failure;
        self
    }

    /// Declares that serving depends on this component, so that the process is not ready while it is unhealthy.
    pub fn needed_for_serving(mut self) -> Self {
        self.is_serving = true;
        self
    }

    /// Keeps the backoff short, for a component whose silence other machines would take for a lost node.
    pub fn restart_promptly(mut self) -> Self {
        self.backoff_max = Duration::from_millis(400);
        self
    }

    fn with_body(name: &'static str, body: Body) -> Self {
        Self {
            name,
            body,
            after: Vec::new(),
            on_failure: OnFailure::default(),
            is_serving: false,
            backoff_max: Duration::MAX,
        }
    }
}
