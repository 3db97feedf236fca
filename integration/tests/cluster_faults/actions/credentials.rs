//! The rotations of credentials and keys. A rotation that a fault interrupts is run again, as the manual says.

use std::sync::atomic::Ordering;

use anyhow::Result;

use super::{Action, Resource};
use crate::machine::NODES;
use crate::schedule::Step;
use crate::world::World;

const ROTATION: Action = Action {
    needs: &[Resource::Credentials],
    shares: &[Resource::Store],
    ..Action::PLAIN
};

pub(super) const ROTATE_TOKEN: Action = Action {
    name: "rotate-token",
    begin: |world, _| rotate(world, "rotate token --timeout 20"),
    ..ROTATION
};

pub(super) const ROTATE_KEY: Action = Action {
    name: "rotate-key",
    begin: |world, _| rotate(world, "rotate service-account-key --timeout 20"),
    end: Some(|world, _| rotate(world, "rotate service-account-key --finish --timeout 20")),
    ..ROTATION
};

/// Starts a rotation of the CAs. After the hold time, the variants other than `start` finish it.
pub(super) const ROTATE_CA: Action = Action {
    name: "rotate-ca",
    variants: &["start", "finish", "force"],
    weight: 2,
    work_seconds: 10,
    begin: |world, _| rotate(world, "rotate ca --timeout 20"),
    end: Some(finish_ca),
    ..ROTATION
};

pub(super) const ROTATE_ENCRYPTION: Action = Action {
    name: "rotate-encryption",
    needs: &[],
    begin: |world, _| rotate(world, "encryption rotate --timeout 50s"),
    ..ROTATION
};

fn rotate(world: &World, command: &str) -> Result<()> {
    world.persist("the rotation", || world.trierarch(command)).map(drop)
}

fn finish_ca(world: &World, step: &Step) -> Result<()> {
    if step.variant == "start" {
        return Ok(());
    }
    world.ca_generation.fetch_add(1, Ordering::Relaxed);
    if step.variant == "finish" {
        return rotate(world, "rotate ca --finish --timeout 20");
    }
    let mut behind = Vec::new();
    world.persist("the rotation", || {
        for node in NODES {
            let object = world.get(&format!("/api/v1/nodes/{node}")).unwrap_or_default();
            let annotation =
                |name: &str| &object["metadata"]["annotations"][format!("trierarch.io/credentials-{name}")];
            if (object.is_null() || annotation("applied") != annotation("wanted")) && !behind.contains(&node) {
                behind.push(node);
            }
        }
        world.trierarch("rotate ca --finish --force --timeout 20")
    })?;
    behind.into_iter().try_for_each(|node| world.restart_with_token(node))
}
