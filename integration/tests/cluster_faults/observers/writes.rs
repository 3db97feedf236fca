//! Creates ConfigMaps and Secrets at each master, whether it is healthy or not, and records the acknowledged ones.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use crate::machine::{MASTERS, Machine};
use crate::timeline::{Check, Event};
use crate::world::World;
use crate::world::api::elements;
use crate::world::site::CORE;

const PAUSE: Duration = Duration::from_millis(700);
const COLLECTIONS: [&str; 2] = ["configmaps", "secrets"];
const PAGE_SIZE: usize = 500;

pub(super) fn observe(world: &World, master: Machine) {
    let mut number = 0;
    world.every(PAUSE, || {
        number += 1;
        let (name, collection) = (format!("write-{master}-{number}"), COLLECTIONS[number % 2]);
        let object = json!({"metadata": {"name": name, "labels": {"app": "writer"}}, "data": {"value": "a2VwdA=="}});
        let path = format!("{CORE}/{collection}");
        let result = world.at(master, async |client| client.create::<Value>(&path, &object).await);
        if result.is_ok() {
            world.record(Event::Acknowledged(name));
        }
        // A client needs only one master that works.
        if result.is_ok() || world.masters_by_health()[0] == master {
            world.report(Check::Write, result.map(drop));
        }
    });
}

fn list_names(world: &World, master: Machine) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for collection in COLLECTIONS {
        let mut next = String::new();
        loop {
            let path = format!("{CORE}/{collection}?labelSelector=app%3Dwriter&limit={PAGE_SIZE}&continue={next}");
            let page: Value = world.at(master, async |client| client.get(&path).await)?;
            let intact = elements(&page["items"]).filter(|object| object["data"]["value"] == "a2VwdA==");
            names.extend(intact.filter_map(|object| object["metadata"]["name"].as_str().map(str::to_owned)));
            page["metadata"]["continue"]
                .as_str()
                .unwrap_or_default()
                .clone_into(&mut next);
            if next.is_empty() {
                break;
            }
        }
    }
    Ok(names)
}

/// Records which of the writers' objects each master has.
pub(crate) fn read_stored(world: &World) -> Result<()> {
    for master in MASTERS {
        let names = world.persist("the list of the written objects", || list_names(world, master))?;
        world.record(Event::Stored(master, names));
    }
    Ok(())
}
