//! Threads on which actors run.

use std::io;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use tokio_util::sync::DropGuard;

/// How long an idle thread of Tokio's blocking pool lives. The pool gives work to its idle threads in turn, so after a
/// burst, a task that runs every second keeps one thread alive for each second of this time.
const POOL_KEEP_ALIVE: Duration = Duration::from_millis(1500);

/// Creates a single-threaded runtime whose blocking pool shrinks again after a burst of work.
///
/// # Errors
/// Returns an error if the runtime's file descriptors cannot be opened.
pub fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_keep_alive(POOL_KEEP_ALIVE)
        .build()
}

/// Runs `work` on a new thread with an actix system. Drops `ended` once all tasks of that thread have ended, and calls
/// `on_error` if the thread or its runtime cannot be created.
pub(crate) fn spawn(
    name: &str,
    work: impl FnOnce() -> LocalBoxFuture<'static, ()> + Send + 'static,
    ended: DropGuard,
    on_error: impl Fn(io::Error) + Clone + Send + 'static,
) {
    let on_runtime_error = on_error.clone();
    let body = move || {
        let _ended = ended;
        match runtime() {
            Ok(runtime) => actix::System::with_tokio_rt(|| runtime).block_on(async { work().await }),
            Err(error) => on_runtime_error(error),
        };
    };
    if let Err(error) = std::thread::Builder::new().name(name.to_owned()).spawn(body) {
        on_error(error);
    }
}
