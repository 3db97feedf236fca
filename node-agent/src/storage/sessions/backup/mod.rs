//! Backs up a group of volumes as they are at one moment.
//!
//! The agent copies the volumes while their pods run, and copies the last changes while the pods are frozen. restic then
//! reads the copies, so a slow target does not affect the pods.

mod annotations;
mod budget;
mod copies;
mod hooks;
mod moment;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::Pod;
use trierarch_backup::session::{Outcome, Request};
use trierarch_client::Reflector;

use self::budget::Budget;
use self::copies::VolumeCopy;
use self::moment::Attempt;
use super::{Reporter, directory, ensure_space, restic, seals};
use crate::pod::runs::POD_UID;
use crate::storage::context::StorageContext;

/// The number of attempts to get a freeze that holds.
const ATTEMPTS: usize = 3;
/// The interval at which the free space is checked while copies exist.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);
/// The bounds of the distance from disk pressure at which a backup stops. It covers the writes between two checks.
const SPACE_MARGIN_BYTES_MIN: u64 = 8 << 20;
const SPACE_MARGIN_BYTES_MAX: u64 = 256 << 20;

/// Saves one snapshot of each volume. Dropping the future thaws the pods, runs their post hooks and removes the copies.
pub(super) async fn run(
    context: &Arc<StorageContext>,
    pods: &Reflector<Pod>,
    request: &Request,
    reporter: &Reporter,
) -> anyhow::Result<Outcome> {
    // The master also asks for volumes whose transfer is being aborted, and only the node knows whether that is done.
    for volume in &request.volumes {
        seals::ensure_no_other(&directory(context, volume)?, &volume.name, &request.id)?;
    }
    // An invalid hook is reported before the copy, which can take long.
    moment::read_settings(context, pods, &request.volumes)?;
    moment::ensure_freezable(context, &request.volumes)?;
    reporter.report("opening the repository", 0, 0);
    restic::check(context, &request.repository).await?;
    let budget = Budget::new(Duration::from_millis(request.hook_milliseconds));
    let mut reason = String::new();
    for _ in 0..ATTEMPTS {
        reporter.report("checking the free space", 0, 0);
        let (copies, bytes) = copies::create(context, &request.volumes).await?;
        let margin_bytes = bytes.clamp(SPACE_MARGIN_BYTES_MIN, SPACE_MARGIN_BYTES_MAX);
        let attempt = tokio::select! {
            attempt = Box::pin(attempt(context, pods, request, copies, &budget, reporter)) => attempt?,
            error = await_lack_of_space(context, margin_bytes) => return Err(error),
        };
        match attempt {
            Attempt::Captured(outcome) => return Ok(outcome),
            Attempt::Interrupted(latest) => reason = latest,
        }
    }
    bail!("no consistent copy was made in {ATTEMPTS} attempts: {reason}")
}

/// Runs the post hooks that a killed agent has left pending. The runtime has already thawed the pods, and the copies are
/// removed with the other scratch directories.
pub(super) fn recover(context: &Arc<StorageContext>, pods: &Reflector<Pod>) {
    for sandbox in context.runtime.list_sandboxes() {
        let uid = sandbox.spec.labels.get(POD_UID);
        let uid = uid.filter(|uid| hooks::pending_file(context, uid).exists());
        if let Some(pod) = uid.and_then(|uid| moment::find_pod(context, pods, uid)) {
            let context = Arc::clone(context);
            crate::threads::detach(move || hooks::run_pending(&context, &pod));
        }
    }
}

/// Fills the copies, saves them if they are of one moment, and removes them.
async fn attempt(
    context: &Arc<StorageContext>,
    pods: &Reflector<Pod>,
    request: &Request,
    copies: Vec<VolumeCopy>,
    budget: &Budget,
    reporter: &Reporter,
) -> anyhow::Result<Attempt> {
    copies::converge(&copies, reporter).await?;
    let mut attempt = moment::capture(context, pods, &request.volumes, &copies, budget, reporter).await?;
    for (volume, copy) in request.volumes.iter().zip(copies) {
        if let Attempt::Captured(outcome) = &mut attempt {
            let step = format!("saving {}", copy.claim);
            reporter.report(&step, 0, 0);
            let progress = |done: u64, total: u64| reporter.report(&step, done, total);
            let (repository, tags) = (&request.repository, &request.tags);
            let saved = restic::back_up(context, repository, &copy.path, &copy.claim, tags, &progress).await;
            let saved = saved.with_context(|| format!("cannot save claim {}", copy.claim))?;
            let mut volume = volume.clone();
            (volume.snapshot, volume.bytes, volume.files) = (saved.snapshot, saved.bytes, saved.files);
            outcome.volumes.push(volume);
        }
        copy.remove().await;
    }
    Ok(attempt)
}

/// Returns once the node is within `margin_bytes` of disk pressure. Even a copy with reflinks grows as the pods write.
async fn await_lack_of_space(context: &StorageContext, margin_bytes: u64) -> anyhow::Error {
    loop {
        tokio::time::sleep(SPACE_INTERVAL).await;
        if let Err(error) = ensure_space(context, margin_bytes) {
            return error.context("the backup was stopped so that its copy causes no eviction");
        }
    }
}
