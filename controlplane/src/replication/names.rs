//! Name resolution for the masters' registry. It covers committed names and the names of images that one of the masters
//! has pulled.

use std::collections::BTreeSet;
use std::sync::Arc;

use trierarch_images::registry::{Names, NamesError, NamesFuture};
use trierarch_images::{Digest, Reference};
use trierarch_raft::View;

use super::agreed::{self, Entry};
use super::{Replication, local_names, now_ms};

/// Resolves image names for clients or for other masters.
pub struct ClusterNames {
    replication: Arc<Replication>,
    /// Whether lookups that miss locally are forwarded to the other masters.
    query_peers: bool,
}

impl ClusterNames {
    /// Creates the resolver for clients, which looks up missing images on the other masters.
    pub fn for_clients(replication: &Arc<Replication>) -> Self {
        Self {
            replication: Arc::clone(replication),
            query_peers: true,
        }
    }

    /// Creates the resolver for other masters. It serves only local content, even if that has no name yet.
    pub fn for_replicas(replication: &Arc<Replication>) -> Self {
        Self {
            replication: Arc::clone(replication),
            query_peers: false,
        }
    }

    /// Returns the committed digest of each name, as far as this master knows. It reads only from memory.
    pub(crate) fn committed(&self, names: &[Reference]) -> Vec<Option<Digest>> {
        let view = self.replication.raft.view();
        names.iter().map(|name| agreed::entry(&view, name)?.digest).collect()
    }

    async fn find(&self, name: &Reference) -> anyhow::Result<Option<Digest>> {
        let found = self.locate(name).await?;
        match name.digest() {
            Some(digest)
                if found.is_some() && self.query_peers && self.is_only_in_other_repositories(name, digest).await? =>
            {
                Ok(None)
            }
            _ => Ok(found),
        }
    }

    /// Returns true if a manifest exists only in other repositories. It must then be reported as missing, or clients
    /// would never push it to this repository. A manifest in no repository was pushed to a master of the first version,
    /// which did not name it.
    async fn is_only_in_other_repositories(&self, name: &Reference, digest: &Digest) -> anyhow::Result<bool> {
        let view = self.replication.raft.view();
        if agreed::entry(&view, name).is_some() {
            return Ok(false);
        }
        let (repository, wanted) = (name.repository(), digest.clone());
        let entries = agreed::entries(&view);
        let lookup = self.replication.on_disk(move |images| {
            let (this_repository, others): (Vec<_>, Vec<_>) = agreed::all(entries, local_names(images)?)
                .into_iter()
                .partition(|(name, _)| name.repository() == repository);
            let reaches_manifest = |names: Vec<(Reference, Digest)>| {
                images.is_reachable(names.into_iter().map(|(_, target)| target).collect(), &wanted)
            };
            // An index that has not been replicated here yet may reference the manifest.
            let all_known = this_repository.iter().all(|(_, target)| images.has_blob(target, None));
            Ok(all_known && !reaches_manifest(this_repository) && reaches_manifest(others))
        });
        lookup.await
    }

    async fn locate(&self, name: &Reference) -> anyhow::Result<Option<Digest>> {
        self.publish_pending_claim(name).await;
        let view = self.replication.view().await;
        // After "not found", a node would pull whatever has this name in a public registry.
        let committed = agreed::read(&view, name)?;
        let target = match (name.digest(), &committed) {
            (Some(digest), _) if !self.query_peers => digest.clone(),
            (
                _,
                Some(Entry {
                    digest: Some(digest), ..
                }),
            ) => digest.clone(),
            (Some(digest), Some(_deleted)) => {
                let since = view.get(&agreed::key(name)).map_or(0, |record| record.revision);
                let (named_later, wanted) = (agreed::named_since(&view, &name.repository(), since), digest.clone());
                // The manifest may have been pushed again, directly or as part of an index.
                if !self
                    .replication
                    .on_disk(move |images| Ok(images.is_reachable(named_later, &wanted)))
                    .await?
                {
                    return Ok(None);
                }
                digest.clone()
            }
            (None, Some(_deleted)) => return Ok(None),
            (Some(digest), None) => digest.clone(),
            (None, None) => return self.resolve_pulled(name).await,
        };
        let wanted = target.clone();
        if self
            .replication
            .on_disk(move |images| Ok(images.is_complete(&wanted)))
            .await?
        {
            return Ok(Some(target));
        }
        if !self.query_peers {
            return Ok(None);
        }
        match self.replication.fetch(name, &target).await {
            Ok(true) => {
                if let Some(entry) = committed.filter(|entry| entry.digest.is_some()) {
                    self.replication.apply_locally((name.clone(), entry)).await?;
                }
                Ok(Some(target))
            }
            // The content is lost. Another registry may have it, or its author can push it again.
            Ok(false) => Ok(None),
            // The image exists and will be replicated here, so the client must not fall back to another registry.
            Err(error) if committed.is_some() => {
                Err(error.context(format!("no reachable master has the content of {name}")))
            }
            Err(error) => {
                tracing::debug!(image = %name, error = format!("{error:#}"), "Could not fetch the image from another master");
                Ok(None)
            }
        }
    }

    /// Resolves a name that was never committed, which means that this master or another may have pulled the image.
    async fn resolve_pulled(&self, name: &Reference) -> anyhow::Result<Option<Digest>> {
        let wanted = name.clone();
        let local_digest = self.replication.on_disk(move |images| {
            Ok(images
                .name(&wanted)?
                .map(|record| record.digest)
                .filter(|digest| images.is_complete(digest)))
        });
        if let Some(digest) = local_digest.await? {
            return Ok(Some(digest));
        }
        if !self.query_peers {
            return Ok(None);
        }
        match self.replication.pull(name, &self.replication.peer_addresses()).await {
            Ok(image) => Ok(Some(image.target)),
            Err(error) => {
                tracing::debug!(image = %name, error = format!("{error:#}"), "Could not fetch the image from another master");
                Ok(None)
            }
        }
    }

    /// Publishes this master's pending claim for a name, if there is one.
    async fn publish_pending_claim(&self, name: &Reference) {
        let wanted = name.clone();
        if let Ok(Some(claim)) = self.replication.on_disk(move |images| images.claim_of(&wanted)).await
            && let Err(error) = self.replication.publish_claims(std::slice::from_ref(&claim)).await
        {
            tracing::debug!(image = %name, error = format!("{error:#}"), "Could not replicate a local image name to the other masters");
        }
    }

    async fn all(&self) -> anyhow::Result<Vec<(Reference, Digest)>> {
        let local = self.replication.on_disk(local_names).await?;
        Ok(agreed::all(agreed::entries(&self.replication.view().await), local))
    }

    /// Commits `digest` as the target of the names and applies the change locally. `None` deletes the names.
    async fn change(
        &self,
        names: impl Fn(&View) -> BTreeSet<Reference> + Send + Sync,
        digest: Option<&Digest>,
    ) -> anyhow::Result<()> {
        let now_ms = now_ms();
        let new_entry =
            |view: &View, name: &Reference| Entry::after(agreed::entry(view, name).as_ref(), digest.cloned(), now_ms);
        let changes = self
            .replication
            .commit(|view| {
                names(view)
                    .into_iter()
                    .map(|name| (name.clone(), new_entry(view, &name)))
                    .collect()
            })
            .await?;
        for change in changes {
            self.replication.apply_locally(change).await?;
        }
        Ok(())
    }

    /// Waits until a second master has the content of a new name.
    async fn replicate(&self, name: &Reference, digest: &Digest) -> anyhow::Result<()> {
        self.publish_pending_claim(name).await;
        // Requests to unreachable masters can take a long time to fail.
        tokio::select! {
            replicated = self.replication.replicate_content(name, digest) => replicated,
            reason = self.replication.wait_for_quorum_loss() => anyhow::bail!("no quorum: {reason}"),
        }
    }

    /// Like a push, but leaves a name as it is if it has a committed image.
    pub(crate) async fn push_if_absent(&self, name: &Reference, digest: &Digest) -> anyhow::Result<()> {
        self.replicate(name, digest).await?;
        let absent = |view: &View| {
            let is_absent =
                |name: &Reference| matches!(agreed::read(view, name), Ok(None | Some(Entry { digest: None, .. })));
            [name.clone(), name.with_digest(digest.clone())]
                .into_iter()
                .filter(is_absent)
                .collect()
        };
        self.change(absent, Some(digest)).await
    }

    async fn push(&self, name: &Reference, digest: &Digest) -> anyhow::Result<()> {
        self.replicate(name, digest).await?;
        let names = BTreeSet::from([name.clone(), name.with_digest(digest.clone())]);
        self.change(|_| names.clone(), Some(digest)).await
    }

    async fn delete(&self, name: &Reference) -> anyhow::Result<bool> {
        self.publish_pending_claim(name).await;
        let local = self.replication.on_disk(local_names).await?;
        // Deleting by digest removes all names that point to it. A tag that now points elsewhere belongs to another
        // image.
        let names_to_delete = |view: &View| match name.digest() {
            None => BTreeSet::from([name.clone()]),
            Some(digest) => {
                let all = agreed::all(agreed::entries(view), local.clone()).into_iter();
                all.filter(|(other, target)| target == digest && other.repository() == name.repository())
                    .map(|(other, _)| other)
                    .collect()
            }
        };
        let view = self.replication.view().await;
        let known = names_to_delete(&view)
            .iter()
            .any(|name| agreed::entry(&view, name).map_or(local.contains_key(name), |entry| entry.digest.is_some()));
        if !known && agreed::read(&view, name).is_ok() && self.find(name).await?.is_none() {
            return Ok(false);
        }
        self.change(
            |view| names_to_delete(view).into_iter().chain([name.clone()]).collect(),
            None,
        )
        .await?;
        Ok(true)
    }
}

impl Names for ClusterNames {
    fn get<'a>(&'a self, name: &'a Reference) -> NamesFuture<'a, Option<Digest>> {
        Box::pin(async move { self.find(name).await.map_err(unavailable) })
    }

    fn list(&self) -> NamesFuture<'_, Vec<(Reference, Digest)>> {
        Box::pin(async move { self.all().await.map_err(unavailable) })
    }

    fn set<'a>(&'a self, name: &'a Reference, target: &'a Digest) -> NamesFuture<'a, ()> {
        Box::pin(async move {
            self.push(name, target).await.map_err(|error| {
                tracing::warn!(image = %name, error = format!("{error:#}"), "A push was not acknowledged");
                unavailable(error.context("the masters could not store the image: push again"))
            })
        })
    }

    fn remove<'a>(&'a self, name: &'a Reference) -> NamesFuture<'a, bool> {
        Box::pin(async move { self.delete(name).await.map_err(unavailable) })
    }
}

fn unavailable(error: anyhow::Error) -> NamesError {
    match error.downcast() {
        Ok(error) => NamesError::Store(error),
        Err(error) => NamesError::Unavailable(format!("{error:#}")),
    }
}
