//! Keeps the former records of a Helm release out of a plan if the release has been written again. Together with the
//! new records, they would give the release two deployed revisions.

use std::collections::BTreeMap;

use serde_json::Value;
use trierarch_api::json::{at, items};
use trierarch_client::Client;

use crate::error::{Error, is_forbidden};
use crate::plan::{Plan, Step};
use crate::target::Target;
use crate::{helm, read};

/// Removes the steps that create records of such releases, and adds a warning for each release.
pub(crate) async fn omit_records(client: &Client, plan: &mut Plan) -> Result<(), Error> {
    let mut deletions = BTreeMap::<Target, u64>::new();
    for step in &plan.steps {
        if let Some(release) = release_of(step) {
            let history = read::fetch(client, &step.target).await?;
            let last = deletions.entry(release).or_default();
            *last = history.versions.last().map_or(0, |version| version.revision).max(*last);
        }
    }
    for (release, deleted) in deletions {
        if Box::pin(has_later_record(client, &release, deleted)).await? {
            plan.steps.retain(|step| release_of(step).as_ref() != Some(&release));
            plan.warnings.push(format!(
                "The former records of the Helm release {:?} are not restored, because it has been installed or \
                 upgraded since. Helm does not manage restored objects that its present revision lacks.",
                release.name
            ));
        }
    }
    Ok(())
}

/// If a step creates a release record, returns the record's collection with the name of the release.
fn release_of(step: &Step) -> Option<Target> {
    (step.before.is_none() && helm::status(&step.after).is_some()).then(|| Target {
        name: at(&step.after, "/metadata/labels/name").to_owned(),
        ..step.target.clone()
    })
}

async fn has_later_record(client: &Client, release: &Target, deleted: u64) -> Result<bool, Error> {
    let url = release.collection_path() + "?labelSelector=owner%3Dhelm";
    let list: Value = match client.get(&url).await {
        Err(error) if is_forbidden(&error) => return Ok(false),
        result => result?,
    };
    for record in items(&list, "items") {
        if at(record, "/metadata/labels/name") != release.name {
            continue;
        }
        let target = Target {
            name: at(record, "/metadata/name").to_owned(),
            ..release.clone()
        };
        let history = read::fetch(client, &target).await?;
        let versions: Vec<(u64, &Value)> = history
            .versions
            .iter()
            .filter_map(|version| Some((version.revision, version.object.as_ref()?)))
            .collect();
        if is_later(record, &versions, deleted) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a record has content that it did not have by the revision `deleted`. That is not so if an
/// interrupted undo has restored it.
fn is_later(record: &Value, versions: &[(u64, &Value)], deleted: u64) -> bool {
    !versions
        .iter()
        .any(|(revision, version)| *revision <= deleted && version["data"] == record["data"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_record_is_later_but_a_kept_or_restored_one_is_not() {
        let (old, new) = (json!({"data": {"release": "old"}}), json!({"data": {"release": "new"}}));
        assert!(is_later(&new, &[(1, &old), (9, &new)], 5));
        assert!(is_later(&new, &[(9, &new)], 5));
        assert!(!is_later(&old, &[(1, &old), (9, &old)], 5));
        assert!(!is_later(&old, &[(1, &old)], 5));
    }
}
