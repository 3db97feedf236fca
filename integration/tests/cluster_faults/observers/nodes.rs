//! Observes whether the nodes claim to be Ready, and whether they serve the site.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::machine::{Machine, NODES};
use crate::timeline::{Check, Event};
use crate::world::api::{elements, has_condition};
use crate::world::{World, site};

const PAUSE: Duration = Duration::from_secs(1);

/// Checks that a Node is Ready. Every other condition reports a problem if it is true.
pub(crate) fn check_ready(node: &Value) -> Result<()> {
    for condition in elements(&node["status"]["conditions"]) {
        let is_good = (condition["type"] == "Ready") == (condition["status"] == "True");
        ensure!(
            is_good,
            "{} is {}: {}",
            condition["type"],
            condition["status"],
            condition["message"]
        );
    }
    ensure!(has_condition(node, "Ready"), "the node has no status");
    Ok(())
}

pub(super) fn observe_readiness(world: &World) {
    world.every(PAUSE, || {
        let list = world.get("/api/v1/nodes").unwrap_or_default();
        for node in NODES {
            let object = elements(&list["items"]).find(|it| it["metadata"]["name"] == node.to_string());
            let readiness = object.map(check_ready);
            let is_ready = matches!(readiness, Some(Ok(())));
            if is_ready != world.state(|state| state.ready_since(node).is_some()) {
                world.record(Event::Ready(node, is_ready));
                if let Some(Err(reason)) = readiness {
                    world.note(format!("on {node}, {reason}"));
                }
            }
        }
    });
}

pub(super) fn observe_site(world: &World, node: Machine) {
    world.every(PAUSE, || {
        world.report(
            Check::Site(node),
            site::fetch(world, node, site::WEB, "site", Duration::from_secs(3)),
        );
    });
}
