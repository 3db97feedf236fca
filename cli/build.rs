//! Sets a linker option, and finds the Git commit that the program is built from. Only this crate learns the commit at
//! compile time, so that a new commit recompiles no library.

use std::path::{Path, PathBuf};
use std::process::Command;

const COMMIT_DIGITS: usize = 8;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // On a page fault, Linux maps the surrounding 64 KiB of the file. With this alignment, those ranges are the same in
    // all processes, so that a machine keeps fewer pages mapped. It is the default on ARM.
    println!("cargo::rustc-link-arg-bins=-Wl,-z,max-page-size=65536");

    let note = if is_quick() {
        " (quick build, not optimised)"
    } else {
        ""
    };
    println!("cargo::rustc-env=TRIERARCH_BUILD_NOTE={note}");

    let number = env!("CARGO_PKG_VERSION");
    match commit() {
        Some(commit) => {
            watch_head();
            println!("cargo::rustc-env=TRIERARCH_VERSION={number}+{commit}");
        }
        None => println!("cargo::rustc-env=TRIERARCH_VERSION={number}"),
    }
}

/// Cargo passes only the name of the profile that `quick` inherits from, so its settings identify it.
fn is_quick() -> bool {
    std::env::var("OPT_LEVEL").is_ok_and(|level| level == "0")
        && std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_none()
}

fn commit() -> Option<String> {
    // In a source archive, Git would report the commit of any repository that the archive was unpacked in.
    if !Path::new("../.git").exists() {
        return None;
    }
    Some(git(&["rev-parse", "HEAD"])?.get(..COMMIT_DIGITS)?.to_owned())
}

/// Makes cargo run this script again when `HEAD` or its branch changes. Cargo always runs a script that names a missing
/// file, so only existing paths are named.
fn watch_head() {
    let git_path = |name: &str| git(&["rev-parse", "--git-path", name]).map(PathBuf::from);
    // With the reftable format, these folders replace the files of `HEAD` and of the branches.
    let shared_tables = git(&["rev-parse", "--git-common-dir"]).map(|folder| Path::new(&folder).join("reftable"));
    // A packed branch has no file. The next commit creates one in the folder that is watched instead.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"])
        .and_then(|name| git_path(&name))
        .and_then(|file| file.ancestors().find(|path| path.exists()).map(Path::to_owned));
    let paths = [git_path("HEAD"), git_path("reftable"), shared_tables, branch];
    for path in paths.into_iter().flatten().filter(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

/// Returns the output of a Git command, or `None` if Git is missing or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
