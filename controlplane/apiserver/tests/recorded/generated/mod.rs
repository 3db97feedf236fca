//! Generates sequences of requests for every kind, records how Kubernetes responds, and compares our responses.
//!
//! `integration/recorded/generated/README.md` describes the data files, the variables and the reports.

#![expect(clippy::print_stdout, reason = "long runs print their progress and a summary")]

mod cases;
mod difference;
mod edits;
mod inputs;
mod isolation;
mod masks;
mod patches;
mod recorder;
mod recording;
mod replay;
mod report;
mod schema;
mod session;

use std::path::PathBuf;

use recording::Suite;
use report::Report;

use crate::support::client::Client;

/// The number of kinds that are sent to a server at the same time.
const CONCURRENT_KINDS: usize = 6;
/// The sample has one in this many cases.
const SAMPLE_INTERVAL: usize = 7;

fn data(name: &str) -> PathBuf {
    crate::folder().join("generated").join(name)
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_unset| panic!("{name} must be set"))
}

/// Returns whether `TRIERARCH_KINDS` selects a kind.
fn is_selected(kind: &str) -> bool {
    let patterns = std::env::var("TRIERARCH_KINDS").unwrap_or_else(|_unset| "*".to_owned());
    patterns.split(',').any(|pattern| report::matches(pattern, kind))
}

fn recorded_suites() -> Vec<Suite> {
    let mut files = inputs::files(variable("TRIERARCH_RECORDINGS").as_ref(), "zst");
    files.retain(|file| is_selected(&file.file_stem().unwrap_or_default().to_string_lossy()));
    assert!(!files.is_empty(), "no recording matches");
    files.iter().flat_map(|file| recording::read(file)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a tool that needs Kubernetes; integration/recorded/generated/run starts it"]
async fn record() {
    assert!(
        isolation::has_only_loopback(),
        "the servers must run in a network namespace with only loopback"
    );
    let client = Client::of_kubeconfig(&variable("TRIERARCH_RECORD"));
    recorder::record(&client, variable("TRIERARCH_RECORDINGS").as_ref()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a tool that needs the recordings that `record` writes"]
async fn compare() {
    if !isolation::has_only_loopback() {
        return isolation::run_in_namespace("generated::compare");
    }
    let reports = replay::replay(recorded_suites()).await;
    if std::env::var_os("TRIERARCH_UPDATE_OPEN").is_some() {
        report::rewrite_open(&reports);
    }
    reports.iter().for_each(Report::print_summary);
    report::assert_nothing_new(&reports);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(full_tests), ignore = "needs iproute2 and a network namespace")]
async fn the_sample_has_no_new_difference() {
    if !isolation::has_only_loopback() {
        return isolation::run_in_namespace("generated::the_sample_has_no_new_difference");
    }
    report::assert_nothing_new(&replay::replay(recording::read(&data("sample.zst"))).await);
}

#[test]
#[ignore = "a tool that needs the recordings that `record` writes"]
fn write_sample() {
    let mut suites = recorded_suites();
    suites.retain(|suite| !suite.target.is_third_party);
    for (index, suite) in suites.iter_mut().enumerate() {
        // The offset gives each kind different scripts. The first case creates the seed object, and is always needed.
        let mut cases = std::mem::take(&mut suite.cases).into_iter();
        suite.cases.extend(cases.next());
        suite
            .cases
            .extend(cases.skip(index % SAMPLE_INTERVAL).step_by(SAMPLE_INTERVAL));
    }
    recording::write(&data("sample.zst"), &suites, 19);
}
