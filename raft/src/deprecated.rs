//! The former names of public items, which keep working. Nothing in this workspace uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod events {
    #[deprecated = "renamed to `RaftEventStream`"]
    pub type Happenings = crate::events::RaftEventStream;
    #[deprecated = "renamed to `RaftEvent`"]
    pub type Happening = crate::events::RaftEvent;
}

pub(crate) mod recover {
    #[deprecated = "renamed to `inspect`"]
    pub use crate::recover::inspect as look;
}

pub(crate) mod restore {
    use std::path::Path;

    use crate::backup::{BackupError, BackupHeader};

    #[deprecated = "use `restore_with`"]
    pub fn restore(
        path: &Path,
        store_dir: &Path,
        cluster_id: &str,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<BackupHeader, BackupError> {
        crate::restore::restore_with(path, store_dir, cluster_id, progress, &mut |_| Ok(Vec::new()))
    }
}

impl crate::experiment::FaultKind {
    #[deprecated = "renamed to `affects_messages`"]
    pub const fn is_of_messages(self) -> bool {
        self.affects_messages()
    }
}

impl crate::Watcher {
    #[deprecated = "renamed to `holds_budget`"]
    pub fn holds_room(&self) -> bool {
        self.holds_budget()
    }
}

impl crate::Store {
    #[deprecated = "renamed to `txn_batched`"]
    pub async fn txn_in_company(
        &self,
        txn: crate::Txn,
        durability: crate::Durability,
        deadline: std::time::Duration,
    ) -> Result<crate::Committed, crate::StoreError> {
        self.txn_batched(txn, durability, deadline).await
    }

    #[deprecated = "renamed to `raft_events`"]
    pub fn happenings(&self) -> crate::events::RaftEventStream {
        self.raft_events()
    }

    #[deprecated = "renamed to `responsive_voters`"]
    pub fn answering(&self) -> std::collections::BTreeSet<crate::NodeId> {
        self.responsive_voters()
    }
}
