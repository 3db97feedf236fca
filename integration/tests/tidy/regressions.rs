//! Checks how `integration/benches/regressions` judges figures, without measuring any.

use std::process::Command;

use serde_json::{Value, json};

use crate::root;

fn row(unit: &str, current: &[f64], released: &[f64]) -> Value {
    json!({"title": "figure", "unit": unit, "current": current, "released": released})
}

#[track_caller]
fn check(rows: &[Value], passes: bool, expected: &str) {
    let file = tempfile::NamedTempFile::new().expect("the temporary directory is writable");
    serde_json::to_writer(&file, rows).expect("the file is writable");
    let output = Command::new(root().join("integration/benches/regressions"))
        .arg("--saved")
        .arg(file.path())
        .output()
        .expect("the script starts");
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() == passes && printed.contains(expected),
        "{printed}"
    );
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs Python")]
fn a_loss_of_ten_per_cent_and_any_gain_pass() {
    let rows = [
        row("requests/s", &[900.0], &[1000.0]),
        row("requests/s", &[2000.0], &[1000.0]),
        row("ms", &[44.0], &[40.0]),
        row("MiB", &[50.0], &[95.0]),
    ];
    check(&rows, true, "0 of 4 figures");
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs Python")]
fn one_larger_loss_fails() {
    let gain = row("pods/s", &[2000.0], &[1000.0]);
    check(&[gain, row("pods/s", &[899.0], &[1000.0])], false, "-10.1 % | LOSS");
    check(&[row("ms", &[45.0], &[40.0])], false, "-12.5 % | LOSS");
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs Python")]
fn the_median_decides() {
    let released = [100.0; 3];
    check(&[row("pods/s", &[99.0, 10.0, 100.0], &released)], true, "-1.0 % | ok");
    check(
        &[row("pods/s", &[80.0, 500.0, 85.0], &released)],
        false,
        "-15.0 % | LOSS",
    );
}

#[test]
#[cfg_attr(not(full_tests), ignore = "needs Python")]
fn a_missing_figure_fails() {
    check(&[], false, "nothing was measured");
    check(&[row("ms", &[40.0], &[])], false, "not measured in every round");
    check(&[row("MiB", &[0.0], &[95.0])], false, "not measured in every round");
}
