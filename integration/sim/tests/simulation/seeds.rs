//! The simulation tests that CI runs: many seeds, each in its own process, and a check that seeds are reproducible.

use std::process::Command;

fn simulate(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_trierarch-sim"))
        .args(arguments)
        .output()
        .expect("the program is built beside its tests");
    (
        output.status.success(),
        String::from_utf8(output.stdout).expect("it prints text"),
    )
}

/// Additional seeds that once revealed a bug. Each bug also has a regression test next to the code, because any code
/// change alters what a seed does.
const REGRESSION_SEEDS: [&str; 4] = ["2506", "10016", "10066", "21297"];

#[test]
fn regression_seeds_pass() {
    for seed in REGRESSION_SEEDS {
        let (passed, report) = simulate(&["--seed", seed]);
        assert!(passed, "{report}");
    }
}

#[test]
#[cfg_attr(quick_tests, ignore = "slow without optimisation")]
fn invariants_hold_for_many_seeds() {
    let seeds = if std::env::var_os("TRIERARCH_LONG").is_some() {
        "3000"
    } else {
        "100"
    };
    let (passed, report) = simulate(&["--seeds", seeds]);
    assert!(passed, "{report}");
}

#[test]
#[cfg_attr(quick_tests, ignore = "slow without optimisation")]
fn a_connected_majority_writes_whichever_other_links_fail() {
    // A prime, so that the sample has every old leader and every kind of history.
    let every = if std::env::var_os("TRIERARCH_LONG").is_some() {
        "1"
    } else {
        "17"
    };
    let (passed, report) = simulate(&["--links", "--every", every]);
    assert!(passed && report.contains("writes resumed"), "{report}");
}

#[test]
#[cfg_attr(quick_tests, ignore = "slow without optimisation")]
fn the_same_seed_gives_the_same_trace() {
    for seed in ["1", "2", "1000001"] {
        let runs: Vec<String> = (0..3).map(|_| simulate(&["--seed", seed, "--trace"]).1).collect();
        assert!(runs[0].lines().count() > 100, "{}", runs[0]);
        assert!(
            runs.iter().all(|run| *run == runs[0]),
            "seed {seed} is not reproducible"
        );
    }
    assert_ne!(simulate(&["--seed", "1"]).1, simulate(&["--seed", "2"]).1);
}
