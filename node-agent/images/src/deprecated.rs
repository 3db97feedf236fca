//! The former names and signatures of public items, which keep working. No product code uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod registry {
    #[deprecated = "renamed to `NamesFuture`"]
    pub use crate::registry::NamesFuture as Answer;
}

impl crate::Store {
    #[deprecated = "renamed to `is_reachable`"]
    pub fn leads_to(&self, from: Vec<crate::Digest>, manifest: &crate::Digest) -> bool {
        self.is_reachable(from, manifest)
    }

    #[deprecated = "renamed to `detach_from_cluster`"]
    pub fn forget_cluster(&self) -> Result<(), crate::StoreError> {
        self.detach_from_cluster()
    }

    #[deprecated = "renamed to `acknowledge_claim`"]
    pub fn settle(&self, claim: &crate::Claim) -> Result<(), crate::StoreError> {
        self.acknowledge_claim(claim)
    }

    #[deprecated = "renamed to `apply_cluster_name`"]
    pub fn follow(
        &self,
        name: &crate::Reference,
        digest: Option<&crate::Digest>,
        time: u64,
    ) -> Result<(), crate::StoreError> {
        self.apply_cluster_name(name, digest, time)
    }

    #[deprecated = "renamed to `auto_gc`"]
    pub fn tidy(&self, now: std::time::SystemTime) -> Result<crate::Collected, crate::StoreError> {
        self.auto_gc(now)
    }

    #[deprecated = "renamed to `is_complete`"]
    pub fn is_whole(&self, digest: &crate::Digest) -> bool {
        self.is_complete(digest)
    }
}

impl crate::Store {
    #[deprecated = "renamed to `reclaim_space`"]
    pub fn free_space(
        &self,
        disk: crate::to_remove::DiskUse,
        policy: &crate::to_remove::Policy,
        now: std::time::SystemTime,
    ) -> Result<Vec<String>, crate::StoreError> {
        self.reclaim_space(disk, policy, now)
    }
}

impl crate::to_remove::DiskUse {
    #[deprecated = "renamed to `with_capped_capacity`"]
    pub fn counted(self) -> Self {
        self.with_capped_capacity()
    }
}

pub(crate) mod root {
    use std::sync::Arc;

    use crate::auth::Auth;
    use crate::client::login::{LoginError, check_login_with};

    #[deprecated = "use `check_login_with`"]
    pub async fn check_login(host: &str, auth: Auth) -> Result<(), LoginError> {
        check_login_with(host, auth, Arc::default()).await
    }
}
