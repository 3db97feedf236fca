//! Runs the runner with the real cargo on a small package, whose test is compiled sooner than the executable it calls.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

const MANIFEST: &str = r#"
[package]
name = "sample"
edition = "2024"

[[bin]]
name = "sample"
test = false

[workspace]
"#;
const TEST: &str = r#"
#[test]
fn the_executable_succeeds() {
    assert!(std::process::Command::new(env!("CARGO_BIN_EXE_sample")).status().unwrap().success());
}
"#;
/// Delays the executable, as the size of a real one does.
const SLOW_COMPILER: &str = r#"#!/usr/bin/env bash
case " $* " in *" src/main.rs "*) sleep 1 ;; esac
exec "$@"
"#;

fn write(root: &Path, name: &str, text: &str) {
    let path = root.join(name);
    fs::create_dir_all(path.parent().expect("the file is below the root")).expect("the directory is writable");
    fs::write(path, text).expect("the directory is writable");
}

/// Replaces the executable's source and runs the runner. Returns whether the test passed, or `None` if it did not run.
fn run_with(root: &Path, arguments: &[&str], source: &str) -> Option<bool> {
    write(root, "src/main.rs", source);
    let output = Command::new(env!("CARGO_BIN_EXE_trierarch-test-runner"))
        .arg("--keep-priority")
        .args(arguments)
        .current_dir(root)
        .env("CARGO_TARGET_DIR", root.join("target"))
        .env("CARGO_BUILD_JOBS", "2")
        .env("RUSTC_WORKSPACE_WRAPPER", root.join("compile"))
        .output()
        .expect("the runner starts");

    let has_run = String::from_utf8_lossy(&output.stdout).contains(":caller");
    assert!(has_run || !output.status.success(), "{output:?}");
    has_run.then_some(output.status.success())
}

#[test]
fn a_test_calls_only_the_executable_of_the_current_source() {
    for arguments in [&["--quick"][..], &[]] {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        write(root, "Cargo.toml", MANIFEST);
        write(root, "src/lib.rs", "");
        write(root, "tests/caller.rs", TEST);
        write(root, "compile", SLOW_COMPILER);
        fs::set_permissions(root.join("compile"), fs::Permissions::from_mode(0o755)).unwrap();

        let run = |source| run_with(root, arguments, source);
        assert_eq!(run("fn main() {}"), Some(true), "{arguments:?}, first build");
        assert_eq!(run("fn main() { panic!() }"), Some(false), "{arguments:?}, rebuild");
        assert_eq!(run("fn main() {"), None, "{arguments:?}, failed build");
    }
}
