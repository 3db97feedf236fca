//! Tests `up --simulate` and experiments on loopback.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A data directory, whose cluster is removed when this value is dropped.
struct Cluster(tempfile::TempDir);

impl Cluster {
    /// Returns whether a command line succeeded, and its output.
    fn attempt(&self, line: &str) -> (bool, String) {
        let output = Command::new(env!("CARGO_BIN_EXE_trierarch"))
            .args(line.split(' '))
            .env("TRIERARCH_DATA_DIR", self.0.path())
            .env("KUBECONFIG", self.0.path().join("kubeconfig"))
            .env_remove("SUDO_UID")
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    }

    fn run(&self, line: &str) -> String {
        let (is_success, text) = self.attempt(line);
        assert!(is_success, "{line}: {text}");
        text
    }

    fn assert_refused(&self, line: &str, reason: &str) {
        let (is_success, text) = self.attempt(line);
        assert!(!is_success && text.contains(reason), "{line}: {text}");
    }

    /// Repeats a command until it succeeds with an output that satisfies `condition`.
    fn wait_for(&self, line: &str, condition: impl Fn(&str) -> bool) {
        for _ in 0..600 {
            if matches!(self.attempt(line), (true, text) if condition(&text)) {
                return;
            }
            std::thread::park_timeout(std::time::Duration::from_millis(100));
        }
        panic!("{line}: {}", self.attempt(line).1);
    }

    fn wait_for_pods(&self, count: usize) {
        self.wait_for("kubectl get pods --no-headers", |text| {
            text.lines().count() == count && text.lines().all(|row| row.contains("1/1") && row.contains("Simulated"))
        });
    }

    fn kill(&self, component: &str) {
        let record = std::fs::read_to_string(self.0.path().join("run/pids").join(component)).unwrap();
        let pid = record.split(' ').next().unwrap().parse().unwrap();
        kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.attempt("down");
    }
}

/// Returns the leader and its term from the output of `raft status`.
fn leader(status: &str) -> Option<(String, u64)> {
    let (name, rest) = status.lines().find_map(|row| row.split_once("  leader  "))?;
    Some((name.trim().to_owned(), rest.split_whitespace().next()?.parse().ok()?))
}

#[test]
fn a_simulated_cluster_survives_the_loss_of_its_leader_a_node_and_its_supervisor() {
    let cluster = Cluster(tempfile::tempdir().unwrap());
    cluster.assert_refused("up --simulate --dual-stack", "no pod network");
    cluster.assert_refused("up --simulate --network 10.131.0.0", "loopback");
    cluster.run(&format!("up --simulate --port {}", crate::support::free_port()));
    cluster.run("kubectl create deployment web --image=web:1 --replicas=4");
    cluster.wait_for_pods(4);
    cluster.assert_refused("kubectl logs deployment/web", "is simulated");
    cluster.run("kubectl expose deployment web --port=80");
    cluster.wait_for("why -A", |text| text.starts_with("No problems"));
    cluster.assert_refused("network add-ipv6", "no pod network");

    let (name, term) = leader(&cluster.run("raft status")).unwrap();
    cluster.kill(&name);
    cluster.wait_for("raft status", |text| leader(text).is_some_and(|(_, new)| new > term));
    cluster.wait_for("kubectl scale deployment/web --replicas=2", |_| true);
    cluster.wait_for_pods(2);

    cluster.run("node stop n1");
    cluster.wait_for("kubectl get node n1", |text| text.contains("NotReady"));
    cluster.run("node start n1");
    cluster.wait_for("kubectl get node n1", |text| text.contains(" Ready"));
    cluster.wait_for_pods(2);

    cluster.kill("supervisor");
    cluster.wait_for("up", |text| text.contains("simulated"));
    cluster.wait_for_pods(2);

    cluster.run("rotate service-account-key");
    cluster.run("stop");
    cluster.assert_refused("why", "run: trierarch up");

    cluster.run("down --images");
    assert_eq!(std::fs::read_dir(cluster.0.path()).unwrap().count(), 0);
}

#[test]
fn an_experiment_runs_on_loopback() {
    let cluster = Cluster(tempfile::tempdir().unwrap());
    let directory = cluster.0.path().join("lab");
    let (is_success, text) = cluster.attempt(&format!(
        "raft lab run ../docs/lab/03-planned-transfer.yaml --loopback --repetitions 1 --lab-dir {}",
        directory.display()
    ));

    // The predictions about durations need an idle machine.
    assert!(is_success || text.contains("not all predictions held"), "{text}");
    assert!(!directory.exists());
}
