//! Damages one file that a master or agent has stored, and repairs the machine by the manual if that is necessary.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{Action, Effect, Resource, Stops};
use crate::machine::{MEMBERS, NODES};
use crate::schedule::Step;
use crate::world::World;
use crate::world::host::MASTER_IMAGES_DIR;

/// Lists the stored files with their sizes. `-xdev` leaves out the volumes and the containers' root file systems, and
/// the unpacked layers are left out too. Those files belong to the users' programs.
const LIST_FILES: &str = "-xdev -name layers -prune -o -type f -size +0 -printf '%s %p\\n'";
/// Containers may change these files in their pod's directory, so an agent cannot tell damage from an edit.
const FILES_OF_PODS: [&str; 3] = ["etc-hosts", "hostname", "resolv.conf"];

/// Kills the master or agent, damages a file, and starts the process again, so that it reads the file.
pub(super) const DAMAGE: Action = Action {
    name: "damage",
    targets: &MEMBERS,
    variants: &["empty", "truncate", "flip", "delete"],
    effect: Effect::Outage,
    stops: Stops::OnTarget,
    needs: &[Resource::Process, Resource::Disk, Resource::Membership],
    weight: 3,
    work_seconds: 15,
    begin: |world, step| damage(world, step, |name| !FILES_OF_PODS.contains(&name)),
    end: Some(repair),
    ..Action::PLAIN
};

/// Damages the runtime's record of a container. The file that a `pick` of [`DAMAGE`] selects changes whenever agents
/// store a new kind of file.
pub(super) const DAMAGE_RECORD: Action = Action {
    name: "damage-record",
    targets: &NODES,
    weight: 1,
    begin: |world, step| damage(world, step, |name| name == "container.json"),
    ..DAMAGE
};

/// Returns the kind of a file: its path without the parts that are IDs or numbers.
fn kind(path: &str) -> String {
    let parts = path
        .split(['/', '.'])
        .filter(|part| !part.contains(|it: char| it.is_ascii_digit()));
    parts.collect::<Vec<_>>().join("/")
}

/// Damages one of the files whose name `is_eligible`.
fn damage(world: &World, step: &Step, is_eligible: fn(&str) -> bool) -> Result<()> {
    let (host, random) = (
        world.host(step.machine()),
        &mut Xoshiro256PlusPlus::seed_from_u64(step.pick),
    );
    host.stop(Signal::SIGKILL)?;
    let images = if host.machine.is_master() {
        MASTER_IMAGES_DIR
    } else {
        ""
    };
    // Pods may remove files while they are being listed.
    let listing = host.shell(&format!("find /var/lib/trierarch {images} {LIST_FILES} | sort -k 2"))?;
    // Each kind is equally likely, however many files it has.
    let mut kinds: BTreeMap<String, Vec<(&str, &str)>> = BTreeMap::new();
    for (size, path) in listing.lines().filter_map(|line| line.split_once(' ')) {
        if path.rsplit('/').next().is_some_and(is_eligible) {
            kinds.entry(kind(path)).or_default().push((size, path));
        }
    }
    let kinds: Vec<_> = kinds.into_values().collect();
    let (size, path) = kinds
        .choose(random)
        .and_then(|files| files.choose(random))
        .context("there is no file")?;
    // The end of a large file may be preallocated and unused.
    let offset = random.random_range(0..size.parse::<u64>()?.min(1 << 16));
    let script = match step.variant {
        "empty" => format!("truncate --size 0 '{path}'"),
        "truncate" => format!("truncate --size {offset} '{path}'"),
        "delete" => format!("rm -f '{path}'"),
        _ => format!(
            r#"byte=$(od -An -tu1 -j {offset} -N 1 '{path}')
            printf "\\$(printf %o $((byte ^ 4)))" | dd of='{path}' bs=1 seek={offset} conv=notrunc status=none"#
        ),
    };
    world.note(format!(
        "damaging {path} on {}, which has {size} bytes, at offset {offset}",
        host.machine
    ));
    host.shell(&script)?;
    host.start()
}

/// Tries the manual's remedies, from the mildest to the most thorough, until the machine works.
fn repair(world: &World, step: &Step) -> Result<()> {
    let (machine, host) = (step.machine(), world.host(step.machine()));
    let recovers = |remedy: &str| {
        let outcome = world.persist_for(world.settings.bound / 2, &format!("{machine} to work"), || {
            world.check_works(machine)
        });
        outcome
            .inspect_err(|error| world.note(format!("{remedy}, after the test {error:#}")))
            .is_ok()
    };
    if machine.is_master() {
        if recovers("replacing the master") {
            return Ok(());
        }
        world.remove_member(machine)?;
        world.erase_master(machine)?;
        return world.join(machine);
    }
    if recovers("restarting the agent with a token") {
        return Ok(());
    }
    world.restart_with_token(machine)?;
    if recovers("leaving and joining again") {
        return Ok(());
    }
    host.stop(Signal::SIGTERM)?;
    host.trierarch("leave --force --time 0")?;
    world.join(machine)
}
