//! `--prune`: finds and deletes the objects that were applied earlier and are no longer in the files.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use serde_json::Value;
use trierarch_api::json::at;
use trierarch_console::output::note;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::discovery::{Discovery, Resource};
use trierarch_session::manifest::{FileArgs, Loaded};

use crate::deletion::Deletion;
use crate::errors::{self, with_source};
use crate::last_applied;
use crate::mutate::{DryRun, Report};
use crate::select::{self, DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, ObjectSelection, Selector};

const DEFAULT_ALLOWLIST: &[&str] = &[
    "core/v1/ConfigMap",
    "core/v1/Endpoints",
    "core/v1/PersistentVolumeClaim",
    "core/v1/Pod",
    "core/v1/ReplicationController",
    "core/v1/Secret",
    "core/v1/Service",
    "batch/v1/Job",
    "batch/v1/CronJob",
    "networking.k8s.io/v1/Ingress",
    "apps/v1/DaemonSet",
    "apps/v1/Deployment",
    "apps/v1/ReplicaSet",
    "apps/v1/StatefulSet",
    "core/v1/Namespace",
    "core/v1/PersistentVolume",
];

/// The pruning flags of `apply` and `diff`.
#[derive(clap::Args, Debug)]
pub struct PruneArgs {
    /// Delete the objects that were applied earlier and are not in the files
    #[arg(long, bool_flag(false))]
    pub prune: bool,
    /// With --prune, a kind to consider instead of the common built-in ones, such as core/v1/Secret (may be repeated)
    #[arg(long, value_name = "GROUP/VERSION/KIND")]
    pub prune_allowlist: Vec<String>,
}

impl PruneArgs {
    /// Loads the objects that have the labels. With `--prune`, documents of unknown kinds are included, so that they
    /// cause an error: a misspelled List has no labels, and its items would be pruned.
    pub async fn load(
        &self,
        session: &Session,
        files: &FileArgs,
        labels: Option<&Selector>,
    ) -> anyhow::Result<(Vec<Loaded>, Vec<anyhow::Error>)> {
        if !self.prune {
            return select::load_each(files, labels);
        }

        let discovery = session.discovery().await?;
        select::load_each_or(files, labels, |object| {
            discovery
                .by_kind(at(object, "/apiVersion"), at(object, "/kind"))
                .is_none()
        })
    }

    /// Returns the resources to prune. There are none without `--prune`.
    pub fn resources(&self, discovery: &Discovery) -> anyhow::Result<Vec<Arc<Resource>>> {
        if !self.prune {
            return Ok(Vec::new());
        }
        if !self.prune_allowlist.is_empty() {
            return self
                .prune_allowlist
                .iter()
                .map(|entry| parse_entry(discovery, entry))
                .collect();
        }

        note("Warning: without --prune-allowlist, --prune includes Namespaces and PersistentVolumes, even with -n");
        DEFAULT_ALLOWLIST
            .iter()
            .map(|entry| parse_entry(discovery, entry))
            .collect()
    }
}

fn parse_entry(discovery: &Discovery, entry: &str) -> anyhow::Result<Arc<Resource>> {
    let parts: Vec<&str> = entry.split('/').collect();
    let [group, version, kind] = parts[..] else {
        bail!("invalid GroupVersionKind format: {entry}, please follow <group/version/kind>");
    };
    find_kind(discovery, if group == "core" { "" } else { group }, version, kind)
}

/// Returns the resource of a kind. An empty version selects the preferred one.
pub fn find_kind(discovery: &Discovery, group: &str, version: &str, kind: &str) -> anyhow::Result<Arc<Resource>> {
    discovery
        .resources
        .iter()
        .filter(|resource| version.is_empty() || resource.version == version)
        .find(|resource| resource.group == group && resource.kind == kind)
        .cloned()
        .with_context(|| match version {
            "" => format!("no matches for kind {kind:?} in group {group:?}"),
            _ => format!(
                "no matches for kind {kind:?} in version {:?}",
                format!("{group}/{version}").trim_start_matches('/')
            ),
        })
}

/// Returns the collections to search, with the cluster-scoped ones last. None of them spans several namespaces.
pub fn collections(resources: &[Arc<Resource>], namespaces: &BTreeSet<String>) -> Vec<ObjectSelection> {
    let mut found = Vec::new();
    for namespace in namespaces.iter().map(Some).chain([None]) {
        let in_scope = resources
            .iter()
            .filter(|resource| resource.namespaced == namespace.is_some());
        found.extend(in_scope.map(|resource| ObjectSelection::All {
            resource: Arc::clone(resource),
            namespace: namespace.cloned(),
        }));
    }
    found
}

/// The objects in the files, which pruning leaves alone.
#[derive(Default)]
pub struct Kept {
    uids: HashSet<String>,
    namespaces: BTreeSet<String>,
}

impl Kept {
    pub fn add(&mut self, target: &FetchedObject, live: &Value) {
        self.uids.insert(at(live, "/metadata/uid").to_owned());
        self.namespaces.extend(target.namespace.clone());
    }

    /// Returns the namespaces of the objects and that of `-n`. The kubeconfig's default namespace does not count.
    pub fn pruned_namespaces(&self, session: &Session) -> BTreeSet<String> {
        let given = session.namespace_given.then_some(&session.namespace);
        self.namespaces.iter().chain(given).cloned().collect()
    }

    /// Lists the other objects that have the labels, and fails if any collection cannot be read.
    pub async fn others(
        &self,
        session: &Session,
        collections: Vec<ObjectSelection>,
        labels: Option<&Selector>,
    ) -> anyhow::Result<Vec<FetchedObject>> {
        let filter = ListFilter {
            labels: labels.cloned(),
            chunk: DEFAULT_PAGE_SIZE,
            ..ListFilter::default()
        };
        let (mut found, failures) = Box::pin(select::fetch(session, collections, &filter)).await;
        errors::aggregate(failures)?;

        found.retain(|other| !self.uids.contains(at(&other.object, "/metadata/uid")));
        Ok(found)
    }

    /// Lists those other objects in a collection that have the labels and the last-applied annotation.
    pub async fn applied_others(
        &self,
        session: &Session,
        collection: ObjectSelection,
        labels: Option<&Selector>,
    ) -> anyhow::Result<Vec<FetchedObject>> {
        let mut found = self.others(session, vec![collection], labels).await?;
        found.retain(|other| last_applied::text(&other.object).is_some());
        Ok(found)
    }
}

/// Deletes and reports objects. It stops at the first error.
pub struct Pruner<'a> {
    pub session: &'a Session,
    pub report: &'a Report,
    pub deletion: Deletion<'a>,
    pub kept: &'a Kept,
}

impl Pruner<'_> {
    /// Prunes one collection after the other.
    pub async fn prune_by_labels(&self, resources: &[Arc<Resource>], labels: Option<&Selector>) -> anyhow::Result<()> {
        for collection in collections(resources, &self.kept.pruned_namespaces(self.session)) {
            let obsolete = self.kept.applied_others(self.session, collection, labels).await?;
            self.delete(&obsolete).await?;
        }
        Ok(())
    }

    pub async fn delete(&self, targets: &[FetchedObject]) -> anyhow::Result<()> {
        for target in targets {
            if self.deletion.dry_run != DryRun::Client {
                let uid = target.object["metadata"]["uid"].as_str();
                let request = Deletion { uid, ..self.deletion }.request(target);
                self.session
                    .send(request)
                    .await
                    .map_err(|error| with_source(error, "pruning", Some(&target.title())))?;
            }
            self.report.show(&target.object, "pruned")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::sample_discovery;

    #[test]
    fn a_mistyped_allowlist_entry_is_an_error() {
        for entry in [
            "",
            "//",
            "v1/Pod",
            "core/v2/Pod",
            "apps/v1/Pod",
            "core/v1/Pod,core/v1/Service",
        ] {
            assert!(parse_entry(&sample_discovery(), entry).is_err(), "{entry}");
        }
    }

    #[test]
    fn a_namespaced_kind_is_searched_only_in_the_given_namespaces() {
        let resources = ["core/v1/Namespace", "/v1/Pod"].map(|entry| parse_entry(&sample_discovery(), entry).unwrap());
        let collection = |index: usize, namespace: Option<&str>| ObjectSelection::All {
            resource: Arc::clone(&resources[index]),
            namespace: namespace.map(str::to_owned),
        };

        assert_eq!(collections(&resources, &BTreeSet::new()), [collection(0, None)]);
        assert_eq!(
            collections(&resources, &BTreeSet::from(["shop".to_owned()])),
            [collection(1, Some("shop")), collection(0, None)]
        );
    }
}
