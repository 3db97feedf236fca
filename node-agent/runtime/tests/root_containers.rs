//! Tests real containers that run a static busybox. Needs root, and cleans up after itself.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use trierarch_runtime::spec::{
    Capabilities, IdMapping, LogRotation, Mount, MountKind, NetworkMode, Propagation, ReadOnly, Resources, Rlimit,
    RootfsSpec, Seccomp, TerminalSize, User, UserNamespace,
};
use trierarch_runtime::{
    ContainerSpec, ContainerState, ExecSpec, ExitStatus, Runtime, RuntimeConfig, RuntimeEvent, SandboxSpec,
    SandboxState,
};

/// A timeout that is long enough even on a busy or emulated host.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);

/// A separate runtime in a temporary directory, optionally with one sandbox named "pod".
struct Fixture {
    runtime: Runtime,
    dir: tempfile::TempDir,
    parent: String,
    rootfs: PathBuf,
    next: AtomicU32,
}

impl Fixture {
    fn new() -> Fixture {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let dir = tempfile::Builder::new().prefix("tritest").tempdir().unwrap();
        let rootfs = dir.path().join("image");
        for name in ["bin", "etc", "tmp", "root", "home/web"] {
            std::fs::create_dir_all(rootfs.join(name)).unwrap();
        }
        std::fs::set_permissions(rootfs.join("tmp"), std::fs::Permissions::from_mode(0o1777)).unwrap();
        std::fs::copy("/bin/busybox", rootfs.join("bin/busybox")).unwrap();
        for applet in [
            "sh", "cat", "echo", "id", "ls", "sleep", "hostname", "env", "mount", "mkdir", "stty", "ps", "kill",
            "touch", "head", "grep", "wc", "tty", "ulimit", "nproc", "dd", "readlink", "chroot", "unshare", "true",
            "seq", "tr",
        ] {
            std::os::unix::fs::symlink("busybox", rootfs.join("bin").join(applet)).unwrap();
        }
        std::fs::write(
            rootfs.join("etc/passwd"),
            "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102::/home/web:/bin/sh\n",
        )
        .unwrap();
        std::fs::write(rootfs.join("etc/group"), "root:x:0:\nlogs:x:7:web\n").unwrap();
        std::fs::write(rootfs.join("etc/plain"), "not executable").unwrap();
        let parent = format!(
            "tritest-{}-{}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        let runtime = Self::open(dir.path(), &parent);
        Fixture {
            runtime,
            dir,
            parent,
            rootfs,
            next: AtomicU32::new(0),
        }
    }

    fn open(dir: &Path, parent: &str) -> Runtime {
        Runtime::new(RuntimeConfig {
            root_dir: dir.join("state"),
            cgroup_parent: parent.to_owned(),
            sys: trierarch_runtime::sys::linux(),
        })
        .unwrap()
    }

    fn with_pod() -> Fixture {
        let fixture = Fixture::new();
        fixture.runtime.create_sandbox(fixture.pod()).unwrap();
        fixture
    }

    fn pod(&self) -> SandboxSpec {
        SandboxSpec {
            id: "pod".into(),
            hostname: "box".into(),
            log_dir: self.dir.path().join("logs"),
            ..SandboxSpec::default()
        }
    }

    fn spec(&self, args: &[&str]) -> ContainerSpec {
        let n = self.next.fetch_add(1, Ordering::Relaxed);
        let layers = self.dir.path().join(format!("layers/{n}"));
        ContainerSpec {
            id: format!("c{n}"),
            rootfs: RootfsSpec::overlay(vec![self.rootfs.clone()], layers.join("upper"), layers.join("work")),
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            log_path: format!("c{n}.log").into(),
            ..ContainerSpec::default()
        }
    }

    fn sh(&self, script: &str) -> ContainerSpec {
        // Merge stderr into stdout, because the order between two streams is not guaranteed.
        self.spec(&["sh", "-c", &format!("exec 2>&1; {script}")])
    }

    fn start(&self, spec: ContainerSpec) -> String {
        let id = spec.id.clone();
        self.runtime.create_container("pod", spec).unwrap();
        self.runtime.start_container(&id).unwrap();
        id
    }

    /// Runs a container until it exits. Returns its output (both streams, in log order) and exit status.
    fn run(&self, spec: ContainerSpec) -> (String, ExitStatus) {
        let id = self.start(spec);
        let exit = self
            .runtime
            .wait_container(&id, Some(LONG_TIMEOUT))
            .unwrap()
            .expect("the container ends");
        (self.log(&id), exit)
    }

    fn output(&self, script: &str) -> String {
        self.run(self.sh(script)).0
    }

    fn raw_log(&self, id: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("logs/{id}.log"))).unwrap()
    }

    fn log(&self, id: &str) -> String {
        let mut text = String::new();
        for line in self.raw_log(id).split_terminator('\n') {
            let parts: Vec<&str> = line.splitn(4, ' ').collect();
            text.push_str(parts[3]);
            if parts[2] == "F" {
                text.push('\n');
            }
        }
        text
    }

    fn start_sleeper(&self) -> String {
        self.start(self.spec(&["sleep", "1000"]))
    }

    fn exec(&self, id: &str, args: &[&str]) -> (String, i32) {
        let output = self
            .runtime
            .exec_sync(id, ExecSpec::command(args.iter().copied()), Some(LONG_TIMEOUT), 1 << 20)
            .unwrap();
        (
            String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap(),
            output.exit_code,
        )
    }

    fn cgroups(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for hierarchy in std::fs::read_dir("/sys/fs/cgroup").unwrap().flatten() {
            found.extend(Some(hierarchy.path().join(&self.parent)).filter(|dir| dir.exists()));
        }
        found.extend(Some(Path::new("/sys/fs/cgroup").join(&self.parent)).filter(|dir| dir.exists()));
        found
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let purged = self.runtime.purge();
        if !std::thread::panicking() {
            purged.unwrap();
            assert_eq!(self.cgroups(), Vec::<PathBuf>::new());
        }
    }
}

fn read(fd: OwnedFd) -> String {
    let mut bytes = Vec::new();
    let _ = std::fs::File::from(fd).read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn args_env_cwd_and_exit_code_are_passed() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("echo $A-$PATH-$HOME; /bin/busybox pwd; exit 7");
    spec.env = vec!["A=1".into(), "A=2".into()];
    spec.cwd = "/made/by/runtime".into();
    let (text, exit) = fixture.run(spec);
    assert_eq!(fixture.output("echo $HOSTNAME"), "box\n");
    assert_eq!(
        text,
        "2-/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin-/root\n/made/by/runtime\n"
    );
    assert_eq!(
        (exit.code, exit.signal, exit.oom_killed, exit.lost),
        (7, None, false, false)
    );
}

#[test]
fn each_container_is_pid_1_of_its_own_namespace() {
    let fixture = Fixture::with_pod();
    assert_eq!(fixture.output("echo $$; hostname"), "1\nbox\n");
    assert_eq!(fixture.output("echo /proc/[0-9]*"), "/proc/1\n");
}

#[test]
fn users_and_groups_are_applied() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("id; echo $HOME; touch /root/x; echo hello > /dev/stdout");
    spec.user = User {
        uid: 101,
        gid: 102,
        additional_gids: vec![7, 102],
    };
    let (text, _) = fixture.run(spec);
    assert!(
        text.starts_with("uid=101(web) gid=102 groups=7(logs),102\n/home/web\n"),
        "{text}"
    );
    assert!(text.contains("Permission denied") || text.contains("touch"), "{text}");
    assert!(text.ends_with("hello\n"), "{text}");
}

#[test]
fn missing_programs_are_reported_as_oci_runtimes_do() {
    let fixture = Fixture::with_pod();
    let start_failure = |args: &[&str]| {
        let spec = fixture.spec(args);
        let id = spec.id.clone();
        fixture.runtime.create_container("pod", spec).unwrap();
        let error = fixture.runtime.start_container(&id).unwrap_err();
        let status = fixture.runtime.container(&id).unwrap();
        assert_eq!(status.state, ContainerState::Exited);
        (error.to_string(), status.exit.unwrap().code)
    };
    assert_eq!(
        start_failure(&["nonsense"]),
        ("exec: \"nonsense\": executable file not found in $PATH".to_owned(), 127)
    );
    assert_eq!(
        start_failure(&["/bin/nonsense"]),
        (
            "exec: \"/bin/nonsense\": stat /bin/nonsense: no such file or directory".to_owned(),
            127
        )
    );
    assert_eq!(
        start_failure(&["/etc/plain"]),
        ("exec: \"/etc/plain\": permission denied".to_owned(), 126)
    );
    assert_eq!(
        start_failure(&["/etc"]),
        ("exec: \"/etc\": is a directory".to_owned(), 126)
    );
}

#[test]
fn stop_sends_sigterm_then_sigkill() {
    let fixture = Fixture::with_pod();
    let handles_sigterm = fixture.start(fixture.sh("trap 'exit 3' TERM; echo ready; while true; do sleep 0.05; done"));
    wait_for(|| fixture.log(&handles_sigterm).contains("ready"));
    fixture
        .runtime
        .stop_container(&handles_sigterm, None, LONG_TIMEOUT)
        .unwrap();
    assert_eq!(
        fixture.runtime.container(&handles_sigterm).unwrap().exit.unwrap().code,
        3
    );
    let ignores_sigterm = fixture.start_sleeper();
    fixture
        .runtime
        .stop_container(&ignores_sigterm, None, Duration::from_millis(50))
        .unwrap();
    let exit = fixture.runtime.container(&ignores_sigterm).unwrap().exit.unwrap();
    assert_eq!((exit.code, exit.signal), (137, Some(9)));
}

/// Polls a condition for which there is no event.
#[expect(clippy::disallowed_methods, reason = "a log file has no event to wait for")]
fn wait_for(condition: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + LONG_TIMEOUT;
    while !condition() {
        assert!(
            std::time::Instant::now() < deadline,
            "timed out waiting for the condition"
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn exits_are_reported_and_persisted() {
    let fixture = Fixture::with_pod();
    let events = fixture.runtime.events();
    let id = fixture.start(fixture.sh("exit 5"));
    let exited = loop {
        match events.recv_timeout(LONG_TIMEOUT).unwrap() {
            RuntimeEvent::ContainerExited { container_id, exit, .. } => break (container_id, exit.code),
            _ => continue,
        }
    };
    assert_eq!(exited, (id.clone(), 5));
    let reopened = Fixture::open(fixture.dir.path(), &fixture.parent);
    assert_eq!(reopened.container(&id).unwrap().exit.unwrap().code, 5);
}

#[test]
fn exceeding_the_memory_limit_is_reported_as_an_oom_kill() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("head -c 200000000 /dev/zero | tr '\\0' x | busybox sort > /dev/null; exit 4");
    spec.args = vec![
        "sh".into(),
        "-c".into(),
        "exec busybox awk 'BEGIN { while (1) s = s \"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx\" s }'".into(),
    ];
    spec.resources = Resources {
        memory_limit_bytes: Some(16 << 20),
        ..Resources::default()
    };
    let (_, exit) = fixture.run(spec);
    assert!(exit.oom_killed, "{exit:?}");
    assert_eq!(exit.code, 137);
}

#[test]
fn limits_reach_the_kernel() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("ulimit -n; ulimit -Hc; sh -c 'while true; do sleep 500 & done'; exec sleep 1000");
    spec.rlimits = vec![
        Rlimit {
            kind: "RLIMIT_NOFILE".into(),
            soft: 100,
            hard: 200,
        },
        Rlimit {
            kind: "core".into(),
            soft: 0,
            hard: 0,
        },
    ];
    spec.resources = Resources {
        pids_limit: Some(8),
        cpu_shares: Some(512),
        cpu_quota_us: Some(20_000),
        cpu_period_us: Some(100_000),
        memory_limit_bytes: Some(64 << 20),
        ..Resources::default()
    };
    let id = fixture.start(spec);
    wait_for(|| fixture.log(&id).contains("fork"));
    assert!(fixture.log(&id).starts_with("100\n0\n"), "{}", fixture.log(&id));
    let stats = fixture.runtime.container_stats(&id).unwrap();
    assert!(stats.pids > 1 && stats.pids <= 8, "{stats:?}");
    assert_eq!(stats.memory_limit_bytes, Some(64 << 20));
    assert!(stats.cpu_usage_ns > 0 && stats.memory_usage_bytes > 0, "{stats:?}");
    fixture
        .runtime
        .update_container_resources(
            &id,
            &Resources {
                memory_limit_bytes: Some(128 << 20),
                ..Resources::default()
            },
        )
        .unwrap();
    assert_eq!(
        fixture.runtime.container_stats(&id).unwrap().memory_limit_bytes,
        Some(128 << 20)
    );
    assert!(fixture.runtime.sandbox_stats("pod").unwrap().memory_usage_bytes > 0);
    fixture
        .runtime
        .update_container_resources(
            &id,
            &Resources {
                cpuset_cpus: Some("0".into()),
                ..Resources::default()
            },
        )
        .unwrap();
    let pid = fixture.runtime.container(&id).unwrap().pid.unwrap();
    assert!(
        std::fs::read_to_string(format!("/proc/{pid}/status"))
            .unwrap()
            .contains("Cpus_allowed_list:\t0\n")
    );
}

#[test]
fn exec_runs_beside_the_first_process() {
    let fixture = Fixture::with_pod();
    assert_eq!(
        fixture.output("cat /proc/self/oom_score_adj"),
        std::fs::read_to_string("/proc/self/oom_score_adj").unwrap()
    );
    let mut spec = fixture.spec(&["sleep", "1000"]);
    spec.env = vec!["A=container".into()];
    spec.cwd = "/tmp".into();
    let id = fixture.start(spec);
    assert_eq!(
        fixture.exec(
            &id,
            &["sh", "-c", "echo $A; busybox pwd; hostname; echo oops >&2; exit 9"]
        ),
        ("container\n/tmp\nbox\noops\n".into(), 9)
    );
    let missing = fixture.runtime.exec(&id, ExecSpec::command(["nope"])).unwrap_err();
    assert_eq!(
        missing.to_string(),
        "exec: \"nope\": executable file not found in $PATH"
    );
    let slow = fixture
        .runtime
        .exec_sync(
            &id,
            ExecSpec::command(["sleep", "1000"]),
            Some(Duration::from_millis(100)),
            100,
        )
        .unwrap_err();
    assert!(matches!(slow, trierarch_runtime::Error::Timeout { .. }), "{slow}");
    // The killed process is gone.
    wait_for(|| fixture.exec(&id, &["ps"]).0.matches("sleep 1000").count() == 1);
}

#[test]
fn exec_forwards_stdin() {
    let fixture = Fixture::with_pod();
    let id = fixture.start_sleeper();
    let mut handle = fixture
        .runtime
        .exec(
            &id,
            ExecSpec {
                stdin: true,
                ..ExecSpec::command(["cat"])
            },
        )
        .unwrap();
    let mut stdin = std::fs::File::from(handle.stdin.take().unwrap());
    let writer = std::thread::spawn(move || stdin.write_all(&vec![b'x'; 300_000]));
    let text = read(handle.stdout.take().unwrap());
    writer.join().unwrap().unwrap();
    assert!(text.bytes().all(|byte| byte == b'x') && text.len() == 300_000);
    assert_eq!(handle.wait().unwrap().code, 0);
}

#[test]
fn exec_with_a_terminal() {
    let fixture = Fixture::with_pod();
    let id = fixture.start_sleeper();
    let spec = ExecSpec {
        tty: true,
        terminal_size: Some(TerminalSize { width: 91, height: 33 }),
        ..ExecSpec::command(["sh", "-c", "tty; stty size; read line; stty size; echo $TERM"])
    };
    let handle = fixture.runtime.exec(&id, spec).unwrap();
    let mut terminal = std::fs::File::from(handle.terminal.as_ref().unwrap().try_clone().unwrap());
    handle
        .control()
        .resize(TerminalSize { width: 100, height: 44 })
        .unwrap();
    terminal.write_all(b"\n").unwrap();
    let text = read(terminal.into());
    // The terminal echoes the input, at whatever moment it comes.
    assert!(text.contains("/dev/pts/0\r\n"), "{text:?}");
    assert!(text.contains("44 100\r\n") && text.ends_with("xterm\r\n"), "{text:?}");
    assert_eq!(handle.wait().unwrap().code, 0);
}

#[test]
fn attach_connects_to_the_first_process() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("while read line; do echo got $line; done; echo end");
    spec.stdin = true;
    spec.stdin_once = true;
    let id = fixture.start(spec);
    let mut handle = fixture.runtime.attach(&id, true, true, true).unwrap();
    let mut stdin = std::fs::File::from(handle.stdin.take().unwrap());
    stdin.write_all(b"one\ntwo\n").unwrap();
    drop(stdin);
    assert_eq!(read(handle.stdout.take().unwrap()), "got one\ngot two\nend\n");
    assert_eq!(
        fixture
            .runtime
            .wait_container(&id, Some(LONG_TIMEOUT))
            .unwrap()
            .unwrap()
            .code,
        0
    );
    assert_eq!(fixture.log(&id), "got one\ngot two\nend\n");
}

#[test]
fn a_late_and_slow_client_gets_every_byte_once() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.spec(&[
        "sh",
        "-c",
        "echo complaint >&2; printf 'one\\nprompt> '; read line; seq 15000",
    ]);
    spec.stdin = true;
    std::fs::create_dir_all(fixture.dir.path().join("logs")).unwrap();
    std::fs::write(
        fixture.dir.path().join("logs").join(&spec.log_path),
        "time stdout F an earlier run\n",
    )
    .unwrap();
    let id = fixture.start(spec);
    wait_for(|| fixture.log(&id).contains("one\n"));
    let mut handle = fixture.runtime.attach_from_start(&id, true, true, true).unwrap();
    std::fs::File::from(handle.stdin.take().unwrap())
        .write_all(b"go\n")
        .unwrap();
    // The pending output exceeds the pipe's capacity, and the pod is gone before the client reads it.
    assert_eq!(
        fixture
            .runtime
            .wait_container(&id, Some(LONG_TIMEOUT))
            .unwrap()
            .unwrap()
            .code,
        0
    );
    fixture.runtime.stop_sandbox("pod").unwrap();
    let numbers: String = (1..=15_000).map(|number| format!("{number}\n")).collect();
    assert!(read(handle.stdout.take().unwrap()) == format!("one\nprompt> {numbers}"));
    assert_eq!(read(handle.stderr.take().unwrap()), "complaint\n");
}

#[test]
fn an_init_process_forwards_signals_and_reaps() {
    let fixture = Fixture::with_pod();
    let with_init = |spec| ContainerSpec {
        init: true,
        seccomp: Seccomp::RuntimeDefault,
        ..spec
    };
    let (text, exit) = fixture.run(with_init(fixture.sh("echo $PPID; cat /proc/1/comm; exit 7")));
    assert_eq!((text.as_str(), exit.code), ("1\ninit\n", 7));
    let id = fixture.start(with_init(fixture.spec(&["sleep", "1000"])));
    let orphan = fixture
        .exec(&id, &["sh", "-c", "sleep 1000 >/dev/null 2>&1 & echo $!"])
        .0;
    fixture.exec(&id, &["kill", orphan.trim()]);
    wait_for(|| fixture.exec(&id, &["ls", &format!("/proc/{}", orphan.trim())]).1 != 0);
    // As PID 1, sleep would not receive this signal.
    fixture.runtime.kill_container(&id, 15).unwrap();
    assert_eq!(
        fixture
            .runtime
            .wait_container(&id, Some(LONG_TIMEOUT))
            .unwrap()
            .unwrap()
            .code,
        143
    );
    let script = fixture.rootfs.join("bin/no-interpreter");
    std::fs::write(&script, "#!/nowhere\n").unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let broken = fixture
        .runtime
        .create_container("pod", with_init(fixture.spec(&["no-interpreter"])))
        .unwrap();
    assert_eq!(
        fixture
            .runtime
            .start_container(&broken.id)
            .unwrap_err()
            .start_error()
            .unwrap()
            .exit_code(),
        127
    );
}

#[test]
fn a_group_of_pods_has_a_weight() {
    let fixture = Fixture::new();
    fixture
        .runtime
        .set_group_resources(
            "pods",
            &Resources {
                cpu_shares: Some(2),
                ..Resources::default()
            },
        )
        .unwrap();
    fixture.runtime.create_sandbox(fixture.pod()).unwrap();
    let files = fixture.cgroups().into_iter().flat_map(|dir| {
        [
            ("2\n", dir.join("pods/cpu.shares")),
            ("1\n", dir.join("pods/cpu.weight")),
        ]
    });
    let found: Vec<_> = files
        .filter_map(|(least, file)| Some((least, std::fs::read_to_string(file).ok()?)))
        .collect();
    assert!(
        !found.is_empty() && found.iter().all(|(least, value)| least == value),
        "{found:?}"
    );
    assert!(
        fixture
            .runtime
            .set_group_resources("../other", &Resources::default())
            .is_err()
    );
}

/// Builds an i386 executable that makes one system call without arguments and exits with the errno, or with 0.
#[cfg(target_arch = "x86_64")]
fn i386_program(call: u32) -> Vec<u8> {
    const BASE: u32 = 0x0804_8000;
    const HEADERS: u32 = 52 + 32;
    let code = [
        &[0xb8][..], // mov eax, call
        &call.to_le_bytes(),
        &[0xcd, 0x80],       // int 0x80
        &[0x31, 0xdb],       // xor ebx, ebx
        &[0xf7, 0xd8],       // neg eax
        &[0x0f, 0x49, 0xd8], // cmovns ebx, eax
        &[0xb8, 1, 0, 0, 0], // mov eax, exit
        &[0xcd, 0x80],       // int 0x80
    ]
    .concat();
    let size = HEADERS + u32::try_from(code.len()).unwrap();
    // Spec: elf(5). Pairs of 16-bit fields are written as one word: an executable for i386 with one segment that holds
    // the whole file.
    let header = [
        0x464c_457f,
        0x0001_0101,
        0,
        0,
        3 << 16 | 2,
        1,
        BASE + HEADERS,
        52,
        0,
        0,
        32 << 16 | 52,
        1,
        0,
    ];
    let segment = [1, 0, BASE, BASE, size, size, 5, 0x1000];
    header
        .into_iter()
        .chain(segment)
        .flat_map(u32::to_le_bytes)
        .chain(code)
        .collect()
}

#[test]
#[cfg(target_arch = "x86_64")]
fn i386_programs_run_and_are_filtered() {
    const GETPID: u32 = 20;
    const UNSHARE: u32 = 310;
    /// Linux 6.17 has it, and the profile does not know it.
    const FILE_GETATTR: u32 = 468;
    let fixture = Fixture::with_pod();
    for (call, seccomp, errno) in [
        (GETPID, Seccomp::RuntimeDefault, 0),
        (UNSHARE, Seccomp::Unconfined, 0),
        (UNSHARE, Seccomp::RuntimeDefault, 1),
        (FILE_GETATTR, Seccomp::RuntimeDefault, 38),
    ] {
        let file = fixture.rootfs.join("bin/old");
        std::fs::write(&file, i386_program(call)).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
        let exit = fixture
            .run(ContainerSpec {
                seccomp,
                ..fixture.spec(&["old"])
            })
            .1;
        assert_eq!((exit.code, exit.signal), (errno, None), "call {call}");
    }
}

#[test]
fn regular_files_can_be_written_to_dev() {
    assert_eq!(
        Fixture::with_pod().output("head -c 9000000 /dev/zero >/dev/file; wc -c </dev/file"),
        "9000000\n"
    );
}

#[test]
fn a_container_with_a_terminal() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("tty; read line; echo $line; stty size; ls -l /dev/console | head -c 1");
    spec.tty = true;
    spec.stdin = true;
    let id = fixture.start(spec);
    let mut handle = fixture.runtime.attach(&id, true, true, false).unwrap();
    fixture
        .runtime
        .resize_tty(&id, TerminalSize { width: 77, height: 22 })
        .unwrap();
    let mut stdin = std::fs::File::from(handle.stdin.take().unwrap());
    stdin.write_all(b"hi\n").unwrap();
    assert_eq!(
        fixture
            .runtime
            .wait_container(&id, Some(LONG_TIMEOUT))
            .unwrap()
            .unwrap()
            .code,
        0
    );
    let text = fixture.log(&id);
    assert!(
        text.contains("/dev/pts/0\r\n") && text.contains("22 77\r\n") && text.ends_with('c'),
        "{text:?}"
    );
}

#[test]
fn logs_have_the_cri_format_and_rotate() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.spec(&[
        "sh",
        "-c",
        "echo out; echo err >&2; head -c 20000 /dev/zero | tr '\\0' y; echo; busybox printf rest",
    ]);
    spec.log_rotation = LogRotation {
        max_size_bytes: 0,
        max_files: 1,
    };
    let (_, _) = fixture.run(spec);
    let raw = fixture.raw_log("c0");
    let mut tags: Vec<String> = raw
        .lines()
        .map(|line| line.splitn(4, ' ').skip(1).take(2).collect::<Vec<_>>().join(" "))
        .collect();
    let stamp = raw.split(' ').next().unwrap();
    assert!(
        stamp.len() == 30 && stamp.ends_with('Z') && stamp.as_bytes()[10] == b'T',
        "{stamp}"
    );
    tags.sort();
    assert_eq!(tags, ["stderr F", "stdout F", "stdout F", "stdout P", "stdout P"]);
    assert!(raw.lines().all(|line| line.len() < 17_000));

    let mut spec = fixture.sh("for i in $(seq 2000); do echo line $i; done");
    spec.log_rotation = LogRotation {
        max_size_bytes: 20_000,
        max_files: 3,
    };
    let id = fixture.start(spec);
    fixture
        .runtime
        .wait_container(&id, Some(LONG_TIMEOUT))
        .unwrap()
        .unwrap();
    let files = std::fs::read_dir(fixture.dir.path().join("logs"))
        .unwrap()
        .flatten()
        .filter(|file| file.file_name().to_string_lossy().starts_with("c1.log"))
        .count();
    assert!((2..=3).contains(&files), "{files} files");
}

#[test]
fn containers_of_a_pod_can_share_a_pid_namespace() {
    let fixture = Fixture::new();
    fixture
        .runtime
        .create_sandbox(SandboxSpec {
            share_process_namespace: true,
            ..fixture.pod()
        })
        .unwrap();
    let sleeper = fixture.start_sleeper();
    let text = fixture.output("ps; readlink /proc/1/root");
    assert!(text.contains("/pause") && text.contains("sleep 1000"), "{text}");
    assert!(fixture.exec(&sleeper, &["ps"]).0.contains("/pause"));
    // A container's leftover processes are killed when it exits.
    let (_, exit) = fixture.run(fixture.sh("sleep 2000 & exit 6"));
    assert_eq!(exit.code, 6);
    wait_for(|| !fixture.exec(&sleeper, &["ps"]).0.contains("sleep 2000"));
}

#[test]
fn a_container_joins_the_pid_namespace_of_another() {
    let fixture = Fixture::with_pod();
    let target = fixture.start(fixture.spec(&["sleep", "1000"]));
    let (processes, exit) = fixture.run(ContainerSpec {
        processes_of: Some(target.clone()),
        ..fixture.sh("ps")
    });
    assert!(processes.contains("sleep 1000"), "{processes}");
    assert_eq!(exit.code, 0);
    // The target keeps running after the joining container exits.
    assert_eq!(
        fixture.runtime.container(&target).unwrap().state,
        ContainerState::Running
    );
    let unknown_target = ContainerSpec {
        processes_of: Some("nobody".into()),
        ..fixture.sh("ps")
    };
    let id = unknown_target.id.clone();
    fixture.runtime.create_container("pod", unknown_target).unwrap();
    assert!(
        fixture
            .runtime
            .start_container(&id)
            .unwrap_err()
            .to_string()
            .contains("nobody")
    );
}

#[test]
fn containers_of_a_pod_share_memory_network_and_names() {
    let fixture = Fixture::with_pod();
    let sleeper = fixture.start_sleeper();
    assert_eq!(
        fixture
            .output("echo shared > /dev/shm/file; readlink /proc/self/ns/net")
            .trim(),
        fixture.exec(&sleeper, &["readlink", "/proc/self/ns/net"]).0.trim()
    );
    assert_eq!(fixture.exec(&sleeper, &["cat", "/dev/shm/file"]).0, "shared\n");
    assert!(
        fixture
            .exec(&sleeper, &["busybox", "ip", "addr"])
            .0
            .contains("127.0.0.1")
    );
    let status = fixture.runtime.sandbox("pod").unwrap();
    let pod_netns = std::fs::read_link(status.netns_path.unwrap()).unwrap();
    assert_eq!(
        fixture.exec(&sleeper, &["readlink", "/proc/self/ns/net"]).0.trim(),
        pod_netns.to_str().unwrap()
    );
    assert_ne!(pod_netns, std::fs::read_link("/proc/self/ns/net").unwrap());
    assert!(fixture.runtime.netns("pod").unwrap().is_some());
}

#[test]
fn host_network_and_processes() {
    let fixture = Fixture::new();
    fixture
        .runtime
        .create_sandbox(SandboxSpec {
            network: NetworkMode::Host,
            hostname: String::new(),
            host_pid: true,
            host_ipc: true,
            ..fixture.pod()
        })
        .unwrap();
    let host = |kind: &str| {
        std::fs::read_link(format!("/proc/self/ns/{kind}"))
            .unwrap()
            .to_str()
            .unwrap()
            .to_owned()
    };
    let text = fixture.output("for n in net pid ipc uts; do readlink /proc/self/ns/$n; done");
    assert_eq!(
        text.lines().collect::<Vec<_>>(),
        [host("net"), host("pid"), host("ipc"), host("uts")]
    );
    assert_eq!(fixture.runtime.sandbox("pod").unwrap().netns_path, None);
    // Orphans of a container in the host's PID namespace are killed when it exits.
    let id = fixture.start(fixture.sh("sleep 3210 & exit 0"));
    fixture
        .runtime
        .wait_container(&id, Some(LONG_TIMEOUT))
        .unwrap()
        .unwrap();
    wait_for(|| {
        !host_command_lines()
            .iter()
            .any(|command| command.contains("sleep 3210"))
    });
}

fn host_command_lines() -> Vec<String> {
    let pids = std::fs::read_dir("/proc").unwrap().flatten();
    pids.filter_map(|pid| std::fs::read(pid.path().join("cmdline")).ok())
        .map(|bytes| String::from_utf8_lossy(&bytes).replace('\0', " "))
        .collect()
}

#[test]
fn the_standard_file_tree_is_there_and_hides_the_host() {
    let fixture = Fixture::with_pod();
    let text = fixture.output("for f in null zero full random urandom tty fd stdin stdout stderr ptmx shm mqueue pts; do [ -e /dev/$f ] || echo missing $f; done; cat /proc/kcore | wc -c; ls /proc/acpi /sys/firmware | wc -w; echo x > /proc/sys/kernel/domainname || echo ro; mkdir /sys/x || echo ro; ls / | tr '\\n' ' '");
    assert!(!text.contains("missing"), "{text}");
    assert_eq!(text.matches("ro\n").count(), 2, "{text}");
    assert!(text.contains("\n0\n") || text.starts_with("0\n"), "{text}");
    assert!(text.ends_with("bin dev etc home proc root sys tmp "), "{text}");
    let cgroup = fixture.output("ls /sys/fs/cgroup | wc -l; cat /proc/self/cgroup");
    assert!(!cgroup.contains(&fixture.parent), "{cgroup}");
}

#[test]
fn read_only_roots_and_mounts() {
    let fixture = Fixture::with_pod();
    let data = fixture.dir.path().join("data");
    std::fs::create_dir_all(data.join("sub/deep")).unwrap();
    std::fs::write(data.join("sub/deep/file"), "content").unwrap();
    std::os::unix::fs::symlink("/etc", data.join("escape")).unwrap();
    let mut spec = fixture
        .sh("touch /x || echo ro; touch /rw/x && echo rw; touch /ro/y || echo ro; cat /deep; touch /scratch/z && echo tmp; cat /etc/hosts");
    std::fs::write(fixture.dir.path().join("hosts"), "hosts").unwrap();
    spec.rootfs.read_only = true;
    spec.mounts = vec![
        Mount::bind(&data, "/rw"),
        Mount::bind_read_only(&data, "/ro"),
        Mount::bind(&data, "/deep").with_subpath("sub/deep/file"),
        Mount::tmpfs("/scratch", Some(1 << 20)),
        Mount::bind(fixture.dir.path().join("hosts"), "/etc/hosts"),
    ];
    let (text, _) = fixture.run(spec);
    assert_eq!(
        text.replace("touch: /x: Read-only file system\n", "")
            .replace("touch: /ro/y: Read-only file system\n", ""),
        "ro\nrw\nro\ncontenttmp\nhosts"
    );
    let mut spec = fixture.sh("true");
    spec.mounts = vec![Mount::bind(&data, "/e").with_subpath("escape")];
    let id = spec.id.clone();
    fixture.runtime.create_container("pod", spec).unwrap();
    assert!(fixture.runtime.start_container(&id).is_err());
}

#[test]
fn symlinks_in_the_image_cannot_escape_the_root() {
    let fixture = Fixture::with_pod();
    let victim = fixture.dir.path().join("victim");
    std::fs::create_dir_all(&victim).unwrap();
    std::os::unix::fs::symlink(&victim, fixture.rootfs.join("link")).unwrap();
    let mut spec = fixture.sh("touch /link/made && ls /link");
    spec.mounts = vec![Mount::tmpfs("/link/sub", None)];
    fixture.run(spec);
    assert_eq!(std::fs::read_dir(&victim).unwrap().count(), 0);
}

#[test]
fn mounts_propagate_as_configured() {
    let fixture = Fixture::with_pod();
    let shared = fixture.dir.path().join("shared");
    std::fs::create_dir_all(shared.join("in")).unwrap();
    let mount = |args: &[&str]| {
        assert!(
            std::process::Command::new("/bin/busybox")
                .arg("mount")
                .args(args)
                .status()
                .unwrap()
                .success()
        )
    };
    mount(&["-t", "tmpfs", "tritest", shared.to_str().unwrap()]);
    mount(&["--make-shared", shared.to_str().unwrap()]);
    std::fs::create_dir_all(shared.join("in")).unwrap();
    std::fs::create_dir_all(shared.join("out")).unwrap();
    let shared_mount = |propagation| Mount {
        destination: "/s".into(),
        kind: MountKind::Bind {
            source: shared.clone(),
            subpath: None,
            recursive: true,
            read_only: ReadOnly::No,
            propagation,
            flags: Default::default(),
        },
    };
    let mut spec = fixture.spec(&["sleep", "1000"]);
    spec.privileged = true;
    spec.mounts = vec![shared_mount(Propagation::Bidirectional)];
    let bidirectional = fixture.start(spec);
    let mut spec = fixture.spec(&["sleep", "1000"]);
    spec.mounts = vec![shared_mount(Propagation::HostToContainer)];
    let host_to_container = fixture.start(spec);
    let mut spec = fixture.spec(&["sleep", "1000"]);
    spec.mounts = vec![shared_mount(Propagation::Private)];
    let private = fixture.start(spec);
    assert_eq!(
        fixture.exec(&bidirectional, &["mount", "-t", "tmpfs", "x", "/s/in"]),
        (String::new(), 0)
    );
    assert_eq!(
        fixture.exec(&bidirectional, &["touch", "/s/in/flag"]),
        (String::new(), 0)
    );
    assert!(shared.join("in/flag").exists());
    assert_eq!(fixture.exec(&host_to_container, &["ls", "/s/in"]).0, "flag\n");
    assert_eq!(fixture.exec(&private, &["ls", "/s/in"]).0, "");
    for dir in ["in", ""] {
        let umount = std::process::Command::new("/bin/busybox")
            .args(["umount", shared.join(dir).to_str().unwrap()])
            .status()
            .unwrap();
        assert!(umount.success());
    }
}

#[test]
fn capabilities_and_filters() {
    let fixture = Fixture::with_pod();
    let caps = |spec: ContainerSpec| {
        fixture
            .run(spec)
            .0
            .lines()
            .find_map(|line| line.strip_prefix("CapEff:\t").map(str::to_owned))
            .unwrap()
    };
    let status = || fixture.sh("cat /proc/self/status");
    assert_eq!(caps(status()), "00000000a80425fb");
    let mut spec = status();
    spec.capabilities = Capabilities::Default {
        add: vec!["NET_ADMIN".into()],
        drop: vec!["ALL".into()],
    };
    assert_eq!(caps(spec), "0000000000001000");
    let mut spec = status();
    spec.user.uid = 101;
    assert_eq!(caps(spec), "0000000000000000");
    let mut spec =
        fixture.sh("grep -E 'NoNewPrivs|Seccomp:' /proc/self/status; unshare -m true; mkdir /tmp/d && echo made");
    spec.no_new_privileges = true;
    spec.seccomp = Seccomp::RuntimeDefault;
    spec.capabilities = Capabilities::Default {
        add: vec![],
        drop: vec![],
    };
    let (text, exit) = fixture.run(spec);
    assert!(
        text.contains("NoNewPrivs:\t1")
            && text.contains("Seccomp:\t2")
            && text.contains("ermitted")
            && text.ends_with("made\n"),
        "{text}"
    );
    assert_eq!(exit.code, 0);
    let mut spec = fixture.sh("mkdir /tmp/d || echo refused; echo on");
    spec.seccomp = Seccomp::Profile(
        r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}"#
            .into(),
    );
    assert!(fixture.run(spec).0.ends_with("refused\non\n"));
}

#[test]
fn privileged_containers_have_everything() {
    let fixture = Fixture::with_pod();
    let mut spec = fixture.sh("mount -t tmpfs x /tmp && echo mounted; touch /sys/fs/cgroup/x; [ -e /dev/mem ] || [ -e /dev/kmsg ] && echo devices; readlink /proc/self/ns/cgroup | wc -c; grep Seccomp: /proc/self/status");
    spec.privileged = true;
    spec.seccomp = Seccomp::RuntimeDefault;
    let (text, _) = fixture.run(spec);
    assert!(
        text.contains("mounted\n") && text.contains("devices\n") && text.contains("Seccomp:\t0"),
        "{text}"
    );
}

#[test]
fn sysctls_belong_to_the_pod() {
    let fixture = Fixture::new();
    let sysctls = [
        ("net.ipv4.ip_unprivileged_port_start", "7"),
        ("kernel.shm_rmid_forced", "1"),
    ];
    let sysctls = sysctls
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    fixture
        .runtime
        .create_sandbox(SandboxSpec {
            sysctls,
            ..fixture.pod()
        })
        .unwrap();
    assert_eq!(
        fixture.output("cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/kernel/shm_rmid_forced"),
        "7\n1\n"
    );
    let wrong = SandboxSpec {
        id: "wrong".into(),
        sysctls: [("net.nonsense".to_owned(), "1".to_owned())].into(),
        ..fixture.pod()
    };
    assert!(fixture.runtime.create_sandbox(wrong).is_err());
    assert!(fixture.runtime.sandbox("wrong").is_err());
}

#[test]
fn a_container_whose_record_is_damaged_does_not_keep_running_unnoticed() {
    for record in ["container.json", "started", "../../sandbox.json"] {
        let fixture = Fixture::with_pod();
        let id = fixture.start_sleeper();
        let pid = fixture.runtime.container(&id).unwrap().pid.unwrap();
        std::fs::write(fixture.dir.path().join("state/pod/c").join(&id).join(record), "").unwrap();
        let restarted = Fixture::open(fixture.dir.path(), &fixture.parent);
        assert!(restarted.list_containers().is_empty(), "{record}");
        assert!(!Path::new(&format!("/proc/{pid}/ns/net")).exists(), "{record}");
    }
}

#[test]
fn pods_outlive_the_agent() {
    let fixture = Fixture::with_pod();
    let id =
        fixture.start(fixture.sh("i=0; while [ $i -lt 400 ]; do echo tick $i; i=$((i+1)); sleep 0.005; done; exit 11"));
    let before = fixture.runtime.container(&id).unwrap();
    let shim = fixture.runtime.sandbox("pod").unwrap().shim_pid;
    // A second runtime on the same state acts as a restarted agent. The first runtime is not involved from here on.
    let restarted = Fixture::open(fixture.dir.path(), &fixture.parent);
    let after = restarted.container(&id).unwrap();
    assert_eq!(
        (after.pid, after.started_at, after.state),
        (before.pid, before.started_at, ContainerState::Running)
    );
    assert_eq!(restarted.sandbox("pod").unwrap().shim_pid, shim);
    assert_eq!(
        restarted
            .exec_sync(&id, ExecSpec::command(["echo", "alive"]), Some(LONG_TIMEOUT), 100)
            .unwrap()
            .stdout,
        b"alive\n"
    );
    assert_eq!(
        restarted.wait_container(&id, Some(LONG_TIMEOUT)).unwrap().unwrap().code,
        11
    );
    let expected: String = (0..400).map(|i| format!("tick {i}\n")).collect();
    assert_eq!(fixture.log(&id), expected);
}

#[test]
fn a_restarted_agent_spares_the_pod_that_shares_a_stopped_sandboxs_cgroup() {
    let fixture = Fixture::new();
    let sandbox = |id: &str| SandboxSpec {
        id: id.into(),
        cgroup: "shared".into(),
        ..fixture.pod()
    };
    fixture.runtime.create_sandbox(sandbox("earlier")).unwrap();
    fixture.runtime.stop_sandbox("earlier").unwrap();
    fixture.runtime.create_sandbox(sandbox("pod")).unwrap();
    let id = fixture.start_sleeper();
    let restarted = Fixture::open(fixture.dir.path(), &fixture.parent);
    assert_eq!(
        restarted
            .exec_sync(&id, ExecSpec::command(["echo", "alive"]), Some(LONG_TIMEOUT), 100)
            .unwrap()
            .stdout,
        b"alive\n"
    );
}

#[test]
fn the_pod_is_killed_when_its_shim_dies() {
    let fixture = Fixture::with_pod();
    let events = fixture.runtime.events();
    let id = fixture.start_sleeper();
    let pid = fixture.runtime.container(&id).unwrap().pid.unwrap();
    let shim = fixture.runtime.sandbox("pod").unwrap().shim_pid.unwrap();
    std::process::Command::new("/bin/busybox")
        .args(["kill", "-9", &shim.to_string()])
        .status()
        .unwrap();
    let exit = fixture
        .runtime
        .wait_container(&id, Some(LONG_TIMEOUT))
        .unwrap()
        .unwrap();
    assert!(exit.lost && exit.code == 255);
    assert_eq!(fixture.runtime.sandbox("pod").unwrap().state, SandboxState::NotReady);
    wait_for(|| !Path::new(&format!("/proc/{pid}/ns/net")).exists());
    let lost = RuntimeEvent::SandboxLost {
        sandbox_id: "pod".into(),
    };
    assert!(std::iter::from_fn(|| events.recv_timeout(LONG_TIMEOUT).ok()).any(|event| event == lost));
}

#[test]
fn the_pod_stops_when_its_pause_process_dies() {
    let fixture = Fixture::new();
    fixture
        .runtime
        .create_sandbox(SandboxSpec {
            share_process_namespace: true,
            ..fixture.pod()
        })
        .unwrap();
    let events = fixture.runtime.events();
    let id = fixture.start_sleeper();
    let shim = fixture.runtime.sandbox("pod").unwrap().shim_pid.unwrap();
    let children = std::fs::read_to_string(format!("/proc/{shim}/task/{shim}/children")).unwrap();
    let is_pause = |pid: &&str| {
        std::fs::read(format!("/proc/{pid}/cmdline"))
            .unwrap()
            .starts_with(b"/pause")
    };
    let pause = children.split_whitespace().find(is_pause).unwrap();
    std::process::Command::new("/bin/busybox")
        .args(["kill", "-9", pause])
        .status()
        .unwrap();
    assert_eq!(
        fixture
            .runtime
            .wait_container(&id, Some(LONG_TIMEOUT))
            .unwrap()
            .unwrap()
            .code,
        137
    );
    let lost = RuntimeEvent::SandboxLost {
        sandbox_id: "pod".into(),
    };
    assert!(std::iter::from_fn(|| events.recv_timeout(LONG_TIMEOUT).ok()).any(|event| event == lost));
}

#[test]
fn nothing_is_left_behind() {
    let fixture = Fixture::new();
    let mounts = || {
        std::fs::read_to_string("/proc/self/mountinfo")
            .unwrap()
            .lines()
            .filter(|line| line.contains(fixture.dir.path().to_str().unwrap()))
            .count()
    };
    fixture.runtime.create_sandbox(fixture.pod()).unwrap();
    let shim = fixture.runtime.sandbox("pod").unwrap().shim_pid.unwrap();
    let id = fixture.start_sleeper();
    let pid = fixture.runtime.container(&id).unwrap().pid.unwrap();
    assert_eq!(mounts(), 0, "mounts belong to the container's namespace");
    let other = fixture.start_sleeper();
    fixture.runtime.remove_container(&other).unwrap();
    assert!(fixture.runtime.container(&other).is_err());
    fixture.runtime.stop_sandbox("pod").unwrap();
    fixture.runtime.stop_sandbox("pod").unwrap();
    assert_eq!(fixture.runtime.container(&id).unwrap().exit.unwrap().code, 137);
    fixture.runtime.remove_sandbox("pod").unwrap();
    fixture.runtime.remove_sandbox("pod").unwrap();
    for gone in [shim, pid] {
        assert!(!Path::new(&format!("/proc/{gone}")).exists());
    }
    assert_eq!(std::fs::read_dir(fixture.dir.path().join("state")).unwrap().count(), 0);
    assert!(fixture.cgroups().iter().all(|dir| {
        std::fs::read_dir(dir.join("pods")).is_ok_and(|mut pods| !pods.any(|pod| pod.unwrap().path().is_dir()))
    }));
}

#[test]
fn the_shim_is_small() {
    let fixture = Fixture::with_pod();
    fixture.start_sleeper();
    // All shims of an agent run the same in-memory executable. The kernel counts it as shared only once a second shim
    // exists.
    fixture
        .runtime
        .create_sandbox(SandboxSpec {
            id: "other".into(),
            ..fixture.pod()
        })
        .unwrap();
    let shim = fixture.runtime.sandbox("pod").unwrap().shim_pid.unwrap();
    let text = std::fs::read_to_string(format!("/proc/{shim}/smaps_rollup")).unwrap();
    let kib = |name: &str| {
        text.lines()
            .find_map(|line| {
                line.strip_prefix(name)?
                    .trim()
                    .strip_suffix(" kB")?
                    .trim()
                    .parse::<u64>()
                    .ok()
            })
            .unwrap()
    };
    let private = kib("Private_Dirty:") + kib("Private_Clean:");
    assert!(private <= 512, "{private} KiB\n{text}");
}

#[test]
fn targets_of_dangling_symlinks_are_created_inside_the_root() {
    let fixture = Fixture::with_pod();
    std::os::unix::fs::symlink("../run", fixture.rootfs.join("home/run")).unwrap();
    let mut spec = fixture.sh("ls /run/secrets/token && echo $?");
    spec.mounts = vec![Mount::tmpfs("/home/run/secrets/token", None)];
    assert_eq!(fixture.run(spec).0, "0\n");
    let outside = fixture.dir.path().join("zones/utc");
    std::os::unix::fs::symlink(&outside, fixture.rootfs.join("etc/localtime")).unwrap();
    let mut spec = fixture.sh("cat /etc/localtime");
    spec.mounts = vec![Mount::bind_read_only(
        fixture.rootfs.join("etc/plain"),
        "/etc/localtime",
    )];
    assert_eq!(
        (fixture.run(spec).0.as_str(), outside.exists()),
        ("not executable", false)
    );
}

/// `openat2` fails with EAGAIN on a `..` in a symlink while anything on the host is being renamed.
#[test]
fn renames_elsewhere_do_not_disturb_a_start() {
    let fixture = Fixture::with_pod();
    std::os::unix::fs::symlink("../run", fixture.rootfs.join("home/run")).unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let (from, to) = (elsewhere.path().join("a"), elsewhere.path().join("b"));
    std::fs::create_dir(&from).unwrap();
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(std::sync::atomic::Ordering::Relaxed) {
                std::fs::rename(&from, &to)
                    .and_then(|()| std::fs::rename(&to, &from))
                    .unwrap();
            }
        });
        let outcomes: Vec<_> = (0..20)
            .map(|number| {
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                    let mut spec = fixture.sh("ls /run/secrets/token && echo $?");
                    spec.mounts = vec![
                        Mount::tmpfs(format!("/home/run/secrets/token{number}"), None),
                        Mount::tmpfs("/home/run/secrets/token", None),
                    ];
                    fixture.run(spec).0
                }))
            })
            .collect();
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        for outcome in outcomes {
            assert_eq!(outcome.expect("it starts"), "0\n");
        }
    });
}

#[test]
fn other_host_users_cannot_read_state_or_logs() {
    use std::os::unix::fs::{MetadataExt, chown};
    use std::os::unix::process::CommandExt;
    let fixture = Fixture::with_pod();
    std::fs::set_permissions(fixture.dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut spec = fixture.sh("cat /etc/passwd > /tmp/mine && ls / > /dev/null && echo $SECRET; exec sleep 1000");
    spec.env = vec!["SECRET=hush".into()];
    spec.user = User {
        uid: 1000,
        gid: 1000,
        additional_gids: vec![],
    };
    let id = fixture.start(spec);
    wait_for(|| fixture.log(&id) == "hush\n");
    let state = fixture.dir.path().join("state");
    let spec_file = state.join("pod/c").join(&id).join("container.json");
    assert!(std::fs::read_to_string(&spec_file).unwrap().contains("hush"));
    let other_user_can_read = |path: &Path| {
        let read = std::process::Command::new("cat")
            .arg(path)
            .uid(65_534)
            .gid(65_534)
            .current_dir("/")
            .output()
            .unwrap();
        read.status.success()
    };
    assert!(
        other_user_can_read(&fixture.rootfs.join("etc/passwd")),
        "the test itself works"
    );
    assert!(
        !other_user_can_read(&spec_file) && !other_user_can_read(&fixture.dir.path().join(format!("logs/{id}.log")))
    );
    // The next agent restricts a state directory that an earlier version or another program left accessible.
    std::fs::set_permissions(&state, std::fs::Permissions::from_mode(0o755)).unwrap();
    chown(&state, Some(65_534), None).unwrap();
    let restarted = Fixture::open(fixture.dir.path(), &fixture.parent);
    let state_metadata = std::fs::metadata(&state).unwrap();
    assert_eq!((state_metadata.uid(), state_metadata.mode() & 0o7777), (0, 0o700));
    assert_eq!(
        restarted
            .exec_sync(&id, ExecSpec::command(["id", "-u"]), Some(LONG_TIMEOUT), 100)
            .unwrap()
            .stdout,
        b"1000\n"
    );
}

/// Returns a fixture whose pod maps its IDs to the host's IDs from 200000.
fn with_user_namespace(change: impl FnOnce(&mut SandboxSpec)) -> Fixture {
    let fixture = Fixture::new();
    let mappings = vec![IdMapping {
        container_id: 0,
        host_id: 200_000,
        size: 65_536,
    }];
    let mut pod = fixture.pod();
    pod.user_namespace = Some(UserNamespace {
        uid_mappings: mappings.clone(),
        gid_mappings: mappings,
    });
    change(&mut pod);
    fixture.runtime.create_sandbox(pod).unwrap();
    fixture
}

fn add_capability(name: &str) -> Capabilities {
    Capabilities::Default {
        add: vec![name.into()],
        drop: vec![],
    }
}

#[test]
fn pods_run_in_a_user_namespace() {
    let fixture = with_user_namespace(|_| {});
    let mut spec =
        fixture.sh("id -u; touch /root/mine; busybox stat -c %u / /bin/busybox /root/mine; cat /proc/self/uid_map | tr -s ' '; busybox ip link set lo down && echo owns the network; exec sleep 1000");
    spec.capabilities = add_capability("NET_ADMIN");
    let id = fixture.start(spec);
    wait_for(|| fixture.log(&id).contains("owns"));
    assert_eq!(fixture.log(&id), "0\n0\n0\n0\n 0 200000 65536\nowns the network\n");
    let pid = fixture.runtime.container(&id).unwrap().pid.unwrap();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    assert!(status.contains("Uid:\t200000\t200000"), "{status}");
    assert_eq!(fixture.exec(&id, &["id", "-u"]), ("0\n".into(), 0));
}

#[test]
fn files_in_a_user_namespace_belong_to_its_users() {
    use std::os::unix::fs::MetadataExt as _;
    let fixture = with_user_namespace(|_| {});
    let [outer, inner] = ["outer", "inner"].map(|name| fixture.dir.path().join(name));
    for dir in [&outer, &inner] {
        std::fs::create_dir(dir).unwrap();
    }
    std::os::unix::fs::chown(&inner, Some(101), Some(102)).unwrap();
    let mut spec = fixture.sh(
        "touch here /data/file /dev/file /dev/shm/file && echo reopened >/dev/stdout; \
         busybox stat -c %u:%g . /data/file /data/a /data/a/b /dev /dev/shm /scratch",
    );
    spec.cwd = "/made/by/runtime".into();
    spec.mounts = vec![
        Mount::bind(&outer, "/data"),
        Mount::bind(&inner, "/data/a/b"),
        Mount::tmpfs("/scratch", None),
    ];
    assert_eq!(fixture.run(spec).0, "reopened\n0:0\n0:0\n0:0\n101:102\n0:0\n0:0\n0:0\n");
    let on_host = std::fs::metadata(outer.join("file")).unwrap();
    assert_eq!(
        (on_host.uid(), on_host.gid()),
        (0, 0),
        "volumes do not store the pod's range"
    );
}

#[test]
fn exec_and_terminals_work_in_a_user_namespace() {
    let fixture = with_user_namespace(|pod| {
        pod.share_process_namespace = true;
        pod.sysctls = [("net.ipv4.tcp_syncookies".to_owned(), "0".to_owned())].into();
    });
    let web = User {
        uid: 101,
        gid: 102,
        additional_gids: vec![7],
    };
    let mut spec = fixture.sh("busybox stat -c %u:%g $(tty) /dev/console");
    (spec.tty, spec.user) = (true, web.clone());
    assert_eq!(fixture.run(spec).0.replace('\r', ""), "101:5\n101:5\n");
    let mut spec = fixture.spec(&["sleep", "1000"]);
    spec.user = web;
    let id = fixture.start(spec);
    // A new runtime adopts the namespace with the shim.
    let adopted = Fixture::open(fixture.dir.path(), &fixture.parent);
    let script = "{ id -u; id -G; tr -s ' ' </proc/self/gid_map; cat /proc/sys/net/ipv4/tcp_syncookies; } >/dev/stdout";
    let output = adopted
        .exec_sync(&id, ExecSpec::command(["sh", "-c", script]), Some(LONG_TIMEOUT), 1000)
        .unwrap();
    assert_eq!(
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()),
        "101\n102 7\n 0 200000 65536\n0\n"
    );
}

#[test]
fn the_root_of_a_user_namespace_cannot_undo_its_mounts() {
    let fixture = with_user_namespace(|_| {});
    let volume = fixture.dir.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    let mut spec = fixture.sh("exec 2>/dev/null; mount -t tmpfs none /tmp && echo mounted; \
         mount -o remount,bind,rw /data || echo read-only; busybox umount /data || echo locked; \
         busybox mknod /root/null c 1 3 || echo no devices");
    spec.capabilities = add_capability("SYS_ADMIN");
    spec.mounts = vec![Mount::bind_read_only(&volume, "/data")];
    assert_eq!(fixture.run(spec).0, "mounted\nread-only\nlocked\nno devices\n");
}

#[test]
fn what_a_user_namespace_cannot_map_is_an_error() {
    let fixture = with_user_namespace(|_| {});
    let error_of = |spec: ContainerSpec| {
        let id = spec.id.clone();
        let created = fixture.runtime.create_container("pod", spec);
        created
            .and_then(|_| fixture.runtime.start_container(&id))
            .unwrap_err()
            .to_string()
    };
    let mut spec = fixture.spec(&["true"]);
    // procfs does not support ID-mapped mounts.
    spec.mounts = vec![Mount::bind_read_only("/proc/version", "/version")];
    let error = error_of(spec);
    assert!(
        error.starts_with(r#"cannot mount "/proc/version" at "/version" in a user namespace"#),
        "{error}"
    );
    let mut spec = fixture.spec(&["true"]);
    spec.user.additional_gids = vec![65_536];
    assert_eq!(
        error_of(spec),
        "invalid group: ID 65536 is not among the 65536 IDs of the pod's user namespace"
    );
    let mut spec = fixture.spec(&["true"]);
    spec.mounts = vec![Mount::bind(fixture.dir.path(), "/data")];
    if let MountKind::Bind { propagation, .. } = &mut spec.mounts[0].kind {
        *propagation = Propagation::Bidirectional;
    }
    assert!(error_of(spec).contains("cannot propagate from a user namespace"));
}
