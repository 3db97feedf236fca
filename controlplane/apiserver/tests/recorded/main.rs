//! Replays requests that were recorded against a real Kubernetes API server, and expects the same status codes,
//! messages and objects.
//!
//! The sequences are in `integration/recorded/*.yaml`. The responses of Kubernetes are next to them in `*.answers`, one
//! line per step. To record again, run `TRIERARCH_RECORD=KUBECONFIG cargo test --workspace --test recorded`
//! against an API server without controllers. `TRIERARCH_SEQUENCE=NAME` limits a run to one file.

#[path = "../support/mod.rs"]
mod support;

mod compare;
mod dialects;
mod generated;
mod normal;
mod sequence;

use std::path::{Path, PathBuf};

use sequence::{RecordedResponse, Sequence};
use support::{Standalone, client};

fn folder() -> PathBuf {
    // Read at run time, because a target directory may be shared with another checkout.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("../../integration/recorded")
}

fn sequences() -> Vec<PathBuf> {
    let only = std::env::var("TRIERARCH_SEQUENCE").ok();
    let mut files: Vec<PathBuf> = std::fs::read_dir(folder())
        .expect("the folder of sequences")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "yaml"))
        .filter(|path| {
            only.as_deref()
                .is_none_or(|only| path.file_stem().is_some_and(|stem| stem == only))
        })
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no matching sequence file was found");
    files
}

fn read(path: &Path) -> Sequence {
    let text = std::fs::read_to_string(path).expect("a readable sequence");
    serde_yaml::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_match_those_of_kubernetes() {
    match std::env::var("TRIERARCH_RECORD") {
        Ok(kubeconfig) => record(&client::Client::of_kubeconfig(&kubeconfig)).await,
        Err(_unset) => replay().await,
    }
}

async fn record(client: &client::Client) {
    for path in sequences() {
        let responses = read(&path)
            .play(client, true)
            .await
            .unwrap_or_else(|error| panic!("{}: {error:#}", path.display()));
        let lines: Vec<String> = responses
            .iter()
            .map(|response| serde_json::to_string(response).expect("JSON"))
            .collect();
        std::fs::write(path.with_extension("answers"), lines.join("\n") + "\n").expect("a writable folder");
    }
}

async fn replay() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = client::Client::of(&server);
    let played = futures::future::join_all(sequences().into_iter().map(|path| {
        let client = client.clone();
        async move {
            let sequence = read(&path);
            let ours = sequence.play(&client, false).await;
            (path, sequence, ours)
        }
    }))
    .await;
    let mut report = String::new();
    let (mut steps, mut different) = (0, 0);
    for (path, sequence, ours) in played {
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let ours = match ours {
            Ok(ours) => ours,
            Err(error) => {
                report.push_str(&format!("{name} ({}): {error:#}\n", sequence.about));
                different += 1;
                continue;
            }
        };
        let text = std::fs::read_to_string(path.with_extension("answers"))
            .unwrap_or_else(|error| panic!("{name} was not recorded: {error}"));
        let recorded: Vec<RecordedResponse> = text
            .lines()
            .map(|line| serde_json::from_str(line).expect("a recorded response"))
            .collect();
        assert_eq!(recorded.len(), sequence.steps.len(), "{name} must be recorded again");
        for (index, ((step, recorded), ours)) in sequence.steps.iter().zip(&recorded).zip(&ours).enumerate() {
            assert_eq!(recorded.request, step.request, "{name} must be recorded again");
            steps += 1;
            let found = compare::differences(step, recorded, ours);
            if !found.is_empty() {
                different += 1;
                report.push_str(&format!("{name} step {index}: {}\n", step.request));
                for difference in found {
                    report.push_str(&format!("    {difference}\n"));
                }
            }
        }
    }
    server.stop().await;
    assert!(report.is_empty(), "{different} of {steps} responses differ\n{report}");
}
