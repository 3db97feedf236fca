//! Changes that the kernel does not show in a file's times, and mounts.
#![expect(unsafe_code, reason = "the tests map files and create a mount namespace")]

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::process::Command;
use std::ptr;

use super::{Copies, await_next_tick, describe};
use crate::Monitor;

/// Returns whether a final pass reads the file `database`. Only then does the stream contain its name.
fn reads_a_file(copies: &mut Copies) -> bool {
    let mut stream = Vec::new();
    copies.sender.pass(true, &mut stream, &Monitor::default()).unwrap();
    stream.windows(8).any(|bytes| bytes == b"database")
}

#[test]
fn stores_to_a_dirty_mapped_page_are_copied() {
    for mut copies in [Copies::new(), Copies::in_memory()] {
        let file = File::create_new(copies.source.join("database")).unwrap();
        file.set_len(4096).unwrap();
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: The kernel chooses an unused address.
        let page = unsafe { libc::mmap(ptr::null_mut(), 4096, protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        assert_ne!(page, libc::MAP_FAILED);
        for value in 1..=3 {
            // SAFETY: The page is mapped and writable.
            unsafe { page.cast::<u8>().write_volatile(value) };
            await_next_tick();
            copies.pass(value == 3);
            copies.assert_equal();
        }
        // SAFETY: The page is not used again.
        unsafe { libc::munmap(page, 4096) };
    }
}

#[test]
fn a_write_that_is_in_progress_during_a_pass_is_copied() {
    let mut copies = Copies::new();
    let file = File::create_new(copies.source.join("database")).unwrap();
    let size = 48 << 20;
    file.set_len(size as u64).unwrap();
    let data = vec![1; size];
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| file.write_all_at(&data, 0).unwrap());
        let mut first = [0];
        while first == [0] && !writer.is_finished() {
            file.read_exact_at(&mut first, 0).unwrap();
        }
        await_next_tick();
        copies.local.pass(false, &Monitor::default()).unwrap();
    });
    copies.local.pass(true, &Monitor::default()).unwrap();
    assert!(fs::read(copies.top.path().join("local/database")).unwrap() == data);
}

#[test]
fn a_recently_written_file_is_read_again_only_if_it_is_open_for_direct_writes() {
    for flags in [0, libc::O_DIRECT] {
        let mut copies = Copies::new();
        let path = copies.source.join("database");
        fs::write(&path, "rows").unwrap();
        let file = File::options().write(true).custom_flags(flags).open(path).unwrap();
        copies.pass(false);
        await_next_tick();
        copies.pass(false);
        let file_system = rustix::fs::fstatfs(&file).unwrap().f_type;
        let shows_changes =
            [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC, libc::BTRFS_SUPER_MAGIC].contains(&file_system);
        assert_eq!(reads_a_file(&mut copies), flags != 0 || !shows_changes);
    }
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn bind_mounts_are_skipped_and_named_as_root() {
    // The namespace belongs to this thread and ends with it.
    let test = std::thread::spawn(|| {
        // SAFETY: The flag does not affect memory or descriptors.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0);
        assert!(
            Command::new("mount")
                .args(["--make-rprivate", "/"])
                .status()
                .unwrap()
                .success()
        );
        let mut copies = Copies::new();
        let paths = ["directory", "file"].map(|name| copies.source.join(name));
        fs::create_dir(&paths[0]).unwrap();
        fs::write(&paths[1], "x").unwrap();
        await_next_tick();
        copies.pass(false);
        for path in &paths {
            assert!(
                Command::new("mount")
                    .arg("--bind")
                    .args([path, path])
                    .status()
                    .unwrap()
                    .success()
            );
        }
        let skipped = copies.pass(true).skipped;
        assert!(Command::new("umount").args(&paths).status().unwrap().success());
        assert_eq!(skipped, ["\"directory\" is a mount point", "\"file\" is a mount point"]);
        assert_eq!(describe(&copies.top.path().join("remote")).len(), 1);
    });
    test.join().unwrap();
}
