//! One run of a component, from its start to its end, and the work outside its actor that belongs to it.

use std::fmt::Display;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::{SetOnce, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::failure::Failure;
use crate::registry::Components;
use crate::reporter::Reporter;

tokio::task_local! {
    /// The run on whose behalf the current future is polled.
    pub(crate) static CURRENT: Scope;
}

/// One run of a component. It also has the methods of [`Reporter`]. The default belongs to no tree, and serves tests.
#[derive(Clone, Default)]
pub struct Scope(pub(crate) Arc<Run>);

#[derive(Default)]
pub(crate) struct Run {
    pub(crate) name: &'static str,
    pub(crate) parent: Option<Scope>,
    pub(crate) components: Components,
    pub(crate) reporter: Reporter,
    pub(crate) failure: Arc<SetOnce<Failure>>,
    /// Whether any run of the component has finished starting.
    pub(crate) has_started: watch::Sender<bool>,
    pub(crate) ended: CancellationToken,
    pub(crate) subtrees: TaskTracker,
    pub(crate) holds: TaskTracker,
}

/// Delays the restart of a component and of its parents until it is dropped.
#[must_use]
pub struct RestartHold {
    _tokens: Vec<TaskTrackerToken>,
}

impl Scope {
    /// Ends this run as failed, once the component next waits. Its [`OnFailure`](crate::OnFailure) then applies.
    pub fn exit(&self, reason: &dyn Display) {
        self.fail(Failure::Error(format!("{reason:#}")));
    }

    /// Waits until this run has ended, for whatever reason.
    pub async fn ended(&self) {
        self.0.ended.cancelled().await;
    }

    pub(crate) fn fail(&self, failure: Failure) {
        let _only_the_first_is_the_cause = self.0.failure.set(failure);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.0.failure.initialized()
    }

    pub(crate) fn mark_started(&self) {
        self.update(|record, _| record.running());
        self.0.has_started.send_replace(true);
    }
}

impl Deref for Scope {
    type Target = Reporter;

    fn deref(&self) -> &Reporter {
        &self.0.reporter
    }
}

/// Returns a hold on the calling component's restart. Work that cannot be cancelled keeps one, so that the component's
/// successor does not do the same work concurrently. Outside a component, the hold has no effect.
pub fn hold_restart() -> RestartHold {
    let tokens = CURRENT.try_with(|scope| {
        let scopes = std::iter::successors(Some(scope), |scope| scope.0.parent.as_ref());
        scopes.map(|scope| scope.0.holds.token()).collect()
    });
    RestartHold {
        _tokens: tokens.unwrap_or_default(),
    }
}

/// Runs `work` on tokio's blocking pool, with a [hold](hold_restart) on the calling component's restart.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let hold = hold_restart();
    tokio::task::spawn_blocking(move || {
        let _hold = hold;
        work()
    })
}

/// Makes `work`, which will run as a separate task, a part of the calling component: its panic is a crash of that
/// component. The caller remains responsible for aborting the task.
pub fn linked<F: Future<Output = ()> + Unpin>(work: F) -> impl Future<Output = ()> {
    let scope = CURRENT.try_with(Scope::clone);
    async move {
        let Ok(scope) = scope else {
            return work.await;
        };
        if let Err(panic) = CURRENT
            .scope(scope.clone(), AssertUnwindSafe(work).catch_unwind())
            .await
        {
            scope.fail(Failure::from_panic(&*panic));
        }
    }
}
