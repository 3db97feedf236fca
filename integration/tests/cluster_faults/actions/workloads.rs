//! What the users of the cluster do with their workloads.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use trierarch_integration::image;

use super::{Action, Resource, Stops};
use crate::machine::NODES;
use crate::schedule::Step;
use crate::world::World;
use crate::world::api::has_condition;
use crate::world::site::{self, CORE, DB, IDLE, WEB};

pub(super) const ROLLOUT: Action = Action {
    name: "rollout",
    variants: &[WEB, DB],
    stops: Stops::Variant,
    needs: &[Resource::Site],
    weight: 2,
    begin: |world, step| {
        roll_out(
            world,
            step.variant,
            &version_patch(&world.now().as_micros().to_string()),
        )
    },
    ..Action::PLAIN
};

/// Pushes a new image, and rolls it out.
pub(super) const PUSH: Action = Action {
    name: "push",
    stops: Stops::App(WEB),
    needs: &[Resource::Site],
    begin: |world, _| {
        let repository = format!("site/version-{}", world.now().as_micros());
        site::push(world, &repository)?;
        let container = json!({"name": "main", "image": image::name(&repository)});
        roll_out(
            world,
            WEB,
            &json!({"spec": {"template": {"spec": {"containers": [container]}}}}),
        )
    },
    ..Action::PLAIN
};

/// Evicts the site from a node, and uncordons the node after the hold time.
pub(super) const DRAIN: Action = Action {
    name: "drain",
    targets: &NODES,
    stops: Stops::OnTarget,
    needs: &[Resource::Site],
    work_seconds: 10,
    begin: |world, step| {
        let options = "--ignore-daemonsets --pod-selector=!prober,app!=odd --timeout=30s";
        let drain = format!("kubectl drain {} {options}", step.machine());
        world
            .persist("the drain", || world.trierarch_as_admin(&drain))
            .map(drop)
    },
    end: Some(|world, step| {
        let uncordon = format!("kubectl uncordon {}", step.machine());
        world
            .persist("the node to be uncordoned", || world.trierarch_as_admin(&uncordon))
            .map(drop)
    }),
    ..Action::PLAIN
};

/// Changes the Deployment or a Secret twice, and takes the second change back.
pub(super) const UNDO: Action = Action {
    name: "undo",
    variants: &[WEB, "secret"],
    stops: Stops::Variant,
    needs: &[Resource::Site],
    begin: undo,
    ..Action::PLAIN
};

/// Wakes the idle Deployment twice. The second request arrives while the pod of the first is still stopping.
pub(super) const WAKE: Action = Action {
    name: "wake",
    needs: &[Resource::Site],
    work_seconds: 15,
    begin: |world, _| (0..2).try_for_each(|_| wake(world)),
    ..Action::PLAIN
};

/// Binds a pod to a node that cannot start, and whose map has a key that is special to the JSON library. It must affect
/// nothing else.
pub(super) const ODD_POD: Action = Action {
    name: "odd-pod",
    targets: &NODES,
    shares: &[Resource::Store],
    work_seconds: 1,
    begin: |world, step| {
        let volume = json!({"driver": "missing.test", "volumeAttributes": {"$serde_json::private::RawValue": "text"}});
        let pod = json!({
            "metadata": {"name": format!("odd-{}", step.machine()), "labels": {"app": "odd"}},
            "spec": {
                "nodeName": step.machine().to_string(), "terminationGracePeriodSeconds": 0,
                "containers": [{"name": "main", "image": image::name(site::BASE_IMAGE), "command": ["true"]}],
                "volumes": [{"name": "odd", "csi": volume}],
            },
        });
        world.persist("the creation of the pod", || {
            world.create(&format!("{CORE}/pods"), &pod)
        })
    },
    end: Some(|world, step| {
        world.persist("the deletion of the pod", || {
            world.delete(&format!("{CORE}/pods/odd-{}", step.machine()))
        })
    }),
    ..Action::PLAIN
};

fn version_patch(version: &str) -> Value {
    json!({"spec": {"template": {"metadata": {"annotations": {"version": version}}}}})
}

fn roll_out(world: &World, app: &str, patch: &Value) -> Result<()> {
    world.persist("the change of the template", || world.patch(&site::path(app), patch))?;
    world.persist("the rollout", || site::check_app(world, app))
}

fn undo(world: &World, step: &Step) -> Result<()> {
    let (name, path, field) = if step.variant == WEB {
        (
            "deployment/web",
            site::path(WEB),
            "/spec/template/metadata/annotations/version",
        )
    } else {
        ("secret/settings", format!("{CORE}/secrets/settings"), "/data/password")
    };
    // A second undo would take the first one back, so each attempt makes its own changes.
    world.persist("the undo", || {
        let change = |which: &str| {
            let value = format!("{which}-{}", world.now().as_micros());
            let patch = if step.variant == WEB {
                version_patch(&value)
            } else {
                json!({"stringData": {"password": value}})
            };
            world
                .patch(&path, &patch)?
                .pointer(field)
                .cloned()
                .context("the change is missing")
        };
        let (good, _) = (change("good")?, change("bad")?);
        world.trierarch_as_admin(&format!("undo {name} --yes"))?;
        let restored = world.get(&path)?.pointer(field).cloned();
        ensure!(
            restored.as_ref() == Some(&good),
            "undo has restored {restored:?} instead of {good}"
        );
        Ok(())
    })?;
    world.persist("the rollout", || site::check_app(world, WEB))
}

fn wake(world: &World) -> Result<()> {
    world.persist("the Deployment to scale to zero", || {
        let deployment = world.get(&site::path(IDLE))?;
        ensure!(
            has_condition(&deployment, "ScaledToZero"),
            "{}",
            deployment["status"]["conditions"]
        );
        Ok(())
    })?;
    world.persist("a response of the idle Deployment", || {
        site::fetch(world, NODES[0], IDLE, "site", Duration::from_secs(20))
    })
}
