//! Starts a list of components in order, and stops them in the reverse order.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::actor::Instance;
use crate::child::{Body, Child, Factory, OnFailure};
use crate::failure::{Failure, Fatal};
use crate::registry::Components;
use crate::scope::Scope;
use crate::status::ComponentStatus;
use crate::supervisor::{Supervisor, all_started};
use crate::thread;

/// How long a tree waits for one component to stop before it continues with the next.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A handle to running components, which any thread may hold. Dropping it stops them without waiting.
#[must_use]
pub struct Tree {
    has_started: Vec<watch::Receiver<bool>>,
    stop: DropGuard,
    stopped: CancellationToken,
}

impl Tree {
    /// Returns a future that waits until all components have started.
    pub fn started(&self) -> impl Future<Output = ()> + Send + use<> {
        all_started(self.has_started.clone())
    }

    /// Stops the components in the reverse order of their declaration, and waits for that.
    pub async fn stop(self) {
        drop(self.stop);
        self.stopped.cancelled().await;
    }
}

impl Components {
    /// Starts `children` on this thread, which must run an actix system. Each runs until it first waits, and then the
    /// next one begins.
    ///
    /// # Panics
    /// Panics if [`Child::after`] names no earlier child.
    pub fn start(&self, children: Vec<Child>) -> Tree {
        start_all(self, None, children)
    }

    /// Starts one [`Child::thread`]. The caller needs no actix system.
    pub fn start_thread(&self, name: &'static str, children: impl FnMut() -> Vec<Child> + Send + 'static) -> Tree {
        start_one(self, None, Child::thread(name, children), Vec::new())
    }
}

impl Scope {
    /// Starts `children` as parts of this component, as [`Components::start`] does. They stop at the latest when this
    /// run ends, and before the next one begins.
    pub fn supervise(&self, children: Vec<Child>) -> Tree {
        start_all(&self.0.components, Some(self), children)
    }
}

/// Runs components on their own thread until the future is dropped or a vital one fails. It serves the released
/// functions that ran a component as a task, on any runtime.
pub async fn run_alone(children: impl FnMut() -> Vec<Child> + Send + 'static) {
    let components = Components::default();
    let _tree = components.start_thread("components", children);

    let error = components.fatal().await;
    tracing::error!(%error, "Stopped the components");
}

fn start_all(components: &Components, parent: Option<&Scope>, children: Vec<Child>) -> Tree {
    let mut running: Vec<(&'static str, Tree)> = Vec::new();
    for child in children {
        let earlier = child.after.iter().flat_map(|wanted| {
            let found = running.iter().find(|(name, _)| name == wanted);
            let (_, tree) = found.expect("a child starts only after children that are declared before it");
            tree.has_started.clone()
        });
        let earlier = earlier.collect();
        running.push((child.name, start_one(components, parent, child, earlier)));
    }

    let stop = parent.map_or_else(CancellationToken::new, |parent| parent.0.ended.child_token());
    let tree = Tree {
        has_started: running.iter().flat_map(|(_, tree)| tree.has_started.clone()).collect(),
        stop: stop.clone().drop_guard(),
        stopped: CancellationToken::new(),
    };

    let stopped = tree.stopped.clone().drop_guard();
    let subtree = parent.map(|parent| parent.0.subtrees.token());
    actix::spawn(async move {
        stop.cancelled().await;
        for (actor, child) in running.into_iter().rev() {
            if tokio::time::timeout(STOP_TIMEOUT, child.stop()).await.is_err() {
                tracing::warn!(actor, "Component did not stop in time");
            }
        }
        drop((stopped, subtree));
    });
    tree
}

fn start_one(
    components: &Components,
    parent: Option<&Scope>,
    child: Child,
    earlier: Vec<watch::Receiver<bool>>,
) -> Tree {
    let name = child.name;
    let supervisor = Supervisor {
        name,
        on_failure: child.on_failure,
        backoff_max: child.backoff_max,
        parent: parent.cloned(),
        registration: components.register(declared_status(&child, parent)),
        earlier,
        has_started: watch::Sender::new(false),
        stop: CancellationToken::new(),
    };
    let tree = Tree {
        has_started: vec![supervisor.has_started.subscribe()],
        stop: supervisor.stop.clone().drop_guard(),
        stopped: CancellationToken::new(),
    };

    let stopped = tree.stopped.clone().drop_guard();
    let factory = match child.body {
        Body::Actor(factory) => factory,
        Body::Group(children) => group(children),
        Body::Thread(children) => {
            let work = move || supervisor.supervise(group(children)).boxed_local();
            thread::spawn(name, work, stopped, report_missing_thread(components, parent, name));
            return tree;
        }
    };
    actix::spawn(supervisor.supervise(factory).map(|()| drop(stopped)));
    tree
}

fn declared_status(child: &Child, parent: Option<&Scope>) -> ComponentStatus {
    ComponentStatus {
        name: child.name.to_owned(),
        parent: parent.map(|parent| parent.0.name.to_owned()),
        vital: child.on_failure == OnFailure::EndProcess,
        serving: child.is_serving,
        ..ComponentStatus::default()
    }
}

/// A group without its thread has no supervisor either, so only its parent or a new process can try again.
fn report_missing_thread(
    components: &Components,
    parent: Option<&Scope>,
    name: &'static str,
) -> impl Fn(std::io::Error) + Clone + Send + use<> {
    let components = components.clone();
    let parent = parent.cloned();
    move |error| {
        let failure = Failure::Error(format!("cannot start the thread {name}: {error}"));
        match &parent {
            Some(parent) => parent.fail(failure),
            None => components.end_process(Fatal { name, failure }),
        }
    }
}

fn group(mut children: Box<dyn FnMut() -> Vec<Child>>) -> Factory {
    Box::new(move |scope| {
        let tree = scope.supervise(children());
        let scope = scope.clone();
        let run = async move {
            tree.started().await;
            scope.mark_started();
            std::future::pending().await
        };
        Instance {
            run: run.boxed_local(),
            stop: None,
        }
    })
}
