use serde_json::{Value, json};

use super::*;
use crate::audit::search::{Query, search};

fn time(second: usize) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + i64::try_from(second).unwrap()).unwrap()
}

fn line(number: usize) -> Vec<u8> {
    let event = json!({
        "verb": "get", "user": {"username": format!("u{}", number % 2)}, "impersonatedUser": {"username": format!("i{}", number % 5)},
        "objectRef": {"resource": "jobs", "apiGroup": "batch", "namespace": "a", "name": number.to_string()},
        "stageTimestamp": time(number),
    });
    event.to_string().into_bytes()
}

fn log_in(dir: &Path) -> LogFile {
    LogFile {
        path: dir.join("audit/audit.log"),
        bytes_max: 2000,
        backups_max: 100,
        age_max: Duration::MAX,
        compress: false,
        store_dir: None,
    }
}

fn write(log: &LogFile, numbers: std::ops::Range<usize>, batch_size: usize) {
    let mut sink = FileSink::new(log.clone(), false);
    for batch in numbers.collect::<Vec<_>>().chunks(batch_size) {
        let lines: Vec<_> = batch.iter().copied().map(line).collect();
        sink.append(&lines, time(batch[batch.len() - 1])).unwrap();
    }
}

/// Returns the numbers of the matching events, and whether there are more.
fn find(log: &LogFile, query: &str) -> (Vec<usize>, bool) {
    let matches = search(log, &serde_urlencoded::from_str(query).unwrap()).unwrap();
    let number = |text: &str| {
        let event: Value = serde_json::from_str(text).unwrap();
        event["objectRef"]["name"].as_str().unwrap().parse().unwrap()
    };
    (
        matches.events.iter().map(|event| number(event.get())).collect(),
        matches.has_more,
    )
}

#[test]
fn the_files_stay_private_and_within_their_limits() {
    for batch_size in [1, 7, 200] {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile {
            backups_max: 2,
            ..log_in(dir.path())
        };
        write(&log, 0..200, batch_size);
        let files = fs::read_dir(log.directory()).unwrap();
        let files: Vec<_> = files.map(|entry| entry.unwrap().metadata().unwrap()).collect();
        assert_eq!(files.len(), 3);
        assert!(
            files
                .iter()
                .all(|file| file.len() <= 2000 && file.mode() & 0o777 == 0o600)
        );
        assert_eq!(fs::metadata(log.directory()).unwrap().mode() & 0o777, 0o700);
        let (found, _) = find(&log, "");
        assert!(
            found.len() > 20 && found.iter().copied().eq(200 - found.len()..200),
            "{found:?}"
        );
    }
}

#[test]
fn a_search_filters_plain_and_compressed_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log_in(dir.path());
    assert_eq!(find(&log, ""), (vec![], false));
    write(&log, 0..30, 4);
    log.compress = true;
    write(&log, 30..60, 4);
    assert!(log.backups().unwrap()[0].path.to_string_lossy().ends_with(".log.gz"));
    assert_eq!(find(&log, ""), ((0..60).collect(), false));
    assert_eq!(find(&log, "limit=25"), ((35..60).collect(), true));
    assert_eq!(find(&log, "user=u1&limit=3"), (vec![55, 57, 59], true));
    assert_eq!(find(&log, "user=i0&limit=12"), ((0..60).step_by(5).collect(), false));
    let period = format!("since={}&until={}", time(28), time(31));
    assert_eq!(find(&log, &period).0, [28, 29, 30, 31]);
    assert_eq!(find(&log, "resource=jobs.batch&namespace=a&name=7&verb=get").0, [7]);
    for query in [
        "resource=jobs.apps",
        "resource=pods",
        "namespace=b",
        "verb=list",
        "subresource=status",
    ] {
        assert!(find(&log, query).0.is_empty(), "{query}");
    }
}

#[test]
fn old_files_are_deleted_and_other_files_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let log = LogFile {
        age_max: Duration::from_secs(1000),
        ..log_in(dir.path())
    };
    write(&log, 0..30, 1);
    fs::write(log.directory().join("audit-notes.log"), "mine").unwrap();
    write(&log, 5000..5001, 1);
    assert!(log.backups().unwrap().iter().all(|backup| backup.time >= time(5000)));
    assert!(find(&log, "").0[0] > 10 && log.directory().join("audit-notes.log").exists());
}

#[test]
fn writing_continues_after_a_torn_line_and_after_the_file_was_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    log.create().unwrap();
    fs::write(&log.path, &line(0)[..50]).unwrap();
    let mut sink = FileSink::new(log.clone(), true);
    sink.append(&[line(1)], time(1)).unwrap();
    assert_eq!(find(&log, "").0, [1]);
    assert_eq!(search(&log, &Query::default()).unwrap().damaged_lines, 1);
    fs::remove_dir_all(log.directory()).unwrap();
    sink.append(&[line(2)], time(2)).unwrap();
    assert_eq!(find(&log, "").0, [2]);
}

#[test]
fn the_last_free_space_is_left_to_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log_in(dir.path());
    let (file, more_than_is_free) = (log.open().unwrap(), 1 << 60);
    assert!(log.check_space(&file, more_than_is_free).is_ok());
    log.store_dir = Some(dir.path().to_owned());
    let error = log.check_space(&file, more_than_is_free).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

#[test]
fn a_jump_of_the_clock_deletes_rotated_files_only_forwards_and_never_the_current_file() {
    let dir = tempfile::tempdir().unwrap();
    let log = LogFile {
        age_max: Duration::from_secs(1000),
        ..log_in(dir.path())
    };
    write(&log, 5000..5030, 1);

    log.remove_old_backups(time(0)).unwrap();
    assert_eq!(find(&log, "").0.len(), 30);

    log.remove_old_backups(time(1_000_000)).unwrap();
    assert!(log.backups().unwrap().is_empty());
    assert_eq!(find(&log, "").0.last(), Some(&5029));
}

#[test]
fn an_unreadable_directory_is_not_an_empty_one() {
    let dir = tempfile::tempdir().unwrap();
    let log = log_in(dir.path());
    log.remove_old_backups(time(0)).unwrap();

    // Even root cannot read a link to itself.
    std::os::unix::fs::symlink(log.directory(), log.directory()).unwrap();
    log.remove_old_backups(time(0)).unwrap_err();
}
