//! A worker pool for expensive requests, which would block all other requests on a thread that serves connections.
//!
//! Switching threads costs tens of microseconds, so small requests, which are nearly all requests, run on the
//! connection's thread. The pool starts on first use and has one thread per core (2 to 16). Concurrency is limited by a
//! budget on the total size of the requests in progress. Each tenant may use only a part of the threads' queue and of the
//! budget, so that a request never waits behind more than a few of another tenant's.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::stream::{self, BoxStream, StreamExt as _};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tracing::Instrument as _;
use trierarch_api::ApiError;

use crate::clock::Deadline;
use crate::limits::fairness::scope;
use crate::limits::in_flight;
use crate::limits::tenant::{Tenant, TenantBudget};

/// The size from which a request runs on the worker pool. Both its body and the stored object count.
pub(crate) const HEAVY_BYTES: usize = 32 * 1024;
/// The maximum total size of the requests in progress. It is small because an object takes many times its size in
/// memory while it is modified.
const BUDGET_BYTES: usize = 4 << 20;
/// An additional budget for requests that are waiting for a webhook or an extension server.
const WAITING_BYTES: usize = 16 << 20;
/// The total size of one tenant's requests in progress, whether or not they are waiting for another server. They fit
/// into the waiting budget, so one tenant's hanging requests never keep the main budget.
const TENANT_BYTES: usize = WAITING_BYTES / 2;
/// The number of tasks that one tenant may have for each thread. A write spends much of its time waiting for the store.
const TENANT_TASKS_PER_THREAD: usize = 2;
/// The share of the budget that a read of the history takes.
const HISTORY_BYTES: u32 = 512 << 10;
const THREADS_MAX: usize = 16;

tokio::task_local! {
    /// What the current task holds.
    static TASK_PERMITS: RefCell<Permits>;
}

/// A task's share of the budgets.
struct Permits {
    bytes: OwnedSemaphorePermit,
    tenant: Option<Tenant>,
    tenant_task: Option<OwnedSemaphorePermit>,
    _tenant_bytes: Option<OwnedSemaphorePermit>,
    history_turn: Option<OwnedSemaphorePermit>,
    _tenant_history_turn: Option<OwnedSemaphorePermit>,
}

/// A thread pool for expensive requests.
pub(crate) struct WorkerPool {
    runtime: OnceLock<Option<Runtime>>,
    budget: Arc<Semaphore>,
    waiting_budget: Arc<Semaphore>,
    tenant_bytes: TenantBudget,
    tenant_tasks: TenantBudget,
    history_turn: Arc<Semaphore>,
    tenant_history_turns: TenantBudget,
}

impl Default for WorkerPool {
    fn default() -> Self {
        Self {
            runtime: OnceLock::new(),
            budget: Arc::new(Semaphore::new(BUDGET_BYTES)),
            waiting_budget: Arc::new(Semaphore::new(WAITING_BYTES)),
            tenant_bytes: TenantBudget::new(TENANT_BYTES),
            tenant_tasks: TenantBudget::new(threads() * TENANT_TASKS_PER_THREAD),
            history_turn: Arc::new(Semaphore::new(1)),
            tenant_history_turns: TenantBudget::new(1),
        }
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        if let Some(Some(runtime)) = self.runtime.take() {
            // do not wait for the remaining tasks, whose results are no longer needed
            runtime.shutdown_background();
        }
    }
}

impl WorkerPool {
    /// Runs `work` on the pool and returns its output. `bytes` is the size of the data that it processes.
    ///
    /// # Errors
    /// Returns 429 if the budget does not become available before the deadline, or 500 if `work` panics.
    pub(crate) async fn run<T, F>(&self, bytes: usize, deadline: Deadline, work: F) -> Result<T, ApiError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let bytes = u32::try_from(bytes.min(BUDGET_BYTES)).unwrap_or(u32::MAX);
        let permits = tokio::time::timeout(deadline.left(), self.acquire(current_tenant(), bytes)).await;
        self.run_with(permits.ok().flatten(), work).await
    }

    /// Like [`Self::run`], for a read of the history, which blocks its thread. One runs at a time, and tenants take
    /// turns. A read that waits for its turn holds no part of the pool.
    pub(crate) async fn run_history<T, F>(&self, deadline: Deadline, work: F) -> Result<T, ApiError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let permits = tokio::time::timeout(deadline.left(), self.acquire_for_history(current_tenant())).await;
        self.run_with(permits.ok().flatten(), work).await
    }

    async fn run_with<T, F>(&self, permits: Option<Permits>, work: F) -> Result<T, ApiError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let permits = permits.ok_or_else(in_flight::too_many)?;
        let Some(runtime) = self.runtime() else {
            return Ok(work.await);
        };
        let work = TASK_PERMITS.scope(RefCell::new(permits), work);
        // the task is cancelled if the client disconnects
        let mut work = AbortOnDrop(runtime.spawn(work.in_current_span()));
        (&mut work.0).await.map_err(|_panic| panic_error())
    }

    async fn acquire(&self, tenant: Option<Tenant>, bytes: u32) -> Option<Permits> {
        let (mut tenant_bytes, mut tenant_task) = (None, None);
        if let Some(tenant) = tenant {
            tenant_bytes = Some(self.tenant_bytes.of(tenant).acquire_many_owned(bytes).await.ok()?);
            tenant_task = Some(self.tenant_tasks.of(tenant).acquire_owned().await.ok()?);
        }
        Some(Permits {
            bytes: Arc::clone(&self.budget).acquire_many_owned(bytes).await.ok()?,
            tenant,
            tenant_task,
            _tenant_bytes: tenant_bytes,
            history_turn: None,
            _tenant_history_turn: None,
        })
    }

    async fn acquire_for_history(&self, tenant: Option<Tenant>) -> Option<Permits> {
        // The shared queue is served in order, and has at most one read of each tenant.
        let tenant_turns = self.tenant_history_turns.of(tenant.unwrap_or_default());
        let tenant_turn = tenant_turns.acquire_owned().await.ok()?;
        let turn = Arc::clone(&self.history_turn).acquire_owned().await.ok()?;
        // Waiting for the tenant's other budgets here would let its writes delay everyone's reads.
        let permits = self.acquire(None, HISTORY_BYTES).await?;
        Some(Permits {
            tenant,
            history_turn: Some(turn),
            _tenant_history_turn: Some(tenant_turn),
            ..permits
        })
    }

    /// Moves the current task to the waiting budget, if that has capacity. Call it before waiting for another server,
    /// whose own requests to this server may need the main budget.
    pub(crate) fn move_to_waiting_budget(&self) {
        let _light_work_has_no_room = TASK_PERMITS.try_with(|permits| {
            let mut permits = permits.borrow_mut();
            let bytes = u32::try_from(permits.bytes.num_permits()).unwrap_or(u32::MAX);
            if let Ok(waiting_permit) = Arc::clone(&self.waiting_budget).try_acquire_many_owned(bytes) {
                permits.bytes = waiting_permit;
                permits.tenant_task = None;
                permits.history_turn = None;
            }
        });
    }

    /// Produces `chunks` on the pool, slightly ahead of the reader of the returned stream.
    pub(crate) fn stream(
        &self,
        tenant: Option<Tenant>,
        mut chunks: impl Iterator<Item = Bytes> + Send + 'static,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let Some(runtime) = self.runtime() else {
            return stream::iter(chunks.map(Ok)).boxed();
        };
        let (sender, receiver) = mpsc::channel(1);
        let tenant_tasks = tenant.map(|tenant| self.tenant_tasks.of(tenant));
        runtime.spawn(async move {
            loop {
                let turn = OptionFuture::from(tenant_tasks.as_deref().map(Semaphore::acquire)).await;
                let Some(chunk) = chunks.next() else { break };
                drop(turn);
                if sender.send(Some(chunk)).await.is_err() {
                    return;
                }
            }
            let _nobody_reads = sender.send(None).await;
        });
        let received = stream::unfold(Some(receiver), |receiver| async {
            let mut receiver = receiver?;
            match receiver.recv().await {
                Some(Some(piece)) => Some((Ok(piece), Some(receiver))),
                Some(None) => None,
                // a truncated response must not appear complete
                None => Some((
                    Err(io::Error::other("the server encountered an unexpected error")),
                    None,
                )),
            }
        });
        received.boxed()
    }

    fn runtime(&self) -> Option<&Runtime> {
        let start = || {
            let started = Builder::new_multi_thread()
                .worker_threads(threads())
                .thread_name("api-heavy")
                .enable_all()
                .build();
            started
                .inspect_err(|error| tracing::warn!(%error, "Could not start the worker pool for large requests"))
                .ok()
        };
        self.runtime.get_or_init(start).as_ref()
    }
}

fn threads() -> usize {
    std::thread::available_parallelism()
        .map_or(1, usize::from)
        .clamp(2, THREADS_MAX)
}

/// Returns the tenant of the request that is running, on the pool or on the thread of its connection.
pub(crate) fn current_tenant() -> Option<Tenant> {
    TASK_PERMITS
        .try_with(|permits| permits.borrow().tenant)
        .unwrap_or_else(|_not_on_the_pool| scope::tenant())
}

/// A task that is aborted when this handle is dropped.
struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns the 500 error for a panic. The panicking thread has already printed the panic message.
pub(crate) fn panic_error() -> ApiError {
    ApiError::internal("the server encountered an unexpected error")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn work_runs_on_another_thread_and_a_panic_becomes_an_error() {
        let pool = WorkerPool::default();
        let deadline = Deadline::after(Duration::from_secs(10));
        let caller_thread = std::thread::current().id();
        let worker_thread = pool
            .run(1, deadline, async { std::thread::current().id() })
            .await
            .expect("it is done");
        assert_ne!(caller_thread, worker_thread);
        let failed = pool
            .run(usize::MAX, deadline, async {
                assert!(std::hint::black_box(false), "a bug")
            })
            .await;
        assert_eq!(
            failed.expect_err("it fails").reason,
            trierarch_api::Reason::InternalError
        );
        assert_eq!(
            pool.run(1, deadline, async { 7 }).await,
            Ok(7),
            "the pool still works after a panic"
        );
    }

    #[test]
    fn a_tenant_waits_for_its_own_tasks_and_others_do_not() {
        use futures::FutureExt as _;
        let pool = WorkerPool::default();
        let acquire = |tenant: u64| pool.acquire(Some(Tenant(tenant)), 1000).now_or_never().flatten();
        let held: Vec<Permits> = std::iter::from_fn(|| acquire(1)).collect();
        assert_eq!(held.len(), threads() * TENANT_TASKS_PER_THREAD);
        assert!(acquire(2).is_some());
    }

    #[test]
    fn reads_of_the_history_take_turns_and_leave_room_for_the_largest_write() {
        use futures::FutureExt as _;
        let pool = WorkerPool::default();
        let read = |tenant: u64| Box::pin(pool.acquire_for_history(Some(Tenant(tenant))));
        let running = read(1).now_or_never().flatten().expect("the pool is idle");
        let mut waiting = [1, 1, 1, 2, 3, 4, 5, 6, 7, 8].map(read);
        let mut first_ready = || waiting.iter_mut().position(|read| read.now_or_never().is_some());
        assert_eq!(first_ready(), None);
        assert!(pool.acquire(Some(Tenant(9)), 3 << 20).now_or_never().is_some());
        drop(running);
        assert_eq!(first_ready(), Some(3));
    }

    #[tokio::test]
    async fn a_truncated_stream_ends_with_an_error() {
        let pool = WorkerPool::default();
        let collect_chunks =
            |chunks: BoxStream<'static, io::Result<Bytes>>| chunks.map(|chunk| chunk.ok()).collect::<Vec<_>>();
        assert_eq!(
            collect_chunks(pool.stream(Some(Tenant(1)), ["a", "b"].map(Bytes::from).into_iter())).await,
            [Some("a".into()), Some("b".into())]
        );
        let fails = (0..2).map(|number| {
            assert!(number < 1, "a bug");
            Bytes::from_static(b"a")
        });
        assert_eq!(collect_chunks(pool.stream(None, fails)).await, [Some("a".into()), None]);
    }
}
