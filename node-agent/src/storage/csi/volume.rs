//! A volume is attached and staged once for the node, and published once for each pod.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_api::json::{at, str_field, texts};
use trierarch_api::volumes::unique_name;
use trierarch_client::PatchKind;

use super::attachment::wait_for_attachment;
use super::messages::{Map, Place, STAGE_UNSTAGE_VOLUME, Stage};
use super::request::{PublishOptions, capability, secrets, string_map};
use super::{drivers, rpc};
use crate::storage::claim;
use crate::storage::context::StorageContext;
use crate::storage::mount::is_mounted;
use crate::storage::notes::{KUBELET, MountRecords, Published, path_on_node};

/// Stages and publishes a volume, and returns whether the caller must apply `fsGroup`. `save_state` records what must
/// be undone. It is called before each call to the driver, and again if the driver rejects a step that no earlier
/// attempt can have completed.
pub(in crate::storage) async fn publish(
    context: &StorageContext,
    options: &PublishOptions<'_>,
    save_state: &mut (dyn FnMut(Option<Published>) -> anyhow::Result<()> + Send),
) -> anyhow::Result<bool> {
    let (mut source, is_inline, namespace) = (
        options.source["csi"].clone(),
        options.claim.is_null(),
        at(options.pod, "/metadata/namespace"),
    );
    let (plugin, name) = (context.plugins.for_source(&source)?, at(options.source, "/csi/driver"));
    let driver = drivers::spec(context, name).await?;
    let mode = if is_inline { "Ephemeral" } else { "Persistent" };
    ensure!(
        texts(&driver, "volumeLifecycleModes").any(|supported| supported == mode),
        "volume mode {mode:?} not supported by driver {name}"
    );
    if is_inline {
        source["volumeHandle"] = format!("csi-{:x}", Sha256::digest(&options.target)).into();
    }
    let volume = str_field(&source, "volumeHandle").to_owned();
    let needs_staging = !is_inline && plugin.has_capability(STAGE_UNSTAGE_VOLUME);
    let staging = if needs_staging && options.source["volumeMode"] == "Block" {
        let persistent_volume = at(options.claim, "/spec/volumeName");
        format!("{KUBELET}/plugins/kubernetes.io/csi/volumeDevices/staging/{persistent_volume}")
    } else if needs_staging {
        format!(
            "{KUBELET}/plugins/kubernetes.io/csi/{name}/{:x}/globalmount",
            Sha256::digest(&volume)
        )
    } else {
        String::new()
    };
    let claim = if is_inline {
        String::new()
    } else {
        claim::path(namespace, at(options.claim, "/metadata/name"))
    };

    let _turn = context.plugins.lock_volume(&source).await;
    let needs_attachment = options.needs_attachment(&driver);
    let attachment = if needs_attachment {
        wait_for_attachment(context, &source, &driver).await?
    } else {
        Map::new()
    };
    let published = Published {
        source: source.clone(),
        target: options.target.clone(),
        staging: staging.clone(),
        claim,
        is_only_staged: false,
    };
    let is_only_staged = options.earlier.as_ref().is_none_or(|earlier| earlier.is_only_staged);
    let staged = Published {
        is_only_staged,
        ..published.clone()
    };
    let has_failed =
        |error: &anyhow::Error, path: &str| rpc::is_final(error) && !is_mounted(&path_on_node(context, path));
    let stage_secrets = if needs_staging {
        secrets(context, &source["nodeStageSecretRef"], namespace).await?
    } else {
        Map::new()
    };
    save_state(Some(staged.clone()))?;
    report_volumes_in_use(context).await?;
    if needs_attachment {
        // Until the node reported the volume as in use, the leader was free to detach it.
        wait_for_attachment(context, &source, &driver).await?;
    }
    if needs_staging {
        std::fs::create_dir_all(path_on_node(context, &staging))?;
        let stage = Stage {
            volume,
            attachment: attachment.clone(),
            staging: staging.clone(),
            capability: Some(capability(options.source, options.pod, &plugin)),
            secrets: stage_secrets,
            attributes: string_map(&source, "volumeAttributes"),
        };
        if let Err(error) = plugin.call("Stage", &stage).await {
            if options.earlier.is_none() && has_failed(&error, &staging) {
                save_state(None)?;
                remove_staging_if_unused(context, &staging);
            }
            return Err(error);
        }
    }
    // The driver creates the last path component.
    path_on_node(context, &options.target)
        .parent()
        .map(std::fs::create_dir_all)
        .transpose()?;
    let publish = options.request(context, &driver, &published, attachment).await?;
    save_state(Some(published))?;
    if let Err(error) = plugin.call("Publish", &publish).await {
        if has_failed(&error, &options.target) {
            save_state(Some(staged))?;
        }
        return Err(error);
    }
    Ok(options.needs_fs_group(&driver, &plugin))
}

/// Unpublishes a volume, and unstages it if this pod is its last user. `remove_record` removes the mount record while
/// the volume is still locked, before another pod can check whether it is the last user.
pub(in crate::storage) async fn unpublish(
    context: &StorageContext,
    published: &Published,
    remove_record: &mut (dyn FnMut() -> anyhow::Result<()> + Send),
) -> anyhow::Result<()> {
    let Published {
        source,
        target,
        staging,
        is_only_staged,
        ..
    } = published;
    let _turn = context.plugins.lock_volume(source).await;
    if !is_only_staged {
        undo(context, source, "Unpublish", target).await?;
    }

    // Unreadable records are an error only if no readable one shows another user.
    let is_last_user = |all: &[Published]| {
        all.iter()
            .all(|other| other.staging != *staging || other.target == *target)
    };
    if !staging.is_empty()
        && is_last_user(&MountRecords::published(context))
        && is_last_user(&MountRecords::try_published(context)?)
    {
        undo(context, source, "Unstage", staging).await?;
        remove_staging(context, staging);
    }
    remove_record()
}

/// Unpublishes or unstages a volume. If the driver does not know the volume and it is not mounted, that counts as
/// success.
async fn undo(context: &StorageContext, source: &Value, operation: &str, path: &str) -> anyhow::Result<()> {
    let request = Place {
        volume: str_field(source, "volumeHandle").to_owned(),
        path: path.to_owned(),
    };
    match context.plugins.for_source(source)?.call(operation, &request).await {
        Err(error) if rpc::is_not_found(&error) && !is_mounted(&path_on_node(context, path)) => Ok(()),
        outcome => outcome,
    }
}

fn remove_staging_if_unused(context: &StorageContext, staging: &str) {
    if MountRecords::published(context)
        .iter()
        .all(|other| other.staging != staging)
    {
        remove_staging(context, staging);
    }
}

fn remove_staging(context: &StorageContext, staging: &str) {
    path_on_node(context, staging)
        .ancestors()
        .take(2)
        .for_each(|directory| drop(std::fs::remove_dir(directory)));
}

/// Updates the node's `status.volumesInUse`. The leader does not detach a volume that is listed there.
pub(in crate::storage) async fn report_volumes_in_use(context: &StorageContext) -> anyhow::Result<()> {
    let (mut reported, name) = (context.plugins.reported_in_use.lock().await, &context.config.node_name);
    let published = MountRecords::try_published(context);
    let is_incomplete = published.is_err();
    let mut used = BTreeSet::from_iter(
        published
            .unwrap_or_else(|_unreadable| MountRecords::published(context))
            .iter()
            .filter(|volume| !volume.claim.is_empty())
            .map(|volume| unique_name(&volume.source)),
    );
    // The leader removes the volumes of pods that have failed over.
    let stored = context
        .nodes
        .get("", name)
        .and_then(|node| node.status.as_ref()?.volumes_in_use.clone())
        .unwrap_or_default();
    // A pod whose records cannot be read may still have any of the reported volumes mounted.
    if is_incomplete {
        used.extend(stored.iter().cloned());
    }

    let used = Vec::from_iter(used);
    if reported.take().as_ref() != Some(&used) || stored != used {
        context
            .client()
            .patch::<Value>(
                &format!("/api/v1/nodes/{name}/status"),
                PatchKind::Merge,
                &json!({"status": {"volumesInUse": used}}),
            )
            .await?;
    }
    *reported = Some(used);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::kubelet::tests::{context_in, fake_api};

    fn staged(target: &str) -> Published {
        Published {
            source: json!({"driver": "d", "volumeHandle": "h"}),
            target: target.to_owned(),
            staging: format!("{KUBELET}/plugins/d/globalmount"),
            claim: "/claim".to_owned(),
            is_only_staged: true,
        }
    }

    fn write_record(context: &StorageContext, held: &Value) {
        let pod_dir = context.pod_dir("other");
        let records = json!({"data": {"path": "/other", "held": held, "is_local": false}});
        fs::create_dir_all(&pod_dir).unwrap();
        fs::write(pod_dir.join("mounts.json"), records.to_string()).unwrap();
    }

    #[test]
    fn a_volume_is_released_for_detaching_only_if_all_records_are_readable() {
        actix::System::new().block_on(async {
            let client = fake_api(|request| async move {
                if request.uri().to_string().contains("watch=") {
                    return std::future::pending().await;
                }
                let node = json!({"metadata": {"name": "n1"}, "status": {"volumesInUse": ["stored"]}});
                json!({"metadata": {"resourceVersion": "1"}, "items": [node]})
            })
            .await;
            let dir = tempfile::tempdir().unwrap();
            let context = context_in(dir.path(), client);
            context.nodes.ready().await;
            let report = async || {
                Box::pin(report_volumes_in_use(&context.storage)).await.unwrap();
                context.storage.plugins.reported_in_use.lock().await.clone().unwrap()
            };
            assert!(report().await.is_empty());

            let pods = dir.path().join("pods");
            std::os::unix::fs::symlink(&pods, &pods).unwrap();
            assert_eq!(report().await, ["stored"]);

            fs::remove_file(&pods).unwrap();
            write_record(&context.storage, &json!("OfALaterRelease"));
            assert_eq!(report().await, ["stored"]);

            // The Node of a restored store lacks a volume that was mounted after the backup.
            write_record(&context.storage, &json!({"Csi": staged("/other")}));
            assert_eq!(report().await, ["kubernetes.io/csi/d^h"]);
        });
    }

    #[test]
    fn a_volume_is_not_unstaged_while_another_pod_may_use_it() {
        actix::System::new().block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let context = context_in(dir.path(), fake_api(|_| std::future::pending()).await);
            let own = staged("/own");

            // No driver runs, so an attempt to unstage the volume shows as an error.
            for (held, expected) in [
                (json!({"Csi": staged("/other")}), "Ok"),
                (json!("OfALaterRelease"), "cannot read"),
                (json!("Nothing"), "registered CSI drivers"),
            ] {
                write_record(&context.storage, &held);
                let outcome = Box::pin(unpublish(&context.storage, &own, &mut || Ok(()))).await;
                let text = outcome.map_or_else(|error| error.to_string(), |()| "Ok".to_owned());
                assert!(text.contains(expected), "{text}");
            }
        });
    }
}
