//! Tests builds and containers with the real binary when the data directory is on overlayfs, which cannot hold
//! container file systems. This is the situation inside a container without a volume. Needs root, e2fsprogs and
//! Debian's busybox-static.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// A simulated host: a private mount namespace that is removed when the test ends.
struct Machine {
    dir: PathBuf,
}

fn mount_at(kind: &str, mount_point: &Path, flags: MsFlags, options: &str) {
    mount(Some(kind), mount_point, Some(kind), flags, Some(options)).unwrap();
}

/// Runs a test on a [`Machine`] whose data directory is on an overlay mounted with these flags.
fn with_overlay_data_dir(flags: MsFlags, test: impl FnOnce(&Machine) + Send) {
    assert!(nix::unistd::geteuid().is_root(), "these tests need root");
    let dir = tempfile::tempdir().unwrap();
    let outcome = std::thread::scope(|scope| {
        let mount_and_run = || {
            let none: Option<&str> = None;
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
            // The temporary directory may itself be on an overlay.
            mount_at("tmpfs", dir.path(), flags, "");
            let machine = Machine {
                dir: dir.path().to_owned(),
            };
            let [lower, upper, work, var] = ["lower", "upper", "work", "var"].map(|name| machine.path(name));
            [&lower, &upper, &work, &var]
                .into_iter()
                .for_each(|path| std::fs::create_dir(path).unwrap());
            let options = format!(
                "lowerdir={},upperdir={},workdir={}",
                lower.display(),
                upper.display(),
                work.display()
            );
            mount_at("overlay", &var, flags, &options);
            test(&machine);
        };
        scope.spawn(mount_and_run).join()
    });
    if let Err(panic) = outcome {
        std::panic::resume_unwind(panic);
    }
}

impl Machine {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(args)
            .env("TRIERARCH_DATA_DIR", self.path("var/data"))
            .stdin(Stdio::null());
        command
    }

    /// Runs `trierarch`, asserts that it succeeds, and returns its standard output.
    fn run_ok(&self, args: &[&str]) -> String {
        assert_success(
            args,
            &self.command(env!("CARGO_BIN_EXE_trierarch"), args).output().unwrap(),
        )
    }

    /// Creates a build context for an image that has `name` in its file `/proof`.
    fn context(&self, name: &str) -> String {
        let context = self.path(name);
        std::fs::create_dir(&context).unwrap();
        std::fs::copy("/bin/busybox", context.join("busybox")).expect("Debian package busybox-static");
        let text = format!(
            "FROM scratch\nCOPY busybox /bin/busybox\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nRUN echo {name} > /proof && rm /bin/vi\n"
        );
        std::fs::write(context.join("Containerfile"), text).unwrap();
        context.to_str().unwrap().to_owned()
    }

    fn build(&self, name: &str) {
        let context = self.context(name);
        self.run_ok(&["build", "-t", name, &context]);
    }

    fn files(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.path("var/data")).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Counts the loop devices that are backed by a file in this test's directory.
    fn loop_devices(&self) -> usize {
        let devices = std::fs::read_dir("/sys/block").unwrap().flatten();
        let backing_files =
            devices.filter_map(|device| std::fs::read_to_string(device.path().join("loop/backing_file")).ok());
        backing_files
            .filter(|file| file.starts_with(self.dir.to_str().unwrap()))
            .count()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Clean up even after a failed assertion.
        for args in [&["rm", "-f", "stays"][..], &["down", "--images"]] {
            let _best_effort = self.command(env!("CARGO_BIN_EXE_trierarch"), args).output();
        }
    }
}

fn assert_success(args: &[&str], output: &Output) -> String {
    assert!(
        output.status.success(),
        "{args:?}: {} {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn containers_run_on_an_overlay_and_down_cleans_up() {
    with_overlay_data_dir(MsFlags::empty(), |machine| {
        machine.build("one");
        let script = "cat /proof; test -e /bin/vi || echo removed; rm /proof && echo gone";
        assert_eq!(
            machine.run_ok(&["run", "--rm", "one", "sh", "-c", script]),
            "one\nremoved\ngone\n"
        );
        machine.run_ok(&["run", "-d", "--name", "stays", "one", "sleep", "1000"]);
        machine.run_ok(&["down"]);
        assert_eq!(
            machine.run_ok(&["exec", "stays", "cat", "/proof"]),
            "one\n",
            "down does not remove standalone containers"
        );
        machine.run_ok(&["rm", "-f", "stays"]);
        machine.run_ok(&["down"]);
        assert_eq!(
            (machine.files(), machine.loop_devices()),
            (vec!["disk".to_owned()], 0),
            "images stay, and nothing is mounted"
        );
        assert!(machine.run_ok(&["images"]).contains("one"));
        machine.run_ok(&["down", "--images"]);
        assert_eq!((machine.files(), machine.loop_devices()), (Vec::new(), 0));
        nix::mount::umount(&machine.path("var")).expect("nothing below is in use");
    });
}

#[test]
fn a_cluster_resumes_after_its_mounts_are_lost() {
    with_overlay_data_dir(MsFlags::empty(), |machine| {
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port()
            .to_string();
        let kubeconfig = machine.path("var/data/kubeconfig");
        let config = kubeconfig.to_str().unwrap();
        let kubectl = |args: &[&str]| machine.run_ok(&[&["kubectl", "--kubeconfig", config], args].concat());
        machine.run_ok(&[
            "up",
            "--masters",
            "1",
            "--nodes",
            "1",
            "--name",
            "tovl",
            "--network",
            "10.177.9.0",
            "--port",
            &port,
        ]);
        machine.build("one");
        machine.run_ok(&["push", "one"]);
        kubectl(&[
            "run",
            "p",
            "--image=one",
            "--command",
            "--",
            "/bin/sh",
            "-c",
            "trap exit TERM; sleep 1000 & wait",
        ]);
        let ready = ["wait", "pod/p", "--for=condition=Ready", "--timeout=30s"];
        kubectl(&ready);
        machine.run_ok(&["stop"]);
        assert_eq!(machine.loop_devices(), 0);
        assert!(
            kubeconfig.exists() && !machine.path("var/data/nodes").exists(),
            "{:?}",
            machine.files()
        );
        // This is the state that a stopped outer container has when it starts again.
        machine.run_ok(&["up"]);
        kubectl(&ready);
        machine.run_ok(&["down", "--images"]);
        assert_eq!((machine.files(), machine.loop_devices()), (Vec::new(), 0));
    });
}

#[test]
fn concurrent_commands_create_one_file_system() {
    with_overlay_data_dir(MsFlags::empty(), |machine| {
        let names = ["one", "two", "three"];
        let contexts = names.map(|name| machine.context(name));
        let builds: Vec<_> = std::iter::zip(names, &contexts)
            .map(|(name, context)| {
                let mut command = machine.command(env!("CARGO_BIN_EXE_trierarch"), &["build", "-t", name, context]);
                command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
            })
            .collect();
        for (name, build) in std::iter::zip(names, builds) {
            assert_success(&[name], &build.wait_with_output().unwrap());
        }
        assert_eq!(machine.loop_devices(), 1);
        for name in names {
            assert_eq!(
                machine.run_ok(&["run", "--rm", name, "cat", "/proof"]),
                format!("{name}\n")
            );
        }
        machine.run_ok(&["down", "--images"]);
    });
}

#[test]
fn restrictive_mount_flags_do_not_break_containers() {
    with_overlay_data_dir(MsFlags::MS_NOEXEC | MsFlags::MS_NODEV | MsFlags::MS_NOSUID, |machine| {
        // Simulate a container whose `/dev` has no loop devices.
        std::fs::create_dir(machine.path("dev")).unwrap();
        mount_at("tmpfs", &machine.path("dev"), MsFlags::empty(), "");
        for name in ["null", "zero", "full", "random", "urandom", "tty"] {
            let meta = nix::sys::stat::stat(&Path::new("/dev").join(name)).unwrap();
            let mode = nix::sys::stat::Mode::from_bits_truncate(0o666);
            nix::sys::stat::mknod(
                &machine.path("dev").join(name),
                nix::sys::stat::SFlag::S_IFCHR,
                mode,
                meta.st_rdev,
            )
            .unwrap();
        }
        mount(
            Some(&machine.path("dev")),
            "/dev",
            None::<&str>,
            MsFlags::MS_MOVE,
            None::<&str>,
        )
        .unwrap();
        machine.build("one");
        assert_eq!(machine.run_ok(&["run", "--rm", "one", "cat", "/proof"]), "one\n");
        machine.run_ok(&["down", "--images"]);
        // Repeat on a file system that can hold containers without a loop device.
        mount_at(
            "tmpfs",
            &machine.path("var"),
            MsFlags::MS_NOEXEC | MsFlags::MS_NODEV | MsFlags::MS_NOSUID,
            "",
        );
        machine.build("two");
        assert_eq!(machine.run_ok(&["run", "--rm", "two", "cat", "/proof"]), "two\n");
        assert_eq!(machine.files(), ["builds", "images", "local"]);
    });
}

#[test]
fn an_unusable_data_dir_is_rejected_with_advice() {
    with_overlay_data_dir(MsFlags::empty(), |machine| {
        let program = env!("CARGO_BIN_EXE_trierarch");
        let context = machine.context("one");
        let commands: [&[&str]; 3] = [&["up"], &["run", "one"], &["build", "-t", "one", &context]];
        let assert_rejected = |wrapper: &[&str], commands: &[&[&str]], expected_advice: &[&str]| {
            for &command_args in commands {
                let words = [wrapper, &[program], command_args].concat();
                let output = machine.command(words[0], &words[1..]).output().unwrap();
                let text = String::from_utf8_lossy(&output.stderr).into_owned();
                assert!(
                    !output.status.success() && expected_advice.iter().all(|advice| text.contains(advice)),
                    "{words:?}: {text}"
                );
                let cause = text.trim().lines().filter(|line| !line.contains("simulate"));
                assert!(cause.count() <= 2, "{text}");
                assert!(!machine.path("var/data").exists(), "something was made");
            }
        };
        // A build needs mounts only for RUN.
        assert_rejected(
            &["setpriv", "--bounding-set=-sys_admin"],
            &commands[..2],
            &["--privileged"],
        );
        for (index, directory) in ["/usr/sbin", "/sbin"].into_iter().enumerate() {
            let tool = Path::new(directory).join("mkfs.ext4");
            if tool.exists() {
                let [upper, work] = ["upper", "work"].map(|name| machine.path(&format!("sbin-{name}-{index}")));
                [&upper, &work]
                    .into_iter()
                    .for_each(|path| std::fs::create_dir(path).unwrap());
                let options = format!(
                    "lowerdir={directory},upperdir={},workdir={}",
                    upper.display(),
                    work.display()
                );
                mount_at("overlay", Path::new(directory), MsFlags::empty(), &options);
                std::fs::remove_file(tool).unwrap();
            }
        }
        assert_rejected(&[], &commands, &["is on overlay", "install e2fsprogs", "-v trierarch:"]);
    });
}
