//! What is copied, and how much a pass sends.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, lsetxattr, mknodat};

use super::{Copies, await_next_tick, describe, make_fifo};
use crate::{DEPTH_MAX, Monitor, Receiver, punch_holes, sys};

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn owners_acls_and_capabilities_are_kept_as_root() {
    let mut copies = Copies::new();
    let source = copies.source.clone();
    let file = source.join(OsStr::from_bytes(b"\xff\n"));
    fs::write(&file, vec![0; 200_000]).unwrap();
    symlink("/missing", source.join("link")).unwrap();
    make_fifo(&source.join("fifo")).unwrap();
    for path in [&file, &source, &source.join("link"), &source.join("fifo")] {
        lchown(path, Some(1234), Some(5678)).unwrap();
        lsetxattr(path, "trusted.note", &[7; 500], XattrFlags::empty()).unwrap();
    }
    fs::set_permissions(&file, Permissions::from_mode(0o6755)).unwrap();
    let capability = [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes);
    lsetxattr(
        &file,
        "security.capability",
        capability.as_flattened(),
        XattrFlags::empty(),
    )
    .unwrap();
    // The version, and entries for the owner, user 42, the group, the mask and others.
    let acl = [2, 0x7_0001, !0, 0x5_0002, 42, 0x5_0004, !0, 0x5_0010, !0, 0x20, !0].map(u32::to_le_bytes);
    lsetxattr(
        &file,
        "system.posix_acl_access",
        acl.as_flattened(),
        XattrFlags::empty(),
    )
    .unwrap();
    lsetxattr(
        &source,
        "system.posix_acl_default",
        acl.as_flattened(),
        XattrFlags::empty(),
    )
    .unwrap();
    copies.pass(false);
    copies.assert_equal();

    fs::write(copies.top.path().join("plain"), "inherits no ACL").unwrap();
    fs::rename(copies.top.path().join("plain"), source.join("plain")).unwrap();
    copies.pass(true);
    copies.assert_equal();

    let before = describe(&source);
    punch_holes(&source, &Monitor::default()).unwrap();
    assert!(fs::metadata(&file).unwrap().blocks() * 512 < 20_000);
    assert_eq!(describe(&source), before);
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn devices_are_named_and_sockets_are_not_as_root() {
    let mut copies = Copies::in_memory();
    mknodat(
        CWD,
        copies.source.join("null"),
        FileType::CharacterDevice,
        Mode::RUSR,
        rustix::fs::makedev(1, 3),
    )
    .unwrap();
    mknodat(CWD, copies.source.join("socket"), FileType::Socket, Mode::RUSR, 0).unwrap();
    assert_eq!(copies.pass(true).skipped, ["\"null\" is a device"]);
    assert_eq!(describe(&copies.top.path().join("remote")).len(), 1);
}

#[test]
fn only_changed_blocks_are_sent_and_holes_are_kept() {
    let mut copies = Copies::new();
    fs::write(copies.source.join("data"), vec![1; 1 << 20]).unwrap();
    assert_eq!(copies.pass(false).changed_bytes, 1 << 20);
    assert_eq!(copies.pass(false).changed_bytes, 0);
    let file = File::options().write(true).open(copies.source.join("data")).unwrap();
    file.write_all_at(b"x", 70_000).unwrap();
    sys::punch(&file, 1 << 19, 1 << 18).unwrap();
    let summary = copies.pass(true);
    assert_eq!(
        (summary.files, summary.bytes, summary.changed_bytes),
        (1, 3 << 18, 1 << 16)
    );
    assert!(fs::metadata(copies.top.path().join("remote/data")).unwrap().blocks() * 512 < 800 << 10);
    copies.assert_equal();
}

#[test]
fn a_huge_sparse_file_costs_only_its_data() {
    let mut copies = Copies::in_memory();
    let file = File::create(copies.source.join("sparse")).unwrap();
    file.set_len(1 << 50).unwrap();
    file.write_all_at(b"middle", 1 << 49).unwrap();
    assert!(copies.pass(true).changed_bytes <= 2 << 20);
    punch_holes(&copies.top.path().join("remote"), &Monitor::default()).unwrap();
    let copy = File::open(copies.top.path().join("remote/sparse")).unwrap();
    let mut text = [0; 6];
    copy.read_exact_at(&mut text, 1 << 49).unwrap();
    assert_eq!((copy.metadata().unwrap().len(), &text), (1 << 50, b"middle"));
}

#[test]
fn a_file_that_grows_as_fast_as_it_is_read_does_not_prolong_the_pass() {
    struct Appender(File);
    impl Write for Appender {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            assert!(self.0.metadata()?.len() < 10 << 20);
            // The short first frame is sent before the file is opened.
            if bytes.len() < 100 {
                return Ok(bytes.len());
            }
            self.0.write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut copies = Copies::in_memory();
    let mut stream = Appender(File::create(copies.source.join("log")).unwrap());
    stream.write_all(&vec![1; 1 << 20]).unwrap();
    assert_eq!(
        copies
            .sender
            .pass(false, &mut stream, &Monitor::default())
            .unwrap()
            .bytes,
        1 << 20
    );
}

#[test]
fn the_depth_is_limited_and_a_failed_copy_stays_failed() {
    let mut copies = Copies::in_memory();
    let deepest = copies.source.join("d/".repeat(DEPTH_MAX));
    fs::create_dir_all(&deepest).unwrap();
    copies.pass(false);
    copies.assert_equal();
    fs::create_dir(deepest.join("d")).unwrap();
    let mut error = || copies.local.pass(false, &Monitor::default()).unwrap_err().to_string();
    assert!(error().ends_with("directories are nested more than 256 levels deep"));
    assert_eq!(error(), "an earlier pass has failed");
}

#[test]
fn a_durable_receiver_applies_passes_until_it_is_cancelled() {
    let mut copies = Copies::new();
    copies.receiver = Receiver::new(&copies.top.path().join("remote")).unwrap();
    for contents in [1, 2] {
        fs::write(copies.source.join("data"), vec![contents; 100_000]).unwrap();
        await_next_tick();
        copies.pass(false);
        copies.assert_equal();
    }
    let monitor = Monitor::default();
    copies.local.pass(false, &monitor).unwrap();
    assert_eq!(monitor.progress(), (100_000, 100_000));
    monitor.cancel();
    assert_eq!(
        copies.local.pass(false, &monitor).unwrap_err().kind(),
        io::ErrorKind::Other
    );
    assert_eq!(
        copies.receiver.pass(&mut io::empty(), &monitor).unwrap_err().kind(),
        io::ErrorKind::Other
    );
    assert!(Receiver::new(&copies.source).is_err(), "the destination must be empty");
}
