//! The threads that serve connections, one for each core.
//!
//! Each has a runtime of its own, so a client's connection, its requests and their connections to backends stay in the
//! caches of one core. Such a runtime is of the multi-threaded kind only so that `block_in_place` works on it.

use std::cell::Cell;
use std::io;
use std::num::NonZero;

use tokio::runtime::{Builder, Handle, Runtime};

thread_local! {
    static INDEX: Cell<usize> = const { Cell::new(0) };
}

/// The default has no threads, and leaves connections on the runtime that accepts them.
#[derive(Default)]
pub(crate) struct Workers(Vec<Handle>);

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

/// Returns the number of the calling thread's worker.
pub(crate) fn current() -> usize {
    INDEX.get()
}

impl Workers {
    /// The threads run until their runtimes are dropped.
    pub(crate) fn start(count: usize) -> io::Result<(Self, Vec<Runtime>)> {
        let start = |index| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).on_thread_start(move || INDEX.set(index));
            builder.enable_all().build()
        };
        let runtimes = (0..count).map(start).collect::<io::Result<Vec<_>>>()?;
        let handles = runtimes.iter().map(|runtime| runtime.handle().clone());
        Ok((Self(handles.collect()), runtimes))
    }

    /// Returns the worker with the fewest connections and HTTP/2 requests.
    pub(crate) fn least_busy(&self) -> Handle {
        let chosen = self.0.iter().min_by_key(|worker| worker.metrics().num_alive_tasks());
        chosen.cloned().unwrap_or_else(Handle::current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_spread_evenly_and_know_their_worker() {
        let (workers, _runtimes) = Workers::start(3).unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        for sender in vec![sender; 6] {
            workers.least_busy().spawn(async move {
                sender.send(tokio::task::block_in_place(current)).unwrap();
                std::future::pending::<()>().await;
            });
        }
        let mut indexes = Vec::from_iter(receiver.iter().take(6));
        indexes.sort_unstable();
        assert_eq!(indexes, [0, 0, 1, 1, 2, 2]);
    }
}
