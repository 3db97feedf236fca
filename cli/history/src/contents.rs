//! Reads the objects that were deleted together with a namespace or a CustomResourceDefinition.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use trierarch_api::authors::is_component;
use trierarch_api::json::{at, items, str_field};
use trierarch_client::Client;

use crate::changes::COMMAND_GAP;
use crate::error::{Error, is_forbidden};
use crate::read::{self, Deletion};
use crate::target::Target;
use crate::versions::{Change, History, Version};
use crate::{discovery, namespace};

/// How many revisions before the deletion are searched for the objects that the same command deleted first.
const LEAD_REVISIONS: u64 = 5000;
/// Objects that other commands deleted within this time before the deletion are named in a warning.
const RECENT: SignedDuration = SignedDuration::from_mins(10);

/// Whether the objects that the same command deleted just before count as contents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preceding {
    Included,
    Omitted,
}

/// Reads the objects that went with the first deletion of `target` after `revision`. The objects of a definition can be
/// read only while a definition of that name exists.
pub(crate) async fn read(
    client: &Client,
    target: &Target,
    history: &History,
    (revision, preceding): (u64, Preceding),
    warnings: &mut Vec<String>,
) -> Result<Vec<Deletion>, Error> {
    let Some((requested, completed)) = namespace::deletion_after(history, revision) else {
        return Ok(Vec::new());
    };
    let collections = if target.is_namespace() {
        let mut all = discovery::collections(client, Some(&target.name)).await?;
        all.retain(|collection| collection.namespace.is_some() && !namespace::is_transient(collection));
        all
    } else {
        let definition = history.versions.last().and_then(Version::restorable);
        Vec::from_iter(definition.and_then(defined_collection))
    };
    let created = history
        .versions
        .iter()
        .rfind(|version| version.revision < requested && version.change == Change::Created);
    let earliest = match preceding {
        Preceding::Included => requested
            .saturating_sub(LEAD_REVISIONS)
            .max(created.map_or(0, |version| version.revision)),
        Preceding::Omitted => requested,
    };
    let (mut found, mut unreadable) = (Vec::new(), Vec::new());
    for collection in collections {
        let is_optional = target.is_namespace() && !namespace::Stage::of(&collection).is_required();
        match read::deleted_between(client, &collection, earliest, requested, completed).await {
            Ok(deletions) => found.extend(deletions),
            Err(Error::Request(error)) if is_optional && is_forbidden(&error) => unreadable.push(collection.plural),
            Err(Error::Unsupported(_)) if is_optional => unreadable.push(collection.plural),
            Err(error) => return Err(error),
        }
    }
    if !unreadable.is_empty() {
        warnings.push(format!(
            "These resources are not restored, because you may not list them or they have no history: {}.",
            unreadable.join(", ")
        ));
    }
    let request = history.versions.iter().find(|version| version.revision == requested);
    let (contents, earlier) = request.map(|request| split(found, request)).unwrap_or_default();
    if !earlier.is_empty() {
        warnings.push(format!(
            "These objects are not restored, because other commands had deleted them before {target}: {}. Undo their \
             deletions afterwards if you need them.",
            Vec::from_iter(earlier.iter().map(ToString::to_string)).join(", ")
        ));
    }
    Ok(contents)
}

/// Returns the deletions that belong to `request`, and the objects that other commands had deleted shortly before.
/// `kubectl delete -f` deletes in the order of its files, so some objects can precede their namespace.
pub(crate) fn split(mut deletions: Vec<Deletion>, request: &Version) -> (Vec<Deletion>, Vec<Target>) {
    let is_within = |gap: SignedDuration, earlier: Option<Timestamp>, later: Option<Timestamp>| {
        earlier
            .zip(later)
            .is_some_and(|(earlier, later)| later.duration_since(earlier) <= gap)
    };
    deletions.sort_by_key(|deletion| std::cmp::Reverse(deletion.revision));
    let (mut contents, mut earlier, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut command_start = request.time;
    for deletion in deletions {
        if !seen.insert(deletion.target.clone()) {
            continue;
        }
        if deletion.revision > request.revision {
            contents.push(deletion);
        } else if deletion.author == request.author && is_within(COMMAND_GAP, deletion.time, command_start) {
            command_start = deletion.time;
            contents.push(deletion);
        } else if is_within(RECENT, deletion.time, request.time)
            && !deletion.is_recreated
            && !deletion.author.as_deref().is_some_and(is_component)
            && !namespace::is_created_by_controller(&deletion.object)
        {
            earlier.push(deletion.target);
        }
    }
    (contents, earlier)
}

/// Returns the collection of a definition's objects in all namespaces. It prefers the stored version, which needs no
/// conversion.
fn defined_collection(definition: &Value) -> Option<Target> {
    let served = items(&definition["spec"], "versions").filter(|version| version["served"] == true);
    let version = served.max_by_key(|version| version["storage"] == true)?;
    Some(Target {
        api_version: format!("{}/{}", at(definition, "/spec/group"), str_field(version, "name")),
        ..Target::core(
            at(definition, "/spec/names/kind"),
            at(definition, "/spec/names/plural"),
            "",
        )
    })
}
