//! Tests a rolling upgrade from an older release to this build, and the rollback, under load.

use std::time::Duration;

use anyhow::{Result, ensure};
use trierarch_integration::load::Load;
use trierarch_integration::wait::{now, until};

use crate::lan::{Lan, media, retry_on, run_on};
use crate::{INSTALL, PODS, Step, TIMEOUT};

pub(crate) const STEPS: &[(&str, Step)] = &[
    ("the_older_release_runs_a_cluster", older_cluster),
    ("two_machines_are_upgraded", |_| roll("/media/newer", "trial", 2)),
    // The upgrade of the last master turns on encryption at rest, after which the cluster cannot be downgraded.
    ("both_are_downgraded", |_| roll("/media/older", "older", 2)),
    ("each_machine_is_upgraded", |_| roll("/media/newer", "newer", 3)),
];

/// How long a client of a master that is not restarted may wait for a write.
const GAP_MAX: Duration = Duration::from_secs(1);

fn kubectl(master: u8, words: &str) -> Result<String> {
    retry_on(
        1,
        &format!("KUBECONFIG=/media/by-m{master} /media/newer kubectl {words}"),
    )
}

/// Starts a cluster with the older release. Older releases print no token and write no kubeconfig, so the current build
/// generates the cluster's keys.
fn older_cluster(lan: &mut Lan) -> Result<()> {
    for number in 1..=3 {
        lan.boot(number)?;
        run_on(number, INSTALL)?;
    }
    run_on(
        1,
        r"cp /usr/bin/trierarch /media/newer; trierarch server --init --service >printed
        for role in server agent; do grep -o tri-$role.* printed >/media/$role-token; done
        for n in 1 2 3; do trierarch kubeconfig --server 10.157.0.$n >/media/by-m$n; done
        systemctl stop trierarch-server; cd /var/lib/trierarch/server; rm -r store images member.json machine.* kubeconfig",
    )?;
    let join = "--join https://10.157.0.1:6443 --join https://10.157.0.2:6443";
    for number in 1..=3 {
        let start = if number == 1 { "--init" } else { join };
        run_on(
            number,
            &format!(
                "install /media/older /usr/bin/trierarch; mkdir -p /etc/trierarch
            echo OPTIONS={start} --advertise 10.157.0.{number} --token-file /media/server-token >/etc/trierarch/server.env
            echo OPTIONS={join} --address 10.157.0.{number} --token-file /media/agent-token >/etc/trierarch/agent.env
            systemctl start trierarch-server trierarch-agent"
            ),
        )?;
        kubectl(number, &format!("get node m{number} | grep -w Ready"))?;
    }
    run_on(
        1,
        "export KUBECONFIG=/media/by-m1; /media/newer demo; /media/newer build -t hello:1 hello; /media/newer push hello:1",
    )?;
    kubectl(1, "apply -f hello")?;
    kubectl(1, "rollout status deployment/hello").map(drop)
}

/// Installs `program` on the first `machines` machines. `name` distinguishes the objects of this step.
fn roll(program: &str, name: &str, machines: u8) -> Result<()> {
    let before = kubectl(1, PODS)?;
    for number in 1..=machines {
        let (other, began) = (number % 3 + 1, now());
        let label = format!("{name}-{number}");
        // Worst case: each machine is the leader when it is restarted.
        retry_on(
            1,
            &format!("KUBECONFIG=/media/by-m{other} /media/newer raft transfer {number}"),
        )?;
        let load = Load::start(&media().join(format!("by-m{other}")), &label, 2)?;
        until("writes", TIMEOUT, || load.all_clients_wrote(10, began))?;
        run_on(
            number,
            &format!(
                "install {program} /usr/bin/trierarch
                systemctl restart trierarch-server; systemctl restart trierarch-agent"
            ),
        )?;
        kubectl(number, "get --raw /readyz")?;
        kubectl(
            other,
            &format!(r#"run {label} --image hello:1 --overrides '{{"spec": {{"nodeName": "m{number}"}}}}'"#),
        )?;
        kubectl(other, &format!("logs {label} | grep Listening"))?;
        let restarted_at = now();
        until("writes", TIMEOUT, || load.all_clients_wrote(10, restarted_at))?;
        let gap = load.longest_gap(began, now());
        println!(
            "     m{number}: longest wait for a write {gap:.0?}; {}",
            load.finish()?.check()?
        );
        ensure!(gap < GAP_MAX, "a write has waited for {gap:?}");
    }
    let after = kubectl(1, PODS)?;
    let columns = ":.lastTimestamp,:.involvedObject.name,:.reason,:.message";
    ensure!(
        after == before,
        "pods were touched:\n{before}\n{after}\n{}",
        kubectl(
            1,
            &format!("get events --sort-by .lastTimestamp -o custom-columns={columns}")
        )?
    );
    Ok(())
}
