//! End-to-end build tests. They need root.

mod buildkit;
mod mounts;
mod remote;
mod servers;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;
use crate::progress::Event;
use crate::testing::{TarEntry, archive, dir, file, gzip, link, store, store_with};

/// A build context, a store and build options for one test.
struct BuildFixture {
    context: tempfile::TempDir,
    _directory: tempfile::TempDir,
    store: Store,
    options: BuildOptions,
    events: Arc<Mutex<Vec<Event>>>,
    runtime: Option<RuntimeGuard>,
}

const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Defines the stage `box`, in which commands can run.
const BUSYBOX_STAGE: &str =
    "FROM scratch AS box\nCOPY box /\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\n";

impl BuildFixture {
    fn new(containerfile: &str, files: &[(&str, &[u8])]) -> Self {
        let (directory, store) = store();
        Self::with_store(directory, store, containerfile, files)
    }

    fn with_store(directory: tempfile::TempDir, store: Store, containerfile: &str, files: &[(&str, &[u8])]) -> Self {
        assert!(
            nix::unistd::geteuid().is_root(),
            "this test needs root: it mounts overlays"
        );
        let context = tempfile::Builder::new().prefix("tritest-build-").tempdir().unwrap();
        let options = BuildOptions {
            context: context.path().to_owned(),
            tags: vec![Reference::parse("built:1").unwrap()],
            ..BuildOptions::default()
        };
        let fixture = Self {
            context,
            _directory: directory,
            store,
            options,
            events: Arc::default(),
            runtime: None,
        };
        fixture.write("Containerfile", containerfile.as_bytes());
        for (name, content) in files {
            fixture.write(name, content);
        }
        fixture
    }

    /// Executes RUN in real containers, and adds the files that [`BUSYBOX_STAGE`] needs to the context, including
    /// `/bin/busybox` from the Debian package busybox-static.
    fn with_runtime(mut self) -> Self {
        self.write(
            "box/etc/passwd",
            b"root:x:0:0::/root:/bin/sh\nweb:x:101:102::/home/web:/bin/sh\n",
        );
        self.write("box/etc/group", b"root:x:0:\nweb:x:102:\nstaff:x:50:web\n");
        self.write(
            "box/bin/busybox",
            &fs::read("/bin/busybox").expect("cannot read /bin/busybox: install the Debian package busybox-static"),
        );
        self.chmod("box/bin/busybox", 0o755);
        let state = tempfile::Builder::new().prefix("tritest-runtime-").tempdir().unwrap();
        let config = trierarch_runtime::RuntimeConfig {
            root_dir: state.path().join("state"),
            cgroup_parent: state.path().file_name().unwrap().to_string_lossy().into_owned(),
            sys: trierarch_runtime::sys::linux(),
        };
        let runtime = Arc::new(trierarch_runtime::Runtime::new(config).unwrap());
        self.options.runner = Some(Arc::new(RuntimeRunner::new(
            Arc::clone(&runtime),
            state.path().join("logs"),
        )));
        Self {
            runtime: Some(RuntimeGuard(runtime, state)),
            ..self
        }
    }

    fn chmod(&self, name: &str, mode: u32) {
        fs::set_permissions(
            self.context.path().join(name),
            std::os::unix::fs::PermissionsExt::from_mode(mode),
        )
        .unwrap();
    }

    /// Returns the output of the last build's commands.
    fn output(&self) -> String {
        let events = self.events.lock();
        events
            .iter()
            .map(|event| {
                if let Event::Output { bytes } = event {
                    String::from_utf8_lossy(bytes)
                } else {
                    "".into()
                }
            })
            .collect()
    }

    fn write(&self, name: &str, content: &[u8]) {
        let path = self.context.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
        // Make the modes independent of the umask.
        self.chmod(name, 0o644);
        Path::new(name)
            .ancestors()
            .skip(1)
            .for_each(|directory| self.chmod(directory.to_str().unwrap(), 0o755));
    }

    async fn build(&self) -> Result<Image, BuildError> {
        self.events.lock().clear();
        let events = Arc::clone(&self.events);
        build(
            &self.store,
            &self.options,
            Progress::new(move |event| events.lock().push(event)),
        )
        .await
    }

    /// Returns the steps of the last build. Cached steps start with `=`.
    fn steps(&self) -> Vec<String> {
        let events = self.events.lock();
        let steps = events.iter().filter_map(|event| match event {
            Event::Step {
                number,
                total,
                text,
                cached,
            } => Some(format!("{}{number}/{total} {text}", if *cached { "=" } else { "" })),
            _ => None,
        });
        steps.collect()
    }

    async fn error(&self) -> String {
        crate::error::chain(&self.build().await.unwrap_err())
    }

    /// Mounts the image and calls the closure with its root directory.
    fn with_rootfs<T: Send>(&self, image: &Image, inspect: impl FnOnce(&Path) -> T + Send) -> T {
        let lower = self.store.prepare(image).unwrap();
        let directory = tempfile::tempdir_in(self.store.root()).unwrap();
        overlay::Workspace::create(directory.path(), &lower)
            .unwrap()
            .enter(inspect)
            .unwrap()
    }

    fn config(&self, image: &Image) -> Value {
        serde_json::from_slice(&self.store.read_blob(&image.id).unwrap()).unwrap()
    }
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_root_file_system_becomes_an_image_as_root() {
    let rootfs = archive(&[
        dir("./"),
        dir("etc/"),
        file(
            "etc/passwd",
            b"root:x:0:0::/root:/bin/sh\nweb:x:101:102::/srv:/bin/sh\n",
        ),
        TarEntry {
            mode: 0o4755,
            uid: 7,
            ..file("bin/su", b"x")
        },
        link(tar::EntryType::Symlink, "lib", "usr/lib"),
        dir("usr/lib/"),
    ]);
    let fixture = BuildFixture::new(
        "FROM scratch\nADD rootfs.tar.gz /\nCOPY --chown=web --chmod=750 app.sh /srv/bin/\nCOPY lib.so /lib/\nENV GREETING=\"hello world\" HOME=/srv\n\
         WORKDIR $HOME/data\nUSER web\nEXPOSE 80\nLABEL a=\"b c\"\nENTRYPOINT [\"/srv/bin/app.sh\"]\nCMD [\"--go\"]\nHEALTHCHECK CMD true\n",
        &[
            ("rootfs.tar.gz", &gzip(&rootfs)),
            ("app.sh", b"#!/bin/sh"),
            ("lib.so", b"so"),
        ],
    );
    let image = fixture.build().await.unwrap();
    fixture.with_rootfs(&image, |root| {
        let su = fs::metadata(root.join("bin/su")).unwrap();
        assert_eq!(
            (su.mode() & 0o7777, su.uid()),
            (0o4755, 7),
            "an archive keeps its owners"
        );
        let app = fs::metadata(root.join("srv/bin/app.sh")).unwrap();
        assert_eq!((app.mode() & 0o7777, app.uid(), app.gid()), (0o750, 101, 102));
        assert_eq!(
            fs::read(root.join("usr/lib/lib.so")).unwrap(),
            b"so",
            "links in the image are followed"
        );
        assert!(fs::symlink_metadata(root.join("lib")).unwrap().is_symlink());
        assert!(root.join("srv/data").is_dir());
    });
    let config = fixture.config(&image);
    assert_eq!(
        config["config"],
        json!({
            "Healthcheck": { "Test": ["CMD-SHELL", "true"] }, "Env": [PATH, "GREETING=hello world", "HOME=/srv"], "WorkingDir": "/srv/data", "User": "web", "ExposedPorts": { "80/tcp": {} },
            "Labels": { "a": "b c" }, "Entrypoint": ["/srv/bin/app.sh"], "Cmd": ["--go"],
        })
    );
    assert_eq!(image.layers.len(), 4, "ADD, COPY, COPY, WORKDIR");
    assert!(
        fixture
            .events
            .lock()
            .iter()
            .any(|event| matches!(event, Event::Notice { text } if text.contains("HEALTHCHECK")))
    );
    assert_eq!(fixture.steps()[2], "3/12 COPY --chown=web --chmod=750 app.sh /srv/bin/");
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn unchanged_steps_come_from_the_cache_as_root() {
    let fixture = BuildFixture::new(
        "FROM scratch\nCOPY a /a\nCOPY b /b\nENV X=1\n",
        &[("a", b"1"), ("b", b"1")],
    );
    let first = fixture.build().await.unwrap();
    let second = fixture.build().await.unwrap();
    assert_eq!(
        fixture.steps(),
        ["1/4 FROM scratch", "=2/4 COPY a /a", "=3/4 COPY b /b", "4/4 ENV X=1"]
    );
    assert_eq!(first.id, second.id, "the same image, the same ID");
    fixture.write("b", b"2");
    let third = fixture.build().await.unwrap();
    assert_eq!(fixture.steps()[1..3], ["=2/4 COPY a /a", "3/4 COPY b /b"]);
    assert_eq!(
        (&third.layers[0], third.layers[1] == first.layers[1]),
        (&first.layers[0], false)
    );
    fixture.store.gc(crate::clock::now()).unwrap();
    fixture.build().await.unwrap();
    assert_eq!(fixture.steps()[2], "=3/4 COPY b /b", "collection keeps the cache");
    assert!(fixture.store.clear_build_cache().unwrap() >= 3);
    fixture.build().await.unwrap();
    assert_eq!(fixture.steps()[1], "2/4 COPY a /a");
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn files_are_copied_between_stages_as_root() {
    let base = archive(&[
        dir("etc/"),
        file("etc/base", b"b"),
        TarEntry {
            uid: 33,
            ..file("owned", b"o")
        },
    ]);
    let (directory, store) = store_with("k.io/base:1", &[&base]);
    let fixture = BuildFixture::with_store(
        directory,
        store,
        "ARG TAG=none\nFROM k.io/base:$TAG AS one\nARG TAG\nCOPY x /out/$TAG\nFROM scratch AS skipped\nCOPY nothing /\nFROM scratch\n\
         COPY --from=one /out /copied\nCOPY --from=k.io/base:1 /etc/* /owned /from-image/\nCOPY --from=0 /owned /o2\n",
        &[("x", b"1")],
    );
    let fixture = BuildFixture {
        options: BuildOptions {
            args: BTreeMap::from([("TAG".into(), "1".into())]),
            ..fixture.options.clone()
        },
        ..fixture
    };
    let image = fixture.build().await.unwrap();
    fixture.with_rootfs(&image, |root| {
        assert_eq!(fs::read(root.join("copied/1")).unwrap(), b"1");
        assert_eq!(fs::read(root.join("from-image/base")).unwrap(), b"b");
        assert_eq!(
            fs::metadata(root.join("from-image/owned")).unwrap().uid(),
            33,
            "another stage's owners are kept"
        );
        assert_eq!(fs::metadata(root.join("o2")).unwrap().uid(), 33);
        assert!(!root.join("etc").exists());
    });
    assert_eq!(
        fixture.steps().iter().filter(|step| step.contains("skipped")).count(),
        0
    );
    let first = BuildFixture {
        options: BuildOptions {
            target: Some("one".into()),
            ..fixture.options.clone()
        },
        ..fixture
    };
    assert_eq!(first.build().await.unwrap().layers.len(), 2);
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn equal_inputs_give_equal_digests_everywhere_as_root() {
    let containerfile = "FROM scratch\nCOPY src /app/\nWORKDIR /app/x\n";
    let files: &[(&str, &[u8])] = &[
        ("src/a", b"1"),
        ("src/deep/b", b"2"),
        (".dockerignore", b"*.log\n**/c"),
        ("src/c", b"ignored"),
    ];
    let mut digests = BTreeSet::new();
    for seconds in [2_000_000_000_u64, 2_100_000_000] {
        let fixture = BuildFixture::new(containerfile, files);
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        fs::File::open(fixture.context.path().join("src/a"))
            .unwrap()
            .set_modified(time)
            .unwrap();
        let fixture = BuildFixture {
            options: BuildOptions {
                source_date_epoch: Some(1_000_000),
                ..fixture.options.clone()
            },
            ..fixture
        };
        let image = fixture.build().await.unwrap();
        fixture.with_rootfs(&image, |root| {
            assert!(!root.join("app/c").exists() && root.join("app/deep/b").exists())
        });
        assert_eq!(fixture.config(&image)["created"], "1970-01-12T13:46:40Z");
        digests.insert(image.target);
    }
    assert_eq!(digests.len(), 1);
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn ignore_files_work_in_every_supported_encoding_as_root() {
    let utf16 = |text: &str| {
        [
            &[0xff, 0xfe][..],
            &text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        ]
        .concat()
    };
    for name in [".dockerignore", ".containerignore"] {
        for list in [
            b"secret\nother\n".to_vec(),
            b"\xef\xbb\xbfsecret\r\nother\r\n".to_vec(),
            utf16("secret\r\nother\r\n"),
        ] {
            let fixture = BuildFixture::new(
                "\u{feff}FROM scratch\r\nCOPY . /\r\n",
                &[("secret", b"hush"), ("seen", b"1"), (name, &list)],
            );
            let image = fixture.build().await.unwrap();
            fixture.with_rootfs(&image, |root| {
                assert!(root.join("seen").exists() && !root.join("secret").exists(), "{list:?}")
            });
        }
    }
    let fixture = BuildFixture::new(
        "FROM scratch\nCOPY . /\n",
        &[("secret", b"hush"), (".dockerignore", &utf16("secret\n")[2..])],
    );
    assert!(
        fixture
            .error()
            .await
            .contains(".dockerignore: the file contains NUL bytes, so it is probably binary or UTF-16"),
        "{}",
        fixture.error().await
    );
    fixture.write(".dockerignore", b"M\xfcller\n");
    assert!(
        fixture.error().await.contains("line 1 is not valid UTF-8"),
        "{}",
        fixture.error().await
    );
    fixture.write(".dockerignore", b"secret[\n");
    assert!(
        fixture.error().await.contains("line 1: syntax error in pattern"),
        "{}",
        fixture.error().await
    );
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn exponentially_growing_variables_hit_the_size_limit_as_root() {
    let lines: String = (0..30).map(|_| "ENV A=$A$A\n").collect();
    let fixture = BuildFixture::new(&format!("FROM scratch\nENV A=xx\n{lines}"), &[]);
    let error = fixture.error().await;
    assert_eq!(
        error,
        "Containerfile:18: variable A has 131074 bytes, but Linux allows at most 131071 bytes per environment variable"
    );
    let labels: String = (0..30)
        .map(|number| format!("LABEL a{number}=$A$A$A$A$A$A$A$A\n"))
        .collect();
    let fixture = BuildFixture::new(&format!("FROM scratch\nENV A={}\n{labels}", "x".repeat(100_000)), &[]);
    assert!(
        fixture.error().await.contains("more than the 8 MiB"),
        "{}",
        fixture.error().await
    );
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn errors_report_file_and_line_as_root() {
    for (containerfile, expected) in [
        (
            "FROM scratch\nCOPY none /\n",
            "Containerfile:2: failed to calculate checksum of \"none\": not found",
        ),
        (
            "FROM scratch\n\nRUN x\n",
            "Containerfile:3: RUN needs a container runtime, and none was given",
        ),
        ("FROM scratch\nENV A=${B:?missing}\n", "Containerfile:2: B: missing"),
        (
            "FROM Upper/x:y:z\n",
            "Containerfile:1: Upper/x:y:z: invalid reference format",
        ),
        (
            "FROM scratch\nCOPY --chmod=rwx x /\n",
            "Containerfile:2: invalid chmod parameter: \"rwx\" must be octal",
        ),
        (
            "FROM scratch\nCOPY x /d/\nCOPY x /d\nCOPY dir /d/x\n",
            "Containerfile:4: cannot replace the file /d/x with a directory",
        ),
        ("FROM scratch\nCOPY x /.wh.x\n", "the build failed: read the changes in"),
        (
            "FROM scratch\nCOPY --chown=nobody x /\n",
            "Containerfile:2: invalid user: unable to find user nobody: no matching entries in passwd file",
        ),
    ] {
        let fixture = BuildFixture::new(containerfile, &[("x", b"1"), ("dir/f", b"2")]);
        let error = fixture.error().await;
        assert!(error.starts_with(expected), "{containerfile}: {error}");
        assert!(fixture.store.names().unwrap().is_empty());
        let leftovers = crate::lease::file_names(&fixture.store.path("layers")).unwrap();
        assert!(
            leftovers
                .iter()
                .all(|name| !fixture.store.path("layers").join(name).join("step").exists()),
            "{leftovers:?}"
        );
    }
    let fixture = BuildFixture::new("FROM localhost:1/none:1\n", &[]);
    assert!(
        fixture
            .error()
            .await
            .starts_with("Containerfile:1: cannot pull base image localhost:1/none:1: failed to pull"),
        "{}",
        fixture.error().await
    );
    fs::remove_file(fixture.context.path().join("Containerfile")).unwrap();
    assert!(fixture.error().await.contains("Dockerfile"));
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn heredocs_and_inherited_settings_work_as_root() {
    let fixture = BuildFixture::new(
        "FROM scratch AS base\nENV A=1\nCMD [\"base\"]\nARG X=kept\nFROM base\nCOPY <<one <<\"two\" /etc/\n{\"A\": \"$A\"}\none\n\"$A\"\ntwo\nLABEL x=\"$X\"\nENTRYPOINT [\"e\"]\n",
        &[],
    );
    let image = fixture.build().await.unwrap();
    fixture.with_rootfs(&image, |root| {
        assert_eq!(fs::read_to_string(root.join("etc/one")).unwrap(), "{\"A\": \"1\"}\n");
        assert_eq!(fs::read_to_string(root.join("etc/two")).unwrap(), "\"$A\"\n");
    });
    let config = fixture.config(&image);
    assert_eq!(
        (&config["config"]["Cmd"], &config["config"]["Entrypoint"]),
        (&Value::Null, &json!(["e"]))
    );
    assert_eq!(
        config["config"]["Labels"]["x"], "kept",
        "a stage inherits the arguments of its base stage"
    );
}

/// Purges a test's runtime on drop, so that nothing remains on the host even if the test fails.
struct RuntimeGuard(Arc<trierarch_runtime::Runtime>, tempfile::TempDir);

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        if let Err(error) = self.0.purge() {
            eprintln!("could not purge the test's runtime: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn commands_run_in_the_image_and_leave_only_their_changes_as_root() {
    let fixture = BuildFixture::new(
        "FROM scratch\nCOPY box/bin /bin/\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nCOPY box/etc/passwd /etc/\nRUN mkdir -m 1777 /tmp\n\
         ENV NAME=world\nARG WHO=builder\nWORKDIR /work\nRUN echo \"hello $NAME from $WHO\" | tee greeting; echo gone > gone; echo oops >&2\nRUN rm gone\n\
         USER web\nRUN id -u > /tmp/uid && pwd >> /tmp/uid\n",
        &[],
    ).with_runtime();
    let image = fixture.build().await.unwrap();
    let output = fixture.output();
    assert!(
        output.contains("hello world from builder\n") && output.contains("oops\n"),
        "{output}"
    );
    fixture.with_rootfs(&image, |root| {
        assert_eq!(
            fs::read_to_string(root.join("work/greeting")).unwrap(),
            "hello world from builder\n"
        );
        assert_eq!(fs::read_to_string(root.join("tmp/uid")).unwrap(), "101\n/work\n");
        assert!(!root.join("work/gone").exists());
        let names = crate::lease::file_names(root).unwrap();
        assert_eq!(
            names,
            ["bin", "etc", "tmp", "work"],
            "mount points leave nothing behind"
        );
        assert_eq!(crate::lease::file_names(&root.join("etc")).unwrap(), ["passwd"]);
    });
    fixture.build().await.unwrap();
    assert!(
        fixture
            .steps()
            .iter()
            .filter(|step| step.contains("RUN"))
            .all(|step| step.starts_with('=')),
        "{:?}",
        fixture.steps()
    );
    fixture.write("Containerfile", b"FROM built:1\nUSER root\nRUN exit 7\n");
    assert_eq!(
        fixture.error().await,
        "Containerfile:3: the command '/bin/sh -c exit 7' returned a non-zero code: 7"
    );
    fixture.write("Containerfile", b"FROM built:1\nRUN [\"/no/such\"]\n");
    let error = fixture.error().await;
    assert!(
        error.starts_with("Containerfile:2: ") && error.contains("/no/such"),
        "{error}"
    );
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn archives_of_xz_and_bzip2_are_unpacked_as_root() {
    // Each archive contains the empty file `inside`.
    let [xz, bzip2] = ["/Td6WFoAAATm1rRGAgAhARYAAAB0L+Wj4Cf/AFNdADSbis02A4B/hCRaWUIvGAk3gZfiZ+c/Bs6hW2yXoFw9QYye3+HJScuoSbkro9czUrZrtmNOnwzRwPLY1fqChspFcXhKxPK3zeEtPsgDH3pmvWYAAAD/m5hiP2wKJgABb4BQAAAAYtYcQLHEZ/sCAAAAAARZWg==", "QlpoOTFBWSZTWU82BGQAAG57gMiAABBAAG2AABBmIR4AAAggAFRCBo0ANMgiihiAAH3FZFCLkRLd51LFKIJAQZSMwJtKTfNTyROBURew8rSYxEQD4u5IpwoSCebAjIA="].map(|text| base64::Engine::decode(&base64::engine::general_purpose::STANDARD, text).unwrap());
    let fixture = BuildFixture::new("FROM scratch\nADD x /x/\nADD b /b/\n", &[("x", &xz), ("b", &bzip2)]);
    assert!(
        fixture.with_rootfs(&fixture.build().await.unwrap(), |root| root.join("x/inside").is_file()
            && root.join("b/inside").is_file())
    );
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_stage_has_the_arguments_triggers_and_user_of_its_base_as_root() {
    let text = "FROM scratch AS base\nARG SIZE=1g\nUSER 7:8\nONBUILD COPY app /\nFROM base\nENV OPTIONS \"-Xmx$SIZE\" -v\nWORKDIR /home/app\n";
    let fixture = BuildFixture::new(text, &[("app", b"")]);
    let image = fixture.build().await.unwrap();
    assert_eq!(
        fixture.config(&image)["config"],
        json!({"Env": [PATH, "OPTIONS=-Xmx1g -v"], "User": "7:8", "WorkingDir": "/home/app"})
    );
    assert_eq!(
        fixture.with_rootfs(&image, |root| ["app", "home", "home/app"].map(|path| fs::metadata(
            root.join(path)
        )
        .unwrap()
        .uid())),
        [0, 7, 7]
    );
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn the_image_is_independent_of_the_containerfile_encoding_as_root() {
    let text = "# escape=`\nFROM scratch\nENV A=\u{fc} `\n  B=2\nCOPY <<EOF /f\n#!/bin/sh\n$A\nEOF\nCMD [\"a\"]\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |unit: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    let fixture = BuildFixture::new(text, &[]);
    let expected = fixture.build().await.unwrap();
    assert_eq!(
        fixture.with_rootfs(&expected, |root| fs::read_to_string(root.join("f")).unwrap()),
        "#!/bin/sh\n\u{fc}\n"
    );
    for encoded in [
        windows.clone().into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        fixture.write("Containerfile", &encoded);
        assert_eq!(fixture.build().await.unwrap().id, expected.id);
    }
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn onbuild_triggers_can_read_stages_and_are_not_inherited_as_root() {
    let fixture = BuildFixture::new(
        "FROM scratch\nONBUILD COPY --from=assets /a /\nONBUILD COPY <<b /\n2\nb\n",
        &[("a", b"1")],
    );
    fixture.build().await.unwrap();
    fixture.write("Containerfile", b"FROM scratch AS assets\nCOPY a /\nFROM built:1\n");
    let image = fixture.build().await.unwrap();
    assert_eq!(
        fixture.with_rootfs(&image, |root| ["a", "b"]
            .map(|name| fs::read_to_string(root.join(name)).unwrap())),
        ["1", "2\n"]
    );
    assert_eq!(fixture.config(&image)["config"], json!({ "Env": [PATH] }));
    assert_eq!(fixture.steps()[3], "4/5 COPY --from=assets /a /");
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_linked_layer_stays_cached_when_a_lower_layer_changes_as_root() {
    let fixture = BuildFixture::new("FROM scratch\nCOPY a /\nCOPY --link b /\n", &[("a", b"1"), ("b", b"1")]);
    fixture.build().await.unwrap();
    fixture.write("a", b"2");
    let image = fixture.build().await.unwrap();
    assert_eq!(fixture.steps()[1..], ["2/3 COPY a /", "=3/3 COPY --link b /"]);
    assert_eq!(
        fixture.with_rootfs(&image, |root| ["a", "b"]
            .map(|name| fs::read_to_string(root.join(name)).unwrap())),
        ["2", "1"]
    );
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_stage_uses_the_base_image_for_its_platform_as_root() {
    let mut fixture = BuildFixture::new(
        "FROM scratch\nARG TARGETARCH\nCOPY <<EOF /made-for\n$TARGETARCH\nEOF\n",
        &[],
    );
    let mut manifests = Vec::new();
    let host_architecture = TargetPlatform::default().architecture;
    for architecture in [&*host_architecture, "s390x"] {
        fixture.options.platform = Some(architecture.parse().unwrap());
        let digest = fixture.build().await.unwrap().manifest;
        manifests.push(json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json", "size": fixture.store.read_blob(&digest).unwrap().len(), "digest": digest,
            "platform": { "os": "linux", "architecture": architecture },
        }));
    }
    let index =
        json!({ "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": manifests });
    let lease = fixture.store.lease().unwrap();
    let index = fixture.store.write_blob(index.to_string().as_bytes(), &lease).unwrap();
    fixture
        .store
        .set_name(&Reference::parse("both:1").unwrap(), &index, &lease)
        .unwrap();
    fixture.write(
        "Containerfile",
        b"FROM --platform=$BUILDPLATFORM both:1 AS tools\nFROM both:1\nCOPY --from=tools /made-for /made-on\n",
    );
    let image = fixture.build().await.unwrap();
    assert_eq!(fixture.config(&image)["architecture"], "s390x");
    let found = fixture.with_rootfs(&image, |root| {
        ["made-for", "made-on"].map(|name| fs::read_to_string(root.join(name)).unwrap())
    });
    assert_eq!(found, ["s390x\n".to_owned(), format!("{host_architecture}\n")]);
    fixture.options.platform = Some("linux/mips".parse().unwrap());
    assert_eq!(
        fixture.error().await,
        "Containerfile:2: both:1: no match for platform linux/mips in its index"
    );
}

/// Returns the files in a directory tree that contain `text`, one per line.
fn files_with(directory: &Path, text: &str) -> String {
    let mut grep = std::process::Command::new("grep");
    String::from_utf8(grep.args(["-rlF", "--", text]).arg(directory).output().unwrap().stdout).unwrap()
}
