//! Tests of where `cp` puts files. The expected paths match upstream kubectl (`cp.go`, `filespec.go` and their tests),
//! except where a comment notes a difference.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use tar::EntryType;
use tempfile::TempDir;

use super::pack::pack;
use super::paths::{
    EntryLocation, FileSpec, UploadDestination, clean, locate_entry, tar_invocation, upload_destination,
};
use super::unpack::{Incomplete, Source, unpack};

#[test]
fn file_specs_are_parsed_as_local_or_remote() {
    let remote = |namespace: Option<&str>, pod: &str, path: &str| {
        Some(FileSpec::Remote {
            namespace: namespace.map(str::to_owned),
            pod: pod.to_owned(),
            path: path.to_owned(),
        })
    };
    let local = |path: &str| Some(FileSpec::Local(path.to_owned()));
    for (text, expected) in [
        ("ns/pod:/some/file", remote(Some("ns"), "pod", "/some/file")),
        ("pod:/some/file", remote(None, "pod", "/some/file")),
        (
            "pod:/some/filenamewith:in",
            remote(None, "pod", "/some/filenamewith:in"),
        ),
        ("pod:dir/", remote(None, "pod", "dir")),
        ("pod:/", remote(None, "pod", "/")),
        (r"pod:dir\file", remote(None, "pod", "dir/file")),
        ("pod:", remote(None, "pod", "")),
        ("/some/file", local("/some/file")),
        ("dir/", local("dir")),
        ("/", local("/")),
        // Upstream kubectl looks for pod "a" in namespace ".".
        ("./a:b", local("./a:b")),
        (":file:not:exist", None),
        ("ns/pod/invalid:/some/file", None),
        ("ns/:file", None),
    ] {
        assert_eq!(FileSpec::parse(text).ok(), expected, "{text}");
    }
}

#[test]
fn tar_arguments_produce_relative_entry_names() {
    for (path, arguments, prefix) in [
        ("/tmp/foo", &["-C", "/", "tmp/foo"][..], &["tmp", "foo"][..]),
        ("foo//./bar/.", &["foo/bar/."], &["foo", "bar"]),
        ("../foo/bar", &["-C", "..", "foo/bar"], &["foo", "bar"]),
        (
            "/tmp/one/two/../../foo/..bar",
            &["-C", "/tmp/one/two/../..", "foo/..bar"],
            &["foo", "..bar"],
        ),
        ("a/..", &["-C", "a/..", "."], &[]),
        ("/", &["-C", "/", "."], &[]),
        (".", &["."], &[]),
        ("-x", &["./-x"], &["-x"]),
        ("/--help", &["-C", "/", "./--help"], &["--help"]),
        (
            "/with space/für",
            &["-C", "/", "with space/für"],
            &["with space", "für"],
        ),
    ] {
        let invocation = tar_invocation(path);
        assert_eq!(
            (invocation.arguments, invocation.prefix),
            (strings(arguments), strings(prefix)),
            "{path}"
        );
    }
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[test]
fn entry_names_are_resolved_relative_to_the_target() {
    let inside = |path: &str| EntryLocation::Inside(path.into());
    let outside = |path: &str| EntryLocation::Outside(path.into());
    for (prefix, name, expected) in [
        (&["dir"][..], "dir/", inside("")),
        (&["dir"], "dir/int/../link", inside("link")),
        (&["dir"], "./dir/./a", inside("a")),
        (&["dir"], "dir/../../link", outside("../../link")),
        (&["dir"], "dir/..", outside("..")),
        (&["dir"], "dir/..a", inside("..a")),
        (&["dir"], "dirty/a", EntryLocation::Unrequested),
        (&["dir"], "../dir/a", EntryLocation::Unrequested),
        (&["dir"], "/etc/passwd", EntryLocation::Unrequested),
        (&["dir"], "/dir/a", inside("a")),
        (&["dir"], r"dir\a\b", inside("a/b")),
        (&["dir"], r"dir\..\..\a", outside("../../a")),
        (&[], "/etc/passwd", inside("etc/passwd")),
        (&[], "../a", outside("../a")),
    ] {
        assert_eq!(
            locate_entry(&strings(prefix), name.as_bytes()),
            expected,
            "{prefix:?} {name}"
        );
    }
    for (path, expected) in [
        ("./here/.", "here"),
        ("a/../b", "b"),
        ("../../a", "../../a"),
        ("/../a//b/", "/a/b"),
        (".", ""),
        ("a/..", ""),
    ] {
        assert_eq!(clean(Path::new(path)), Path::new(expected), "{path}");
    }
}

#[test]
fn uploads_into_a_directory_keep_the_source_name() {
    for (source, target, is_directory, folder, name) in [
        ("/tmp/site", "/srv", true, "/srv", "site"),
        ("/tmp/site", "/srv/new", false, "/srv", "new"),
        ("site/", "new", false, ".", "new"),
        ("site", "/new/.", false, "/", "new"),
        ("site/.", "/srv", true, "/srv", ""),
        (".", "/srv", true, "/srv", ""),
        ("file", "/", true, "/", "file"),
        // Upstream kubectl extracts next to /srv.
        ("..", "/srv", true, "/srv", ""),
    ] {
        let expected = UploadDestination {
            folder: folder.to_owned(),
            name: name.to_owned(),
        };
        assert_eq!(
            upload_destination(source, target, is_directory),
            expected,
            "{source} {target}"
        );
    }
}

/// Lists the files (with contents), symlinks (with targets) and empty directories under `root`.
fn tree(root: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![root.to_owned()];
    while let Some(directory) = waiting.pop() {
        let mut empty = true;
        for entry in fs::read_dir(&directory).expect("listed") {
            empty = false;
            let path = entry.expect("listed").path();
            let name = path.strip_prefix(root).expect("below").display().to_string();
            if path.is_symlink() {
                found.insert(name, format!("-> {}", fs::read_link(&path).expect("read").display()));
            } else if path.is_dir() {
                waiting.push(path);
            } else if path.is_file() {
                found.insert(name, fs::read_to_string(&path).expect("read"));
            } else {
                found.insert(name, "a pipe".to_owned());
            }
        }
        if empty && directory != root {
            found.insert(
                format!("{}/", directory.strip_prefix(root).expect("below").display()),
                String::new(),
            );
        }
    }
    found
}

fn write(root: &Path, files: &[(&str, &str)]) {
    for (name, content) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        if !name.ends_with('/') {
            fs::write(path, content).expect("written");
        } else {
            fs::create_dir_all(path).expect("created");
        }
    }
}

fn expected_tree(files: &[(&str, &str)]) -> BTreeMap<String, String> {
    files
        .iter()
        .map(|(name, content)| ((*name).to_owned(), (*content).to_owned()))
        .collect()
}

/// Creates a temporary directory with the container's files in `pod` and the local files in `here`.
fn fixture() -> TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    write(
        dir.path(),
        &[
            ("pod/dir/a", "new a"),
            ("pod/dir/sub/b", "new b"),
            ("pod/dir/hollow/", ""),
            ("pod/file", "new file"),
            ("here/", ""),
        ],
    );
    symlink("a", dir.path().join("pod/dir/link")).expect("linked");
    dir
}

fn receive(from: &str, archive: &[u8], target: &Path) -> (anyhow::Result<()>, Vec<String>) {
    let mut warnings = Vec::new();
    let source = Source {
        prefix: tar_invocation(from).prefix,
        with_links: "tar".to_owned(),
    };
    let outcome = unpack(archive, &source, target, &mut |warning| warnings.push(warning));
    (outcome, warnings)
}

#[test]
fn directory_contents_are_merged_into_the_target() {
    let all = [("a", "new a"), ("sub/b", "new b"), ("hollow/", "")];
    for from in [
        "POD/dir",
        "POD/dir/.",
        "POD/dir/sub/..",
        "POD/./dir",
        "dir",
        "dir/.",
        "../pod/dir",
        "POD/../pod/dir",
    ] {
        for before in [
            &[][..],
            &[
                ("mine", "mine"),
                ("a", "old a"),
                ("sub/mine", "mine"),
                ("dir/mine", "mine"),
            ],
        ] {
            let root = fixture();
            let (pod, target) = (root.path().join("pod"), root.path().join("here/target"));
            write(&target, before);
            let from = from.replace("POD", pod.to_str().expect("text"));
            let tar = Command::new("tar")
                .args(["cf", "-"])
                .args(tar_invocation(&from).arguments)
                .current_dir(&pod)
                .output()
                .expect("tar runs");
            assert!(
                tar.status.success() && tar.stderr.is_empty(),
                "{from}: {}",
                String::from_utf8_lossy(&tar.stderr)
            );
            let (outcome, warnings) = receive(&from, &tar.stdout, &target);
            outcome.unwrap_or_else(|error| panic!("{from}: {error:#}"));
            assert_eq!(
                warnings,
                [format!(
                    "warning: skipping symlink: {:?} -> \"a\" (consider using \"tar\")",
                    target.join("link")
                )]
            );
            let expected: BTreeMap<_, _> = expected_tree(before).into_iter().chain(expected_tree(&all)).collect();
            assert_eq!(tree(&target), expected, "{from}");
        }
    }
}

#[test]
fn a_file_is_copied_to_the_target_path_or_into_the_target_directory() {
    for (target, expected) in [
        (
            "new",
            &[("new", "new file"), ("old", "old"), ("folder/mine", "mine")][..],
        ),
        (
            "deep/er/new",
            &[("deep/er/new", "new file"), ("old", "old"), ("folder/mine", "mine")],
        ),
        ("old", &[("old", "new file"), ("folder/mine", "mine")]),
        // Upstream kubectl rejects this case.
        (
            "folder",
            &[("old", "old"), ("folder/mine", "mine"), ("folder/file", "new file")],
        ),
    ] {
        let root = fixture();
        let here = root.path().join("here");
        write(&here, &[("old", "old"), ("folder/mine", "mine")]);
        let tar = Command::new("tar")
            .args(["cf", "-", "file"])
            .current_dir(root.path().join("pod"))
            .output()
            .expect("tar runs");
        receive("file", &tar.stdout, &here.join(target))
            .0
            .unwrap_or_else(|error| panic!("{target}: {error:#}"));
        assert_eq!(tree(&here), expected_tree(expected), "{target}");
    }
}

#[test]
fn tar_can_extract_an_uploaded_archive() {
    for (name, expected) in [
        (
            "",
            &[
                ("a", "new a"),
                ("sub/b", "new b"),
                ("hollow/", ""),
                ("link", "-> a"),
                ("mine", "mine"),
            ][..],
        ),
        (
            "new",
            &[
                ("new/a", "new a"),
                ("new/sub/b", "new b"),
                ("new/hollow/", ""),
                ("new/link", "-> a"),
                ("mine", "mine"),
            ],
        ),
    ] {
        let root = fixture();
        let here = root.path().join("here");
        write(&here, &[("mine", "mine")]);
        fs::set_permissions(&here, Permissions::from_mode(0o711)).expect("changed");
        let mut archive = Vec::new();
        let mut warnings = Vec::new();
        pack(&root.path().join("pod/dir"), name, &mut archive, &mut |warning| {
            warnings.push(warning)
        })
        .expect("packed");
        let mut tar = Command::new("tar")
            .args(["-xmf", "-", "-C"])
            .arg(&here)
            .stdin(Stdio::piped())
            .spawn()
            .expect("tar runs");
        std::io::copy(&mut &archive[..], &mut tar.stdin.take().expect("an input")).expect("sent");
        assert!(tar.wait().expect("it ends").success());
        assert_eq!(
            (tree(&here), warnings),
            (expected_tree(expected), Vec::new()),
            "{name:?}"
        );
        assert_eq!(
            fs::metadata(&here).expect("there").permissions().mode() & 0o777,
            0o711,
            "an existing directory keeps its mode"
        );
    }
}

/// Builds one archive entry without validating or normalizing its name.
fn entry(kind: EntryType, name: &str, link: &str, content: &[u8]) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o6755);
    header.set_size(content.len() as u64);
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_cksum();
    let mut bytes = [header.as_bytes(), content].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

const END: [u8; 1024] = [0; 1024];

/// Unpacks `entries` into `here` and checks that the sibling directory `precious` is unchanged. Returns the result, the
/// files outside `precious`, and the warnings.
fn unpack_untrusted(
    setup: impl Fn(&Path),
    entries: &[Vec<u8>],
) -> (anyhow::Result<()>, BTreeMap<String, String>, Vec<String>) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    write(dir.path(), &[("here/mine", "mine"), ("precious/file", "precious")]);
    setup(&dir.path().join("here"));
    let (outcome, warnings) = receive("dir", &entries.concat(), &dir.path().join("here"));
    assert_eq!(
        tree(&dir.path().join("precious")),
        expected_tree(&[("file", "precious")])
    );
    let mut found = tree(dir.path());
    found.retain(|name, _| !name.starts_with("precious"));
    (outcome, found, warnings)
}

#[test]
fn entries_cannot_escape_the_target() {
    let file = |name: &str| entry(EntryType::Regular, name, "", b"evil");
    let (outcome, found, warnings) = unpack_untrusted(
        |_| {},
        &[
            file("dir/../../precious/file"),
            entry(EntryType::Directory, "dir/../new", "", b""),
            entry(EntryType::Symlink, "dir/planted", "../precious", b""),
            file("dir/planted/file"),
            file("dir/good"),
            END.to_vec(),
        ],
    );
    outcome.expect("the rest is unpacked");
    assert_eq!(
        found,
        expected_tree(&[
            ("here/mine", "mine"),
            ("here/planted/file", "evil"),
            ("here/good", "evil")
        ])
    );
    assert_eq!(
        warnings
            .iter()
            .filter(|warning| warning.ends_with("is outside target destination, skipping"))
            .count(),
        2,
        "{warnings:?}"
    );
    assert_eq!(warnings.len(), 3);
    let (outcome, found, _) = unpack_untrusted(|_| {}, &[file("/etc/passwd"), END.to_vec()]);
    assert_eq!(
        outcome.expect_err("not asked for").to_string(),
        "tar contents corrupted"
    );
    assert_eq!(found, expected_tree(&[("here/mine", "mine")]));
}

#[test]
fn existing_local_symlinks_are_followed_and_kept() {
    let root = fixture();
    let (here, elsewhere) = (root.path().join("here"), root.path().join("elsewhere"));
    write(&elsewhere, &[("sub/mine", "mine"), ("a", "old a")]);
    symlink("../elsewhere/sub", here.join("sub")).expect("linked");
    symlink("../elsewhere/a", here.join("a")).expect("linked");
    let tar = Command::new("tar")
        .args(["cf", "-", "dir"])
        .current_dir(root.path().join("pod"))
        .output()
        .expect("tar runs");
    receive("dir", &tar.stdout, &here).0.expect("unpacked");
    assert_eq!(
        tree(&here),
        expected_tree(&[
            ("a", "-> ../elsewhere/a"),
            ("sub", "-> ../elsewhere/sub"),
            ("hollow/", "")
        ])
    );
    assert_eq!(
        tree(&elsewhere),
        expected_tree(&[("a", "new a"), ("sub/b", "new b"), ("sub/mine", "mine")])
    );
}

#[test]
fn conflicting_paths_are_kept_and_reported_as_in_kubectl() {
    let file = entry(EntryType::Regular, "dir/a", "", b"new");
    let nested_file = entry(EntryType::Regular, "dir/mine/a", "", b"new");
    for (archive, message) in [
        (&file, "open HERE/a: is a directory"),
        (&nested_file, "mkdir HERE/mine: not a directory"),
    ] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        write(dir.path(), &[("a/mine", "mine"), ("mine", "mine")]);
        let (outcome, _) = receive("dir", &[archive.clone(), END.to_vec()].concat(), dir.path());
        let expected = message.replace("HERE", dir.path().to_str().expect("text"));
        assert_eq!(format!("{:#}", outcome.expect_err("it is in the way")), expected);
        assert_eq!(tree(dir.path()), expected_tree(&[("a/mine", "mine"), ("mine", "mine")]));
    }
}

#[test]
fn special_files_and_archive_modes_are_ignored() {
    let (outcome, found, warnings) = unpack_untrusted(
        |here| nix::unistd::mkfifo(&here.join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("made"),
        &[
            entry(EntryType::Regular, "dir/a", "", b"a"),
            entry(EntryType::Regular, "dir/pipe", "", b"a"),
            entry(EntryType::Link, "dir/again", "dir/a", b""),
            entry(EntryType::Link, "dir/stolen", "dir/mine", b""),
            entry(EntryType::Char, "dir/device", "", b""),
            entry(EntryType::Fifo, "dir/\u{1b}[2J", "", b""),
            END.to_vec(),
        ],
    );
    outcome.expect("the rest is unpacked");
    assert_eq!(
        found,
        expected_tree(&[
            ("here/mine", "mine"),
            ("here/a", "a"),
            ("here/again", "a"),
            ("here/pipe", "a pipe")
        ])
    );
    assert_eq!(warnings.len(), 4, "{warnings:?}");
    assert!(!warnings.concat().contains('\u{1b}'), "{warnings:?}");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mode = |name: &str| fs::metadata(dir.path().join(name)).expect("there").permissions().mode() & 0o7777;
    fs::write(dir.path().join("old"), "old").expect("written");
    fs::set_permissions(dir.path().join("old"), Permissions::from_mode(0o640)).expect("changed");
    let archive = [
        entry(EntryType::Regular, "dir/old", "", b"1"),
        entry(EntryType::Regular, "dir/new", "", b"2"),
        END.to_vec(),
    ]
    .concat();
    receive("dir", &archive, dir.path()).0.expect("unpacked");
    assert_eq!((mode("old"), mode("new") & 0o7111), (0o640, 0));
}

#[test]
fn a_truncated_entry_does_not_replace_the_existing_file() {
    let complete_entry = entry(EntryType::Regular, "dir/mine", "", &[b'x'; 2000]);
    let first = entry(EntryType::Regular, "dir/first", "", b"first");
    for cut in [complete_entry.len() - 1000, complete_entry.len() - 1500, 100, 0] {
        let (outcome, found, _) = unpack_untrusted(|_| {}, &[first.clone(), complete_entry[..cut].to_vec()]);
        assert!(
            outcome
                .expect_err("it has no end")
                .downcast_ref::<Incomplete>()
                .is_some(),
            "{cut}"
        );
        assert_eq!(
            found,
            expected_tree(&[("here/mine", "mine"), ("here/first", "first")]),
            "no partial file remains"
        );
    }
}

/// A reader that never reaches end of file.
struct Endless;

impl std::io::Read for Endless {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        buffer.fill(b'x');
        Ok(buffer.len())
    }
}

#[test]
fn oversized_entry_names_are_rejected() {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(EntryType::GNULongName);
    header.set_size(1 << 50);
    header.set_cksum();
    let archive = std::io::Read::chain(&header.as_bytes()[..], Endless);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let error = unpack(archive, &Source::default(), dir.path(), &mut |_| {}).expect_err("it has no end");
    assert_eq!(format!("{error:#}"), "a name in the archive is too long");
}
