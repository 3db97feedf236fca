//! Tests `up` and `down` with the real binary: invalid configurations, and cleanup after an interruption or a killed
//! supervisor. Needs root.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A data directory for a minimal cluster, with a name, network and port that no other test uses.
struct TestCluster {
    dir: tempfile::TempDir,
    name: &'static str,
    network: &'static str,
    port: u16,
}

impl TestCluster {
    fn new(name: &'static str, network: &'static str) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "these tests need root");
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        Self {
            dir: tempfile::tempdir().unwrap(),
            name,
            network,
            port,
        }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_trierarch"));
        command
            .args(args)
            .env("TRIERARCH_DATA_DIR", self.data())
            .stdin(Stdio::null());
        command
    }

    fn up(&self) -> Command {
        let mut command = self.command(&["up", "--masters", "1", "--nodes", "1", "--node-memory", "256Mi"]);
        command.args([
            "--name",
            self.name,
            "--network",
            self.network,
            "--port",
            &self.port.to_string(),
        ]);
        command
    }

    fn supervisor(&self) -> Pid {
        let text = std::fs::read_to_string(self.data().join("run/pids/supervisor")).unwrap();
        Pid::from_raw(text.split_whitespace().next().unwrap().parse().unwrap())
    }

    /// Asserts that nothing of the cluster remains except its images and logs.
    fn assert_no_leftovers(&self) {
        let links: Vec<_> = std::fs::read_dir("/sys/class/net")
            .unwrap()
            .flatten()
            .map(|entry| entry.file_name())
            .collect();
        let prefix = format!("tri-{}", self.name);
        assert!(
            !links.iter().any(|link| link.to_string_lossy().starts_with(&prefix)),
            "{links:?}"
        );
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        assert!(!mounts.contains(self.dir.path().to_str().unwrap()), "{mounts}");
        for hierarchy in std::fs::read_dir("/sys/fs/cgroup").unwrap().flatten() {
            let cgroup = hierarchy.path().join("trierarch").join(self.name);
            assert!(!cgroup.exists(), "{}", cgroup.display());
        }
        let tables = Command::new("nft").args(["list", "tables"]).output().unwrap();
        assert!(
            !String::from_utf8_lossy(&tables.stdout).contains(&prefix),
            "a table of {prefix}"
        );
        for process in std::fs::read_dir("/proc").unwrap().flatten() {
            let line = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line).into_owned();
            assert!(!line.contains(self.dir.path().to_str().unwrap()), "still runs: {line}");
        }
        let files: Vec<_> = std::fs::read_dir(self.data())
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.file_name())
            .collect();
        assert!(
            files
                .iter()
                .all(|name| ["images", "log", "disk"].iter().any(|kept| name == kept)),
            "{files:?}"
        );
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        let _best_effort = self.command(&["down"]).output();
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Starts `up`, sends it a signal as soon as it reports that it is waiting, and returns its exit code.
fn interrupt_up(cluster: &TestCluster, signal: Signal) -> Option<i32> {
    let mut child: Child = cluster
        .up()
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    // A fast start may never print "waiting for a master".
    let waits = |line: String| {
        ["waiting for a master", "masters: "]
            .iter()
            .any(|text| line.contains(text))
    };
    assert!(lines.any(|line| waits(line.unwrap())), "up says what it waits for");
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), signal).unwrap();
    let rest: Vec<String> = lines.map_while(Result::ok).collect();
    assert!(rest.iter().any(|line| line == "error: interrupted"), "{rest:?}");
    child.wait().unwrap().code()
}

#[test]
fn an_interrupted_up_leaves_nothing() {
    let cluster = TestCluster::new("tint", "10.177.1.0");
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        assert_eq!(interrupt_up(&cluster, signal), Some(130));
        cluster.assert_no_leftovers();
    }
}

#[test]
fn a_second_up_is_rejected_and_a_cluster_resumes_after_its_supervisor_is_killed() {
    let cluster = TestCluster::new("tsec", "10.177.2.0");
    let first = cluster.up().output().unwrap();
    assert!(
        first.status.success() && text(&first).contains("is up after"),
        "{}",
        text(&first)
    );

    let second_up = text(&cluster.up().output().unwrap());
    assert!(
        second_up.contains("is already running in") && second_up.contains("trierarch down --data-dir"),
        "{second_up}"
    );
    let other = TestCluster::new("tsec", "10.177.3.0");
    let same_name = text(&other.up().output().unwrap());
    assert!(same_name.contains("choose another --name"), "{same_name}");
    let other = TestCluster::new("toth", "10.177.2.0");
    let same_network = text(&other.up().output().unwrap());
    assert!(
        same_network
            .contains("network 10.177.2.0/24 is in use on this machine (link tri-tsec): choose another with --network"),
        "{same_network}"
    );
    let mut other = TestCluster::new("toth", "10.177.3.0");
    other.port = cluster.port;
    let same_port = text(&other.up().output().unwrap());
    assert!(
        same_port.contains("is taken: choose another with --port"),
        "{same_port}"
    );
    assert!(!other.data().exists(), "a rejected up creates no data directory");

    kill(cluster.supervisor(), Signal::SIGKILL).unwrap();
    let next = cluster.up().output().unwrap();
    assert!(
        next.status.success() && text(&next).contains("Resuming cluster"),
        "{}",
        text(&next)
    );
    kill(cluster.supervisor(), Signal::SIGKILL).unwrap();
    let down = cluster.command(&["down"]).output().unwrap();
    assert!(down.status.success(), "{}", text(&down));
    cluster.assert_no_leftovers();
    let down = cluster.command(&["down"]).output().unwrap();
    assert!(
        down.status.success() && text(&down).contains("No cluster is up in"),
        "{}",
        text(&down)
    );
}

#[test]
fn invalid_options_are_rejected_before_anything_is_created() {
    let cluster = TestCluster::new("tbad", "10.177.4.0");
    for (args, expected) in [
        (vec!["--masters", "2"], "use 1, 3 or 5"),
        (vec!["--nodes", "0"], "use 1 to 50"),
        (vec!["--network", "10.177.4.1"], "specify the network address of a /24"),
        (
            vec!["--node-memory", "100Ti"],
            "of memory for each node: this machine has",
        ),
        (vec!["--node-cpus", "5000"], "CPU for each node: this machine has"),
        (vec!["--port", "0"], "0 is not in 1.."),
        (vec!["--frobnicate"], "unexpected argument '--frobnicate'"),
    ] {
        let output = cluster.command(&[&["up"], &args[..]].concat()).output().unwrap();
        assert!(
            !output.status.success() && text(&output).contains(expected),
            "{args:?}: {}",
            text(&output)
        );
        assert!(!cluster.data().exists(), "{args:?} left something");
    }
}

#[test]
fn a_wrong_or_damaged_data_directory_loses_nothing() {
    let cluster = TestCluster::new("none", "unused");
    let photo = cluster.data().join("images/photo.jpg");
    std::fs::create_dir_all(photo.parent().unwrap()).unwrap();
    std::fs::write(&photo, "").unwrap();
    let refuses = |line: &str, reason: &str| {
        let output = cluster
            .command(&[])
            .args(line.split(' '))
            .current_dir(cluster.data())
            .output()
            .unwrap();
        let has_reason = String::from_utf8_lossy(&output.stderr).contains(reason);
        assert!(
            !output.status.success() && has_reason && photo.exists(),
            "{line}: {output:?}"
        );
    };

    refuses("down --images", "is not an image store");
    refuses("leave --force", "no master or node found");
    refuses("raft restore backup --new-identity --token x", "pass only one");
    for (line, record) in [("down --images", "cluster.json"), ("leave --force", "machine.json")] {
        refuses(&format!("{line} --data-dir="), "a value is required");

        let record = cluster.data().join(record);
        std::fs::write(&record, "").unwrap();
        refuses(line, "is damaged");

        std::fs::remove_file(&record).unwrap();
        std::fs::create_dir(&record).unwrap();
        refuses(line, "cannot read");
        std::fs::remove_dir(&record).unwrap();
    }
}
