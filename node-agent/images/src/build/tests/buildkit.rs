//! Checks that the Containerfiles in `tests/buildkit/cases.txt` produce the same images as with BuildKit. `answers.txt`
//! in the same directory describes BuildKit's results: every file with its mode, owner, content, hard links and
//! attributes, the configuration, and the number of non-empty layers.
//!
//! To record the results again, put `buildctl` in PATH and run a `buildkitd` that uses the host's network and supports
//! the `labs` flags `--unset` and `--reset`:
//!
//! ```text
//! BUILDKIT_HOST=unix://SOCKET cargo test --workspace --lib record_what_buildkit_makes -- --ignored
//! ```

use std::fmt::Write as _;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::process::Command;

use super::servers::Servers;
use super::*;
use crate::digest::Digest;
use crate::import::{ImportOptions, import};

const REFUSED: &str = "refused\n";
/// Lines that contain one of these fragments are not compared.
const IGNORED_LINES: &[&str] = &[
    // The files of the `box` stage. busybox differs between hosts.
    "\n/bin 755 0:0 directory",
    "\n/bin/busybox 755 0:0",
    "-> /bin/busybox",
    "\n/etc 755 0:0 directory",
    "\n/etc/passwd 644 0:0",
    "\n/etc/group 644 0:0",
    // BuildKit leaves its runtime's mount points in the image, and a path into its own store in a submodule.
    "\n/dev 755 0:0 directory",
    "\n/proc 755 0:0 directory",
    "\n/sys 755 0:0 directory",
    "\"gitdir: ../../../",
];
/// `cap_net_raw=ep`. Spec: capabilities(7), "File capability extended attribute versioning".
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

fn data_file(name: &str) -> PathBuf {
    Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs this test"))
        .join("tests/buildkit")
        .join(name)
}

/// Splits a text at `=== TITLE` lines into pairs of title and body.
fn sections(text: &str) -> Vec<(&str, &str)> {
    text.split("\n=== ")
        .skip(1)
        .map(|section| section.split_once('\n').unwrap_or((section, "")))
        .collect()
}

/// Returns the value of a `#: KEY VALUE` line in a case.
fn option<'a>(case: &'a str, key: &str) -> Option<&'a str> {
    case.lines()
        .find_map(|line| line.strip_prefix("#: ")?.strip_prefix(key))
        .map(str::trim)
}

/// Sets up the context, servers and options that all cases share.
async fn set_up() -> (BuildFixture, Servers) {
    let names = [
        "a.txt",
        "b.txt",
        "home.md",
        "run.sh",
        "hidden.key",
        "src/main.c",
        "src/x.key",
        "src/deep/util.c",
        "src/deep/notes.md",
        "etc/a",
    ];
    let files = names.map(|name| (name, name.as_bytes()));
    let mut fixture = BuildFixture::new("", &files).with_runtime();
    let at = |name: &str| fixture.context.path().join(name);
    fixture.write(".dockerignore", b"**/*.key\n");
    fixture.write("linked/one", b"1");
    [
        ("run.sh", 0o700),
        ("b.txt", 0o600),
        ("src", 0o750),
        ("src/deep", 0o710),
        ("etc", 0o700),
    ]
    .iter()
    .for_each(|(name, mode)| fixture.chmod(name, *mode));
    std::os::unix::fs::chown(at("a.txt"), Some(1000), Some(1000)).unwrap();
    fs::hard_link(at("linked/one"), at("linked/two")).unwrap();
    symlink("one", at("linked/soft")).unwrap();
    symlink("src/deep", at("alias")).unwrap();
    let program = |entry: TarEntry<'static>| TarEntry {
        mode: 0o4755,
        uid: 7,
        pax: vec![("SCHILY.xattr.security.capability", &CAPABILITY)],
        ..entry
    };
    let plain = archive(&[
        TarEntry {
            mode: 0o700,
            uid: 5,
            ..dir("./")
        },
        TarEntry {
            mode: 0o750,
            uid: 6,
            ..dir("./d/")
        },
        program(file("./d/ping", b"ping")),
        program(link(tar::EntryType::Link, "./d/pong", "./d/ping")),
        link(tar::EntryType::Symlink, "./soft", "d/ping"),
    ]);
    let mut bzip2 = Vec::new();
    bzip2::read::BzEncoder::new(&plain[..], bzip2::Compression::fast())
        .read_to_end(&mut bzip2)
        .unwrap();
    for (name, content) in [
        ("x.tar", plain.clone()),
        ("x.tgz", gzip(&plain)),
        ("x.tbz", bzip2),
        ("x.tzst", zstd::encode_all(&plain[..], 1).unwrap()),
    ] {
        fixture.write(name, &content);
    }
    let servers = Servers::start().await;
    servers.write("a b.txt", b"served");
    servers.write("x.tar", &plain);
    let commit = servers.shell("git -C project.git rev-parse 'v1^{}'");
    let args = [
        ("HTTP", &*servers.http),
        ("GIT", &servers.git),
        ("V1", &commit),
        ("GIVEN", "given"),
        ("ftp_proxy", "ftp://proxy.test"),
    ];
    fixture.options.args = args.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    fixture.options.secrets.insert("token".into(), Secret::new("sesame"));
    fixture
        .options
        .ssh_agents
        .insert("default".into(), servers.directory.path().join("agent"));
    (fixture, servers)
}

/// Returns a case's complete Containerfile. [`BUSYBOX_STAGE`] is prepended only if the case uses it, so that parser
/// directives stay at the top.
fn containerfile(case: &str) -> String {
    if case.contains("FROM box") {
        format!("{BUSYBOX_STAGE}{case}\n")
    } else {
        format!("{case}\n")
    }
}

/// Describes the properties of an image that are compared.
fn describe(fixture: &BuildFixture, image: &Image, include_platform: bool) -> String {
    let image_config = fixture.config(image);
    let mut text = String::new();
    let is_empty = |value: &Value| value.is_null() || *value == json!({}) || *value == json!([]) || *value == "";
    // BuildKit writes two default values explicitly. The first is for Windows.
    let is_default = |key: &str, value: &Value| key == "ArgsEscaped" || (key == "WorkingDir" && *value == "/");
    let top_level_keys = if include_platform {
        &["author", "os", "architecture", "variant"][..]
    } else {
        &["author"]
    };
    let fields = image_config["config"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(key, value)| (&**key, value))
        .chain(top_level_keys.iter().map(|key| (*key, &image_config[key])));
    for (key, value) in fields.filter(|(key, value)| !is_empty(value) && !is_default(key, value)) {
        writeln!(text, "{key} {}", value.to_string().replace(PATH, "PATH=...")).unwrap();
    }
    let directories = fixture.store.prepare(image).unwrap().lowerdirs();
    write!(
        text,
        "layers {}",
        directories
            .iter()
            .filter(|layer| fs::read_dir(layer).unwrap().next().is_some())
            .count()
    )
    .unwrap();
    fixture.with_rootfs(image, |root| list(root, Path::new(""), &mut BTreeMap::new(), &mut text));
    text + "\n"
}

fn list(root: &Path, directory: &Path, first_path_by_inode: &mut BTreeMap<u64, PathBuf>, text: &mut String) {
    for name in crate::lease::file_names(&root.join(directory)).unwrap() {
        let name = directory.join(name);
        let path = root.join(&name);
        let meta = fs::symlink_metadata(&path).unwrap();
        let content = match first_path_by_inode.entry(meta.ino()).or_insert(name.clone()) {
            _ if meta.is_dir() => "directory".to_owned(),
            _ if meta.is_symlink() => format!("-> {}", fs::read_link(&path).unwrap().display()),
            _ if meta.file_type().is_fifo() => "pipe".to_owned(),
            first if *first != name => format!("= /{}", first.display()),
            _ if meta.len() > 500 => Digest::of(&fs::read(&path).unwrap()).short().to_owned(),
            _ => format!("{:?}", String::from_utf8_lossy(&fs::read(&path).unwrap())),
        };
        let attributes: String = layer::image_attributes(&path)
            .unwrap()
            .iter()
            .map(|(key, value)| format!(" {}={}", key.display(), hex::encode(value)))
            .collect();
        let line = format!(
            "\n/{} {:o} {}:{} {content}{attributes}",
            name.display(),
            meta.mode() & 0o7777,
            meta.uid(),
            meta.gid()
        );
        if !IGNORED_LINES.iter().any(|fragment| line.contains(fragment)) {
            text.push_str(&line);
        }
        // The content of `.git` depends on the git version.
        if meta.is_dir() && !name.ends_with(".git") {
            list(root, &name, first_path_by_inode, text);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn images_match_those_built_by_buildkit_as_root() {
    let (mut build_fixture, _servers) = set_up().await;
    let [cases, answers] = ["cases.txt", "answers.txt"].map(|name| fs::read_to_string(data_file(name)).unwrap());
    let (cases, answers) = (sections(&cases), sections(&answers));
    assert!(
        cases
            .iter()
            .map(|case| case.0)
            .eq(answers.iter().map(|expected| expected.0)),
        "cases.txt and answers.txt have different titles: record BuildKit's results again"
    );
    let mut differences = String::new();
    for ((title, case), (_, expected)) in cases.into_iter().zip(answers) {
        build_fixture.write("Containerfile", containerfile(case).as_bytes());
        build_fixture.options.platform = option(case, "platform").map(|text| text.parse().unwrap());
        let ours = match build_fixture.build().await.map_err(|error| chain(&error)) {
            Ok(image) => describe(&build_fixture, &image, build_fixture.options.platform.is_some()),
            Err(error) if option(case, "error").is_some_and(|words| error.contains(words)) => REFUSED.to_owned(),
            Err(error) => format!("{error}\n{}", build_fixture.output()),
        };
        if ours.trim() != expected.trim() {
            let lines_only_in = |sign: &str, one: &str, other: &str| -> String {
                one.lines()
                    .filter(|line| !other.lines().any(|same| same == *line))
                    .map(|line| format!("{sign} {line}\n"))
                    .collect()
            };
            write!(
                differences,
                "=== {title}\n{}{}",
                lines_only_in("BuildKit:", expected, &ours),
                lines_only_in("ours:    ", &ours, expected)
            )
            .unwrap();
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a tool that needs BuildKit, and rewrites the expected results in answers.txt"]
async fn record_what_buildkit_makes() {
    let (build_fixture, servers) = set_up().await;
    let _agent = std::os::unix::net::UnixListener::bind(&build_fixture.options.ssh_agents["default"]).unwrap();
    let version = String::from_utf8(Command::new("buildctl").arg("--version").output().unwrap().stdout).unwrap();
    let mut answers = format!("Recorded by src/build/tests/buildkit.rs with {}\n", version.trim());
    let (context, result) = (
        build_fixture.context.path().display(),
        servers.directory.path().join("result.tar"),
    );
    for (title, case) in sections(&fs::read_to_string(data_file("cases.txt")).unwrap()) {
        build_fixture.write("Containerfile", containerfile(case).as_bytes());
        let mut build = Command::new("buildctl");
        build
            .args([
                "build",
                "--frontend=dockerfile.v0",
                "--opt=filename=Containerfile",
                "--secret=id=token,env=TOKEN",
            ])
            .env("TOKEN", "sesame");
        build.args([
            format!("--local=context={context}"),
            format!("--local=dockerfile={context}"),
        ]);
        build.arg(format!(
            "--ssh=default={}",
            build_fixture.options.ssh_agents["default"].display()
        ));
        build.args(
            build_fixture
                .options
                .args
                .iter()
                .map(|(key, value)| format!("--opt=build-arg:{key}={value}")),
        );
        build.args(option(case, "platform").map(|platform| format!("--opt=platform={platform}")));
        let output = build
            .arg(format!("--output=type=oci,name=recorded:1,dest={}", result.display()))
            .output()
            .unwrap();
        let description = if output.status.success() {
            import(
                &build_fixture.store,
                File::open(&result).unwrap(),
                &ImportOptions::default(),
                &Progress::none(),
            )
            .unwrap();
            describe(
                &build_fixture,
                &build_fixture.store.find("recorded:1").unwrap().unwrap(),
                option(case, "platform").is_some(),
            )
        } else {
            println!(
                "{title}: {}",
                String::from_utf8_lossy(&output.stderr)
                    .lines()
                    .last()
                    .unwrap_or_default()
            );
            REFUSED.to_owned()
        };
        write!(answers, "\n=== {title}\n{description}").unwrap();
    }
    fs::write(data_file("answers.txt"), answers).unwrap();
}
