//! Performs the steps of one transfer.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use trierarch_api::volumes::VOLUMES;
use trierarch_api::{ApiError, Object, Reason};
use trierarch_apiserver::handlers::subresource::eviction;
use trierarch_apiserver::local::Patch;
use trierarch_backup::session::Progress;

use super::Shared;
use super::plan::{self, Job, Reached, Step, Work, Write};
use super::sessions::{Link, Sessions};

/// The interval at which progress is written and a cancellation is noticed. The end of an operation is noticed at once.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The interval of the search for pods that were bound to the old node just before the hold.
const EVICTION_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

struct Task {
    shared: Arc<Shared>,
    id: String,
    reached: Reached,
    /// The work that is in `operation`.
    work: Option<Work>,
    /// At most one operation. Dropping the set stops it.
    operation: JoinSet<anyhow::Result<(Reached, Option<Link>)>>,
    link: Option<Link>,
    progress: Arc<Mutex<Progress>>,
}

/// Runs a transfer until it has no next step.
pub(super) async fn run(shared: Arc<Shared>, id: String) {
    let mut task = Task {
        shared,
        id,
        reached: Reached::Nothing,
        work: None,
        operation: JoinSet::new(),
        link: None,
        progress: Arc::default(),
    };
    loop {
        let result = match task.decide() {
            Some(Step::Idle) => return,
            Some(Step::Write(write)) => apply(&task.shared, *write).await,
            Some(Step::Keep(volume)) => task.shared.services.local.create(&VOLUMES, "", volume).await.map(drop),
            Some(Step::Evict(pods)) => {
                task.reached = Reached::Evicted;
                if let Err(error) = evict(&task.shared, &pods, true).await {
                    tracing::warn!(transfer = %task.id, %error, "Cannot evict a pod from a volume's former node");
                }
                Ok(())
            }
            Some(Step::Run(work, job)) => {
                Box::pin(task.supervise(work, job)).await;
                Ok(())
            }
            None => {
                sleep(RETRY_PAUSE).await;
                Ok(())
            }
        };
        match result {
            Err(error) if error.reason != Reason::Conflict => {
                let reached = Reached::Failed(format!("cannot update the volume: {}", error.message));
                if task.reached != reached {
                    tracing::warn!(transfer = %task.id, %error, "A step of a volume transfer failed");
                }
                // This aborts the transfer, unless a volume has been switched.
                task.reached = reached;
                sleep(RETRY_PAUSE).await;
            }
            _ => tokio::task::yield_now().await,
        }
    }
}

impl Task {
    /// Returns the next step, or `None` if an object cannot be read.
    fn decide(&self) -> Option<Step> {
        let view = self.shared.services.local.snapshot();
        let step = plan::next(&*view, &self.id, &self.reached, crate::clock::now());
        (!view.has_failed_read()).then_some(step)
    }

    /// Starts the work unless it is running, and waits for its end or for the time of the next decision.
    async fn supervise(&mut self, work: Work, job: Box<Job>) {
        if let Err(error) = evict(&self.shared, &job.pods, job.ignores_budgets).await {
            self.reached = Reached::Failed(plan::refusal(&error));
            return;
        }
        if self.work.as_ref() != Some(&work) {
            (self.work, self.operation, self.progress) = (Some(work.clone()), JoinSet::new(), Arc::default());
            let sessions = Sessions {
                shared: Arc::clone(&self.shared),
                job,
                progress: Arc::clone(&self.progress),
            };
            let link = self.link.take().filter(|_| work == Work::Seal);
            self.operation.spawn(sessions.run(work.clone(), link));
        }
        let interval = if work == Work::Seal {
            EVICTION_INTERVAL
        } else {
            PROGRESS_INTERVAL
        };
        if let Ok(Some(joined)) = timeout(interval, self.operation.join_next()).await {
            self.work = None;
            (self.reached, self.link) = joined
                .unwrap_or_else(|panic| Err(panic.into()))
                .unwrap_or_else(|error| (Reached::Failed(format!("{error:#}")), None));
            return;
        }
        let progress = self.progress.lock().clone();
        if work != Work::Seal && !progress.step.is_empty() {
            let writes = plan::publish(&*self.shared.services.local.snapshot(), &self.id, &work, &progress);
            for write in writes {
                let _best_effort = apply(&self.shared, write).await;
            }
        }
    }
}

/// Performs a write, which outlives a crash of the controller and delays its restart. The next task could otherwise
/// restore into a directory that a late switch puts into use.
async fn apply(shared: &Arc<Shared>, write: Write) -> Result<(), ApiError> {
    let shared = Arc::clone(shared);
    let hold = trierarch_supervision::hold_restart();
    let writing = tokio::spawn(async move {
        let _hold = hold;
        patch_and_record(&shared, write).await
    });
    writing.await.map_err(ApiError::internal)?
}

async fn patch_and_record(shared: &Shared, write: Write) -> Result<(), ApiError> {
    shared
        .services
        .local
        .patch(&write.key, Patch::Merge, write.patch, None)
        .await?;
    if let Some(report) = write.report {
        shared.recorder.record(report);
    }
    Ok(())
}

async fn evict(shared: &Shared, pods: &[Arc<Object>], ignores_budgets: bool) -> Result<(), ApiError> {
    let mut evictions = Vec::new();
    for pod in pods {
        evictions.push(eviction::evict(&shared.services.local, pod, ignores_budgets));
    }
    join_all(evictions).await.into_iter().collect()
}
