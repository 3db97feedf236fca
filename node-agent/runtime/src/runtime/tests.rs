//! Tests that failed calls leave nothing behind. Needs root, like all tests that create namespaces.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::{Runtime, RuntimeConfig};
use crate::cgroup::Cgroups;
use crate::error::Error;
use crate::spec::{ContainerSpec, ExecSpec, RootfsSpec, SandboxSpec};
use crate::sys::fake::Fake;

struct Fixture {
    runtime: Runtime,
    fake: Arc<Fake>,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new(name: &str) -> Fixture {
        let (fake, dir) = (
            Fake::new(),
            tempfile::Builder::new().prefix("tritest").tempdir().unwrap(),
        );
        let parent = format!("tritest-unit-{name}-{}", std::process::id());
        let config = RuntimeConfig {
            root_dir: dir.path().join("state"),
            cgroup_parent: parent,
            sys: fake.clone(),
        };
        Fixture {
            runtime: Runtime::new(config).unwrap(),
            fake,
            dir,
        }
    }

    /// Like `new`, but on the v2 hierarchy, which has no controllers on a hybrid host.
    fn unified(name: &str) -> Fixture {
        let (fake, dir) = (
            Fake::new(),
            tempfile::Builder::new().prefix("tritest").tempdir().unwrap(),
        );
        let parent = format!("tritest-unit-{name}-{}", std::process::id());
        let mount = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]
            .map(Path::new)
            .into_iter()
            .find(|dir| dir.join("cgroup.controllers").exists());
        let cgroups = Cgroups::v2_at(mount.expect("a v2 hierarchy"), &parent, fake.clone());
        let config = RuntimeConfig {
            root_dir: dir.path().join("state"),
            cgroup_parent: parent,
            sys: fake.clone(),
        };
        Fixture {
            runtime: Runtime::with_cgroups(config, cgroups).unwrap(),
            fake,
            dir,
        }
    }

    fn spec() -> SandboxSpec {
        SandboxSpec {
            id: "pod".into(),
            hostname: "box".into(),
            ..SandboxSpec::default()
        }
    }

    fn state_entry_count(&self) -> usize {
        std::fs::read_dir(self.dir.path().join("state")).unwrap().count()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        *self.fake.fail.lock() = None;
        let purged = self.runtime.purge();
        if !std::thread::panicking() {
            purged.unwrap();
        }
    }
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn a_failed_sandbox_leaves_nothing_as_root() {
    let fixture = Fixture::new("sandbox");
    for call in ["create_dir", "listen", "spawn_shim", "connect", "send"] {
        *fixture.fake.fail.lock() = Some(call);
        let error = fixture.runtime.create_sandbox(Fixture::spec()).unwrap_err();
        assert!(!matches!(error, Error::Cleanup { .. }), "{call}: {error}");
        assert_eq!(
            (fixture.state_entry_count(), fixture.runtime.list_sandboxes().len()),
            (0, 0),
            "{call}"
        );
        *fixture.fake.fail.lock() = None;
    }
    assert_eq!(
        *fixture.fake.failures.lock(),
        ["create_dir", "listen", "spawn_shim", "connect", "send"]
    );
    // The ID can be used again.
    fixture.runtime.create_sandbox(Fixture::spec()).unwrap();
    assert!(matches!(
        fixture.runtime.create_sandbox(Fixture::spec()),
        Err(Error::AlreadyExists { .. })
    ));
}

/// Nothing but the guard acts here, as if the agent had been killed or stopped.
#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn the_guard_thaws_when_its_socket_closes_or_its_limit_passes_as_root() {
    use std::io::Write as _;

    let mut fixture = Fixture::new("guard");
    let inner = Arc::get_mut(&mut fixture.runtime.inner).unwrap();
    // The tests with containers cover the freezer that the host prefers.
    let v1 = crate::cgroup::freezer::Freezer::v1(&cgroups_rs::hierarchies::V1::new());
    inner.cgroups.freezer = v1.or(inner.cgroups.freezer.take());
    inner.cgroups.create("pod", &Default::default()).unwrap();
    let freezer = inner.cgroups.freezer_of("pod").unwrap();
    assert!(inner.cgroups.gather("pod", &freezer).unwrap());
    for (seconds, closes) in [(600, true), (2, false)] {
        let (mut socket, guard_socket) = std::os::unix::net::UnixStream::pair().unwrap();
        let mut guard = inner.start_guard(guard_socket, Duration::from_secs(seconds)).unwrap();
        writeln!(socket, "{}\n", freezer.file().display()).unwrap();
        while !freezer.is_frozen() {
            assert_eq!(guard.try_wait().unwrap(), None);
            inner.config.sys.readable(&[], Some(Duration::from_millis(1))).unwrap();
        }
        if closes {
            drop(socket);
        }
        assert_eq!(guard.wait().unwrap().success(), closes);
        assert!(!freezer.is_frozen());
    }
}

/// Root can read any file regardless of its mode, so the test uses a symlink loop to make one unreadable.
#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn a_sandbox_that_cannot_be_read_is_not_removed_as_root() {
    let fixture = Fixture::new("unreadable");
    fixture.runtime.create_sandbox(Fixture::spec()).unwrap();
    let (state, backup) = (fixture.dir.path().join("state"), fixture.dir.path().join("aside"));
    for file in ["sandbox.json", "ready"] {
        let path = state.join("pod").join(file);
        std::fs::rename(&path, &backup).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let config = RuntimeConfig {
            root_dir: state.clone(),
            cgroup_parent: "tritest-unit-later".into(),
            sys: fixture.fake.clone(),
        };
        assert!(matches!(Runtime::new(config), Err(Error::Io { .. })), "{file}");
        std::fs::rename(&backup, &path).unwrap();
    }
    assert!(fixture.runtime.sandbox("pod").is_ok());
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn a_failed_container_can_be_created_again_as_root() {
    let fixture = Fixture::new("container");
    fixture.runtime.create_sandbox(Fixture::spec()).unwrap();
    let spec = ContainerSpec {
        id: "c".into(),
        args: vec!["x".into()],
        rootfs: RootfsSpec::directory(fixture.dir.path()),
        ..ContainerSpec::default()
    };
    *fixture.fake.fail.lock() = Some("create_dir");
    assert!(matches!(
        fixture.runtime.create_container("pod", spec.clone()),
        Err(Error::Io { .. })
    ));
    *fixture.fake.fail.lock() = None;
    fixture.runtime.create_container("pod", spec).unwrap();
    *fixture.fake.fail.lock() = Some("connect");
    assert!(matches!(fixture.runtime.start_container("c"), Err(Error::Shim { .. })));
    *fixture.fake.fail.lock() = None;
    assert_eq!(fixture.runtime.container("c").unwrap().exit.unwrap().code, 128);
    fixture.runtime.remove_container("c").unwrap();
}

#[test]
fn invalid_ids_are_rejected() {
    let fixture = Fixture::new("names");
    for id in ["", "../x", "a/b", ".hidden", "ä"] {
        let spec = SandboxSpec {
            id: id.into(),
            ..Fixture::spec()
        };
        assert!(
            matches!(fixture.runtime.create_sandbox(spec), Err(Error::InvalidSpec { .. })),
            "{id:?}"
        );
    }
    let spec = SandboxSpec {
        cgroup: "../../other".into(),
        ..Fixture::spec()
    };
    assert!(matches!(
        fixture.runtime.create_sandbox(spec),
        Err(Error::InvalidSpec { .. })
    ));
    assert!(matches!(
        fixture.runtime.stop_sandbox("none"),
        Err(Error::SandboxNotFound { .. })
    ));
    assert!(fixture.runtime.remove_sandbox("none").is_ok() && fixture.runtime.remove_container("none").is_ok());
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn containers_run_on_the_v2_hierarchy_as_root() {
    let fixture = Fixture::unified("v2");
    let image = fixture.dir.path().join("image");
    std::fs::create_dir_all(image.join("bin")).unwrap();
    std::fs::copy("/bin/busybox", image.join("bin/busybox")).unwrap();
    fixture.runtime.create_sandbox(Fixture::spec()).unwrap();
    let args = ["/bin/busybox", "sleep", "1000"].map(str::to_owned).to_vec();
    let spec = ContainerSpec {
        id: "c".into(),
        args,
        rootfs: RootfsSpec::directory(image),
        ..ContainerSpec::default()
    };
    fixture.runtime.create_container("pod", spec).unwrap();
    let pid = fixture.runtime.start_container("c").unwrap().pid.unwrap();
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    assert!(
        cgroups
            .lines()
            .any(|line| line.starts_with("0::/tritest-unit-v2") && line.ends_with("/pods/pod/c")),
        "{cgroups}"
    );
    let exec = |args: &[&str]| {
        let output = fixture
            .runtime
            .exec_sync(
                "c",
                ExecSpec::command(args.iter().copied()),
                Some(Duration::from_secs(20)),
                1 << 16,
            )
            .unwrap();
        (String::from_utf8(output.stdout).unwrap(), output.exit_code)
    };
    // The container sees its own cgroup as the root, an exec process joins that cgroup, and host devices cannot be
    // opened.
    assert_eq!(
        exec(&["/bin/busybox", "cat", "/sys/fs/cgroup/cgroup.procs"])
            .0
            .lines()
            .count(),
        2
    );
    assert_eq!(
        exec(&[
            "/bin/busybox",
            "sh",
            "-c",
            "/bin/busybox mknod /dev/k c 1 11 && : < /dev/k"
        ])
        .1,
        1
    );
    fixture.runtime.stop_container("c", None, Duration::ZERO).unwrap();
    fixture.runtime.remove_sandbox("pod").unwrap();
    assert_eq!(fixture.state_entry_count(), 0);
}

#[test]
fn the_cgroup_parent_must_be_below_the_root() {
    for parent in ["", "/", "./", "..", "pods/../.."] {
        assert!(crate::cgroup::check_parent(parent).is_err(), "{parent:?}");
    }
    for parent in ["trierarch", "/pods.slice/n1/", ".hidden"] {
        assert!(crate::cgroup::check_parent(parent).is_ok(), "{parent:?}");
    }
}
