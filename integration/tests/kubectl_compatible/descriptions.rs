//! Compares the output of `describe` and `events`, including its alignment.

use std::time::Duration;

use anyhow::{Result, ensure};
use trierarch_integration::wait;

use crate::mistakes::SIGNING_REQUEST;
use crate::{OLDEST_MINOR, World};

const OBJECTS: &str = include_str!("descriptions.yaml");

/// The commands, each with the first minor version of kubectl whose layout ours has.
const COMMANDS: &[(u32, &str)] = &[
    (OLDEST_MINOR, "describe job,cronjob,hpa,pdb shown --show-events=false"),
    (
        OLDEST_MINOR,
        "describe ingress,ingressclass,netpol shown --show-events=false",
    ),
    (OLDEST_MINOR, "describe pv,pvc,sc,csinode shown --show-events=false"),
    (
        OLDEST_MINOR,
        "describe quota,limits,csr,ns shown --show-events --chunk-size=1",
    ),
    (OLDEST_MINOR, "describe limits sho"),
    (OLDEST_MINOR, "events --for=deploy/absent"),
    (
        OLDEST_MINOR,
        "events --for=Deployment.v1.apps/absent -A --types=warning --no-headers",
    ),
    (
        OLDEST_MINOR,
        "events --for=deploy/absent -o jsonpath={.kind}{.items[*].reason}",
    ),
    (37, "describe statefulset,volumeattributesclass shown"),
    (37, "describe servicecidrs,ipaddresses"),
];

/// Commands that print no events.
const MESSAGES: &[&str] = &["events --for=pod/absent", "events --for=pod", "events --types=other"];

pub(crate) fn compare(world: &World) -> Result<()> {
    let objects = OBJECTS.replace("SIGNING_REQUEST", &SIGNING_REQUEST);
    let created = world.run(&world.ours, &["-n", "shown"], &format!("create -f - <<< {objects}"))?;
    ensure!(created.code == Some(0), "{created:?}");

    let mut commands = COMMANDS.iter().filter(|(since, _)| world.minor >= *since);
    // A controller may write an object's status between the runs of the two clients.
    let compared =
        commands.try_for_each(|&(_, line)| wait::until(line, Duration::from_secs(20), || check(world, line)).map(drop));

    let deletion = format!("delete --wait=false --ignore-not-found -f - <<< {objects}");
    world.run(&world.ours, &["-n", "shown"], &deletion)?;
    compared?;

    world.compare(MESSAGES, OLDEST_MINOR, false)
}

fn check(world: &World, line: &str) -> Result<()> {
    let mut texts = Vec::new();
    for program in [&world.real, &world.ours] {
        let outcome = world.run_exact(program, &["-n", "shown"], line)?;
        ensure!(
            outcome.code == Some(0) && !outcome.stdout.is_empty(),
            "{}: {outcome:?}",
            program.display()
        );

        // Older versions do not show a CronJob's time zone.
        let is_compared = |line: &&str| world.minor >= 37 || !line.starts_with("Time Zone:");
        texts.push(
            outcome
                .stdout
                .split_inclusive('\n')
                .filter(is_compared)
                .collect::<String>(),
        );
    }

    ensure!(texts[0] == texts[1], "real:\n{}\nours:\n{}", texts[0], texts[1]);
    Ok(())
}
