//! Connects a restored claim to the kept volume that holds its data.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use trierarch_api::json::at;
use trierarch_api::kept::{self, APPROVED, GONE, RESTORE_NOTICE};
use trierarch_api::volumes::built_in_node;
use trierarch_client::{Client, Request};

use crate::content::remove;
use crate::error::{Error, is_forbidden};
use crate::plan::{Plan, Step};
use crate::target::Target;
use crate::versions::History;
use crate::{command, read, recreate};

/// How often, and at which interval, a volume is read while the controller has yet to notice that its claim is gone.
const RELEASE_ATTEMPTS: u32 = 100;
const RELEASE_PAUSE: Duration = Duration::from_millis(100);

/// Reads a deleted claim's volume, once the controller has decided whether to keep its data.
pub(crate) async fn released(client: &Client, volume: &Target) -> Result<Option<Value>, trierarch_client::Error> {
    for _ in 1..RELEASE_ATTEMPTS {
        let current = read::current(client, volume).await?;
        if !current.as_ref().is_some_and(kept::awaits_release) {
            return Ok(current);
        }
        tokio::time::sleep(RELEASE_PAUSE).await;
    }
    read::current(client, volume).await
}

/// Points the claim at its kept volume, for a user who may read volumes. Returns false if there is none.
pub(crate) async fn connect(client: &Client, plan: &mut Plan, claim: &mut Step) -> Result<bool, Error> {
    let name = kept::name_for(at(&claim.after, "/spec/volumeName"));
    let target = Target::core("PersistentVolume", "persistentvolumes", &name);
    let current = match read::current(client, &target).await {
        Err(error) if is_forbidden(&error) => None,
        result => result?,
    };
    let Some(volume) = current.filter(|volume| kept::is_intact(volume) && kept::has_claim_name(volume, &claim.after))
    else {
        return Ok(false);
    };
    Box::pin(check_node(client, plan, &claim.target, &volume)).await?;
    let namespace = Target::core("Namespace", "namespaces", at(&claim.after, "/metadata/namespace"));
    let namespace = read::current(client, &namespace).await?.unwrap_or_default();
    if !kept::is_open_to(&volume, at(&namespace, "/metadata/uid")) {
        let mut after = volume.clone();
        after["metadata"]["annotations"][APPROVED] = "true".into();
        plan.steps.push(Step {
            target,
            before: Some(volume),
            after,
        });
    }
    claim.after["spec"]["volumeName"] = name.into();
    Ok(true)
}

/// Asks the server with a dry run what has become of the data, for a user who may not read volumes. Returns false if
/// the server does not say.
pub(crate) async fn connect_by_dry_run(client: &Client, plan: &mut Plan, claim: &mut Step) -> Result<bool, Error> {
    let name = kept::name_for(at(&claim.after, "/spec/volumeName"));
    let mut probe = claim.after.clone();
    probe["spec"]["volumeName"] = json!(name);
    remove(&mut probe, "/metadata", &["ownerReferences", "managedFields"]);
    let path = claim.target.collection_path() + "?dryRun=All";
    let response = client.raw(Request::json(Method::POST, path, &probe)).await?;
    let mut warnings = response.headers.get_all(http::header::WARNING).iter();
    if warnings.any(|value| value.to_str().is_ok_and(|text| text.contains(RESTORE_NOTICE))) {
        claim.after["spec"]["volumeName"] = name.into();
    } else if String::from_utf8_lossy(&response.body).contains(GONE) {
        start_empty(plan, claim);
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Warns a user who may read Nodes if the one with a claim's data does not exist.
pub(crate) async fn check_node(client: &Client, plan: &mut Plan, claim: &Target, volume: &Value) -> Result<(), Error> {
    let Some(name) = built_in_node(volume) else {
        return Ok(());
    };
    let node = Target::core("Node", "nodes", name);
    match read::current(client, &node).await {
        Ok(None) => plan.warnings.push(format!(
            "The data of {claim} is on {node}, which no longer exists. Its pods stay Pending until that machine joins \
             the cluster again under the same name."
        )),
        Err(error) if !is_forbidden(&error) => return Err(error.into()),
        _ => {}
    }
    Ok(())
}

/// Names the data that is still kept of earlier claims with the name of a restored one, and the command for each.
pub(crate) async fn name_earlier_data(client: &Client, plan: &mut Plan, claim: &Step) -> Result<(), Error> {
    let target = &claim.target;
    let history = match read::fetch(client, target).await {
        Err(Error::Request(error)) if is_forbidden(&error) => return Ok(()),
        result => result?,
    };
    for (revision, earlier) in earlier_claims(&history, at(&claim.after, "/spec/volumeName")) {
        let name = kept::name_for(at(earlier, "/spec/volumeName"));
        let mut unused = Plan::default();
        let mut probe = Step {
            target: target.clone(),
            before: None,
            after: recreate::manifest(earlier),
        };
        if !Box::pin(connect(client, &mut unused, &mut probe)).await? {
            Box::pin(connect_by_dry_run(client, &mut unused, &mut probe)).await?;
        }
        if at(&probe.after, "/spec/volumeName") == name {
            plan.warnings.push(format!(
                "{target} does not get the data of an earlier claim of this name, which is still kept as {name}. To get \
                 that data instead, delete the claim if it has been restored, and run `{}`.",
                command::restore(target, revision)
            ));
        }
    }
    Ok(())
}

/// Returns the last revision and version of each claim that had another volume before the claim with `volume`.
fn earlier_claims<'a>(history: &'a History, volume: &str) -> Vec<(u64, &'a Value)> {
    let versions = history.versions.iter().rev();
    let mut claims: Vec<(u64, &Value)> = versions
        .filter_map(|version| Some((version.revision, version.restorable()?)))
        .skip_while(|(_, claim)| at(claim, "/spec/volumeName") != volume)
        .collect();
    let mut seen = BTreeSet::from(["", volume]);
    claims.retain(|&(_, claim)| seen.insert(at(claim, "/spec/volumeName")));
    claims
}

/// Lets the claim get a new volume, and says so.
pub(crate) fn start_empty(plan: &mut Plan, claim: &mut Step) {
    remove(&mut claim.after, "/spec", &["volumeName"]);
    plan.warnings.push(format!(
        "{} gets a new volume without its former data, which has expired, was purged, or was never kept.",
        claim.target
    ));
}

/// Returns whether the server accepts a claim only after another of the steps has updated its kept volume.
pub(crate) fn awaits_approval(steps: &[Step], claim: &Step) -> bool {
    let volume = at(&claim.after, "/spec/volumeName");
    kept::is_kept_name(volume) && steps.iter().any(|step| step.target.name == volume)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versions::{Change, Version};

    #[test]
    fn each_earlier_volume_is_named_once_with_its_last_revision() {
        let version = |(volume, revision): (&str, u64)| Version {
            revision,
            time: None,
            author: None,
            change: Change::Modified,
            object: Some(json!({"spec": {"volumeName": volume}})),
        };
        let history = History {
            versions: ["a", "a", "", "b", "b", "c"]
                .into_iter()
                .zip(1..)
                .map(version)
                .collect(),
            ..History::default()
        };
        let revisions = |volume: &str| Vec::from_iter(earlier_claims(&history, volume).iter().map(|claim| claim.0));
        assert_eq!(revisions("c"), [5, 2]);
        assert_eq!(revisions("b"), [2]);
        assert!(revisions("a").is_empty());
    }
}
