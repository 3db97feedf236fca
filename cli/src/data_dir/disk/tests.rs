use std::io::Write as _;

use trierarch_faultfs::{Disk as Simulated, FaultFs};

use super::*;
use crate::data_dir::test_support::in_a_container;

const PARTS: [&str; 2] = ["images", "nodes"];

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("there").flatten();
    let mut names: Vec<_> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

fn has_loop_device(data_dir: &Path) -> bool {
    let file = File::open(data_dir.join("disk/ext4")).expect("there");
    loop_device::is_attached(&file, data_dir.join("disk/dev")).expect("readable")
}

/// Unmounts with retries: a process spawned by another test holds this test's descriptors until its `exec`, so a mount
/// may be briefly busy.
fn unmount(mount_point: &Path) {
    assert!(
        poll_until(|| Ok(umount2(mount_point, MntFlags::empty()).is_ok())).expect("tried"),
        "{} stays mounted",
        mount_point.display()
    );
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn the_image_supports_containers_and_keeps_data_across_remounts_as_root() {
    in_a_container(|data_dir| {
        ensure_container_storage(data_dir, &PARTS).expect("a file system of its own");
        assert_eq!(names(data_dir), ["disk", "images", "nodes"]);
        assert_eq!(
            probe::run(&data_dir.join("nodes")).expect("writable"),
            Verdict::Supported
        );
        fs::write(data_dir.join("images/one"), "1").expect("written");
        // simulate a restart of the enclosing container
        unlock_image(data_dir);
        for mount_point in ["images", "nodes", "disk/root"] {
            unmount(&data_dir.join(mount_point));
        }
        assert!(!data_dir.join("images/one").exists());
        assert!(mount_existing(data_dir, &PARTS).expect("mounted again"));
        assert_eq!(fs::read(data_dir.join("images/one")).expect("kept"), b"1");
        release(data_dir).expect("unmounted");
        assert_eq!(names(data_dir), ["disk"], "something is left in it");
        assert!(!has_loop_device(data_dir), "a loop device is left");
        assert!(mount_existing(data_dir, &PARTS).expect("mounted again"));
        fs::remove_file(data_dir.join("images/one")).expect("there");
        fs::write(data_dir.join("images/lock"), "").expect("written");
        release(data_dir).expect("removed");
        assert!(names(data_dir).is_empty(), "nothing was left in it");
        assert!(!mount_existing(data_dir, &PARTS).expect("there is none"));
    });
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn a_busy_image_stays_mounted_as_root() {
    in_a_container(|data_dir| {
        ensure_container_storage(data_dir, &PARTS).expect("a file system of its own");
        let used = File::create(data_dir.join("nodes/used")).expect("made");
        release(data_dir).expect("others use it");
        assert!(PARTS.iter().all(|part| is_mounted(&data_dir.join(part))));
        unlock_image(data_dir);
        let other = File::open(data_dir.join("disk/ext4")).expect("there");
        other.lock_shared().expect("as another command does");
        drop(used);
        release(data_dir).expect("others use it");
        assert!(is_mounted(&data_dir.join("disk/root")));
        drop(other);
        // simulate the effect of an I/O error
        let root = data_dir.join("disk/root");
        mount(
            None::<&str>,
            &root,
            None::<&str>,
            MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY,
            None::<&str>,
        )
        .expect("read-only");
        let used = File::open(data_dir.join("nodes/used")).expect("there");
        let refused = mount_existing(data_dir, &PARTS)
            .expect_err("it is in use")
            .root_cause()
            .to_string();
        assert!(refused.contains("stop everything that uses it"), "{refused}");
        assert!(PARTS.iter().all(|part| is_mounted(&data_dir.join(part))));
        drop(used);
        assert!(mount_existing(data_dir, &PARTS).expect("mounted anew"));
        fs::write(data_dir.join("nodes/used"), "again").expect("writable");
        release(data_dir).expect("free");
        assert_eq!(names(data_dir), ["disk"]);
    });
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn existing_files_are_moved_into_the_image_as_root() {
    in_a_container(|data_dir| {
        let images = data_dir.join("images");
        fs::create_dir_all(images.join("layers/a")).expect("made");
        fs::write(images.join("layers/a/file"), "old").expect("written");
        fs::hard_link(images.join("layers/a/file"), images.join("again")).expect("linked");
        rustix::fs::setxattr(
            images.join("again"),
            c"security.capability",
            b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
            rustix::fs::XattrFlags::empty(),
        )
        .expect("a program with a capability");
        fs::create_dir(data_dir.join("masters")).expect("made");
        ensure_container_storage(data_dir, &PARTS).expect("a file system of its own");
        let moved = images.join("layers/a/file");
        assert_eq!(
            (
                fs::read(&moved).expect("there"),
                fs::metadata(&moved).expect("there").nlink()
            ),
            (b"old".to_vec(), 2)
        );
        let mut value = [0_u8; 64];
        assert_eq!(
            rustix::fs::getxattr(&moved, c"security.capability", &mut value).expect("kept"),
            20
        );
        assert_eq!(names(data_dir), ["disk", "images", "masters", "nodes"]);
        unlock_image(data_dir);
        unmount(&images);
        assert!(names(&images).is_empty(), "the originals were not removed");
        // a move that was interrupted after the copy completed is resumed
        fs::rename(
            data_dir.join("disk/root/images"),
            data_dir.join("disk/root/.images.whole"),
        )
        .expect("renamed");
        fs::write(images.join("half"), "removed").expect("written");
        assert!(mount_existing(data_dir, &PARTS).expect("mounted"));
        assert_eq!(names(&images), ["again", "layers"]);
    });
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn synced_data_survives_a_power_failure_as_root() {
    const CAPACITY_BYTES: u64 = 1300 << 20;
    in_a_container(|data_dir| {
        let [before, after] = ["before", "after"].map(|name| data_dir.with_file_name(name));
        [&before, &after]
            .into_iter()
            .for_each(|path| fs::create_dir(path).expect("made"));
        let write = |name: u8| {
            let mut file = File::create(before.join("images").join(name.to_string())).expect("made");
            file.write_all(&[name; 10_000]).expect("written");
            file
        };
        for percent in [0, 40, 100] {
            let failing_fs = FaultFs::mount(&before, CAPACITY_BYTES).expect("mount the fault-injecting file system");
            ensure_container_storage(&before, &PARTS).expect("a file system of its own");
            for name in 0..20 {
                write(name).sync_all().expect("synced");
            }
            write(20);
            // cut the power: only some of the unsynced data reaches the disk
            let mut disk = std::mem::replace(&mut *failing_fs.disk(), Simulated::new(CAPACITY_BYTES));
            disk.cut_power(|unsynced| unsynced * percent / 100);
            let restarted_fs = FaultFs::mount(&after, CAPACITY_BYTES).expect("mounted");
            *restarted_fs.disk() = disk;
            assert!(
                mount_existing(&after, &PARTS).expect("repaired"),
                "the image cannot be mounted after the power failure"
            );
            for name in 0..20 {
                assert_eq!(
                    fs::read(after.join("images").join(name.to_string())).expect("synced"),
                    [name; 10_000],
                    "{percent} %"
                );
            }
            release(&after).expect("unmounted");
            // the mounts on the failed disk disappear with it
            unlock_image(&before);
        }
    });
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn separately_mounted_directories_need_no_image_as_root() {
    in_a_container(|data_dir| {
        for part in PARTS {
            fs::create_dir(data_dir.join(part)).expect("made");
            mount(
                Some("tmpfs"),
                &data_dir.join(part),
                Some("tmpfs"),
                MsFlags::empty(),
                None::<&str>,
            )
            .expect("mounted");
        }
        ensure_container_storage(data_dir, &PARTS).expect("nothing to do");
        assert_eq!(names(data_dir), PARTS);
    });
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
fn a_mounted_directory_can_be_renamed_as_root() {
    in_a_container(|data_dir| {
        assert!(!rename(data_dir, "nodes", "aside-1-nodes").expect("no image exists yet"));
        ensure_container_storage(data_dir, &PARTS).expect("a file system of its own");
        fs::write(data_dir.join("nodes/n1"), "").expect("written");
        assert!(rename(data_dir, "nodes", "aside-1-nodes").expect("renamed"));
        assert_eq!(names(&data_dir.join("aside-1-nodes")), ["n1"]);
        fs::remove_dir(data_dir.join("nodes")).expect("nothing is mounted there");
        ensure_container_storage(data_dir, &PARTS).expect("mounted");
        assert!(names(&data_dir.join("nodes")).is_empty() && is_mounted(&data_dir.join("nodes")));
    });
}

#[test]
fn the_image_size_leaves_a_reserve() {
    const MIB: u64 = 1 << 20;
    let mebibytes = |free: u64| image_size(free * MIB).ok().map(|size| size / MIB);
    assert_eq!(
        [1280, 2048, 50_000].map(mebibytes),
        [Some(256), Some(1024), Some(45_000)]
    );
    assert_eq!(mebibytes(1279), None);
}

#[test]
fn a_failed_read_ends_the_move_into_the_image() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::new(dir.path());
    let original = dir.path().join("nodes");
    let complete_copy = disk.root.join(".nodes.whole");
    fs::create_dir_all(&disk.root).unwrap();

    for unreadable in [&original, &complete_copy] {
        std::os::unix::fs::symlink(unreadable, unreadable).unwrap();
        let error = disk.migrate("nodes").unwrap_err();
        assert!(error.to_string().contains("cannot read"), "{error}");
        fs::remove_file(unreadable).unwrap();
    }

    fs::create_dir(&original).unwrap();
    disk.migrate("nodes").unwrap();
    assert!(!original.exists());
}
