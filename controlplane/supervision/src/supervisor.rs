//! Runs one component, and acts on its failures.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::sync::{SetOnce, watch};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::child::{Factory, OnFailure};
use crate::failure::{Failure, Fatal};
use crate::record::Record;
use crate::registry::Registration;
use crate::scope::{CURRENT, Run, Scope};

/// A component that blocks its thread for this long is stalled.
const POLL_TIME_LIMIT: Duration = Duration::from_secs(60);
/// How long a restart waits for the blocking work of the failed run, which may hang on a device forever.
const HOLD_TIME_MAX: Duration = Duration::from_secs(60);

/// The supervisor of one component.
pub(crate) struct Supervisor {
    pub(crate) name: &'static str,
    pub(crate) on_failure: OnFailure,
    pub(crate) backoff_max: Duration,
    pub(crate) parent: Option<Scope>,
    pub(crate) registration: Registration,
    /// Whether each of the components that must start first has started.
    pub(crate) earlier: Vec<watch::Receiver<bool>>,
    pub(crate) has_started: watch::Sender<bool>,
    pub(crate) stop: CancellationToken,
}

/// The run that follows a failure.
struct NextRun {
    backoff: Duration,
    failure: Arc<SetOnce<Failure>>,
}

impl Supervisor {
    /// Runs the component until it is asked to stop.
    pub(crate) async fn supervise(self, mut factory: Factory) {
        // At this level, the span names the component under every log filter.
        let span = tracing::error_span!(parent: None, "component", actor = self.name);
        let mut failure = self.registration.expect_run();
        while !self.stop.is_cancelled() {
            let scope = self.begin_run(failure);
            let run = self.run(&mut factory, &scope).instrument(span.clone());
            let Some(next) = CURRENT.scope(scope.clone(), run).await else {
                break;
            };

            failure = next.failure;
            let waiting = Box::pin(self.wait_for_restart(&scope, next.backoff));
            self.stop.run_until_cancelled(waiting).await;
        }
        self.registration.reporter.stopped();
    }

    fn begin_run(&self, failure: Arc<SetOnce<Failure>>) -> Scope {
        self.registration.reporter.update(Record::starting);
        Scope(Arc::new(Run {
            name: self.name,
            parent: self.parent.clone(),
            components: self.registration.components.clone(),
            reporter: self.registration.reporter.clone(),
            failure,
            has_started: self.has_started.clone(),
            ..Run::default()
        }))
    }

    /// Runs the component once. Returns `None` if it was asked to stop.
    async fn run(&self, factory: &mut Factory, scope: &Scope) -> Option<NextRun> {
        let mut instance = None;
        let running = async {
            all_started(self.earlier.clone()).await;
            match catch(|| factory(scope)) {
                Ok(created) => until_failure(&mut instance.insert(created).run, scope).await,
                Err(failure) => failure,
            }
        };
        let failure = tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            failure = scope.0.failure.wait() => Some(failure.clone()),
            failure = running => Some(failure),
        };
        let next = failure.map(|failure| self.report(failure));

        let (run, mut stop) = instance.map_or((None, None), |instance| (Some(instance.run), instance.stop));
        let _the_panic_hook_reports_it = catch(|| drop(run));
        scope.0.ended.cancel();
        scope.0.subtrees.close();
        scope.0.subtrees.wait().await;

        if let Some(stop) = stop.as_mut().filter(|_| next.is_none()) {
            until_failure(stop, scope).await;
        }
        let _the_panic_hook_reports_it = catch(|| drop(stop));
        next
    }

    /// Records a failure and passes it on as declared.
    fn report(&self, failure: Failure) -> NextRun {
        // A crash that is requested once this one is visible must reach the next run.
        let next_failure = self.registration.expect_run();

        let name = self.name;
        let components = &self.registration.components;
        let backoff = self.registration.reporter.crashed(&failure);
        components.announce_crash();

        match self.on_failure {
            OnFailure::Restart => tracing::warn!(error = %failure, "Component failed and will be restarted"),
            OnFailure::EndProcess => components.end_process(Fatal { name, failure }),
        }
        NextRun {
            backoff,
            failure: next_failure,
        }
    }

    async fn wait_for_restart(&self, failed: &Scope, backoff: Duration) {
        if self.on_failure != OnFailure::Restart {
            return std::future::pending().await;
        }

        tokio::time::sleep(backoff.min(self.backoff_max)).await;
        failed.0.holds.close();
        if tokio::time::timeout(HOLD_TIME_MAX, failed.0.holds.wait())
            .await
            .is_err()
        {
            tracing::warn!(actor = self.name, "Stopped waiting for the work of a failed component");
        }
    }
}

/// Waits until all of these components have started, and forever if one has stopped before that.
pub(crate) async fn all_started(components: Vec<watch::Receiver<bool>>) {
    for mut has_started in components {
        if has_started.wait_for(|has_started| *has_started).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Polls `work` until it ends or panics.
fn until_failure(work: &mut LocalBoxFuture<'static, ()>, scope: &Scope) -> impl Future<Output = Failure> {
    poll_fn(move |task| {
        let _working = scope.working(POLL_TIME_LIMIT);
        catch(|| work.poll_unpin(task).map(|()| Failure::Ended)).unwrap_or_else(Poll::Ready)
    })
}

fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Failure> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| Failure::from_panic(&*panic))
}
