//! Backups, moves and deletions of the ledger's data.

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;

use super::{Action, Resource, Stops};
use crate::machine::NODES;
use crate::timeline::{Event, Record};
use crate::world::api::is_not_found;
use crate::world::ledger::{self, CLAIM, CLAIM_PATH, COPY_PREFIX};
use crate::world::site::{self, LEDGER};
use crate::world::{World, lock};

/// Backs the ledger up, restores it under another name, reads the copy, and deletes it.
pub(super) const BACK_UP_DATA: Action = Action {
    name: "back-up-data",
    needs: &[Resource::Ledger],
    shares: &[Resource::Store],
    work_seconds: 20,
    begin: |world, _| back_up_and_restore(world),
    ..Action::PLAIN
};

/// Moves the ledger's claim to the other node.
pub(super) const MOVE_CLAIM: Action = Action {
    name: "move-claim",
    stops: Stops::App(LEDGER),
    work_seconds: 10,
    begin: |world, _| move_claim(world),
    ..BACK_UP_DATA
};

/// Stops the ledger, deletes its claim, takes that back, and starts the ledger again.
pub(super) const DELETE_CLAIM_AND_UNDO: Action = Action {
    name: "delete-claim-and-undo",
    needs: &[Resource::Ledger, Resource::KeptVolumes],
    begin: |world, _| delete_and_undo(world),
    ..MOVE_CLAIM
};

fn back_up_and_restore(world: &World) -> Result<()> {
    ledger::wait_until_writing(world)?;
    let (started, name) = world.persist("a backup of the ledger", || {
        let started = world.now();
        let printed = run(world, "backup create")?;
        let name = printed.split_whitespace().find_map(|word| word.strip_prefix("backup/"));
        Ok((started, name.context("the command names no backup")?.to_owned()))
    })?;
    let copy = format!("{COPY_PREFIX}{}", started.as_micros());
    let restore = format!("backup restore {name} --to-namespace {copy}");
    world.persist("the restore of the ledger", || run(world, &restore))?;
    // The copy has no replicas, because it mounts the witness directory. It writes only its own file there.
    let start = format!("kubectl scale statefulset/{LEDGER} --replicas 1 -n {copy}");
    world.persist("the start of the copy", || world.trierarch_as_admin(&start))?;
    let records = world.persist("the pod of the copy", || {
        let text = std::fs::read_to_string(world.witness_dir().join(&copy))?;
        ensure!(text.ends_with("\nend"), "its report is incomplete");
        Ok(text.lines().filter_map(Record::parse).collect())
    })?;
    world.record(Event::Restored { started, records });
    let namespace = format!("/api/v1/namespaces/{copy}");
    world.persist("the deletion of the copy", || delete_completely(world, &namespace))
}

fn move_claim(world: &World) -> Result<()> {
    // An earlier backup of the store names the directory that the move gives up.
    *lock(&world.backup) = None;
    let from = world.persist("the ledger's volume", || ledger::locate(world))?.node;
    let to = NODES[usize::from(from == NODES[0])];
    world.persist("the move", || {
        let mut location = ledger::locate(world)?;
        // A move continues without the command that has requested it.
        if location.node != to && (location.transfer.is_null() || location.transfer["phase"] == "Failed") {
            run(world, &format!("move {CLAIM} --to {to}"))?;
            location = ledger::locate(world)?;
        }
        let (node, transfer) = (location.node, location.transfer);
        ensure!(
            node == to && transfer.is_null(),
            "the data is on {node}, with the transfer {transfer}"
        );
        Ok(())
    })?;
    ledger::wait_until_writing(world)
}

fn delete_and_undo(world: &World) -> Result<()> {
    scale(world, 0)?;
    world.persist("the deletion of the claim", || delete_completely(world, CLAIM_PATH))?;
    world.persist("the undo of the deletion", || match world.get(CLAIM_PATH) {
        Err(error) if is_not_found(&error) => run(world, &format!("undo pvc/{CLAIM} --yes")).map(drop),
        result => result.map(drop),
    })?;
    scale(world, 1)?;
    ledger::wait_until_writing(world)
}

/// Runs a command in the ledger's namespace, and notes a failure in the timeline.
fn run(world: &World, arguments: &str) -> Result<String> {
    let result = world.trierarch_as_admin(&format!("{arguments} -n {LEDGER}"));
    result.inspect_err(|error| world.note(format!("{error:#}")))
}

/// The write is conditional, because a paused master may execute it much later.
fn scale(world: &World, replicas: u32) -> Result<()> {
    let path = site::path(LEDGER);
    world.persist("the scaling of the ledger", || {
        let set = world.get(&path)?;
        let metadata = json!({"resourceVersion": set["metadata"]["resourceVersion"]});
        let patch = json!({"metadata": metadata, "spec": {"replicas": replicas}});
        world.patch(&path, &patch).map(drop)
    })
}

/// Requests the deletion of an object, and succeeds only if it is gone. A late request cannot delete a successor.
fn delete_completely(world: &World, path: &str) -> Result<()> {
    let object = match world.get(path) {
        Err(error) if is_not_found(&error) => return Ok(()),
        result => result?,
    };
    if object["metadata"]["deletionTimestamp"].is_null() {
        let options = json!({"preconditions": {"uid": object["metadata"]["uid"]}});
        world.call(async |client| client.delete(path, Some(&options)).await)?;
    }
    bail!("{path} still exists, with the status {}", object["status"])
}
