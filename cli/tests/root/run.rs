//! Tests standalone containers and builds with the real binary, in real namespaces. Needs root and Debian's
//! busybox-static.

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// A temporary data directory with the image `box:1`, which contains busybox and its applet links.
struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        assert!(nix::unistd::geteuid().is_root(), "these tests need root");
        let fixture = Self {
            dir: tempfile::tempdir().unwrap(),
        };
        let context = fixture.path("context");
        std::fs::create_dir(&context).unwrap();
        std::fs::copy("/bin/busybox", context.join("busybox")).expect("Debian package busybox-static");
        std::fs::write(
            context.join("Containerfile"),
            "FROM scratch\nCOPY busybox /bin/busybox\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nRUN echo built > /proof\n",
        )
        .unwrap();
        fixture.run_ok(&["build", "-t", "box:1", context.to_str().unwrap()]);
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_trierarch"));
        command
            .args(args)
            .env("TRIERARCH_DATA_DIR", self.path("data"))
            .stdin(Stdio::null());
        command
    }

    fn run_raw(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    /// Runs `trierarch`, asserts that it succeeds, and returns its standard output.
    fn run_ok(&self, args: &[&str]) -> String {
        let output = self.run_raw(args);
        assert!(
            output.status.success(),
            "{args:?}: {} {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs `trierarch`, asserts that it fails, and returns its exit code and standard error.
    fn run_err(&self, args: &[&str]) -> (i32, String) {
        let output = self.run_raw(args);
        assert!(!output.status.success(), "{args:?} succeeded");
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    /// Like [`Self::run_ok`], with space-separated arguments. A non-empty `script` is appended as `sh -c SCRIPT`.
    fn sh(&self, words: &str, script: &str) -> String {
        let shell = if script.is_empty() {
            vec![]
        } else {
            vec!["sh", "-c", script]
        };
        self.run_ok(&[words.split(' ').collect(), shell].concat())
    }

    fn run_line(&self, words: &str) -> String {
        self.sh(words, "")
    }

    fn assert_fails(&self, words: &str, code: i32, expected_text: &str) {
        let found = self.run_err(&words.split(' ').collect::<Vec<_>>());
        assert!(found.0 == code && found.1.contains(expected_text), "{words}: {found:?}");
    }

    /// Returns one field of the container's `inspect` output.
    fn field(&self, container: &str, path: &str) -> String {
        self.run_ok(&["inspect", "-f", &format!("{{{{{path}}}}}"), container])
            .trim_end()
            .to_owned()
    }

    /// Asserts that no container or build has left files or mounts behind.
    fn assert_no_leftovers(&self) {
        for subdir in ["data/local/runtime", "data/local/data"] {
            let left: Vec<_> = std::fs::read_dir(self.path(subdir))
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
                .collect();
            assert!(left.is_empty(), "{left:?}");
        }
        let builds: Vec<_> = std::fs::read_dir(self.path("data/builds"))
            .unwrap()
            .flatten()
            .map(|entry| entry.file_name())
            .collect();
        assert_eq!(builds, ["lock"], "builds leave only the lock file");
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        assert!(!mounts.contains(self.dir.path().to_str().unwrap()), "{mounts}");
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // Clean up even after a failed assertion.
        let ids = self.run_raw(&["ps", "-aq"]);
        for id in String::from_utf8_lossy(&ids.stdout).lines() {
            self.run_raw(&["rm", "-f", id]);
        }
    }
}

/// Polls until `is_true` returns `true`. On timeout, panics with `what` as the description.
fn eventually(what: &str, mut is_true: impl FnMut() -> bool) {
    let (sender, receiver) = std::sync::mpsc::channel::<()>();
    for _ in 0..1200 {
        if is_true() {
            return;
        }
        // Sleep between polls; nothing is ever sent on this channel.
        let _pause = receiver.recv_timeout(Duration::from_millis(50));
    }
    drop(sender);
    panic!("timed out waiting for: {what}");
}

fn interrupt(child: &Child) {
    let id = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(id, nix::sys::signal::Signal::SIGINT).unwrap();
}

#[test]
fn run_returns_the_programs_output_and_exit_code() {
    let fixture = Fixture::new();
    assert_eq!(fixture.run_ok(&["run", "--rm", "box:1", "cat", "/proof"]), "built\n");
    let output = fixture.run_raw(&[
        "run",
        "--rm",
        "box:1",
        "sh",
        "-c",
        "echo out; echo err >&2; printf end; exit 7",
    ]);
    assert_eq!(
        (output.status.code(), output.stdout.as_slice(), output.stderr.as_slice()),
        (Some(7), &b"out\nend"[..], &b"err\n"[..])
    );
    let args = [
        "run",
        "--rm",
        "-e",
        "A=b c",
        "-w",
        "/tmp/new",
        "-u",
        "5:6",
        "--hostname",
        "here",
        "box:1",
    ];
    let script = "echo $A; pwd; id -u; id -g; hostname; ip -o addr show eth0 | grep -c 10.89.; cat /etc/hostname";
    let seen = fixture.run_ok(&[&args[..], &["sh", "-c", script]].concat());
    assert_eq!(seen, "b c\n/tmp/new\n5\n6\nhere\n1\nhere\n");
    fixture.assert_no_leftovers();
}

#[test]
fn standard_input_and_volumes_reach_the_container() {
    let fixture = Fixture::new();
    std::fs::write(fixture.path("note"), "from here\n").unwrap();
    let volume = format!("{}:/mnt/note:ro", fixture.path("note").display());
    let mut child = fixture
        .command(&[
            "run",
            "--rm",
            "-i",
            "-v",
            &volume,
            "box:1",
            "sh",
            "-c",
            "cat /mnt/note; cat; echo x > /mnt/note || echo refused",
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"typed\n").unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "from here\ntyped\nrefused\n");
    let missing = fixture.path("missing").display().to_string();
    let (code, text) = fixture.run_err(&[
        "run",
        "--rm",
        "--mount",
        &format!("type=bind,src={missing},dst=/x"),
        "box:1",
        "true",
    ]);
    assert!(
        code == 125 && text.contains(&format!("cannot mount {missing}: no such file or directory")),
        "{code} {text}"
    );
    fixture.run_ok(&[
        "run",
        "--rm",
        "-v",
        &format!("{missing}:/x"),
        "box:1",
        "touch",
        "/x/made",
    ]);
    assert!(fixture.path("missing/made").exists(), "-v makes the directory");
    fixture.assert_no_leftovers();
}

#[test]
fn start_failures_use_the_conventional_exit_codes() {
    let fixture = Fixture::new();
    let (code, text) = fixture.run_err(&["run", "--rm", "box:1", "/nosuch"]);
    assert!(
        code == 127 && text.contains("no such file or directory"),
        "{code} {text}"
    );
    let (code, text) = fixture.run_err(&["run", "--rm", "box:1", "/proof"]);
    assert!(code == 126 && text.contains("permission denied"), "{code} {text}");
    let (code, text) = fixture.run_err(&["run", "--rm", "127.0.0.1:1/nosuch:1"]);
    assert!(code == 125 && text.contains("cannot be pulled"), "{code} {text}");
    let (code, text) = fixture.run_err(&["run", "--rm", "-p", "80", "box:1"]);
    assert!(code == 125 && text.contains("8080:80"), "{code} {text}");
    assert!(
        fixture
            .run_err(&["exec", "nobody", "true"])
            .1
            .contains("no such container: nobody")
    );
    fixture.assert_no_leftovers();
}

#[test]
fn a_detached_container_runs_until_it_is_stopped() {
    let fixture = Fixture::new();
    let script = "trap 'echo bye; exit 3' TERM; echo begun; while :; do sleep 1 & wait $!; done";
    let id = fixture.run_ok(&[
        "run", "-d", "--name", "worker", "--memory", "64m", "--cpus", "0.5", "box:1", "sh", "-c", script,
    ]);
    let id = id.trim();
    let listed = fixture.run_ok(&["ps"]);
    assert!(
        listed.contains(id) && listed.contains("worker") && listed.contains("Up "),
        "{listed}"
    );
    assert!(
        fixture
            .run_err(&["run", "-d", "--name", "worker", "box:1"])
            .1
            .contains("is in use by container")
    );
    eventually("the first line of output", || {
        fixture.run_ok(&["logs", "worker"]) == "begun\n"
    });
    assert_eq!(
        fixture.run_ok(&["exec", "-e", "X=y", "worker", "sh", "-c", "echo $X; hostname"]),
        "y\nworker\n"
    );
    assert_eq!(fixture.run_err(&["exec", &id[..6], "sh", "-c", "exit 9"]).0, 9);
    assert!(
        fixture
            .run_err(&["rm", "worker"])
            .1
            .contains("is running: stop it with")
    );
    fixture.run_ok(&["stop", "worker"]);
    assert!(
        !fixture.run_ok(&["ps"]).contains("worker"),
        "exited containers are not listed"
    );
    let listed = fixture.run_ok(&["ps", "-a"]);
    assert!(listed.contains("Exited (3)"), "{listed}");
    assert_eq!(fixture.run_ok(&["logs", "-n", "1", "worker"]), "bye\n");
    fixture.run_ok(&["rm", "worker"]);
    fixture.assert_no_leftovers();
}

#[test]
fn a_restarted_container_keeps_its_files() {
    let fixture = Fixture::new();
    let count = "echo run >>/runs; wc -l </runs; exit 4";
    assert_eq!(
        fixture
            .run_err(&["run", "--name", "job", "--label", "team=a", "box:1", "sh", "-c", count])
            .0,
        4
    );
    let second_run = fixture.run_raw(&["start", "-a", "job"]);
    assert_eq!(
        (second_run.status.code(), second_run.stdout.as_slice()),
        (Some(4), &b"2\n"[..])
    );
    assert_eq!(
        [
            fixture.run_line("start job"),
            fixture.run_line("wait job"),
            fixture.run_line("logs job")
        ],
        ["job\n", "4\n", "1\n2\n3\n"]
    );
    assert_eq!(
        [".State.Status", ".State.ExitCode", ".Config.Labels.team"].map(|path| fixture.field("job", path)),
        ["exited", "4", "a"]
    );
    assert_eq!(
        [
            fixture.run_line("ps -aq -f label=team=a").lines().count(),
            fixture.run_line("ps -aq -f label=team=b").lines().count()
        ],
        [1, 0]
    );
    for command in ["kill", "attach"] {
        fixture.assert_fails(&format!("{command} job"), 1, "container job is not running");
    }
    for command in [
        "start", "restart", "kill", "wait", "attach", "inspect", "stats", "stop", "rm",
    ] {
        fixture.assert_fails(&format!("{command} nobody"), 1, "no such container: nobody");
    }
    assert_eq!(fixture.run_line("rm -f nobody job"), "job\n");

    fixture.run_line("run -d --rm --init --name sleeper -m 64m box:1 sleep 1000");
    let first = fixture.field("sleeper", ".State.Pid");
    fixture.run_line("restart -t 100 sleeper");
    assert!(
        ![first.as_str(), "0"].contains(&fixture.field("sleeper", ".State.Pid").as_str()),
        "--rm does not remove a container that is being restarted"
    );
    assert!(
        fixture
            .sh("exec sleeper", "cat /etc/hosts")
            .contains(&fixture.field("sleeper", ".NetworkSettings.IPAddress"))
    );
    let usage = fixture.run_line("stats --no-stream");
    assert!(
        usage.contains("sleeper") && usage.contains(" / 64MiB") && usage.ends_with(" 2\n"),
        "{usage}"
    );
    fixture.run_line("kill -s TERM sleeper");
    eventually("the monitor to remove the container", || {
        std::fs::read_dir(fixture.path("data/local/data"))
            .unwrap()
            .next()
            .is_none()
    });
    fixture.assert_no_leftovers();
}

#[test]
fn a_failed_start_keeps_the_containers_data() {
    let fixture = Fixture::new();
    let listener = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener().local_addr().unwrap();
    fixture.sh(
        &format!("run --name web -p {address}:80 box:1"),
        "echo run >>/runs; wc -l </runs",
    );
    let port_blocker = std::net::TcpListener::bind(address).unwrap();
    fixture.assert_fails("start web", 1, "in use on the host");
    assert!(fixture.field("web", ".State.Error").contains("in use on the host"));
    drop(port_blocker);
    assert_eq!(fixture.run_line("start -a web"), "2\n");
}

#[test]
fn a_restart_policy_restarts_a_container_until_it_is_stopped() {
    let fixture = Fixture::new();
    fixture.sh(
        "run -d --network none --name twice --restart on-failure:2 box:1",
        "echo run; exit 1",
    );
    eventually("three runs", || fixture.field("twice", ".State.Status") == "exited");
    assert_eq!(
        [fixture.run_line("logs twice"), fixture.field("twice", ".RestartCount")],
        ["run\nrun\nrun\n", "2"]
    );
    // The first run exits immediately; the second keeps running.
    fixture.sh(
        "run -d --name always --restart always box:1",
        "test -e /ran || exec touch /ran; echo again; exec sleep 1000",
    );
    eventually("a second run", || fixture.run_line("logs always") == "again\n");
    fixture.run_line("kill always");
    assert_eq!(
        [".State.Status", ".State.ExitCode"].map(|path| fixture.field("always", path)),
        ["exited", "137"]
    );
    let record = fixture
        .path("data/local/data")
        .join(fixture.field("always", ".Id"))
        .join("container.json");
    let monitor_pid_file = std::fs::read_to_string(record.with_file_name("keeper")).unwrap();
    let monitor_cmdline = format!("/proc/{}/cmdline", monitor_pid_file.split(' ').next().unwrap());
    eventually("the container monitor to exit", || {
        std::fs::read(&monitor_cmdline).unwrap_or_default().is_empty()
    });
    assert_eq!(fixture.run_line("ps -q"), "");
    // Simulate a reboot by changing the recorded boot ID.
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    std::fs::write(
        &record,
        std::fs::read_to_string(&record)
            .unwrap()
            .replace(boot.trim(), "another"),
    )
    .unwrap();
    eventually("a third run", || fixture.run_line("logs always") == "again\nagain\n");
    fixture.assert_fails("run --rm --restart always box:1 true", 125, "choose one");
    fixture.run_line("rm -f always twice");
    fixture.assert_no_leftovers();
}

#[test]
fn containers_are_stopped_at_the_same_time() {
    let fixture = Fixture::new();
    std::fs::create_dir(fixture.path("told")).unwrap();
    // No container exits until all three have received SIGTERM.
    let script =
        "trap 'touch /told/$HOSTNAME' TERM; echo ready; until [ $(ls /told | wc -l) = 3 ]; do usleep 20000; done";
    for name in ["a", "b", "c"] {
        fixture.sh(
            &format!(
                "run -d --network none --name {name} -v {}:/told box:1",
                fixture.path("told").display()
            ),
            script,
        );
        eventually("its trap", || fixture.run_line(&format!("logs {name}")) == "ready\n");
    }
    assert_eq!(
        [fixture.run_line("stop -t 60 a b c"), fixture.run_line("wait a b c")],
        ["a\nb\nc\n", "0\n0\n0\n"]
    );
}

#[test]
fn a_containers_exit_does_not_affect_a_later_container() {
    let fixture = Fixture::new();
    let first = [
        "run",
        "--rm",
        "-i",
        "--network",
        "none",
        "box:1",
        "sh",
        "-c",
        "echo; cat",
    ];
    let mut first = fixture
        .command(&first)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    first.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    fixture.run_line("run -d --network none --name later box:1 sleep 1000");
    assert!(first.wait().unwrap().success());
    assert_eq!(fixture.sh("exec later", "echo alive"), "alive\n");
}

#[test]
fn attach_forwards_input_and_returns_the_exit_code() {
    let fixture = Fixture::new();
    fixture.sh(
        "run -di --network none --name reader box:1",
        "echo before; read word; echo got $word; exit 6",
    );
    eventually("its first line", || fixture.run_line("logs reader") == "before\n");
    let mut attached = fixture
        .command(&["attach", "reader"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    attached.stdin.take().unwrap().write_all(b"this\n").unwrap();
    let output = attached.wait_with_output().unwrap();
    assert_eq!(
        (output.status.code(), output.stdout.as_slice()),
        (Some(6), &b"got this\n"[..])
    );
}

#[test]
fn a_terminal_shows_all_output_and_can_be_detached() {
    let fixture = Fixture::new();
    let terminal = nix::pty::openpty(None, None).unwrap();
    let mut keys = std::fs::File::from(terminal.master);
    let mut attach_and_type = |args: &[&str], expected_output: &str, typed: &[u8]| {
        let mut child = fixture
            .command(args)
            .stdin(terminal.slave.try_clone().unwrap())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut first = vec![0; expected_output.len()];
        child.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
        assert_eq!(String::from_utf8_lossy(&first), expected_output);
        keys.write_all(typed).unwrap();
        child.wait_with_output().unwrap().status.code()
    };
    let run = [
        "run",
        "-it",
        "--init",
        "--name",
        "shell",
        "box:1",
        "sh",
        "-c",
        "printf 'first\\n> '; read word; exit $word",
    ];
    assert_eq!(attach_and_type(&run, "first\r\n> ", b"\x10\x11"), Some(0));
    assert_eq!(attach_and_type(&["attach", "shell"], "", b"5\n"), Some(5));
}

#[test]
fn a_volume_is_populated_from_the_image_and_outlives_its_containers() {
    let fixture = Fixture::new();
    let image =
        "FROM box:1\nRUN mkdir /data /cache && echo image >/data/file && chown -R 5:6 /data\nVOLUME /cache\nUSER 5\n";
    fixture.run_ok(&[
        "build",
        "-t",
        "db:1",
        write_containerfile(&fixture.path("context"), image),
    ]);
    fixture.sh(
        "run --network none --name first -v db:/data db:1",
        "echo first >>/data/file; touch /data/new",
    );
    assert_eq!(
        fixture.sh(
            "run --rm --network none --mount src=db,dst=/x,readonly box:1",
            "cat /x/file; ! touch /x/file"
        ),
        "image\nfirst\n"
    );
    assert_eq!(
        fixture.run_line("run --rm --network none -v bare:/data:nocopy db:1 ls /data"),
        ""
    );
    assert_eq!(
        fixture.run_line("volume ls -q").lines().count(),
        3,
        "db, bare, and the first container's /cache"
    );
    fixture.assert_fails("volume rm db", 1, "is in use: remove first first");
    assert!(
        Path::new(fixture.run_line("volume inspect -f {{.Mountpoint}} db").trim())
            .join("new")
            .exists()
    );
    assert_eq!(fixture.run_line("volume create --label kept=yes spare"), "spare\n");
    assert_eq!(
        [
            fixture.run_line("volume ls -qf dangling=true"),
            fixture.run_line("volume ls -qf label=kept")
        ],
        ["bare\nspare\n", "spare\n"]
    );
    fixture.run_line("rm first");
    fixture.run_line("volume prune -a");
    assert_eq!(
        fixture.run_line("volume ls -q").lines().count(),
        4,
        "the prune was not confirmed"
    );
    fixture.run_line("volume prune -f");
    assert_eq!(fixture.run_line("volume ls -q"), "bare\ndb\nspare\n");
    fixture.run_line("volume rm db");
    fixture.run_line("volume prune -af");
    fixture.assert_fails("volume inspect bare", 1, "no such volume: bare");
    fixture.assert_no_leftovers();
}

#[test]
fn cp_works_on_running_and_stopped_containers_and_symlinks_cannot_escape() {
    let fixture = Fixture::new();
    let host_path = |name: &str| fixture.path(name).display().to_string();
    let read = |name: &str| std::fs::read_to_string(fixture.path(name)).unwrap();
    std::fs::create_dir(fixture.path("machine")).unwrap();
    std::fs::write(fixture.path("machine/file"), "machine\n").unwrap();
    std::fs::write(fixture.path("note"), "note\n").unwrap();
    fixture.run_line("run -d --network none --name box -v data:/data -v fixed:/fixed:ro box:1 sleep 1000");
    // Create the same path inside the container, and symlinks that point to it.
    let machine = host_path("machine");
    fixture.sh(
        "exec box",
        &format!(
            "mkdir -p {machine}; echo inside >{machine}/file; ln -s {machine} /data/out; ln -s ../../../../../../../../..{machine} /up"
        ),
    );
    for state in ["running", "ended"] {
        for link in ["/data/out", "up"] {
            fixture.run_line(&format!("cp box:{link}/file {}", host_path("got")));
            assert_eq!(read("got"), "inside\n", "{state} {link}");
            fixture.run_line(&format!("cp {} box:{link}/{state}", host_path("note")));
        }
        fixture.run_line(&format!("cp {} box:/data/{state}", host_path("note")));
        fixture.run_line(&format!("cp box:/data {}", host_path(state)));
        assert_eq!(
            (
                read(&format!("{state}/{state}")).as_str(),
                fixture.path(state).join("out").read_link().unwrap()
            ),
            ("note\n", fixture.path("machine"))
        );
        fixture.assert_fails(&format!("cp box:/proof {}/out", host_path(state)), 1, "is a link");
        fixture.assert_fails(
            &format!("cp {} box:/fixed", host_path("note")),
            1,
            "Read-only file system",
        );
        fixture.assert_fails(
            &format!("cp box:/nothing {}", host_path("got")),
            1,
            "cannot find /nothing",
        );
        let mut packing = fixture
            .command(&["cp", "box:/proof", "-"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        assert!(
            fixture
                .command(&["cp", "-", "box:/data"])
                .stdin(packing.stdout.take().unwrap())
                .status()
                .unwrap()
                .success()
        );
        assert!(packing.wait().unwrap().success());
        fixture.run_line("stop -t 0 box");
    }
    assert_eq!(
        (
            std::fs::read_dir(fixture.path("machine")).unwrap().count(),
            read("machine/file").as_str()
        ),
        (1, "machine\n")
    );
    fixture.run_line("start box");
    assert_eq!(
        fixture.sh("exec box", "cat /up/running /up/ended /data/proof"),
        "note\nnote\nbuilt\n"
    );
    fixture.run_line(&format!("cp {} box:/etc/hosts", host_path("note")));
    assert_eq!(fixture.sh("exec box", "cat /etc/hosts"), "note\n");
    fixture.run_line("rm -f box");
    fixture.assert_no_leftovers();
}

#[test]
fn output_reaches_a_slow_reader_or_the_command_fails() {
    let fixture = Fixture::new();
    // This is more than the log's files hold.
    let line = "run --rm --network none box:1 dd if=/dev/zero bs=1M count=200 status=none";
    let mut child = fixture
        .command(&[])
        .args(line.split(' '))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = child.stdout.take().unwrap();
    output.read_exact(&mut [0]).unwrap();
    std::thread::park_timeout(Duration::from_secs(3));
    assert_eq!(1 + std::io::copy(&mut output, &mut std::io::sink()).unwrap(), 200 << 20);
    assert!(child.wait().unwrap().success());

    fixture.run_line("run -d --network none --name box -u 5 -w /bin box:1 sleep 999");
    let full_disk = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let failed = fixture
        .command(&["exec", "box", "echo"])
        .stdout(full_disk)
        .output()
        .unwrap();
    assert!(!failed.status.success());
    assert_eq!(fixture.sh("exec --user= --workdir= box", "id -u; pwd"), "5\n/bin\n");
}

#[test]
fn an_empty_value_or_an_unreadable_record_removes_nothing() {
    let fixture = Fixture::new();
    fixture.run_line("run --network none --name db -v rows:/data box:1 touch /data/row");
    let state = || ["ps -aq", "volume ls -q", "images -q"].map(|line| fixture.run_line(line));
    let before = state();
    for line in [
        "rm -fv ",
        "stop ",
        "rmi -f ",
        "volume rm -f ",
        "image prune -af --filter label!=",
    ] {
        fixture.assert_fails(line, 2, "is empty");
    }
    fixture.assert_fails("rmi -f sha256:", 1, "sha256:");

    let damage = |container: &str| {
        let record = fixture
            .path("data/local/data")
            .join(fixture.field(container, ".Id"))
            .join("container.json");
        let content = std::fs::read(&record).unwrap();
        std::fs::write(&record, "{").unwrap();
        (record, content)
    };
    let (record, content) = damage("db");
    fixture.assert_fails("volume prune -af", 1, "cannot tell whether volume rows is in use");
    fixture.assert_fails("volume rm -f rows", 1, "cannot tell whether volume rows is in use");
    assert_eq!(fixture.run_line("volume ls -q -f dangling=true"), "");
    fixture.run_line("image prune -af");
    std::fs::write(record, content).unwrap();
    assert_eq!(state(), before);

    fixture.run_line("rm db");
    fixture.run_line("run -d --network none --name live -v rows:/data box:1 sleep 999");
    damage("live");
    fixture.run_line("volume prune -af");
    assert_eq!(fixture.run_line("exec live ls /data"), "row\n");
}

#[test]
fn options_reach_the_container() {
    let fixture = Fixture::new();
    let file: Vec<u8> = "\u{feff}# note\r\nA=1 2\r\nB=file\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    std::fs::write(fixture.path("env"), file).unwrap();
    let run = "run --rm --pull never --read-only --tmpfs /scratch:size=1m --add-host db:192.0.2.7 --dns 192.0.2.53 -e B=given --env-file";
    let script = "echo $A.$B.; grep db /etc/hosts; grep nameserver /etc/resolv.conf; grep -c '/scratch.*noexec.*size=1024k' /proc/mounts";
    let seen = fixture.sh(&format!("{run} {} box:1", fixture.path("env").display()), script);
    assert_eq!(seen, "1 2.given.\n192.0.2.7\tdb\nnameserver 192.0.2.53\n1\n");
    fixture.assert_fails("run --pull never 127.0.0.1:1/box:1", 125, "no such image");
    fixture.run_ok(&[
        "build",
        "-t",
        "127.0.0.1:1/box:1",
        write_containerfile(&fixture.path("context"), "FROM box:1\n"),
    ]);
    fixture.assert_fails("run --pull always 127.0.0.1:1/box:1 true", 125, "cannot be pulled");
    fixture.assert_fails("run --tmpfs /a -v /a box:1 true", 125, "duplicate mount point: /a");
    fixture.assert_no_leftovers();
}

#[test]
fn a_published_port_forwards_to_the_container() {
    let fixture = Fixture::new();
    let port = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let publish = format!("{port}:8080");
    let serve = "echo hello > /index.html; exec httpd -f -p 8080 -h /";
    fixture.run_ok(&[
        "run", "-d", "--rm", "--name", "web", "-p", &publish, "box:1", "sh", "-c", serve,
    ]);
    let mut response = String::new();
    eventually("a response on the published port", || {
        response.clear();
        TcpStream::connect(("127.0.0.1", port)).is_ok_and(|mut stream| {
            stream.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
            stream.write_all(b"GET /index.html HTTP/1.0\r\n\r\n").is_ok()
                && stream.read_to_string(&mut response).is_ok()
        })
    });
    assert!(response.ends_with("hello\n"), "{response}");
    let (code, text) = fixture.run_err(&["run", "--rm", "-p", &publish, "box:1", "true"]);
    assert!(code == 125 && text.contains("cannot publish"), "{code} {text}");
    fixture.run_ok(&["stop", "-t", "0", "web"]);
    eventually("its removal by --rm", || fixture.run_ok(&["ps", "-aq"]).is_empty());
    eventually("an empty container directory", || {
        std::fs::read_dir(fixture.path("data/local/data"))
            .unwrap()
            .next()
            .is_none()
    });
    fixture.assert_no_leftovers();
}

/// Runs a test in new network and mount namespaces, with its own `/run/trierarch` and `/etc/resolv.conf`.
fn in_isolated_namespaces(resolv_conf: &Path, test: impl FnOnce() + Send) {
    let (none, bind_flags): (Option<&str>, _) = (None, MsFlags::MS_BIND);
    let mount_and_run = || {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).unwrap();
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        std::fs::create_dir_all("/run/trierarch").unwrap();
        mount(none, "/run/trierarch", Some("tmpfs"), MsFlags::empty(), none).unwrap();
        mount(Some(resolv_conf), "/etc/resolv.conf", none, bind_flags, none).unwrap();
        assert!(
            Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
                .unwrap()
                .success()
        );
        test();
    };
    if let Err(panic) = std::thread::scope(|scope| scope.spawn(mount_and_run).join()) {
        std::panic::resume_unwind(panic);
    }
}

/// Starts a name server on the host that resolves every name to `192.0.2.LAST`.
fn name_server(address: &str, last: u8) {
    let socket = UdpSocket::bind((address, 53)).unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((_, from)) = socket.recv_from(&mut buffer) {
            let name_end = 12 + buffer[12..].iter().position(|byte| *byte == 0).unwrap();
            let has_address = buffer[name_end + 1..name_end + 3] == [0, 1];
            let header = [
                buffer[0],
                buffer[1],
                0x81,
                0x80,
                0,
                1,
                0,
                u8::from(has_address),
                0,
                0,
                0,
                0,
            ];
            let mut response = [&header, &buffer[12..name_end + 5]].concat();
            if has_address {
                response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, last]);
            }
            socket.send_to(&response, from).unwrap();
        }
    });
}

#[test]
fn containers_resolve_what_the_machine_resolves() {
    let dir = tempfile::tempdir().unwrap();
    let resolv_conf = dir.path().join("resolv.conf");
    std::fs::write(
        &resolv_conf,
        "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n",
    )
    .unwrap();
    in_isolated_namespaces(&resolv_conf, || {
        name_server("127.0.0.53", 7);
        name_server("127.0.0.1", 8);
        let fixture = Fixture::new();
        let lookup_command = ["nslookup", "shop.example.test"];
        let context = fixture.path("context");
        let build = "FROM box:1\nRUN nslookup shop.example.test | grep 192.0.2.7\n";
        fixture.run_ok(&["build", "-t", "asks:1", write_containerfile(&context, build)]);
        let output = fixture.run_ok(&[&["run", "--rm", "box:1"], &lookup_command[..]].concat());
        assert!(output.contains("192.0.2.7"), "{output}");
        let id = fixture.run_ok(&["run", "-d", "--name", "stays", "box:1", "sleep", "1000"]);
        let resolves = || fixture.run_ok(&[&["exec", "stays"], &lookup_command[..]].concat());
        assert!(resolves().contains("192.0.2.7"));
        std::fs::write(&resolv_conf, "nameserver 127.0.0.1\n").unwrap();
        assert!(
            resolves().contains("192.0.2.8"),
            "the machine has joined another network"
        );
        let monitor_pid = || -> i32 {
            let pid_file =
                std::fs::read_to_string(fixture.path("data/local/data").join(id.trim()).join("keeper")).unwrap();
            pid_file.split(' ').next().unwrap().parse().unwrap()
        };
        let first = monitor_pid();
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(first), nix::sys::signal::Signal::SIGKILL).unwrap();
        eventually("a replacement for the killed monitor", || {
            fixture.run_raw(&["ps"]).status.success() && monitor_pid() != first
        });
        assert!(resolves().contains("192.0.2.8"));
        let second = format!("/proc/{}/cmdline", monitor_pid());
        fixture.run_ok(&["rm", "-f", "stays"]);
        eventually("the monitor to exit with the container", || {
            std::fs::read(&second).is_ok_and(|line| line.is_empty()) || !Path::new(&second).exists()
        });
        fixture.assert_no_leftovers();
    });
}

#[test]
fn a_build_gets_secrets_and_arguments_from_files_and_the_environment() {
    let fixture = Fixture::new();
    let (context, key) = (fixture.path("context"), fixture.path("key"));
    std::fs::write(&key, "filed").unwrap();
    let run = "RUN --mount=type=secret,id=a --mount=type=secret,id=B,env=B echo $(cat /run/secrets/a) $B $C $(ip -o link show up | wc -l)";
    let secret = format!("id=a,src={}", key.display());
    let mut build = fixture.command(&[
        "build",
        "-t",
        "s:1",
        "--secret",
        &secret,
        "--secret",
        "id=B",
        "--build-arg",
        "C",
        "--network",
        "none",
    ]);
    let output = build
        .arg(write_containerfile(&context, &format!("FROM box:1\nARG C\n{run}\n")))
        .envs([("B", "set"), ("C", "too")])
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("\nfiled set too 1\n"),
        "{output:?}"
    );
    fixture.assert_no_leftovers();
}

#[test]
fn an_interrupted_build_leaves_nothing() {
    let fixture = Fixture::new();
    let context = fixture.path("slow");
    std::fs::create_dir(&context).unwrap();
    std::fs::write(
        context.join("Containerfile"),
        "FROM box:1\nRUN echo begun; sleep 1000\n",
    )
    .unwrap();
    let mut child = fixture
        .command(&["build", "-t", "slow:1", context.to_str().unwrap()])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut seen = Vec::new();
    let mut stderr = child.stderr.take().unwrap();
    while !String::from_utf8_lossy(&seen).contains("\nbegun\n") {
        let mut chunk = [0; 256];
        let count = stderr.read(&mut chunk).unwrap();
        assert_ne!(count, 0, "the build ended early: {}", String::from_utf8_lossy(&seen));
        seen.extend_from_slice(&chunk[..count]);
    }
    interrupt(&child);
    assert_eq!(child.wait().unwrap().code(), Some(130));
    fixture.assert_no_leftovers();
    assert!(!fixture.run_ok(&["images", "-q"]).contains("slow"));
    let (code, text) = fixture.run_err(&[
        "build",
        "-t",
        "bad:1",
        write_containerfile(&context, "FROM box:1\nRUN exit 3\n"),
    ]);
    assert!(
        code == 1 && text.contains("Containerfile:2:") && text.contains("returned a non-zero code: 3"),
        "{code} {text}"
    );
    fixture.assert_no_leftovers();
}

fn write_containerfile<'a>(context: &'a Path, text: &str) -> &'a str {
    std::fs::write(context.join("Containerfile"), text).unwrap();
    context.to_str().unwrap()
}
