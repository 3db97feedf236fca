//! Confines a panic to one pod: it ends the pod's worker, also if it happens in one of the worker's tasks.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio_util::sync::CancellationToken;

use crate::task::Task;

tokio::task_local! {
    /// Ends the worker that is being polled.
    static END_WORKER: CancellationToken;
}

/// Polls a worker until it stops or panics, or until a task that it has [spawned](spawn) panics.
pub(super) async fn run_worker(mut worker: LocalBoxFuture<'static, ()>) {
    let end = CancellationToken::new();
    // The worker is only borrowed. actix calls it when it is dropped, and a panic during unwinding aborts the process.
    let running = END_WORKER.scope(end.clone(), AssertUnwindSafe(&mut worker).catch_unwind());
    drop(end.run_until_cancelled(running).await);

    let _the_panic_hook_reports_it = catch_unwind(AssertUnwindSafe(|| drop(worker)));
}

/// Starts a task of the calling worker, such as a probe.
pub(super) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Task {
    let end = END_WORKER.try_with(CancellationToken::clone).unwrap_or_default();
    Task::spawn(AssertUnwindSafe(work.boxed()).catch_unwind().map(move |outcome| {
        if outcome.is_err() {
            end.cancel();
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_panic_of_a_task_ends_its_worker() {
        let worker = async {
            let _probe = spawn(async { panic!("a bug in a probe") });
            std::future::pending::<()>().await;
        };

        let ended = tokio::time::timeout(Duration::from_secs(60), run_worker(worker.boxed_local()));
        ended.await.unwrap();
    }
}
