//! Runs a backup schedule over simulated days against a real store.

use std::sync::Arc;

use trierarch_supervision::{Child, Components};

use super::*;
use crate::encryption::tests::fixture::{new_bundle, open_store, until};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn backups_run_when_due_and_prune_only_their_own_series() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(trierarch_raft::StoreConfig::new(1, dir.path().join("store")))
        .await
        .unwrap();
    store.initialize().await.unwrap();
    let [bundle, old_cluster_bundle] = [(); 2].map(|()| Bundle::create(clock::now()).unwrap());
    let at = |hour: u32| Timestamp::UNIX_EPOCH + HOUR * hour;
    let name = |bundle: &Bundle, hour| plan::Series::new(&bundle.cluster_id, 1).name(at(hour));
    let bucket = Target::Bucket {
        store: Arc::new(object_store::memory::InMemory::new()),
        prefix: "a/b".into(),
    };
    for target in [Target::Directory(dir.path().join("backups")), bucket] {
        let schedule = Schedule {
            target,
            every: HOUR * 6,
            keep: NonZeroUsize::new(2).unwrap(),
        };
        back_up_if_due(&schedule, &store, &old_cluster_bundle, at(0))
            .await
            .unwrap();
        // In one step the clock is far ahead.
        for (now, next, kept) in [
            (1, 7, vec![1]),
            (6, 7, vec![1]),
            (7, 13, vec![1, 7]),
            (900, 906, vec![7, 900]),
            (20, 26, vec![7, 20]),
            // The clock is set back to before all backups, and then corrected.
            (2, 8, vec![2, 20]),
            (27, 33, vec![20, 27]),
        ] {
            assert_eq!(
                back_up_if_due(&schedule, &store, &bundle, at(now)).await.unwrap(),
                at(next)
            );
            let mut expected: Vec<String> = kept
                .into_iter()
                .map(|hour| name(&bundle, hour))
                .chain([name(&old_cluster_bundle, 0)])
                .collect();
            let mut found = schedule.target.list().await.unwrap();
            expected.sort();
            found.sort();
            assert_eq!(found, expected, "at {now}");
        }
        let file = schedule.target.fetch(&dir.path().join("scratch")).await.unwrap();
        let sealed = trierarch_raft::backup::verify(&file, &mut |_, _| ())
            .unwrap()
            .attachment;
        assert!(
            Bundle::open(std::str::from_utf8(&sealed).unwrap(), &bundle.token().unwrap()).is_ok(),
            "it is of the newer cluster"
        );
    }

    // A directory in the place of the next backup makes its write fail.
    let directory = dir.path().join("backups");
    let store_id = crate::rotation::backup(&store, &bundle)
        .await
        .unwrap()
        .header()
        .cluster_id
        .clone();
    std::fs::create_dir(directory.join(format!(".partial-{store_id}-1"))).unwrap();
    let schedule = Schedule {
        target: Target::Directory(directory.clone()),
        every: HOUR,
        keep: NonZeroUsize::MIN,
    };
    back_up_if_due(&schedule, &store, &bundle, at(40)).await.unwrap_err();
    assert!(
        [20, 27]
            .iter()
            .all(|hour| directory.join(name(&bundle, *hour)).exists())
    );
    store.close().await;
}

#[actix_rt::test]
async fn a_crash_causes_no_second_backup() {
    let dir = tempfile::tempdir().unwrap();
    let bundle = new_bundle();
    let store = open_store(dir.path(), 1, &bundle).await;
    store.initialize().await.unwrap();
    store.linearizable_view(HOUR).await.unwrap();

    let directory = dir.path().join("backups");
    let setup = Arc::new(Setup {
        schedule: Some(Schedule {
            target: Target::Directory(directory.clone()),
            every: HOUR,
            keep: NonZeroUsize::MAX,
        }),
        store: store.clone(),
        bundle,
        failure_path: dir.path().join(FAILURE),
        is_failing: AtomicBool::new(false),
    });
    let components = Components::default();
    let tree = components.start(vec![Child::new::<StoreBackups>("backups", setup)]);
    let last_success = || components.list()[0].last_success;
    let write_times = || {
        let files = std::fs::read_dir(&directory).unwrap();
        Vec::from_iter(files.map(|file| file.unwrap().metadata().unwrap().modified().unwrap()))
    };
    until("the first backup is saved", || last_success().is_some()).await;
    let first_success = last_success();
    let written = write_times();

    assert!(components.crash("backups"));
    until("the schedule runs again", || last_success() != first_success).await;
    assert_eq!(write_times(), written);

    tree.stop().await;
    store.close().await;
}

#[tokio::test]
async fn an_unreadable_target_is_not_an_empty_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backups");
    let target = Target::Directory(path.clone());
    assert!(target.list().await.unwrap().is_empty());

    // Even root cannot read a link to itself.
    std::os::unix::fs::symlink(&path, &path).unwrap();
    target.list().await.unwrap_err();
}

#[test]
fn unsupported_urls_are_not_treated_as_directories() {
    for text in ["gs://bucket", "s3:///prefix"] {
        assert!(
            Target::open(text)
                .unwrap_err()
                .to_string()
                .contains("s3://BUCKET/PREFIX")
        );
    }
}
