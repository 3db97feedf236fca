//! Follows docs/manual/start/several-machines.md on machines with a minimal Debian and systemd. The steps install the
//! package, build a cluster of three masters and a node, lose the first machine, and remove everything except a backup.
//! Then three machines that have only IPv6 form a cluster. The argument `--ipv6` runs only that part.
//!
//! ```text
//! cargo test --workspace --test real_machines
//! ```
//!
//! Environment variables: `TRIERARCH_BINARY` (the binary under test) and `TRIERARCH_OLDER` (the binary of an earlier
//! release; if set, the upgrade from that release is tested instead). The first release runs no pods on a disk with
//! less than 10% free space. With the argument `--rollout`, `trierarch machines upgrade` does the upgrade, which needs
//! the second release or a later one.

#![allow(clippy::print_stdout, reason = "a test runner prints its results")]

mod changes;
mod ipv6;
mod lan;
mod policy;
mod rollout;
mod router;
mod shutdown;
mod upgrade;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use lan::{Lan, fails_on, machine, media, retry_on, run_on};
use trierarch_integration::cluster::{binary, succeed};
use trierarch_integration::load::Load;
use trierarch_integration::steps::Steps;
use trierarch_integration::wait::{now, until};

const TIMEOUT: Duration = Duration::from_secs(90);
const INSIDE: &str = "--inside";
const INSTALL: &str = "apt-get install -y /media/trierarch.deb";
/// Succeeds if the agent was still running when the master last started.
const RESTARTED_IN_TURN: &str = "test $(systemctl show --value -p ActiveExitTimestampMonotonic trierarch-agent) \
    -gt $(systemctl show --value -p ActiveEnterTimestampMonotonic trierarch-server)";
/// The kubectl arguments that list the demo's pods with their nodes and containers.
const PODS: &str = "get pods -l app=hello --no-headers \
    -o 'custom-columns=:.spec.nodeName,:.metadata.uid,:.metadata.deletionTimestamp,:.status.containerStatuses[0].containerID' | tr -s ' '";
/// Prints everything that a master or a node could leave on a machine.
const LIST_HOST_RESOURCES: &str = r"ip -br link | cut -d@ -f1; ip -4 -br address | tr -s ' ' | cut -d' ' -f3-; ip route; nft list ruleset; ls /var/lib /etc
    find /sys/fs/cgroup /etc/systemd -name '*trierarch*'; find /var/lib -path '/var/lib/trierarch/*'
    grep trierarch /proc/mounts | cut -d' ' -f2 || true; grep -Hs '^tri\|shim\|^exe$' /proc/*/comm || true";

type Step = fn(&mut Lan) -> Result<()>;

const STEPS: &[(&str, Step)] = &[
    ("the_package_runs_a_cluster_on_one_machine", package),
    ("the_printed_commands_join_masters_and_nodes", printed_commands),
    ("wrong_tokens_and_taken_names_are_refused", mistakes),
    ("machines_are_added_by_ssh", by_ssh),
    ("any_authorized_client_can_push_and_pull_images", images),
    ("health_suggests_fixes_and_support_bundles_contain_no_secrets", health),
    ("the_leaders_clock_jumps_and_no_pod_moves", changes::leader_clock_jump),
    ("a_machine_is_suspended_and_resumes", changes::suspend),
    ("a_machine_gets_another_address", changes::address_change),
    ("the_first_machine_is_lost_and_replaced_under_load", machine_loss),
    ("a_node_boots_without_the_master_that_it_joined_through", reboot),
    ("a_package_upgrade_restarts_no_pod", new_package),
    ("a_reassigned_node_name_is_not_used_twice", reassigned_name),
    ("leave_removes_everything_from_a_machine", leave),
    ("a_backup_is_restored_on_empty_machines", restore),
    (
        "a_single_machine_survives_an_address_change_and_expired_certificates",
        changes::single_machine,
    ),
    (
        "pods_stop_before_their_machine_powers_off_or_leaves",
        shutdown::pods_stop_first,
    ),
];

fn main() -> Result<ExitCode> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "this test needs root: it creates network namespaces, mounts and cgroups"
    );
    let older = std::env::var_os("TRIERARCH_OLDER");
    if std::env::args().any(|word| word == INSIDE) {
        succeed(Command::new("mount").args(["-t", "tmpfs", "none", "/run"]))?;
        succeed(&mut machine(&["lan"]))?;
        let mut steps = Steps::with_filter(Lan::default(), None);
        let sequences: &[_] = match older {
            Some(_) if std::env::args().any(|word| word == "--rollout") => &[rollout::STEPS],
            Some(_) => &[upgrade::STEPS],
            None if std::env::args().any(|word| word == "--ipv6") => &[ipv6::STEPS],
            None => &[STEPS, ipv6::STEPS],
        };
        for sequence in sequences {
            let mut no_failure_yet = true;
            for (name, step) in *sequence {
                steps.step(name, |lan| {
                    ensure!(
                        no_failure_yet,
                        "not run, because it depends on an earlier step that failed"
                    );
                    step(lan).inspect_err(|_| no_failure_yet = false)
                });
            }
        }
        steps.always("no_journal_contains_a_panic", Lan::check_journals);
        return Ok(steps.finish());
    }
    succeed(&mut machine(&["clean"]))?;
    succeed(&mut machine(&["install"]))?;
    std::fs::create_dir_all(media())?;
    let package = succeed(Command::new(package_dir().join("package")).arg(binary()?).arg("--fast"))?;
    std::fs::copy(package.trim(), media().join("trierarch.deb"))?;
    if let Some(older) = older {
        std::fs::copy(older, media().join("older"))?;
    }
    // These namespaces ensure that every machine stops, however the test exits.
    let mut inside = Command::new("unshare");
    let status = inside
        .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
        .arg(std::env::current_exe()?)
        .arg(INSIDE)
        .args(std::env::args().skip(1))
        .status()?;
    until("all machines to stop", TIMEOUT, || succeed(&mut machine(&["clean"])))?;
    Ok(if status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn package_dir() -> PathBuf {
    // Read at run time, because the target directory may be shared with another checkout.
    std::env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from)
}

/// Returns the suggested command that starts with `start` from the output of a `trierarch` command.
fn printed_command<'a>(printed: &'a str, start: &str) -> Result<&'a str> {
    printed
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with(start))
        .with_context(|| format!("no {start:?} in\n{printed}"))
}

/// Returns a script that runs kubectl on a master.
fn kubectl(words: &str) -> String {
    format!("KUBECONFIG=$(trierarch kubeconfig) trierarch kubectl {words}")
}

/// Lists the demo's pods with their containers, except those on `node`.
fn pods_except_on(node: &str) -> Result<String> {
    run_on(2, &kubectl(&format!("{PODS} | grep -v '^{node} '")))
}

/// Like [`pods_except_on`], but first waits until the surplus pods of an earlier node outage are gone.
fn settled_pods_except_on(node: &str) -> Result<String> {
    until("exactly the demo's 8 pods", TIMEOUT, || {
        let pods = run_on(2, &kubectl(PODS))?;
        let running = pods.matches(" <none> trierarch://").count();
        ensure!(running == 8 && pods.lines().count() == 8, "{pods}");
        Ok(())
    })?;
    pods_except_on(node)
}

/// Runs `trierarch demo`, and then the commands that it prints, except `dev`, which does not exit.
fn demo(number: u8) -> Result<()> {
    let printed = run_on(number, "rm -rf hello; trierarch demo")?;
    for line in printed
        .lines()
        .filter(|line| line.starts_with("  trierarch ") && !line.contains("--raw") && !line.contains(" dev "))
    {
        run_on(number, &format!("export KUBECONFIG=$(trierarch kubeconfig); {line}"))?;
    }
    let request_command = printed_command(&printed, "trierarch kubectl get --raw")?;
    retry_on(
        number,
        &format!("KUBECONFIG=$(trierarch kubeconfig) {request_command} | grep 'Hello from hello-'"),
    )
    .map(drop)
}

fn package(lan: &mut Lan) -> Result<()> {
    for number in 1..=5 {
        lan.boot(number)?;
        run_on(number, &format!("({LIST_HOST_RESOURCES}) >bare"))?;
    }
    [1, 2, 5]
        .into_iter()
        .try_for_each(|number| run_on(number, INSTALL).map(drop))?;
    run_on(
        1,
        "zcat /usr/share/man/man1/trierarch-up.1.gz | grep masters; . /usr/share/bash-completion/completions/trierarch; complete -p trierarch",
    )?;
    run_on(1, "trierarch up --timeout 120")?;
    demo(1)?;
    run_on(1, "trierarch down --images").map(drop)
}

fn printed_commands(_: &mut Lan) -> Result<()> {
    let printed = run_on(
        1,
        "trierarch server --init --service --san api.test --pod-cidr 10.200.0.0/16",
    )?;
    ensure!(
        printed.contains(&run_on(1, "trierarch join-token")?),
        "join-token prints something else than {printed}"
    );
    run_on(
        2,
        &format!(
            "{} --backup-to /media/backups --backup-every 5s --backup-keep 2",
            printed_command(&printed, "trierarch server")?
        ),
    )?;
    for number in [1, 2] {
        run_on(number, printed_command(&printed, "trierarch agent")?)?;
        run_on(
            number,
            "journalctl >seen; cat /proc/[0-9]*/cmdline >>seen || true; ! grep -a 'tri-[sa][a-z]*[.][0-9a-f]' seen",
        )?;
    }
    run_on(
        1,
        &format!(
            "{}; trierarch kubectl get node m1 m2",
            printed_command(&printed, "export KUBECONFIG")?
        ),
    )
    .map(drop)
}

fn mistakes(_: &mut Lan) -> Result<()> {
    let expired = run_on(1, "trierarch join-token --ttl 1s")?;
    let printed = run_on(1, "trierarch join-token")?;
    let (server, agent) = (
        printed_command(&printed, "trierarch server")?,
        printed_command(&printed, "trierarch agent")?,
    );
    let token = |command: &str| command.rsplit(' ').next().unwrap_or_default().to_owned();
    fails_on(
        5,
        &agent.replace(&token(agent), &token(server)),
        "is the masters' secret",
    )?;
    fails_on(5, &server.replace(&token(server), &token(agent)), "is for nodes")?;
    fails_on(5, &format!("{agent} --name m2"), "the name m2 is taken")?;
    fails_on(5, &format!("{server} --listen 0.0.0.0:22"), "port 22: sshd (process")?;
    fails_on(5, &expired, "has expired")?;
    run_on(
        5,
        "test ! -e /etc/trierarch; ! systemctl is-active trierarch-agent trierarch-server",
    )
    .map(drop)
}

fn by_ssh(_: &mut Lan) -> Result<()> {
    run_on(
        1,
        "ssh-keygen -q -t ed25519 -N '' -f /media/key; mkdir -p .ssh; printf 'IdentityFile /media/key\nStrictHostKeyChecking accept-new\n' >.ssh/config",
    )?;
    [3, 4]
        .into_iter()
        .try_for_each(|number| run_on(number, "install -D /media/key.pub .ssh/authorized_keys").map(drop))?;
    run_on(1, "trierarch machines add --master --ssh 10.157.0.3")?;
    // m5 does not know the key
    fails_on(
        1,
        "echo 'BatchMode yes' >>.ssh/config; trierarch machines add --ssh 10.157.0.5 root@10.157.0.4",
        "not added: 10.157.0.5;",
    )?;
    run_on(1, &kubectl("get nodes | grep -cw Ready | grep -x 4"))?;
    run_on(3, "trierarch raft status | grep -cE 'leader|follower' | grep -x 3")?;
    demo(1)?;
    run_on(1, &kubectl("scale deployment/hello --replicas 8"))?;
    run_on(1, &kubectl("rollout status deployment/hello"))?;
    node_port_reaches_all_pods()
}

fn node_port_reaches_all_pods() -> Result<()> {
    retry_on(5, r"for _ in $(seq 80); do exec 3<>/dev/tcp/10.157.0.4/30080; printf 'GET / HTTP/1.0\r\n\r\n' >&3; grep Hello <&3; done | sort -u | wc -l | grep -x 8").map(drop)
}

fn images(_: &mut Lan) -> Result<()> {
    run_on(
        1,
        "trierarch kubeconfig --server api.test >/media/kubeconfig; trierarch kubeconfig --server 10.157.0.2 >/media/by-m2",
    )?;
    run_on(
        1,
        "set -- {other.test,registry.cluster.local}/hello:2; for name; do trierarch image tag hello:1 $name; done
        trierarch image export -o /media/image.tar $@",
    )?;
    let laptop = "export KUBECONFIG=/media/kubeconfig TRIERARCH_DATA_DIR=$HOME/images";
    run_on(
        5,
        &format!("{laptop}; trierarch image import /media/image.tar | grep 'Pushed the images'"),
    )?;
    for master in 1..=3 {
        retry_on(
            master,
            "trierarch images -q --data-dir /var/lib/trierarch/server | grep -x other.test/hello:2",
        )?;
    }
    run_on(
        5,
        &format!("{laptop}; trierarch pull hello:1; trierarch image tag hello:1 hello:3; trierarch push hello:3"),
    )?;
    let as_pod = "token=$(trierarch kubectl create token default); sed \"/client-key/d; s/client-certificate-data.*/token: $token/\" $KUBECONFIG >pod";
    fails_on(
        5,
        &format!("{laptop}; {as_pod}; KUBECONFIG=pod trierarch push hello:3"),
        "forbidden",
    )?;

    // For a client that trusts the cluster's CA, the cluster is an ordinary registry.
    let other = "export SSL_CERT_FILE=$HOME/authority TRIERARCH_DATA_DIR=$HOME/images";
    let (login, pull) = (
        "trierarch login https://api.test:6443/ -u me --password-stdin",
        "trierarch pull api.test:6443/hello:2",
    );
    run_on(
        5,
        "sed -n 's/.*certificate-authority-data: //p' pod | base64 -d >authority",
    )?;
    fails_on(
        5,
        &format!("{other}; echo wrong | {login}"),
        "rejected the user name and password",
    )?;
    run_on(
        5,
        &format!(
            r"{other}; sed -n 's/.*token: \(.*\)/\1\r/p' pod | {login}; {pull}; stat -c %a .config/trierarch/auth.json | grep -x 600"
        ),
    )?;
    fails_on(5, &format!("{other}; trierarch logout api.test:6443; {pull}"), "401").map(drop)
}

fn health(_: &mut Lan) -> Result<()> {
    retry_on(1, "trierarch health | grep -cE '^ok +(master|node)' | grep -x 7")?;
    run_on(
        4,
        "trierarch health | grep -cE '^ok +(node m4|inotify watches|port 10250)' | grep -x 3",
    )?;
    // Nodes that respond to the leader's pings renew their leases less often.
    retry_on(
        1,
        &kubectl(
            "get leases -n kube-node-lease -o 'jsonpath={.items[*].spec.leaseDurationSeconds}' | grep -x '120 120 120 120'",
        ),
    )?;
    fails_on(
        4,
        "trap 'echo 1 >$file' EXIT; file=/proc/sys/net/ipv4/ip_forward; \
         for attempt in 1 2 3; do echo 0 >$file; trierarch health >&2 || exit; done",
        "sysctl net.ipv4.ip_forward=1",
    )?;
    run_on(
        1,
        &kubectl("run careless --image hello:1 --env PASSWORD=hunter2 --annotations password=hunter2"),
    )?;
    run_on(
        1,
        "trierarch support; tar xf trierarch-support.tar.gz; cd trierarch-support
        grep careless pods; grep 'Serving the API' log/server.log; grep leader master-3/status.json; grep EOF master-2/metrics
        ! grep -rE 'hunter2|PRIVATE KEY|tri-server[.]|^not available' .",
    )
    .map(drop)
}

fn machine_loss(lan: &mut Lan) -> Result<()> {
    run_on(2, "trierarch raft transfer 1")?;
    let before = settled_pods_except_on("m1")?;
    let began = now();
    let load = Load::start(&media().join("by-m2"), "loss", 2)?;
    until("writes", TIMEOUT, || load.all_clients_wrote(10, began))?;
    lan.cut_power(1)?;
    until("the lost pods on other nodes", TIMEOUT, || {
        let pods = pods_except_on("m1")?;
        ensure!(pods.matches("://").count() == 8, "{pods}");
        Ok(())
    })?;
    run_on(
        2,
        "if trierarch health >said; then exit 1; fi; grep 'trierarch raft remove 1' said; grep 'kubectl delete node m1' said",
    )?;
    run_on(5, "KUBECONFIG=/media/kubeconfig trierarch kubectl delete node m1")?;
    run_on(2, "trierarch raft remove 1")?;
    run_on(
        5,
        printed_command(&run_on(2, "trierarch join-token")?, "trierarch server")?,
    )?;
    let replaced = now();
    until("writes", TIMEOUT, || load.all_clients_wrote(10, replaced))?;
    println!(
        "     longest wait for a write {:.0?}; {}",
        load.longest_gap(began, now()),
        load.finish()?.check()?
    );
    let after = pods_except_on("m1")?;
    ensure!(
        before.lines().all(|pod| after.contains(pod)),
        "pods have moved:\n{before}\n{after}"
    );
    Ok(())
}

fn reboot(lan: &mut Lan) -> Result<()> {
    lan.cut_power(4)?;
    retry_on(2, &kubectl("get node m4 | grep NotReady"))?;
    lan.boot(4)?;
    retry_on(2, &kubectl("get node m4 | grep -w Ready"))?;
    // The node does not have an image of this name, so it must pull it.
    run_on(
        2,
        &kubectl(
            r#"run imported --image other.test/hello:2 --overrides '{"spec": {"nodeName": "m4", "tolerations": [{"operator": "Exists"}]}}'"#,
        ),
    )?;
    retry_on(2, &kubectl("logs imported | grep Listening")).map(drop)
}

fn new_package(_: &mut Lan) -> Result<()> {
    run_on(2, &kubectl("rollout status deployment/hello"))?;
    let processes = "systemctl show -p MainPID --value trierarch-server trierarch-agent";
    let (pods, before) = (settled_pods_except_on("m4")?, run_on(2, processes)?);
    run_on(2, "dpkg -i /media/trierarch.deb")?;
    let after = run_on(2, processes)?;
    ensure!(
        after
            .split_whitespace()
            .all(|new| before.split_whitespace().all(|old| old != new)),
        "{before} still run"
    );
    run_on(2, RESTARTED_IN_TURN)?;
    // This pod starts only if the restarted agent works.
    retry_on(
        2,
        &kubectl(r#"run later --image hello:1 --overrides '{"spec": {"nodeName": "m2"}}'"#),
    )?;
    retry_on(2, &kubectl("logs later | grep Listening"))?;
    let after = pods_except_on("m4")?;
    ensure!(
        pods.lines()
            .filter(|pod| pod.starts_with("m2 ") && pod.contains("://"))
            .all(|pod| after.contains(pod)),
        "{pods}\n{after}"
    );
    Ok(())
}

fn reassigned_name(_: &mut Lan) -> Result<()> {
    run_on(4, "systemctl stop trierarch-agent")?;
    run_on(
        5,
        &format!("{} --name m4", run_on(2, "trierarch join-token --ttl 1h")?.trim()),
    )?;
    run_on(4, "systemctl start trierarch-agent")?;
    retry_on(
        4,
        "journalctl -u trierarch-agent | grep 'm4 is taken by the machine at 10.157.0.5'",
    )
    .map(drop)
}

fn leave(_: &mut Lan) -> Result<()> {
    run_on(2, "trierarch join-token | grep -o 'tri-server.*' >/media/token")?;
    retry_on(
        2,
        "rm -rf /media/kept; cp -a /media/backups /media/kept; stat -c %a /media/kept/* | xargs | grep -x '600 600'",
    )?;
    retry_on(2, "rm -rf /media/backups; set -C; : >/media/backups")?;
    retry_on(
        2,
        "if trierarch health >said; then exit 1; fi; grep 'FAILED *backups: .*Not a directory' said",
    )?;
    run_on(3, r"sed -i 's/10.157.0.3\b/10.157.0.33/' bare")?;
    // This file remains of an agent that was stopped while it saved its record.
    run_on(
        4,
        "cd /var/lib/trierarch/agent; cp machine.json machine.new; cd; trierarch leave --force",
    )?;
    let pod = r#"{"spec": {"nodeName": "m2", "volumes": [{"name": "v", "hostPath": {"path": "/srv"}}],
        "containers": [{"name": "files", "image": "hello:1", "volumeMounts": [{"name": "v", "mountPath": "/v", "subPath": "own"}]}]}}"#;
    run_on(
        2,
        &format!(
            "mkdir /srv/own; touch /srv/own/file; {}",
            kubectl(&format!("run files --image hello:1 --overrides '{pod}'"))
        ),
    )?;
    retry_on(2, &kubectl("logs files | grep Listening"))?;
    // The leader can leave too.
    run_on(3, "trierarch raft transfer 3; trierarch leave")?;
    run_on(5, "trierarch leave")?;
    ensure!(
        run_on(2, &kubectl("get nodes -o name"))? == "node/m2\n",
        "nodes that have left are listed"
    );
    run_on(2, &kubectl("rollout status deployment/hello"))?;
    fails_on(2, "trierarch leave", "the last master")?;
    run_on(2, "trierarch leave --force; test -e /srv/own/file")?;
    [2, 5]
        .into_iter()
        .try_for_each(|number| run_on(number, "apt-get purge -y trierarch; ! command -v trierarch").map(drop))?;
    (2..=5).try_for_each(|number| retry_on(number, &format!("({LIST_HOST_RESOURCES}) | diff bare -")).map(drop))
}

fn restore(_: &mut Lan) -> Result<()> {
    let restore = "trierarch server --service --restore /media/kept --san api.test --pod-cidr 10.200.0.0/16";
    fails_on(3, restore, "pass --token-file")?;
    let printed = run_on(4, &format!("{restore} --new-identity"))?;
    run_on(
        4,
        &format!(
            "{}; trierarch kubectl get deployment hello; trierarch leave --force",
            printed_command(&printed, "export KUBECONFIG")?
        ),
    )?;
    ensure!(
        !printed.contains(run_on(4, "cat /media/token")?.trim()),
        "the token is the old one"
    );

    let printed = run_on(3, &format!("{restore} --token-file /media/token"))?;
    run_on(
        3,
        &format!("{} --name new", printed_command(&printed, "trierarch agent")?),
    )?;
    // The credentials from before the restore still work. A backup contains no images, so they are pushed again.
    let before = "export KUBECONFIG=/media/kubeconfig TRIERARCH_DATA_DIR=$HOME/images; sed -i s/api.test/10.157.0.33/ $KUBECONFIG";
    run_on(
        4,
        &format!(
            "{before}; trierarch image import --local /media/image.tar; trierarch image tag other.test/hello:2 hello:1; trierarch push hello:1"
        ),
    )?;
    // No pod is evicted while most nodes are unreachable.
    run_on(3, &kubectl("delete node m2 m3 m4 --ignore-not-found"))?;
    retry_on(3, &kubectl(&format!("{PODS} | grep -c '^new .*://' | grep -x 8"))).map(drop)
}
