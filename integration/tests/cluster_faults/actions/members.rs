//! Operations on the cluster's members.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{Action, Effect, Resource, Stops};
use crate::machine::{MASTERS, NODES, SPARE_MASTER, SPARE_NODE};
use crate::schedule::Step;
use crate::world::World;
use crate::world::members::RAFT_STATUS;

/// Makes a master the leader. It runs `raft transfer` without conflicting with faults, which then hit the leader.
pub(super) const LEAD: Action = Action {
    name: "lead",
    targets: &MASTERS,
    shares: &[Resource::Membership],
    work_seconds: 1,
    begin: |world, step| {
        world.persist("the transfer of the leadership", || {
            let status: Value = world.at(step.machine(), async |client| client.get(RAFT_STATUS).await)?;
            if status["role"] != "leader" {
                world.trierarch(&format!("raft transfer {}", status["node_id"]))?;
            }
            Ok(())
        })
    },
    ..Action::PLAIN
};

/// Joins a fourth master, which leaves after the hold time.
pub(super) const ADD_MASTER: Action = Action {
    name: "add-master",
    targets: &[SPARE_MASTER],
    effect: Effect::Outage,
    needs: &[Resource::Membership],
    work_seconds: 10,
    begin: add,
    end: Some(leave),
    ..Action::PLAIN
};

/// Removes a master from the group and leaves it running. After the hold time, it joins again without its data.
pub(super) const REMOVE_MASTER: Action = Action {
    name: "remove-master",
    targets: &MASTERS,
    effect: Effect::Outage,
    needs: &[Resource::Membership, Resource::Process],
    begin: |world, step| world.remove_member(step.machine()),
    end: Some(|world, step| {
        world
            .erase_master(step.machine())
            .and_then(|()| world.join(step.machine()))
    }),
    ..Action::PLAIN
};

/// Erases a master. After the hold time it joins at the same address, and so replaces its former member.
pub(super) const REPLACE_MASTER: Action = Action {
    name: "replace-master",
    begin: |world, step| world.erase_master(step.machine()),
    end: Some(|world, step| world.join(step.machine())),
    ..REMOVE_MASTER
};

/// Joins a third node, which must work, and which leaves after the hold time.
pub(super) const ADD_NODE: Action = Action {
    name: "add-node",
    targets: &[SPARE_NODE],
    effect: Effect::Outage,
    stops: Stops::OnTarget,
    needs: &[Resource::Process, Resource::Credentials],
    shares: &[Resource::Store],
    work_seconds: 15,
    begin: |world, step| add(world, step).and_then(|()| world.settle(step.machine())),
    end: Some(leave),
    ..Action::PLAIN
};

/// Deletes a Node, whose agent must then register it again.
pub(super) const DELETE_NODE: Action = Action {
    name: "delete-node",
    targets: &NODES,
    effect: Effect::Outage,
    stops: Stops::OnTarget,
    shares: &[Resource::Store],
    work_seconds: 15,
    begin: delete_node,
    ..Action::PLAIN
};

fn delete_node(world: &World, step: &Step) -> Result<()> {
    world.persist("the deletion of the Node", || {
        world.delete(&format!("/api/v1/nodes/{}", step.machine()))
    })
}

fn add(world: &World, step: &Step) -> Result<()> {
    world.host(step.machine()).boot()?;
    world.join(step.machine())
}

fn leave(world: &World, step: &Step) -> Result<()> {
    let host = world.host(step.machine());
    world.persist("the machine to leave", || {
        // With systemd, the command disables the unit.
        host.disable();
        host.trierarch("leave").or_else(|error| host.start().and(Err(error)))
    })?;
    if !host.machine.is_master() {
        // A node may not delete its own Node, so `leave` asks the administrator to do that.
        delete_node(world, step)?;
    }
    let left = host.shell("find /var/lib/trierarch -name '*.pem' -o -name bundle.json")?;
    ensure!(left.is_empty(), "leave has kept these keys: {left}");
    // A `FaultFs` ignores a sync of the whole file system, but not that of a directory.
    host.shell("sync /var/lib/trierarch; sync --file-system /var/lib")?;
    host.cut_power(step.pick)
}
