//! Tests of a full disk and the disk reserve, on a small file system that the test fills.

use std::fs::File;
use std::io::Write as _;

use super::*;
use crate::Priority;
use crate::storage::disk_space::DISK_CHECK_INTERVAL;

const RESERVE_BYTES: u64 = 8 << 20;

/// A mounted tmpfs, with a file that fills it.
struct Disk(TempDir);

impl Disk {
    fn mount() -> Self {
        let disk = Self(TempDir::with_prefix("tritest").unwrap());
        let mount = std::process::Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=128m", "tritest"])
            .arg(disk.0.path())
            .status();
        assert!(mount.unwrap().success(), "mounting needs root");
        disk
    }

    fn fill(&self) {
        let mut ballast = File::options()
            .create(true)
            .append(true)
            .open(self.0.path().join("ballast"))
            .unwrap();
        while ballast.write_all(&[1; 1 << 16]).is_ok() {}
    }

    fn fill_except(&self, free_bytes: u64) {
        self.fill();
        let ballast = File::options().write(true).open(self.0.path().join("ballast")).unwrap();
        ballast.set_len(ballast.metadata().unwrap().len() - free_bytes).unwrap();
    }

    fn reserve_bytes(&self) -> u64 {
        self.0
            .path()
            .join("store/reserve")
            .metadata()
            .map_or(0, |file| file.len())
    }

    async fn open(&self) -> Store {
        let config = StoreConfig {
            reserve_bytes_max: 64 << 20,
            snapshot_after_entries: 50,
            ..StoreConfig::new(1, self.0.path().join("store"))
        };
        let store = Store::open(config).await.unwrap();
        store.initialize().await.unwrap();
        store
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(
            std::process::Command::new("umount")
                .arg("-l")
                .arg(self.0.path())
                .status(),
        );
    }
}

async fn write(store: &Store, priority: Priority, key: &str, bytes: usize) -> Result<Committed, StoreError> {
    store
        .txn(
            Txn {
                id: TxnId::with_priority(priority),
                ..put(key, &"x".repeat(bytes))
            },
            TIMEOUT,
        )
        .await
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn deletions_outlast_other_writes_on_a_disk_that_is_kept_full_as_root() {
    let disk = Disk::mount();
    let store = disk.open().await;
    write(&store, Priority::Normal, "a", 1).await.unwrap();
    until("the reserve is complete", || {
        (disk.reserve_bytes() == RESERVE_BYTES).then_some(())
    })
    .await;

    // Take every block that the store releases and does not use immediately. Several snapshots become due meanwhile.
    let mut renewals = 0;
    let refused = loop {
        disk.fill();
        match write(&store, Priority::Maintenance, "lease", 20_000).await {
            Ok(_) => renewals += 1,
            Err(error) => break error,
        }
        assert!(renewals < 1000, "the reserve was never exhausted");
    };
    assert!(renewals > 100, "only {renewals} writes were accepted");
    for refused in [refused, write(&store, Priority::Normal, "b", 1).await.unwrap_err()] {
        assert!(
            matches!(&refused, StoreError::ReadOnly(reason) if reason.contains("deletions are still accepted")),
            "{refused:?}"
        );
    }
    for _ in 0..20 {
        disk.fill();
        write(&store, Priority::Deletion, "marked", 20_000).await.unwrap();
    }

    std::fs::remove_file(disk.0.path().join("ballast")).unwrap();
    until("the reserve is complete again", || {
        (disk.reserve_bytes() == RESERVE_BYTES).then_some(())
    })
    .await;
    until("the disk no longer counts as full", || {
        store.status().read_only.is_none().then_some(())
    })
    .await;
    write(&store, Priority::Normal, "b", 1).await.unwrap();
    store.close().await;
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_member_starts_on_a_full_disk_and_accepts_deletions_as_root() {
    let disk = Disk::mount();
    let store = disk.open().await;
    for number in 0..120 {
        write(&store, Priority::Normal, &format!("k{number}"), 100)
            .await
            .unwrap();
    }
    until("the reserve is complete", || {
        (disk.reserve_bytes() == RESERVE_BYTES).then_some(())
    })
    .await;
    disk.fill();
    store.close().await;
    disk.fill();

    let store = disk.open().await;
    disk.fill();
    let deletion = Txn {
        id: TxnId::with_priority(Priority::Deletion),
        ..delete("k0")
    };
    store.txn(deletion, TIMEOUT).await.unwrap();
    assert_eq!(
        [
            value(&store.view(), "k0").is_some(),
            value(&store.view(), "k119").is_some()
        ],
        [false, true]
    );
    store.close().await;
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn an_entry_that_is_not_committed_makes_the_member_check_its_disk_as_root() {
    let disk = Disk::mount();
    let mut cluster = Cluster::start_in(TempDir::new_in(disk.0.path()).unwrap(), 2, |config| {
        // The leader must append the entry although its follower is away.
        (config.election_min, config.election_max) = (TIMEOUT * 10, TIMEOUT * 20);
    })
    .await;
    cluster.close(2).await;
    // Let the checks for the earlier entries pass, because they would find the full disk too. No signal reports them.
    tokio::time::sleep(DISK_CHECK_INTERVAL * 5 / 2).await;
    disk.fill_except(16 << 20);

    // `Store::txn` would refuse the write, because the leader has noticed by now that it has no quorum.
    let leader = cluster.store(1);
    let command = crate::records::encode(&crate::command::Command::Compact { upto: 0 });
    tokio::select! {
        result = leader.core().write(command.into()) => panic!("the write ended without a quorum: {result:?}"),
        reason = until("the disk counts as full", || leader.status().read_only) => {
            assert!(reason.contains("free up disk space"), "{reason}");
        }
    }
    cluster.close_all().await;
}
