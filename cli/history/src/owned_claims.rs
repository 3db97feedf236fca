//! Restores the claims that the garbage collector deleted with a StatefulSet, before that StatefulSet can replace them
//! with empty ones.

use std::collections::BTreeSet;

use serde_json::Value;
use trierarch_api::json::{at, items};
use trierarch_api::kept::is_kept_name;
use trierarch_client::Client;

use crate::error::{Error, is_forbidden};
use crate::namespace::{self, Stage};
use crate::plan::{Plan, Step};
use crate::read::{self, Deletion};
use crate::target::Target;
use crate::{command, recreate};

/// The claims of a namespace after a StatefulSet was deleted.
struct Claims {
    collection: Target,
    /// The list of the claims that exist.
    present: Value,
    /// The claims that have been deleted since the StatefulSet was.
    deleted: Vec<Deletion>,
}

/// Adds the claims of each StatefulSet that the plan creates.
pub(crate) async fn add(client: &Client, plan: &mut Plan) -> Result<(), Error> {
    let creates_set = |step: &&Step| {
        step.before.is_none()
            && step.target.group_kind() == ("apps", "StatefulSet")
            && items(&step.after["spec"], "volumeClaimTemplates").next().is_some()
    };
    let sets: Vec<Step> = plan.steps.iter().filter(creates_set).cloned().collect();
    for set in sets {
        let revision = (plan.target == set.target).then_some(plan.restores);
        match Box::pin(read_claims(client, &set.target, revision)).await {
            Ok(Some((uid, claims))) => add_steps(plan, &set, &uid, claims)?,
            Ok(None) => {}
            Err(Error::Request(error)) if is_forbidden(&error) => plan.warnings.push(format!(
                "Claims that were deleted with {} are not restored, because you may not read it or list them.",
                set.target
            )),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the UID that a StatefulSet had at `revision` or last, and the claims, if its deletion deleted its claims.
async fn read_claims(client: &Client, set: &Target, revision: Option<u64>) -> Result<Option<(String, Claims)>, Error> {
    let history = read::fetch(client, set).await?;
    let last = history.versions.iter().rfind(|version| version.restorable().is_some());
    let start = revision.or(last.map(|version| version.revision));
    let Some((requested, _)) = start.and_then(|start| namespace::deletion_after(&history, start)) else {
        return Ok(None);
    };
    let before = history.versions.iter().rfind(|version| version.revision < requested);
    let deletes_claims = |set: &&Value| at(set, "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted") == "Delete";
    let Some(deleted_set) = before.and_then(|version| version.restorable()).filter(deletes_claims) else {
        return Ok(None);
    };
    let collection = Target {
        namespace: set.namespace.clone(),
        ..Target::core("PersistentVolumeClaim", "persistentvolumeclaims", "")
    };
    // The list comes first, so a claim that disappears meanwhile is in at least one of the two.
    let present: Value = client.get(&collection.collection_path()).await?;
    let upto = at(&present, "/metadata/resourceVersion").parse().unwrap_or(u64::MAX);
    let deleted = read::deleted_between(client, &collection, requested, requested, upto).await?;
    let claims = Claims {
        collection,
        present,
        deleted,
    };
    Ok(Some((at(deleted_set, "/metadata/uid").to_owned(), claims)))
}

/// Adds the deleted claims that belonged to the StatefulSet with this UID. Fails if one has yet to disappear.
fn add_steps(plan: &mut Plan, set: &Step, uid: &str, claims: Claims) -> Result<(), Error> {
    let is_owned = |claim: &Value| items(&claim["metadata"], "ownerReferences").any(|owner| owner["uid"] == uid);
    if let Some(claim) = items(&claims.present, "items").find(|claim| is_owned(claim)) {
        return Err(Error::Terminating(Target {
            name: at(claim, "/metadata/name").to_owned(),
            ..claims.collection
        }));
    }
    let mut seen: BTreeSet<Target> = plan.steps.iter().map(|step| step.target.clone()).collect();
    let mut added = Plan::default();
    for Deletion { target, object, .. } in claims.deleted.iter().filter(|claim| is_owned(&claim.object)) {
        if !seen.insert(target.clone()) {
            continue;
        }
        match items(&claims.present, "items").find(|claim| at(claim, "/metadata/name") == target.name) {
            None => namespace::add_deleted(&mut added, target, object),
            Some(claim) if is_kept_name(at(claim, "/spec/volumeName")) => {}
            Some(_) => added.warnings.extend(command::replaced_claim_advice(target)),
        }
    }
    if !added.steps.is_empty()
        && let Some(advice) = recreate::warning(&set.after)
    {
        let outdated = format!("{} {advice}.", set.target);
        plan.warnings.retain(|warning| *warning != outdated);
    }
    plan.warnings.append(&mut added.warnings);
    added.steps.sort_by(|left, right| left.target.cmp(&right.target));
    let is_later = |step: &Step| Stage::of(&step.target) > Stage::Volumes;
    let later = plan.steps.split_off(plan.steps.iter().position(is_later).unwrap_or(0));
    plan.steps.extend(added.steps.into_iter().chain(later));
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claim(name: &str, owner: &str) -> Value {
        json!({"metadata": {"name": name, "ownerReferences": [{"uid": owner}]}})
    }

    fn plan_with(present: &[Value], deleted: &[Value]) -> Result<Plan, Error> {
        let target = |name: &str| Target::core("PersistentVolumeClaim", "persistentvolumeclaims", name);
        let deletion = |object: &Value| Deletion {
            target: target(at(object, "/metadata/name")),
            revision: 1,
            time: None,
            author: None,
            object: object.clone(),
            is_recreated: false,
        };
        let claims = Claims {
            collection: target(""),
            present: json!({"items": present}),
            deleted: deleted.iter().map(deletion).collect(),
        };
        let set = Target {
            api_version: "apps/v1".to_owned(),
            ..Target::core("StatefulSet", "statefulsets", "db")
        };
        let mut plan = Plan::default();
        let object = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": {"volumeClaimTemplates": [{}]}});
        plan.create(&set, &object);
        let step = plan.steps[0].clone();
        add_steps(&mut plan, &step, "set", claims).map(|()| plan)
    }

    #[test]
    fn the_missing_claims_of_a_set_come_before_it() {
        let deleted = [
            claim("b", "set"),
            claim("a", "set"),
            claim("c", "other"),
            claim("d", "set"),
        ];
        let plan = plan_with(&[claim("d", "other")], &deleted).unwrap();
        let names = Vec::from_iter(plan.steps.iter().map(|step| step.target.name.as_str()));
        assert_eq!(names, ["a", "b", "db"]);
        assert_eq!(plan.warnings.len(), 1);
        assert!(plan.warnings[0].contains("persistentvolumeclaim/d again"));
    }

    #[test]
    fn a_set_is_not_restored_while_its_claims_are_being_deleted() {
        assert!(matches!(
            plan_with(&[claim("a", "set")], &[]),
            Err(Error::Terminating(_))
        ));
    }
}
