//! Lists and crashes components with `trierarch components`.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_supervision::{ComponentStatus, State};

use crate::wait;

pub(crate) fn list(cluster: &Cluster, machine: &str) -> Result<Vec<ComponentStatus>> {
    let printed = succeed(&mut cluster.trierarch(&["components", machine, "-o", "json"]))?;
    let mut machines: Value = serde_json::from_str(&printed)?;

    let components: Vec<ComponentStatus> = serde_json::from_value(machines[0]["components"].take())?;
    ensure!(!components.is_empty(), "{printed}");
    Ok(components)
}

pub(crate) fn wait_until_running(cluster: &Cluster, machine: &str) -> Result<Vec<ComponentStatus>> {
    wait(&format!("all components of {machine} to run"), || {
        let components = list(cluster, machine)?;
        let others = Vec::from_iter(components.iter().filter(|each| each.state != State::Running));
        ensure!(others.is_empty(), "{others:#?}");
        Ok(components)
    })
}

/// Crashes a component, and returns when it is back.
pub(crate) fn crash(cluster: &Cluster, machine: &str, name: &str) -> Result<()> {
    succeed(&mut cluster.trierarch(&["components", "crash", machine, name])).map(drop)
}

/// Crashes a component again, unless it already counts as failing.
pub(crate) fn keep_failing(cluster: &Cluster, machine: &str, name: &str) -> Result<()> {
    let is_failing = |each: &ComponentStatus| each.name == name && each.state == State::Failing;
    if list(cluster, machine)?.iter().any(is_failing) {
        return Ok(());
    }
    crash(cluster, machine, name)
}

/// Crashes each component that is not vital. Parents come first, so that their restart cannot hide a child that works
/// only after a start of the whole group.
pub(crate) fn crash_each(cluster: &Cluster, machine: &str) -> Result<()> {
    let mut before = wait_until_running(cluster, machine)?;
    before.retain(|component| !component.vital);

    for component in &before {
        // The component is missing while its parent starts again.
        wait(&format!("the return of {}", component.name), || {
            crash(cluster, machine, &component.name)
        })?;
    }

    let after = wait_until_running(cluster, machine)?;
    for old in &before {
        let new = after.iter().find(|each| each.name == old.name);
        let new = new.with_context(|| format!("{} has not returned", old.name))?;
        ensure!(new.restarts > old.restarts, "{} was not restarted", old.name);
    }
    println!("     crashed {} components of {machine}", before.len());
    Ok(())
}
