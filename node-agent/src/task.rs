//! Starts tasks. The functions here box their work, so that Tokio's task code is compiled once and not for each caller.

use std::any::Any;

use futures::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

/// A background task that is aborted when this handle is dropped.
pub struct Task(JoinHandle<()>);

impl Task {
    /// Starts a task. If a component is the caller, a panic of the task is a crash of that component.
    pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        let work: BoxFuture<'static, ()> = Box::pin(work);
        Self(tokio::spawn(trierarch_supervision::linked(work)))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Starts a task that belongs to no component, such as one that serves a connection.
pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(Box::pin(work) as BoxFuture<'static, ()>)
}

/// Like [`spawn`], for `Drop` and an actor's `stopped`. These also run while the runtime shuts down, when starting a task
/// would panic, and `work` is then dropped.
pub(crate) fn spawn_unless_exiting(work: impl Future<Output = ()> + Send + 'static) {
    if tokio::runtime::Handle::try_current().is_ok() {
        spawn(work);
    }
}

/// Like [`tokio::task::spawn_blocking`]: `work` starts immediately, and continues if the returned future is dropped.
/// The calling component does not restart until `work` has ended.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let running = trierarch_supervision::spawn_blocking(work);
    async {
        Ok(*running
            .await?
            .downcast()
            .expect("the result has the type that `work` returns"))
    }
}
