//! Runs the `sh` blocks of the README and of the tutorial as an ordinary user, outside the checkout and without kubectl.
//!
//! Each page runs in network and PID namespaces of its own, so that its default ports are free and its processes end
//! with it. That needs root. One test needs no privileges, because it runs the tutorial beside whatever else the
//! machine runs.
//!
//! Set `TRIERARCH_BINARY` to test an installed program, and pass `--nocapture` to see the output.

#![allow(
    clippy::print_stdout,
    reason = "the output is the source of the examples in the pages"
)]

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use trierarch_integration::cluster::{binary, succeed};

const TUTORIAL: &str = "docs/manual/start/tutorial.md";
/// Runs its arguments, and prints the end of the cluster's logs if they fail. As PID 1, bash reaps orphaned processes.
const WRAPPER_SCRIPT: &str = r#"
    ip link set lo up && timeout 600 "$@" && exit
    find home -name '*.log' -not -path '*/pods/*' -exec tail -n 15 {} +
    exit 1"#;

/// Keeps the tutorial's cluster apart from the user's own, and removes it in any case. `up` does not need curl, so bash
/// sends the requests.
const BESIDE_OTHER_CLUSTERS: &str = r#"
    trierarch() {
      [ "$1" != up ] || set -- "$@" --name "t$PORT" --port "$((PORT + 1))" --timeout 120
      "$PROGRAM" "$@" || return
      [ "$1" != demo ] || sed -i "s/30080/$PORT/" hello/hello.yaml
    }
    curl() {
      for _ in {1..300}; do
        (exec 3<>"/dev/tcp/127.0.0.1/$PORT" && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && grep Hello <&3) && return
        sleep 0.1
      done
      return 1
    }
    trap '[ $? = 0 ] || tail -n 15 data/log/*.log || true; "$PROGRAM" down --images' EXIT
"#;

/// Returns the commands in the `sh` blocks of a page, except the one that would run the tests again.
fn commands(page: &str) -> String {
    let blocks = page
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next());
    let lines = blocks.flat_map(str::lines).filter(|line| !line.starts_with("./test"));
    lines.map(|line| format!("{line}\n")).collect()
}

fn write_script(path: &Path, body: &str) -> Result<()> {
    fs::write(path, format!("#!/bin/sh\n{body}\n"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

/// Runs the commands of a page, each of which must succeed, and returns their output.
fn follow(page: &str) -> Result<String> {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").context("cargo must run this test")?;
    let package = Path::new(&package);
    let page = commands(&fs::read_to_string(package.join("..").join(page))?);
    // The README calls the program as `./trierarch`.
    let script = format!("trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR\nln -s ../bin/trierarch .\n{page}");
    let work = tempfile::tempdir_in("/var/tmp")?;
    let bin = work.path().join("bin");
    fs::create_dir(&bin)?;
    // The sample application contains the program, and debug information would make its image three times as large.
    let program = bin.join("program");
    succeed(Command::new("strip").arg("-o").arg(&program).arg(binary()?))?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let wrapper = format!(
        r#"[ "$1" != up ] || set -- "$@" --timeout 120; exec {} "$@""#,
        program.display()
    );
    write_script(&bin.join("trierarch"), &wrapper)?;
    write_script(&bin.join("kubectl"), "echo 'kubectl is not installed' >&2; exit 127")?;
    let output = succeed(
        Command::new("unshare")
            .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(["bash", "-c", WRAPPER_SCRIPT, "bash"])
            .arg(package.join("as-user"))
            .arg(work.path())
            .args(["bash", "-euc", &script])
            .current_dir(work.path()),
    )?;
    println!("{output}");
    Ok(output)
}

#[test]
#[cfg_attr(quick_tests, ignore = "needs root")]
fn the_commands_of_the_readme_work() -> Result<()> {
    let output = follow("README.md")?;
    let running = output
        .lines()
        .filter(|line| line.starts_with("hello-") && line.contains("Running"));
    ensure!(running.count() == 3 && output.contains("is down"), "{output}");
    Ok(())
}

#[test]
#[cfg_attr(quick_tests, ignore = "needs root")]
fn the_commands_of_the_tutorial_work() -> Result<()> {
    check_tutorial(&follow(TUTORIAL)?)
}

#[test]
fn the_tutorial_works_for_the_current_user() -> Result<()> {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let port = (31080..31180)
        .step_by(2)
        .find(|port| is_free(*port) && is_free(port + 1));
    let page = commands(&fs::read_to_string(Path::new("..").join(TUTORIAL))?);
    let work = tempfile::tempdir_in("/var/tmp")?;

    let output = succeed(
        Command::new("timeout")
            .args(["500", "bash", "-euc", &format!("{BESIDE_OTHER_CLUSTERS}{page}")])
            .env("PROGRAM", fs::canonicalize(binary()?)?)
            .env("PORT", port.context("no node port is free")?.to_string())
            .env("TRIERARCH_DATA_DIR", work.path().join("data"))
            .env_remove("KUBECONFIG")
            .env_remove("SUDO_UID")
            .current_dir(work.path()),
    )?;
    check_tutorial(&output)
}

fn check_tutorial(output: &str) -> Result<()> {
    ensure!(output.matches("Hello from hello-").count() == 3, "{output}");
    ensure!(
        output.contains("The rollout is stuck.") && output.contains("Crashing in deployment/hello"),
        "{output}"
    );
    let leaders = output.lines().filter_map(|line| line.split_once("  leader  "));
    let terms: Vec<u64> = leaders
        .filter_map(|(_, rest)| rest.split_whitespace().next()?.parse().ok())
        .collect();
    ensure!(terms.first() < terms.last(), "no election took place: {output}");
    Ok(())
}
