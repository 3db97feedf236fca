use std::fs;
use std::time::Duration;

use super::*;

fn restic(root: &Path, change: impl FnOnce(&mut Repository)) -> Restic {
    let mut repository = Repository {
        location: root.join("repository").to_str().unwrap().to_owned(),
        password: "secret".to_owned(),
        ..Repository::default()
    };
    change(&mut repository);
    Restic::new(repository, &root.join("cache")).unwrap()
}

/// Returns a value that runs a shell script in `root` instead of restic.
fn scripted(root: &Path, script: &str) -> Restic {
    let arguments = vec!["-c".into(), format!("cd \"$0\"; {script}").into(), root.into()];
    let restic = restic(root, |_| {}).wrapped("/bin/sh".into(), arguments);
    restic.opened.set(String::new()).unwrap();
    restic
}

async fn wait_for(path: PathBuf) {
    let appears = async {
        while !path.exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), appears).await.unwrap();
}

fn sendable<F: Send>(future: F) -> F {
    future
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs restic")]
async fn a_snapshot_is_restored_and_its_damage_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let (root, tags) = (root.path(), ["a=1".to_owned(), "b".to_owned()]);
    let data: Vec<u8> = (0..50_000u32)
        .flat_map(|n| n.wrapping_mul(n).wrapping_mul(2_654_435_761).to_le_bytes())
        .collect();
    fs::create_dir(root.join("source")).unwrap();
    fs::write(root.join("source/file"), &data).unwrap();
    let restic = restic(root, |_| {});
    sendable(restic.open_or_create()).await.unwrap();
    let saved = sendable(restic.back_up(&root.join("source"), Path::new("."), &tags, &|_, _| {}))
        .await
        .unwrap();
    assert_eq!((saved.files, saved.bytes), (1, 200_000));
    assert_eq!(sendable(restic.snapshots(&tags)).await.unwrap()[0].id, saved.snapshot);
    sendable(restic.restore(&saved.snapshot, &root.join("restored"), &|_, _| {}))
        .await
        .unwrap();
    assert_eq!(fs::read(root.join("restored/file")).unwrap(), data);

    let directories = fs::read_dir(root.join("repository/data")).unwrap();
    let packs = directories.flat_map(|directory| fs::read_dir(directory.unwrap().path()).unwrap());
    let pack = packs
        .map(|pack| pack.unwrap().path())
        .max_by_key(|pack| pack.metadata().unwrap().len())
        .unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[100] ^= 1;
    fs::remove_file(&pack).unwrap();
    fs::write(&pack, bytes).unwrap();
    let error = sendable(restic.verify(&saved.snapshot, &|_, _| {})).await.unwrap_err();
    assert_eq!(error.cause, Cause::Damaged, "{error}");
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs restic")]
async fn a_known_repository_is_not_created_again() {
    let root = tempfile::tempdir().unwrap();
    let restic = restic(root.path(), |repository| repository.id = "1234".to_owned());
    assert_eq!(restic.open_or_create().await.unwrap_err().cause, Cause::NoRepository);
    assert!(!root.path().join("repository").exists());
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs restic")]
async fn an_incomplete_snapshot_and_an_oversized_file_are_failures() {
    let root = tempfile::tempdir().unwrap();
    let id = "a".repeat(ID_LENGTH);
    let restic = scripted(
        root.path(),
        &format!(r#"echo '{{"message_type":"summary","snapshot_id":"{id}"}}'; exit 3"#),
    );
    let error = restic
        .back_up(root.path(), Path::new("."), &[], &|_, _| {})
        .await
        .unwrap_err();
    assert!(error.message.contains("could not be read"), "{error}");
    let error = sendable(restic.read_file(&id, "/file", 10)).await.unwrap_err();
    assert!(error.message.contains("limit of 10 bytes"), "{error}");
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs restic")]
async fn a_cancelled_process_can_still_print_and_remove_its_lock() {
    let root = tempfile::tempdir().unwrap();
    let script = "trap 'echo bye; echo bye >&2; : >unlocked; exit' INT; : >locked; while :; do sleep 1; done";
    // A background job ignores SIGINT. Unlike restic, a shell cannot handle a signal that was ignored at its start.
    let script = format!("exec env --default-signal=INT sh -c \"{script}\"");
    let restic = scripted(root.path(), &script);
    tokio::select! {
        result = sendable(restic.prune()) => panic!("{result:?}"),
        () = wait_for(root.path().join("locked")) => {}
    }
    wait_for(root.path().join("unlocked")).await;
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs restic")]
async fn nothing_is_forgotten_without_the_id_of_a_snapshot() {
    let root = tempfile::tempdir().unwrap();
    let restic = scripted(root.path(), ": >called");

    restic.forget(&[]).await.unwrap();
    restic.forget(&[String::new()]).await.unwrap_err();
    assert!(!root.path().join("called").exists());

    restic.forget(&["a".repeat(ID_LENGTH)]).await.unwrap();
    assert!(root.path().join("called").exists());
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs restic")]
async fn a_failed_or_partial_listing_is_not_an_empty_repository() {
    let root = tempfile::tempdir().unwrap();

    for (script, is_complete) in [
        ("echo '[]'", true),
        (":", false),
        ("echo '[]'; exit 1", false),
        ("echo '[]'; echo 'could not load snapshot aa' >&2", false),
    ] {
        let restic = scripted(root.path(), script);
        assert_eq!(
            restic.snapshots(&["a".to_owned()]).await.is_ok(),
            is_complete,
            "{script}"
        );
    }
}
