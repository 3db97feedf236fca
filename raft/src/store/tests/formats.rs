//! Tests of groups that mix releases, and of data written by a newer release.

use super::*;
use crate::command::Command;
use crate::format::Formats;
use crate::network::known_peers::Handshake;
use crate::network::link::Link;
use crate::network::messages::{Append, Hello, Request, Response};
use crate::records::{EntryRecord, LogIdRecord, PayloadRecord, VoteRecord};
use crate::runtime::environment::Purpose;

/// A format version that no current release can read.
const UNKNOWN: u8 = 9;

const NEXT: Formats = Formats {
    newest: Formats::OURS.newest + 1,
    ..Formats::OURS
};
const AFTER_NEXT: Formats = Formats {
    written: Formats::OURS.newest + 1,
    ..NEXT
};

#[tokio::test]
async fn adjacent_releases_interoperate_and_distant_ones_report_which_to_upgrade() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.formats = match config.node_id {
            1 | 2 => Formats::OURS,
            3 => NEXT,
            _ => AFTER_NEXT,
        };
    })
    .await;
    for id in 1..=3 {
        revision(
            cluster
                .store(id)
                .txn(put(&format!("k/{id}"), "1"), TIMEOUT)
                .await
                .unwrap(),
        );
    }
    // A member of either release can be the leader.
    for id in [3, 1] {
        cluster.store(2).transfer_leadership(Some(id)).await.unwrap();
        until("the new leader is established", || {
            cluster.store(id).leadership().borrow().established.then_some(())
        })
        .await;
        revision(
            cluster
                .store(2)
                .txn(put("led", &id.to_string()), TIMEOUT)
                .await
                .unwrap(),
        );
    }
    cluster.until_equal().await;
    // A member that is two releases ahead receives no entries and does not disrupt the group.
    cluster.open(4).await;
    let member = Member {
        id: 4,
        peer_address: cluster.store(4).peer_address().to_string(),
        api_address: String::new(),
        role: MemberRole::Voter,
    };
    cluster.store(1).add_member(member, TIMEOUT).await.unwrap();
    let reason = until("the leader reports the refused peer", || {
        cluster.store(1).status().refused.get(&4).cloned()
    })
    .await;
    assert!(reason.contains("reads 1 to 4: upgrade"), "{reason}");
    assert_eq!(cluster.store(4).status().last_log, 0);
    revision(cluster.store(1).txn(put("still", "1"), TIMEOUT).await.unwrap());
    cluster.close_all().await;
}

/// Returns a command encoded as a newer release would write it.
fn newer_command() -> Bytes {
    let mut bytes = records::encode(&Command::new(put("a", "1"), Durability::Disk, 0, 0));
    bytes[0] = UNKNOWN;
    bytes.into()
}

#[tokio::test]
async fn a_handshake_from_a_newer_release_is_accepted() {
    use tokio::io::AsyncWriteExt as _;
    let cluster = Cluster::start(1).await;
    let introduction = Handshake { log: 9, formats: NEXT };
    let hello = Hello {
        cluster_id: "test".into(),
        from: 9,
        to: 1,
        purpose: Purpose::Request,
        introduction,
    };
    let mut record = records::encode(&hello);
    record[0] = UNKNOWN;
    record.extend_from_slice(b"what a later release tells of itself");
    let mut frame = u32::try_from(record.len()).unwrap().to_be_bytes().to_vec();
    frame.extend_from_slice(&[0; 8]);
    frame.extend_from_slice(&record);
    let mut stream = tokio::net::TcpStream::connect(cluster.store(1).peer_address())
        .await
        .unwrap();
    stream.write_all(&frame).await.unwrap();
    let reply = crate::network::frame::read_handshake::<crate::network::messages::HelloReply>(&mut stream)
        .await
        .unwrap();
    assert!(
        matches!(reply, Some(crate::network::messages::HelloReply::Welcome(_))),
        "{reply:?}"
    );
    cluster.close_all().await;
}

#[tokio::test]
async fn entries_from_a_newer_release_are_not_appended() {
    let mut cluster = Cluster {
        dir: TempDir::new().unwrap(),
        stores: BTreeMap::new(),
        adjust: |_| {},
        boots: 1,
    };
    cluster.open(1).await;
    let store = cluster.store(1);
    let introduction = Handshake {
        log: 9,
        formats: Formats::OURS,
    };
    let hello = Hello {
        cluster_id: "test".into(),
        from: 9,
        to: 1,
        purpose: Purpose::Replication,
        introduction,
    };
    let link = Link::connect(
        &store.core().config.environment,
        &store.peer_address().to_string(),
        &hello,
        None,
        TIMEOUT,
    )
    .await
    .unwrap();
    let entry = EntryRecord {
        log_id: LogIdRecord { term: 1, index: 0 },
        payload: PayloadRecord::Command(newer_command()),
    };
    let vote = VoteRecord {
        term: 1,
        voted_for: 9,
        committed: true,
    };
    let append = Append {
        vote,
        previous: None,
        entries: vec![entry],
        committed: None,
    };
    for request in [
        Request::AppendOne(append.clone()),
        Request::AppendNext { session: 1, append },
    ] {
        let response = link.start(&request).await.unwrap();
        assert!(
            matches!(&response, Response::Failed(reason) if reason.contains("cannot read format version 9")),
            "{response:?}"
        );
    }
    assert_eq!(store.core().log.last(), None);
    let condition = store.status().read_only.unwrap();
    assert!(condition.contains("use a newer release"), "{condition}");
    cluster.close_all().await;
}

#[tokio::test]
async fn a_leader_rejects_a_command_that_it_cannot_decode() {
    let cluster = Cluster::start(1).await;
    let core = cluster.store(1).core();
    let response = core.propose_as_leader(newer_command(), 0, true).await;
    assert!(
        matches!(&response, Response::Failed(reason) if reason.contains("cannot read format version 9")),
        "{response:?}"
    );
    revision(cluster.store(1).txn(put("a", "1"), TIMEOUT).await.unwrap());
    cluster.close_all().await;
}

#[tokio::test]
async fn data_written_by_a_newer_release_is_left_unchanged() {
    for (database, family, key) in [
        ("log", "meta", crate::keys::LOG_VOTE),
        ("state/000001", "meta", crate::keys::STATE_META),
    ] {
        let mut cluster = Cluster::start(1).await;
        revision(cluster.store(1).txn(put("a", "1"), TIMEOUT).await.unwrap());
        cluster.close(1).await;
        let dir = cluster.dir.path().join("1");
        let set_version = |version: u8| {
            let path = dir.join(database);
            let families = rocksdb::DB::list_cf(&rocksdb::Options::default(), &path).unwrap();
            let db = rocksdb::DB::open_cf(&rocksdb::Options::default(), &path, families).unwrap();
            let column = db.cf_handle(family).unwrap();
            let mut record = db.get_cf(column, key).unwrap().unwrap();
            record[0] = version;
            db.put_cf(column, key, record).unwrap();
            db.flush_cf(column).unwrap();
        };
        set_version(UNKNOWN);
        let mut config = StoreConfig::new(1, &dir);
        config.cluster_id = "test".into();
        let error = Store::open(config.clone()).await.err().unwrap().to_string();
        assert!(
            error.contains(
                "cannot read format version 9 (it reads 1 to 4): use a newer release; the data was not modified"
            ),
            "{error}"
        );
        assert!(!error.contains("damaged"), "{error}");
        // The newer release still finds all its data.
        set_version(Formats::OURS.written);
        let store = Store::open(config).await.unwrap();
        assert_eq!(
            value(&store.linearizable_view(TIMEOUT).await.unwrap(), "a").as_deref(),
            Some("1"),
            "{database}"
        );
        store.close().await;
    }
}

#[tokio::test]
async fn a_required_format_excludes_older_releases_from_the_group_and_the_state() {
    const OLDER: Formats = Formats {
        newest: 2,
        ..Formats::OURS
    };
    let mut cluster = Cluster::start_with(1, |config| {
        config.formats = if config.node_id == 2 { OLDER } else { Formats::OURS };
    })
    .await;
    assert_eq!(cluster.store(1).required_format(), None);
    cluster.store(1).require_format(3, TIMEOUT).await.unwrap();
    // The requirement must not depend on the log entry.
    cluster.store(1).erase_compacted().await.unwrap();
    cluster.close(1).await;
    let path = cluster.dir.path().join("1/state/000001");
    let db = rocksdb::DB::open_cf_for_read_only(&rocksdb::Options::default(), path, ["meta"], false).unwrap();
    let position = db.get_cf(db.cf_handle("meta").unwrap(), crate::keys::STATE_META);
    assert!(!OLDER.reads(position.unwrap().unwrap()[0]));
    drop(db);
    for id in 1..=3 {
        cluster.open(id).await;
    }
    cluster.join(1, 2).await;
    let reason = until("the leader reports the refused peer", || {
        cluster.store(1).status().refused.get(&2).cloned()
    })
    .await;
    assert!(reason.contains("writes format 3"), "{reason}");
    assert_eq!(cluster.store(2).status().last_log, 0);
    cluster.join(1, 3).await;
    until("a new member learns the requirement", || {
        cluster.store(3).required_format()
    })
    .await;
    cluster.close_all().await;
}

/// `Spec:` RocksDB's `table/format.cc`. A footer ends with the format version (4 bytes) and a magic number (8 bytes).
#[tokio::test]
async fn both_databases_write_the_table_format_of_release_1_0() {
    let mut cluster = Cluster::start(1).await;
    revision(cluster.store(1).txn(put("a", "1"), TIMEOUT).await.unwrap());
    // RocksDB turns its write-ahead log into a table when it opens.
    cluster.close(1).await;
    cluster.open(1).await;
    cluster.close(1).await;

    for database in ["1/log", "1/state/000001"] {
        let mut versions: Vec<u32> = std::fs::read_dir(cluster.dir.path().join(database))
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
            .map(|path| std::fs::read(path).unwrap())
            .map(|table| u32::from_le_bytes(*table[table.len() - 12..].first_chunk().unwrap()))
            .collect();
        versions.dedup();
        assert_eq!(versions, [7], "{database}");
    }
}
