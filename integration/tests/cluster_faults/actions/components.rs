//! Crashes of components inside a master or an agent.

use anyhow::Result;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use trierarch_client::Client;
use trierarch_supervision::{ComponentList, PATH};

use super::{Action, Resource};
use crate::machine::{MEMBERS, Machine};
use crate::schedule::Step;
use crate::world::World;

const CRASHES: usize = 8;

/// Crashes several of a process's components at the same time. The step excuses nothing, so it spares the vital ones,
/// whose crash is like a `kill`.
pub(super) const CRASH_COMPONENTS: Action = Action {
    name: "crash-components",
    targets: &MEMBERS,
    needs: &[Resource::Process],
    weight: 3,
    begin: |world, step| {
        if world.settings.previous.is_some() {
            world.note(format!("{} is skipped because of --previous", step.label()));
            return Ok(());
        }
        world.persist("the crashes", || crash_some(world, step))
    },
    ..Action::PLAIN
};

fn crash_some(world: &World, step: &Step) -> Result<()> {
    let machine = step.machine();
    if machine.is_master() {
        return crash_through(world, step, machine, PATH, PATH);
    }

    let list = format!("/api/v1/nodes/{machine}/proxy{PATH}");
    let prefix = format!("{PATH}/nodes/{machine}");
    world.at_any_master(|master| crash_through(world, step, master, &list, &prefix))
}

fn crash_through(world: &World, step: &Step, master: Machine, list: &str, prefix: &str) -> Result<()> {
    let ComponentList { mut components } = world.at(master, async |client| client.get(list).await)?;
    components.retain(|component| !component.vital);

    let mut crashed = Vec::new();
    let mut last_error = None;
    for component in components.sample(&mut StdRng::seed_from_u64(step.pick), CRASHES) {
        let path = format!("{prefix}/{}/crash", component.name);
        let crash = async |client: &Client| client.create::<Value>(&path, &json!({})).await;
        // An earlier crash may have stopped this component's parent, or the agent's server.
        match world.at(master, crash) {
            Ok(_) => crashed.push(component.name.as_str()),
            Err(error) => last_error = Some(error),
        }
    }

    world.note(format!("crashed on {}: {}", step.machine(), crashed.join(", ")));
    last_error.filter(|_| crashed.is_empty()).map_or(Ok(()), Err)
}
