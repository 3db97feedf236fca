//! What a [`Reconciler`](crate::Reconciler) returns: a plan, and work that is not a write.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use trierarch_api::ObjectKey;
use trierarch_supervision::{Scope, panic_text};

use crate::action::Plan;
use crate::events::Recorder;

/// Internal: the result of reconciling one key.
#[doc(hidden)]
#[derive(Default)]
pub struct Decision {
    pub plan: Plan,
    pub follow_ups: Vec<FollowUp>,
}

/// Internal: an action that the runner takes at once, whatever becomes of the plan.
#[doc(hidden)]
pub enum FollowUp {
    /// Queues a key of the same controller.
    Reconcile(ObjectKey),
    /// Starts a job. Keys are reconciled as usual while it runs.
    Start(Job),
}

/// Internal: work that takes long or needs more than the API. Its result comes back as a message to the runner.
#[doc(hidden)]
pub struct Job {
    start: Box<Start>,
    ends_by_itself: bool,
}

type Start = dyn FnOnce(Recorder, Scope) -> LocalBoxFuture<'static, Delivery>;

/// Passes a job's result to the controller that has started it.
pub(super) type Delivery = Box<dyn FnOnce(&mut dyn Any) -> Vec<FollowUp> + Send>;

impl<P: Into<Plan>> From<P> for Decision {
    fn from(plan: P) -> Self {
        Self {
            plan: plan.into(),
            follow_ups: Vec::new(),
        }
    }
}

impl Job {
    /// Describes a job of a controller of type `C`. `ended` gets the result, or `None` if the work has panicked. The
    /// work is cancelled when the controller ends.
    pub fn new<C: Any, T: Send + 'static, W: Future<Output = T> + 'static>(
        work: impl FnOnce(Recorder) -> W + 'static,
        ended: impl FnOnce(&mut C, Option<T>) -> Vec<FollowUp> + Send + 'static,
    ) -> Self {
        let start = move |recorder: Recorder, scope: Scope| {
            let delivery = move |result: std::thread::Result<T>| -> Delivery {
                if let Err(panic) = &result {
                    scope.note_error(&format!("a job panicked: {}", panic_text(&**panic)));
                }
                Box::new(move |controller: &mut dyn Any| {
                    let controller = controller.downcast_mut::<C>();
                    ended(controller.expect("a controller starts only its own jobs"), result.ok())
                })
            };
            AssertUnwindSafe(work(recorder))
                .catch_unwind()
                .map(delivery)
                .boxed_local()
        };

        Self {
            start: Box::new(start),
            ends_by_itself: false,
        }
    }

    /// Declares that the work notices the end of its controller and cleans up. It is then not cancelled by a crash, and
    /// the restart waits for it.
    pub fn ending_by_itself(mut self) -> Self {
        self.ends_by_itself = true;
        self
    }

    /// Returns `None` if the job was cancelled.
    pub(super) async fn run(self, recorder: Recorder, scope: Scope) -> Option<Delivery> {
        let Self { start, ends_by_itself } = self;
        let work = start(recorder, scope.clone());
        tokio::select! {
            biased;
            () = scope.ended(), if !ends_by_itself => None,
            delivery = work => Some(delivery),
        }
    }
}
