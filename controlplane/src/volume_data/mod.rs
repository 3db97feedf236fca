//! Backups of namespaces, their restores, and moves of volumes. See `docs/decisions/volume-data.md`.
//!
//! Any master serves the routes. The leader runs schedules and transfers. The agents do all work on the volumes' files.

mod agents;
mod backups;
mod images;
mod restores;
mod routes;
mod targets;
mod transfers;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use trierarch_apiserver::{ApiServer, Local};
use trierarch_controllers::Factory;

use self::backups::{Prunes, ScratchSpace, Slots};
pub(crate) use self::routes::mount;
use crate::replication::Replication;

/// The user as which masters write objects for backups, restores and moves.
pub(crate) const USER: &str = "system:volume-data-controller";

/// The files of this master that backups use, and the limits on their use.
pub(crate) struct Files {
    /// A directory for restic's cache and for temporary files. It is created when it is first needed.
    pub(crate) directory: PathBuf,
    pub(crate) images: trierarch_images::Store,
    pub(crate) replication: Arc<Replication>,
    scratch: ScratchSpace,
    /// The slots for listing backups and reading their objects.
    reads: Slots,
    /// The slots for preparing restores, which must not wait for backups.
    restores: Slots,
    /// The slots for other long operations.
    operations: Slots,
    prunes: Prunes,
}

impl Files {
    /// Also removes the temporary files of a backup during which this master was killed.
    pub(crate) fn new(
        data_dir: &Path,
        master: &str,
        images: trierarch_images::Store,
        replication: Arc<Replication>,
    ) -> Self {
        let directory = data_dir.join(crate::backups::CACHE_DIRECTORY);
        Self {
            scratch: ScratchSpace::new(&directory, master),
            directory,
            images,
            replication,
            reads: Slots::new(3, Duration::from_secs(30)),
            restores: Slots::new(2, Duration::from_secs(600)),
            prunes: Prunes::default(),
            operations: Slots::new(4, Duration::from_secs(600)),
        }
    }
}

/// What an operation needs.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) server: Arc<ApiServer>,
    /// The master's own client. In the leader's controllers, its writes are fenced by the term.
    pub(crate) local: Local,
    pub(crate) files: Arc<Files>,
}

/// Returns the leader's controllers. Their operations stop when the controllers are dropped.
pub(crate) fn controllers(services: &Services) -> Vec<Factory> {
    vec![
        transfers::controller(services.clone()),
        restores::controller(),
        backups::controller(services.clone()),
    ]
}
