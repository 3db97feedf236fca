//! `--applyset`: a parent object records the kinds and namespaces of applied objects, and a label marks each of them.
//!
//! The record grows before anything is applied and shrinks only after pruning, so an interrupted run loses no member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_api::Reason;
use trierarch_api::json::{at, items};
use trierarch_console::output::note;
use trierarch_session::discovery::{Discovery, Resource};
use trierarch_session::path_segment::{Name, check_namespace};
use trierarch_session::{Session, escape};

use super::prune::{Pruner, collections, find_kind};
use super::server_side::ServerSide;
use crate::errors;
use crate::mutate::DryRun;
use crate::select::{FetchedObject, Selector};

const ID_LABEL: &str = "applyset.kubernetes.io/id";
const MEMBER_LABEL: &str = "applyset.kubernetes.io/part-of";
const PARENT_TYPE_LABEL: &str = "applyset.kubernetes.io/is-parent-type";
const TOOLING: &str = "applyset.kubernetes.io/tooling";
const NAMESPACES: &str = "applyset.kubernetes.io/additional-namespaces";
const KINDS: &str = "applyset.kubernetes.io/contains-group-kinds";
/// The annotation that older versions of kubectl write instead of [`KINDS`].
const RESOURCES: &str = "applyset.kubernetes.io/contains-group-resources";

/// An ApplySet whose members are being applied.
pub struct ApplySet {
    parent: FetchedObject,
    previous: Inventory,
    next: Inventory,
    dry_run: DryRun,
    validation: &'static str,
}

/// Where the members of a set are.
#[derive(Clone, Default)]
struct Inventory {
    /// The resources, by names such as `Deployment.apps`.
    kinds: BTreeMap<String, Arc<Resource>>,
    namespaces: BTreeSet<String>,
}

impl ApplySet {
    /// Checks the parent, labels the members, and adds their kinds and namespaces to the parent.
    pub async fn begin(
        session: &Session,
        reference: &str,
        members: &mut [FetchedObject],
        dry_run: DryRun,
        validation: &'static str,
    ) -> anyhow::Result<Self> {
        ensure!(
            std::env::var("KUBECTL_APPLYSET").is_ok_and(|value| value.eq_ignore_ascii_case("true")),
            "--applyset is an alpha feature of Kubernetes: set KUBECTL_APPLYSET=true to use it"
        );
        let discovery = session.discovery().await?;
        let mut parent = parse_parent(&discovery, reference, &session.namespace)
            .with_context(|| format!("invalid parent reference {reference:?}"))?;
        ensure!(
            session.namespace_given || !parent.resource.namespaced,
            "namespace is required to use namespace-scoped ApplySet"
        );

        let mut previous = Inventory::default();
        if let Some(live) = Box::pin(fetch_parent(session, &parent)).await? {
            parent.object = live;
            previous = Inventory::read(&discovery, &parent)
                .with_context(|| format!("cannot use {} as an ApplySet parent", parent.title()))?;
        }

        let id = id_of(&parent);
        let mut next = Inventory::default();
        let mut both = previous.clone();
        for member in members {
            let labels = &mut member.object["metadata"]["labels"];
            ensure!(
                labels.is_object() || labels.is_null(),
                "the labels of {:?} must be a map",
                member.name
            );
            ensure!(
                labels.get(MEMBER_LABEL).is_none(),
                "ApplySet label {MEMBER_LABEL:?} already set in input data"
            );
            labels[MEMBER_LABEL] = json!(id);

            for inventory in [&mut next, &mut both] {
                inventory.add_kind(Arc::clone(&member.resource));
                inventory.namespaces.extend(member.namespace.clone());
            }
        }

        let set = Self {
            parent,
            previous,
            next,
            dry_run,
            validation,
        };
        Box::pin(set.store(session, &both)).await?;
        Ok(set)
    }

    /// Deletes the former members, and removes their kinds and namespaces from the parent.
    pub async fn finish(&self, pruner: &Pruner<'_>) -> anyhow::Result<()> {
        let resources: Vec<_> = self.previous.kinds.values().cloned().collect();
        let searched = collections(&resources, &self.previous.namespaces);
        let labels = Selector::labels(&format!("{MEMBER_LABEL}={}", id_of(&self.parent)));
        let obsolete = pruner.kept.others(pruner.session, searched, labels.as_ref()).await?;

        pruner.delete(&obsolete).await?;
        Box::pin(self.store(pruner.session, &self.next)).await
    }

    async fn store(&self, session: &Session, inventory: &Inventory) -> anyhow::Result<()> {
        if self.dry_run == DryRun::Client {
            return Ok(());
        }

        let parent = FetchedObject {
            object: inventory.manifest(&self.parent),
            ..self.parent.clone()
        };
        let mut method = ServerSide {
            dry_run: self.dry_run,
            manager: "kubectl-applyset",
            validation: self.validation,
            force: false,
            suffix: String::new(),
        };
        match method.send(session, &parent).await {
            Err(error) if errors::has_reason(&error, Reason::Conflict) => {
                note(format!(
                    "Warning: taking over the ApplySet fields of {}: {error}",
                    parent.title()
                ));
                method.force = true;
                method.send(session, &parent).await.map(drop)
            }
            outcome => outcome.map(drop),
        }
    }
}

impl Inventory {
    /// Reads the record of a live parent, which must belong to kubectl and to this set.
    fn read(discovery: &Discovery, parent: &FetchedObject) -> anyhow::Result<Self> {
        let metadata = &parent.object["metadata"];
        let annotation = |key: &str| metadata["annotations"][key].as_str();
        let entries = |key: &str| {
            annotation(key)
                .filter(|text| !text.is_empty())
                .into_iter()
                .flat_map(|text| text.split(','))
        };

        let tooling = annotation(TOOLING).with_context(|| format!("it is missing required annotation {TOOLING:?}"))?;
        let tool = tooling.rsplit_once('/').map_or(tooling, |(name, _)| name);
        ensure!(
            tool == "kubectl",
            "it is managed by tooling {tool:?} instead of \"kubectl\""
        );
        let id = id_of(parent);
        ensure!(
            metadata["labels"][ID_LABEL] == id,
            "it does not have the label {ID_LABEL}={id}"
        );

        let mut inventory = Self::default();
        for entry in entries(KINDS) {
            let (kind, group) = entry.split_once('.').unwrap_or((entry, ""));
            inventory.add_kind(find_kind(discovery, group, "", kind)?);
        }
        if annotation(KINDS).is_none() {
            for entry in entries(RESOURCES) {
                inventory.add_kind(discovery.resource(entry)?);
            }
            ensure!(
                !inventory.kinds.is_empty(),
                "it is missing required annotation {KINDS:?}"
            );
        }

        for namespace in entries(NAMESPACES).chain(parent.namespace.as_deref()) {
            check_namespace(namespace)?;
            inventory.namespaces.insert(namespace.to_owned());
        }
        Ok(inventory)
    }

    fn add_kind(&mut self, resource: Arc<Resource>) {
        let name = format!("{}.{}", resource.kind, resource.group);
        self.kinds.insert(name.trim_end_matches('.').to_owned(), resource);
    }

    /// Returns the fields of the parent that hold this record.
    fn manifest(&self, parent: &FetchedObject) -> Value {
        let kinds: Vec<&str> = self.kinds.keys().map(String::as_str).collect();
        let mut namespaces: Vec<&str> = self.namespaces.iter().map(String::as_str).collect();
        namespaces.retain(|namespace| Some(*namespace) != parent.namespace.as_deref());

        let mut metadata = json!({
            "name": parent.name.to_string(),
            "labels": {ID_LABEL: id_of(parent)},
            "annotations": {
                TOOLING: format!("kubectl/{}", trierarch_api::VERSION),
                KINDS: kinds.join(","),
                NAMESPACES: namespaces.join(","),
            },
        });
        if let Some(namespace) = &parent.namespace {
            metadata["namespace"] = json!(namespace);
        }
        json!({"apiVersion": parent.resource.api_version(), "kind": parent.resource.kind, "metadata": metadata})
    }
}

fn parse_parent(discovery: &Discovery, reference: &str, namespace: &str) -> anyhow::Result<FetchedObject> {
    let (resource, name) = reference.split_once('/').unwrap_or(("secrets", reference));
    let resource = discovery.resource(resource)?;
    Ok(FetchedObject {
        namespace: resource.namespaced.then(|| namespace.to_owned()),
        resource,
        name: Name::new(name)?,
        object: Value::Null,
        source: None,
    })
}

/// Returns the live parent, or `None` for a Secret or ConfigMap that has yet to be created.
async fn fetch_parent(session: &Session, parent: &FetchedObject) -> anyhow::Result<Option<Value>> {
    let resource = parent.resource.group_resource();
    let is_built_in = matches!(resource.as_str(), "secrets" | "configmaps");
    if !is_built_in {
        let selector = escape(PARENT_TYPE_LABEL);
        let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions?labelSelector={selector}");
        let definitions = session.get(&path).await?;
        ensure!(
            items(&definitions, "items").any(|definition| at(definition, "/metadata/name") == resource),
            "resource {resource:?} is not permitted as an ApplySet parent"
        );
    }

    match session.get(&parent.path()).await {
        Ok(live) => Ok(Some(live)),
        Err(error) if !errors::has_reason(&error, Reason::NotFound) => Err(error),
        Err(_) if is_built_in => Ok(None),
        Err(_) => bail!("custom resource ApplySet parents cannot be created automatically"),
    }
}

fn id_of(parent: &FetchedObject) -> String {
    let namespace = parent.namespace.as_deref().unwrap_or_default();
    let identity = format!(
        "{}.{namespace}.{}.{}",
        parent.name, parent.resource.kind, parent.resource.group
    );
    format!("applyset-{}-v1", URL_SAFE_NO_PAD.encode(Sha256::digest(identity)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::sample_discovery;

    fn parent() -> FetchedObject {
        let mut parent = parse_parent(&sample_discovery(), "deployments.apps/web", "shop").unwrap();
        parent.object = Inventory::default().manifest(&parent);
        parent.object["metadata"]["annotations"][KINDS] = json!("Deployment.apps,Pod");
        parent.object["metadata"]["annotations"][NAMESPACES] = json!("a,b");
        parent
    }

    #[test]
    fn the_record_is_written_as_it_was_read() {
        let parent = parent();
        let inventory = Inventory::read(&sample_discovery(), &parent).unwrap();

        assert!(inventory.namespaces.contains("shop"));
        assert_eq!(inventory.manifest(&parent), parent.object);
        assert_eq!(
            id_of(&parent),
            "applyset-hv97PS3IVyl2HO1q8aFU3abY4VlpqmikaRcxMkWox7I-v1"
        );
    }

    #[test]
    fn a_foreign_or_damaged_parent_is_refused() {
        for (map, key, value) in [
            ("labels", ID_LABEL, Some("applyset-other-v1")),
            ("annotations", TOOLING, Some("helm/v3")),
            ("annotations", TOOLING, None),
            ("annotations", KINDS, Some("Deployment")),
            ("annotations", KINDS, None),
            ("annotations", NAMESPACES, Some("a,")),
        ] {
            let mut parent = parent();
            parent.object["metadata"][map][key] = json!(value);
            assert!(
                Inventory::read(&sample_discovery(), &parent).is_err(),
                "{key}: {value:?}"
            );
        }
    }
}
