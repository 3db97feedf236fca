//! Tests `trierarch machines upgrade` under load, on a cluster that an older release has set up with `machines add`.

use anyhow::{Result, ensure};
use trierarch_integration::load::Load;
use trierarch_integration::wait::{now, until};

use crate::lan::{Lan, fails_on, media, retry_on, run_on};
use crate::{INSTALL, RESTARTED_IN_TURN, Step, TIMEOUT, kubectl, node_port_reaches_all_pods, policy, printed_command};

pub(crate) const STEPS: &[(&str, Step)] = &[
    ("the_older_release_sets_up_four_machines", older_cluster),
    ("a_dry_run_and_failed_checks_change_nothing", checks),
    (
        "an_upgrade_stops_at_a_failure_continues_and_restarts_no_container",
        upgrade,
    ),
    ("an_agent_opens_the_firewall_until_it_leaves", firewall),
    ("no_old_program_survives_machines_add_or_a_package", old_programs),
];

const UPGRADE: &str = "/media/new/usr/bin/trierarch machines upgrade";
const PIDS: &str = "systemctl show -p MainPID --value trierarch-server trierarch-agent | grep '^[1-9]'";

fn on_all(script: &str) -> Result<Vec<String>> {
    (1..=4).map(|number| run_on(number, script)).collect()
}

fn runs(program: &str) -> String {
    format!("pids=$({PIDS}); for pid in $pids; do cmp /proc/$pid/exe {program}; done")
}

fn runs_new_program() -> String {
    runs("/media/new/usr/bin/trierarch")
}

fn older_cluster(lan: &mut Lan) -> Result<()> {
    (1..=5).try_for_each(|number| lan.boot(number))?;
    run_on(
        1,
        r"dpkg-deb -x /media/trierarch.deb /media/new; install /media/older /usr/local/bin/trierarch
        ssh-keygen -q -t ed25519 -N '' -f /media/key; mkdir -p .ssh
        printf 'IdentityFile /media/key\nStrictHostKeyChecking accept-new\nBatchMode yes\n' >.ssh/config
        trierarch server --init --service | grep '^ *trierarch agent' >join; sh join
        trierarch kubeconfig --server 10.157.0.1 >/media/by-m1",
    )?;
    (2..=5).try_for_each(|number| run_on(number, "install -D /media/key.pub .ssh/authorized_keys").map(drop))?;
    run_on(
        1,
        "trierarch machines add --master --ssh 10.157.0.{2,3}; trierarch machines add --ssh 10.157.0.4",
    )?;
    // As after the installation of an older package, which the units of `machines add` hide.
    run_on(3, "install /media/older /usr/bin/trierarch")?;
    run_on(
        2,
        "sed -i '/^Restart=/a Environment=OWN=1' /etc/systemd/system/trierarch-agent.service",
    )?;
    crate::demo(1)?;
    run_on(1, &kubectl("scale deployment/hello --replicas 8"))?;
    policy::create()?;
    node_port_reaches_all_pods()
}

fn checks(_: &mut Lan) -> Result<()> {
    let state = format!("{PIDS}; ls -i /usr/local/bin; find /usr/bin -name 'trierarch*'");
    let before = on_all(&state)?;
    run_on(
        1,
        r"trierarch raft transfer 1; { head -c 18 /bin/true; printf '\267\0'; } >x86_64; { head -c 18 /bin/true; printf '\76\0'; } >aarch64",
    )?;
    let printed = run_on(1, &format!("{UPGRADE} --dry-run"))?;
    ensure!(printed.contains("in this order: m2, m3, m1, m4"), "{printed}");
    for (options, reason) in [
        ("--program $(uname -m)", "needs a program for"),
        ("--program /bin/true", "is not trierarch"),
        ("--program /media/trierarch.deb", "is not a Linux program"),
        ("--ssh m4=nobody@10.157.0.4", "cannot upgrade m4"),
        ("--skip m9", "not found"),
    ] {
        fails_on(1, &format!("{UPGRADE} {options}"), reason)?;
    }
    run_on(2, "mount -t tmpfs -o size=1m none /usr/local/bin")?;
    fails_on(1, UPGRADE, "No space left")?;
    run_on(2, "test -z \"$(ls /usr/local/bin)\"; umount /usr/local/bin")?;
    ensure!(on_all(&state)? == before, "a machine has changed");
    run_on(3, "systemctl stop trierarch-server")?;
    fails_on(1, &format!("{UPGRADE} --skip m3"), "m3: its master is not ready")?;
    run_on(3, "systemctl start trierarch-server")?;
    retry_on(3, &kubectl("get --raw /readyz")).map(drop)
}

fn upgrade(_: &mut Lan) -> Result<()> {
    let containers = || crate::settled_pods_except_on("none");
    // The first process of each container, with its start time.
    let processes =
        r"grep -lsP '^NSpid:\t\d+\t1$' /proc/[0-9]*/status | sed s/status/stat/ | xargs -r cut -d' ' -f1,2,22 || true";
    let (before, began) = ((containers()?, on_all(processes)?), now());
    ensure!(before.1.concat().lines().count() >= 8, "{before:?}");
    let load = Load::start(&media().join("by-m1"), "rollout", 2)?;
    until("writes", TIMEOUT, || load.all_clients_wrote(10, began))?;

    go_back_after_a_failed_restart()?;
    run_on(
        2,
        "trierarch raft transfer 1; cp /etc/trierarch/server.env .; echo OPTIONS=--wrong >/etc/trierarch/server.env",
    )?;
    fails_on(
        1,
        &format!("{UPGRADE} --timeout 5"),
        "Failed: m2, which has the new program",
    )?;
    run_on(2, "systemctl stop trierarch-server; cp server.env /etc/trierarch")?;
    run_on(3, "cmp /media/older /usr/local/bin/trierarch")?;
    // A new agent must enforce policies while only older masters are running.
    run_on(2, "systemctl restart trierarch-agent")?;
    retry_on(2, &runs_new_program())?;
    policy::follows_the_clients_label()?;
    print!("{}", run_on(1, UPGRADE)?);

    let upgraded = now();
    until("writes", TIMEOUT, || load.all_clients_wrote(10, upgraded))?;
    println!("     {}", load.finish()?.check()?);
    on_all(&runs_new_program())?;
    (1..=3).try_for_each(|number| run_on(number, RESTARTED_IN_TURN).map(drop))?;
    on_all("cmp /media/older $(readlink -f /usr/local/bin/trierarch).previous")?;
    run_on(1, &format!("{UPGRADE} | grep -c 'up to date' | grep -x 4"))?;
    run_on(2, "grep OWN /etc/systemd/system/trierarch-agent.service")?;
    run_on(
        3,
        "test -L /usr/local/bin/trierarch; systemctl cat trierarch-agent | grep node-shutdown",
    )?;
    node_port_reaches_all_pods()?;
    policy::follows_the_clients_label()?;
    let after = (containers()?, on_all(processes)?);
    ensure!(after == before, "containers were touched:\n{before:?}\n{after:?}");
    Ok(())
}

/// If systemd cannot start the new master, the agent keeps running, and the printed command restores the old program.
fn go_back_after_a_failed_restart() -> Result<()> {
    let (settings, agent) = (
        "/etc/systemd/system/trierarch-server.service.d",
        "systemctl show -p MainPID --value trierarch-agent",
    );
    run_on(
        2,
        &format!(
            r"trierarch raft transfer 1; mkdir {settings}
            printf '[Service]\nExecStartPre=/bin/false\nRestart=no\n' >{settings}/fail.conf"
        ),
    )?;
    let before = run_on(2, agent)?;
    let printed = fails_on(1, UPGRADE, "Failed: m2, which has the new program")?;
    ensure!(run_on(2, agent)? == before, "the agent of m2 was restarted");
    run_on(2, &format!("rm -r {settings}; systemctl daemon-reload"))?;
    run_on(2, printed_command(&printed, "mv ")?)?;
    run_on(2, RESTARTED_IN_TURN)?;
    retry_on(2, &runs("/media/older"))?;
    retry_on(2, &kubectl("get --raw /readyz")).map(drop)
}

fn firewall(_: &mut Lan) -> Result<()> {
    std::fs::write(media().join("rules"), include_str!("../machines/firewalld.nft"))?;
    let is_open = "nft list table inet firewalld | grep -c trierarch-node | grep -x 2";
    for reload in ["", "nft delete table inet firewalld;"] {
        run_on(4, &format!("{reload} nft -f /media/rules"))?;
        retry_on(4, is_open)?;
    }
    node_port_reaches_all_pods()?;
    let connect = "exec 3<>/dev/tcp/10.157.0.4/10250";
    run_on(2, connect)?;
    fails_on(5, connect, "No route to host")?;
    let (options, restart) = ("/etc/trierarch/agent.env", "systemctl restart trierarch-agent");
    run_on(
        4,
        &format!("cp {options} .; sed -i 's/--join/--no-firewall-rules &/' {options}; {restart}"),
    )?;
    retry_on(4, "nft list ruleset >now; ! grep -E 'trierarch-(node|firewall)' now")?;
    run_on(4, &format!("cp agent.env {options}; {restart}"))?;
    retry_on(4, is_open)?;
    run_on(
        4,
        "systemctl stop trierarch-agent; nft add table ip trierarch-hold; nft add table ip trierarch-unserved
        trierarch leave --force --time 0; nft list ruleset >now; ip link >>now; ! grep -E ' \"?tri' now",
    )
    .map(drop)
}

fn old_programs(_: &mut Lan) -> Result<()> {
    run_on(5, "install /media/older /usr/local/bin/trierarch")?;
    run_on(1, "trierarch machines add --ssh 10.157.0.5")?;
    run_on(5, &runs_new_program())?;
    run_on(5, &format!("install /media/older /usr/local/bin/trierarch; {INSTALL}"))?;
    retry_on(5, &format!("readlink /proc/$({PIDS})/exe | grep -x /usr/bin/trierarch"))?;
    run_on(
        5,
        "cd /etc/systemd/system; test ! -e trierarch-agent.service; test -e multi-user.target.wants/trierarch-agent.service
        trierarch leave --force --time 0; apt-get purge -y trierarch; test ! -L /usr/local/bin/trierarch",
    )
    .map(drop)
}
