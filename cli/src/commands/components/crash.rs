//! `trierarch components crash`: crashes one component, and waits until it is back.

use std::time::Duration;

use anyhow::{Context as _, bail};
use trierarch_client::{Error, Request};
use trierarch_supervision::{ComponentStatus, State};
use trierarch_why::components::crash_path;

use super::machines::{self, Machine, MachineName, Report};
use crate::cluster::masters::ClusterMasters;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `components crash`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Master or node; write master/MACHINE or node/MACHINE if the host is both
    pub machine: String,
    /// Name of the component; the crash of a vital one ends its process
    pub name: String,
    /// Seconds to wait for the component to return
    #[arg(long, default_value_t = 90)]
    pub timeout: u32,
}

/// Crashes the component.
///
/// # Errors
/// Fails if the component is unknown, the master refuses the experiment, or the component does not return in time.
pub async fn run(cluster: &ClusterMasters, args: &Args) -> anyhow::Result<()> {
    let name = &args.name;
    let found = machines::find(cluster, std::slice::from_ref(&args.machine)).await?;
    let reports = machines::reports(&found.machines).await;
    let (id, before) = choose(&reports, name)?;
    let machine = found
        .machines
        .iter()
        .find(|machine| machine.id == *id)
        .expect("each report is of a machine");

    let request = Request {
        method: http::Method::POST,
        path: crash_path(id.node(), name),
        ..Request::default()
    };
    match machine.client.request(request).await {
        Ok(_) => {}
        // The process may end before it has responded.
        Err(Error::Transport { unsent: false, .. }) if before.vital => {}
        Err(error) => return Err(error).with_context(|| format!("cannot crash {name} on {id}")),
    }
    println!("Crashed {name} on {id}.");
    if before.vital {
        println!("It is vital, so the process ends, and its supervisor or systemd must start it again.");
    }

    let began = tokio::time::Instant::now();
    let timeout = Duration::from_secs(args.timeout.into());
    match tokio::time::timeout(timeout, wait_for_restart(machine, before)).await {
        Ok(State::Running) => println!("{name} is back after {:.1} s.", began.elapsed().as_secs_f64()),
        Ok(_) => println!("{name} restarts after a backoff. It has failed repeatedly, so it is shown as Failing."),
        Err(_elapsed) => bail!(
            "{name} is not back after {} s: see trierarch components {id}",
            args.timeout
        ),
    }
    Ok(())
}

/// Selects the process of a host that has the component.
fn choose<'r>(reports: &'r [Report], name: &str) -> anyhow::Result<(&'r MachineName, &'r ComponentStatus)> {
    let mut candidates = Vec::new();
    for report in reports {
        // The process that did not respond may be the intended one.
        if let Some(error) = &report.error {
            bail!("cannot list the components of {}: {error}", report.id);
        }

        let component = report.components.iter().find(|component| component.name == name);
        candidates.extend(component.map(|component| (&report.id, component)));
    }

    match candidates[..] {
        [] => bail!("the machine has no component {name:?}; some run only on the leader: see trierarch components"),
        [only] => Ok(only),
        [(first, _), (second, _), ..] => bail!("two processes have a component {name:?}: specify {first} or {second}"),
    }
}

async fn wait_for_restart(machine: &Machine, before: &ComponentStatus) -> State {
    let mut has_crashed = false;
    loop {
        let report = machine.report().await;
        let current = report.components.iter().find(|component| component.name == before.name);

        // A new process counts its restarts from zero, so only the gap shows the crash of a vital component.
        has_crashed |= current.map_or(before.vital, |current| current.restarts != before.restarts);
        match current.map(|current| current.state) {
            Some(state @ (State::Running | State::Failing)) if has_crashed => return state,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::machines::Role;
    use super::*;

    #[test]
    fn the_component_decides_between_the_master_and_the_node_of_a_host() {
        let component = |name: &str| ComponentStatus {
            name: name.to_owned(),
            ..ComponentStatus::default()
        };
        let mut reports = [(Role::Master, "audit"), (Role::Node, "dns")].map(|(role, own)| Report {
            id: MachineName {
                role,
                name: "a".to_owned(),
            },
            components: vec![component(own), component("both")],
            error: None,
        });
        assert_eq!(choose(&reports, "dns").unwrap().0.role, Role::Node);
        assert!(choose(&reports, "none").is_err());
        let error = choose(&reports, "both").unwrap_err().to_string();
        assert!(error.ends_with("specify master/a or node/a"));

        reports[0].error = Some("silent".to_owned());
        assert!(choose(&reports, "dns").is_err());
    }
}
