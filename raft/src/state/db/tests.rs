//! Tests of the `state/` database: generations, migration, compaction and loading.

use tempfile::TempDir;

use super::*;
use crate::command::{Key, Outcome, TxnId};
use crate::records::{HistoryRow, HistoryVersion};
use crate::state::apply::Write;

#[test]
fn leftovers_of_an_interrupted_replacement_are_removed() {
    let dir = TempDir::new().unwrap();
    drop(StateDb::open_current(dir.path(), None).unwrap());
    // a crash came before `current` named the next generation
    fs::create_dir(dir.path().join("000002")).unwrap();
    fs::write(dir.path().join("current.new"), "000002").unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    assert!(db.path.ends_with("000001"));
    assert!(!dir.path().join("000002").exists());
    assert!(!dir.path().join("current.new").exists());
}

#[test]
fn a_replacement_is_complete_and_removes_the_old_generation() {
    let dir = TempDir::new().unwrap();
    let old = StateDb::open_current(&dir.path().join("state"), None).unwrap();
    let meta = StateMeta {
        revision: 7,
        ..StateMeta::default()
    };
    old.write(&StagedWrites::default(), &meta).unwrap();
    let incoming = dir.path().join("incoming");
    old.checkpoint(&incoming).unwrap();
    assert_eq!(StateDb::meta_of_checkpoint(&incoming).unwrap(), meta);
    let new = old.replace_by(&incoming).unwrap();
    assert_eq!(new.load().unwrap().1, meta);
    drop(old);
    assert!(!dir.path().join("state/000001").exists());
    drop(new);
    let reopened = StateDb::open_current(&dir.path().join("state"), None).unwrap();
    assert!(reopened.path.ends_with("000002"));
    assert_eq!(reopened.load().unwrap().1, meta);
}

#[test]
fn an_invalid_name_in_current_is_reported_as_corruption() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join(CURRENT), "../elsewhere").unwrap();
    let error = StateDb::open_current(dir.path(), None).err().unwrap();
    assert!(error.reason.contains("damaged"), "{error}");
}

#[test]
fn no_generation_is_removed_while_current_is_empty_or_unreadable() {
    let dir = TempDir::new().unwrap();
    let current = dir.path().join(CURRENT);
    let generations = || ["000001", "000002"].map(|name| dir.path().join(name).exists());
    drop(StateDb::open_current(dir.path(), None).unwrap());
    fs::create_dir(dir.path().join("000002")).unwrap();

    // Reading the file as text fails if it is not UTF-8.
    for content in [Vec::new(), vec![0xff_u8]] {
        fs::write(&current, content).unwrap();
        assert!(StateDb::open_current(dir.path(), None).is_err());
        assert_eq!(generations(), [true, true]);
    }

    fs::write(&current, "000001").unwrap();
    drop(StateDb::open_current(dir.path(), None).unwrap());
    assert_eq!(generations(), [true, false]);
}

/// Creates a state in format 1. The change of key `a` was compacted, so its version exists only in the `objects` column
/// family.
fn legacy_state(dir: &Path) -> StateMeta {
    fs::create_dir_all(dir).unwrap();
    let db = DB::open_cf(&database_options(), dir, ["objects", "history", "outcomes", "meta"]).unwrap();
    let version = |value: &str| HistoryVersion {
        create_revision: 1,
        split: 0,
        terms: Vec::new(),
        value: value.to_owned().into(),
    };
    let history = |revision, key: &str, previous, version| {
        let row = HistoryRow {
            version,
            previous,
            cause: crate::command::Cause::default(),
            time_unix_ms: 7,
        };
        db.put_cf(
            db.cf_handle("history").unwrap(),
            keys::history(revision, key.as_bytes()),
            records::encode(&row),
        )
        .unwrap();
    };
    let object = |revision, key: &str, value: &str| {
        let HistoryVersion {
            create_revision,
            split,
            terms,
            value,
        } = version(value);
        let row = crate::records::ObjectRow {
            revision,
            create_revision,
            split,
            terms,
            value,
        };
        db.put_cf(db.cf_handle("objects").unwrap(), key, records::encode(&row))
            .unwrap();
    };
    object(1, "a", "compacted");
    history(2, "b", None, Some(version("older")));
    history(3, "c", None, Some(version("deleted")));
    history(4, "b", Some(2), Some(version("newer")));
    object(4, "b", "newer");
    history(5, "c", Some(3), None);
    let meta = StateMeta {
        revision: 5,
        compacted: 1,
        ..StateMeta::default()
    };
    db.put_cf(db.cf_handle("meta").unwrap(), keys::STATE_META, records::encode(&meta))
        .unwrap();
    meta
}

#[test]
fn a_state_in_format_1_is_migrated() {
    let dir = TempDir::new().unwrap();
    let generation = dir.path().join("000001");
    let meta = legacy_state(&generation);
    for _ in 0..2 {
        let db = StateDb::open_current(dir.path(), None).unwrap();
        let (state, loaded) = db.load().unwrap();
        let found: Vec<_> = state
            .view
            .range(b"", None)
            .map(|record| (record.revision, record.key.clone(), record.value.clone()))
            .collect();
        assert_eq!(
            found,
            [(1, "a".into(), "compacted".into()), (4, "b".into(), "newer".into())]
        );
        assert_eq!(loaded, meta);
        let changes: Vec<_> = db
            .compacted_history(1, 5)
            .unwrap()
            .changes
            .iter()
            .map(|head| (head.revision, head.is_delete, head.previous))
            .collect();
        assert_eq!(
            changes,
            [
                (2, false, None),
                (3, false, None),
                (4, false, Some(2)),
                (5, true, Some(3))
            ]
        );
    }
    assert!(
        !DB::list_cf(&rocksdb::Options::default(), &generation)
            .unwrap()
            .contains(&"objects".to_owned())
    );
    // A format 1 release rejects the migrated state instead of seeing it as empty.
    let db = DB::open_cf(
        &database_options(),
        &generation,
        StateColumn::ALL.map(StateColumn::name),
    )
    .unwrap();
    assert_eq!(
        db.get_cf(db.cf_handle("meta").unwrap(), keys::STATE_META)
            .unwrap()
            .unwrap()[0],
        2
    );
}

#[test]
fn a_compaction_range_is_bounded_but_never_splits_a_transaction() {
    let dir = TempDir::new().unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    let mut writes = StagedWrites::default();
    let entry_of_size = |value_bytes: usize| {
        let value = vec![0; value_bytes].into();
        let version = HistoryVersion {
            create_revision: 1,
            split: 0,
            terms: Vec::new(),
            value,
        };
        HistoryRow {
            version: Some(version),
            previous: None,
            cause: crate::command::Cause::default(),
            time_unix_ms: 7,
        }
    };
    // one transaction of three keys, then single ones
    for (revision, key) in [(1, "a"), (1, "b"), (1, "c"), (2, "a"), (3, "a"), (4, "a")] {
        let change = crate::records::HistoryChange {
            key: key.into(),
            revision,
            row: entry_of_size(1000),
        };
        writes.stage(Write::PutHistory(change));
    }
    db.write(
        &writes,
        &StateMeta {
            revision: 4,
            ..StateMeta::default()
        },
    )
    .unwrap();
    let entry_bytes = writes
        .iter()
        .filter_map(|write| Some((write.key.len() + write.value.as_ref()?.len()) as u64))
        .next()
        .unwrap();
    let check = |before_unix_ms, excess_bytes, changes_max, (upto, changes, more)| {
        let found = db
            .compaction_range(0, before_unix_ms, excess_bytes, changes_max)
            .unwrap();
        assert_eq!(
            found,
            CompactionRange {
                upto,
                bytes: changes * entry_bytes,
                more
            }
        );
        assert_eq!(
            db.compacted_history(0, found.upto).unwrap().changes.len() as u64,
            changes
        );
    };
    check(8, 0, 1000, (4, 6, false));
    check(7, 0, 1000, (0, 0, false));
    check(7, 3500, 1000, (2, 4, false));
    // A transaction is compacted as a whole.
    check(8, 0, 1, (1, 3, true));
    check(8, 0, 4, (2, 4, true));
    // History that is not due does not set `more`.
    check(7, 1, 3, (1, 3, false));
}

/// Writes one change for each time, starting at revision 1.
fn write_changes_at(db: &StateDb, times_unix_ms: &[i64]) {
    let mut writes = StagedWrites::default();
    let mut meta = StateMeta::default();
    for &time_unix_ms in times_unix_ms {
        let row = HistoryRow {
            version: None,
            previous: Some(meta.revision),
            cause: crate::command::Cause::default(),
            time_unix_ms,
        };
        meta.revision += 1;
        writes.stage(Write::PutHistory(crate::records::HistoryChange {
            key: "key".into(),
            revision: meta.revision,
            row,
        }));
    }

    db.write(&writes, &meta).unwrap();
}

#[test]
fn an_empty_or_damaged_history_is_not_compacted() {
    let dir = TempDir::new().unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    let due = || db.compaction_range(0, i64::MAX, u64::MAX, 9);
    assert_eq!(due().unwrap().upto, 0);

    write_changes_at(&db, &[7]);
    assert_eq!(due().unwrap().upto, 1);

    db.db
        .put_cf(db.column(StateColumn::Heads), keys::index(1), b"")
        .unwrap();
    assert!(due().is_err());
    assert!(db.compacted_history(0, 1).is_err());
}

#[test]
fn a_change_that_is_dated_too_early_does_not_expire_the_changes_before_it() {
    let dir = TempDir::new().unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    write_changes_at(&db, &[100, 200, 1]);

    for (before_unix_ms, upto) in [(i64::MIN, 0), (50, 0), (150, 1), (i64::MAX, 3)] {
        assert_eq!(db.compaction_range(0, before_unix_ms, 0, 9).unwrap().upto, upto);
    }
}

#[test]
fn head_entries_hold_whole_transactions_and_are_deleted_once_fully_compacted() {
    let dir = TempDir::new().unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    // transactions of one, two and 300 changes, written in two parts
    let transactions = (1..=600)
        .map(|revision| (revision, 1))
        .chain([(601, 2), (602, 300), (603, 1)]);
    let (mut writes, mut all) = (StagedWrites::default(), Vec::new());
    for (revision, changes) in transactions {
        for number in 0..changes {
            let key = Key::from(format!("k/{number:03}"));
            let version = HistoryVersion {
                create_revision: 1,
                split: 0,
                terms: Vec::new(),
                value: "v".into(),
            };
            let row = HistoryRow {
                version: Some(version),
                previous: None,
                cause: crate::command::Cause::default(),
                time_unix_ms: 7,
            };
            writes.stage(Write::PutHistory(crate::records::HistoryChange {
                key: key.clone(),
                revision,
                row,
            }));
            all.push((revision, key));
        }
        if revision == 100 {
            db.write(
                &std::mem::take(&mut writes),
                &StateMeta {
                    revision,
                    ..StateMeta::default()
                },
            )
            .unwrap();
        }
    }
    db.write(
        &writes,
        &StateMeta {
            revision: 603,
            ..StateMeta::default()
        },
    )
    .unwrap();
    for (after, upto) in [
        (0, 0),
        (0, 1),
        (0, 99),
        (0, 100),
        (42, 400),
        (355, 356),
        (0, 601),
        (601, 602),
        (602, 603),
        (0, 603),
        (603, 603),
    ] {
        let CompactedHistory {
            changes,
            head_entries: head_entry_keys,
        } = db.compacted_history(after, upto).unwrap();
        let changes: Vec<_> = changes.into_iter().map(|head| (head.revision, head.key)).collect();
        let expected: Vec<_> = all
            .iter()
            .filter(|(revision, _)| (after + 1..=upto).contains(revision))
            .cloned()
            .collect();
        assert_eq!(changes, expected, "{after} {upto}");
        let expected_keys: Vec<_> = [100, 356, 602, 603]
            .into_iter()
            .filter(|last| (after + 1..=upto).contains(last))
            .collect();
        assert_eq!(head_entry_keys, expected_keys, "{after} {upto}");
    }
}

#[test]
fn missing_heads_are_backfilled_even_after_an_interruption() {
    let dir = TempDir::new().unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    let mut writes = StagedWrites::default();
    for revision in 1..=1000 {
        let row = HistoryRow {
            version: None,
            previous: Some(revision - 1),
            cause: crate::command::Cause::default(),
            time_unix_ms: 7,
        };
        writes.stage(Write::PutHistory(crate::records::HistoryChange {
            key: "key".into(),
            revision,
            row,
        }));
    }
    db.write(
        &writes,
        &StateMeta {
            revision: 1000,
            compacted: 10,
            ..StateMeta::default()
        },
    )
    .unwrap();
    let expected = db.compacted_history(10, 1000).unwrap().changes;
    assert_eq!(expected.len(), 990);
    // Remove all heads, or all except the newest, which a backfill writes first.
    for upto in [1000, 744] {
        let heads: Vec<_> = db.compacted_history(0, upto).unwrap().head_entries;
        assert!(!heads.is_empty());
        let mut removed = StagedWrites::default();
        removed.stage_removed_heads(heads);
        db.write(&removed, &db.meta().unwrap()).unwrap();
        assert_eq!(db.compacted_history(10, upto).unwrap().changes, []);
        db.backfill_heads().unwrap();
        assert_eq!(db.compacted_history(10, 1000).unwrap().changes, expected);
    }
}

#[test]
fn pending_writes_are_visible_to_readers() {
    type SeesPendingWrite = fn(&StateDb) -> bool;
    let readers: [(&str, SeesPendingWrite); 7] = [
        ("the compacted history", |db| {
            db.compacted_history(0, 9).unwrap().changes.len() == 1
        }),
        ("events", |db| {
            let query = EventQuery {
                upto: 9,
                ..EventQuery::default()
            };
            db.events(&query).unwrap().events.len() == 1
        }),
        ("versions", |db| db.versions_at(b"", 0, 9).unwrap().len() == 1),
        ("the last change", |db| db.last_change_unix_ms().unwrap() == Some(7)),
        ("the compaction range", |db| {
            db.compaction_range(0, 8, 0, 9).unwrap().upto == 1
        }),
        ("everything", |db| db.load().unwrap().1.revision == 1),
        ("a checkpoint", |db| {
            let copy = db.path.with_file_name("copy");
            db.checkpoint(&copy).unwrap();
            StateDb::meta_of_checkpoint(&copy).unwrap().revision == 1
        }),
    ];
    for (what, sees) in readers {
        let dir = TempDir::new().unwrap();
        let db = StateDb::open_current(dir.path(), None).unwrap();
        let version = HistoryVersion {
            create_revision: 1,
            split: 0,
            terms: Vec::new(),
            value: "v".into(),
        };
        let row = HistoryRow {
            version: Some(version),
            previous: None,
            cause: crate::command::Cause::default(),
            time_unix_ms: 7,
        };
        let mut writes = StagedWrites::default();
        writes.stage(Write::PutHistory(crate::records::HistoryChange {
            key: "key".into(),
            revision: 1,
            row,
        }));
        let meta = StateMeta {
            revision: 1,
            ..StateMeta::default()
        };
        assert_eq!(db.write_later(writes, &meta, 1).unwrap(), Urgency::None);
        assert_eq!(db.meta().unwrap().revision, 0, "the write should still be pending");
        assert!(sees(&db), "{what}");
    }
}

#[test]
fn memtables_are_not_flushed_before_they_are_full() {
    let dir = TempDir::new().unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    // Write four times the memory limit, so that flushes run continuously.
    let count = (4 * MEMORY_BYTES / (16 << 10)) as u64;
    for revision in 1..=count {
        let version = HistoryVersion {
            create_revision: 1,
            split: 0,
            terms: Vec::new(),
            value: vec![7; 16 << 10].into(),
        };
        let row = HistoryRow {
            version: Some(version),
            previous: None,
            cause: crate::command::Cause::default(),
            time_unix_ms: 7,
        };
        let mut writes = StagedWrites::default();
        writes.stage(Write::PutHistory(crate::records::HistoryChange {
            key: "key".into(),
            revision,
            row,
        }));
        writes.stage(Write::PutOutcome {
            index: revision,
            id: TxnId(revision.into()),
            outcome: Outcome::At(revision),
        });
        db.write_later(
            writes,
            &StateMeta {
                revision,
                ..StateMeta::default()
            },
            1,
        )
        .unwrap();
        if revision % 16 == 0 {
            db.write_pending_blocking().unwrap();
        }
    }
    db.flush().unwrap();
    let files = std::fs::read_dir(&db.path)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let flushes = files.filter(|name| name.to_string_lossy().ends_with(".blob")).count();
    // Each flush writes about FLUSH_BYTES.
    let expected = 4 * MEMORY_BYTES / FLUSH_BYTES;
    assert!(
        (expected - 1..=expected + 2).contains(&flushes),
        "{flushes} flushes instead of {expected}"
    );
}

#[test]
fn history_parts_loaded_in_parallel_have_similar_sizes() {
    let dir = TempDir::new().unwrap();
    let db = StateDb::open_current(dir.path(), None).unwrap();
    // Create more SST files than RocksDB inspects on opening. It has no entry counts for the rest.
    let (tables, value_bytes) = (48, 4000);
    for number in 0..tables {
        let mut writes = StagedWrites::default();
        let revisions = number * 100 + 1..=(number + 1) * 100;
        for revision in revisions.clone() {
            let version = HistoryVersion {
                create_revision: 1,
                split: 0,
                terms: Vec::new(),
                value: incompressible_bytes(revision, value_bytes).into(),
            };
            let row = HistoryRow {
                version: Some(version),
                previous: None,
                cause: crate::command::Cause::default(),
                time_unix_ms: 7,
            };
            let key = revision.to_string().into();
            writes.stage(Write::PutHistory(crate::records::HistoryChange { key, revision, row }));
        }
        db.write(
            &writes,
            &StateMeta {
                revision: *revisions.end(),
                ..StateMeta::default()
            },
        )
        .unwrap();
        db.flush().unwrap();
    }
    drop(db);
    let db = StateDb::open_current(dir.path(), None).unwrap();
    let starts = db.part_starts(4).unwrap();
    assert_eq!(starts.len(), 4);
    let ends = starts.iter().skip(1).copied().chain([tables * 100 + 1]);
    let part_sizes: Vec<u64> = starts.iter().zip(ends).map(|(begin, end)| end - begin).collect();
    let even = tables * 100 / 4;
    assert!(
        part_sizes.iter().all(|rows| (even / 2..=even * 2).contains(rows)),
        "{part_sizes:?}"
    );
    let view = db.load().unwrap().0.view;
    assert!((1..=tables * 100).all(|revision| {
        view.get(revision.to_string().as_bytes())
            .is_some_and(|record| record.revision == revision)
    }));
}

/// Returns `len` pseudo-random bytes.
fn incompressible_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed;
    let next = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(len).collect()
}
