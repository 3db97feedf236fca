//! Runs `cp` with the real kubectl and with ours on identical directories. Both must produce the same files.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use trierarch_integration::cluster::{run, succeed, text};
use trierarch_integration::steps::is_long;

use crate::{NAMESPACES, World};

/// Source paths in the container, whose working directory is `/`.
const REMOTE_SOURCES: &[&str] = &[
    "/data/dir",
    "/data/dir/",
    "/data/dir/.",
    "data/dir",
    "../data/dir",
    "/data/current",
    "/data/current/",
    "/data/current/.",
    "/data/with space",
    "/data/für",
    "/data/-dash",
    "/data/file",
    "/data/nothing",
];

/// Destination paths on the host.
const LOCAL_DESTINATIONS: &[&str] = &[
    ".",
    "here",
    "here/",
    "here/.",
    "./here",
    "new",
    "new/",
    "deep/er",
    "link",
    "here/../other",
    "taken",
];

/// Source paths on the host.
const LOCAL_SOURCES: &[&str] = &[
    "dir",
    "dir/",
    "dir/.",
    "./dir",
    ".",
    "file",
    "current",
    "with space",
    "für",
    "./-dash/",
];

/// Destination paths, relative to a directory in the container.
const REMOTE_DESTINATIONS: &[&str] = &[
    "",
    "/",
    "/here",
    "/here/",
    "/here/.",
    "/new",
    "/new/",
    "/here/../other",
    "/taken",
];

const CREATE_FILES_SCRIPT: &str = "mkdir -p /data/dir/sub /data/dir/hollow '/data/with space' /data/für /data/-dash && cd /data && echo a >dir/a && echo b >dir/sub/b && \
                    ln -s a dir/link && ln -s dir current && echo x >'with space/x y' && echo x >für/ü && echo x >-dash/-x && echo f >file";

/// Creates the pod `box`, which has busybox, unless an earlier step has done so.
pub(crate) fn prepare(world: &World) -> Result<()> {
    if world.real(&["get", "pod/box"]).is_ok() {
        return Ok(());
    }

    let folder = tempfile::tempdir()?;
    std::fs::copy("/bin/busybox", folder.path().join("busybox")).context("busybox-static is needed")?;
    let file = "FROM scratch\nCOPY busybox /bin/busybox\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nCMD [\"sleep\", \"100000\"]\n";
    std::fs::write(folder.path().join("Containerfile"), file)?;
    let data_dir = world.kubeconfig.parent().context("the kubeconfig is in a directory")?;
    succeed(
        Command::new(&world.ours)
            .args(["build", "-t", "copies:1"])
            .arg(folder.path())
            .env("TRIERARCH_DATA_DIR", data_dir),
    )?;
    world.real(&["run", "box", "--image=copies:1", "--image-pull-policy=Never"])?;
    world.real(&["wait", "pod/box", "--for=condition=Ready", "--timeout=120s"])?;
    world.exec_script(CREATE_FILES_SCRIPT).map(drop)
}

impl World {
    fn real(&self, words: &[&str]) -> Result<String> {
        succeed(
            Command::new(&self.real)
                .args(["-n", NAMESPACES[0]])
                .args(words)
                .env("KUBECONFIG", &self.kubeconfig),
        )
    }

    /// Runs a script in the container and returns its output.
    fn exec_script(&self, script: &str) -> Result<String> {
        self.real(&["exec", "box", "--", "sh", "-c", script])
    }

    /// Runs `cp` with our kubectl or the real one. Returns whether it succeeded, and its standard error.
    fn copy(&self, ours: bool, directory: &Path, from: &str, to: &str) -> Result<(bool, String)> {
        let mut command = Command::new(if ours { &self.ours } else { &self.real });
        command
            .args(ours.then_some("kubectl"))
            .args(["-n", NAMESPACES[0], "cp", from, to]);
        let output = run(command.env("KUBECONFIG", &self.kubeconfig).current_dir(directory))?;
        Ok((output.status.success(), text(&output.stderr)))
    }
}

/// Returns every path below `root`, with the content of each file and the target of each symlink.
fn files(root: &Path) -> Result<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![root.to_owned()];
    while let Some(directory) = waiting.pop() {
        for entry in std::fs::read_dir(&directory)? {
            let path = entry?.path();
            let name = path.strip_prefix(root)?.display().to_string();
            let content = if path.is_symlink() {
                format!("-> {}", std::fs::read_link(&path)?.display())
            } else if path.is_dir() {
                waiting.push(path);
                "a directory".to_owned()
            } else {
                std::fs::read_to_string(&path)?
            };
            found.insert(name, content);
        }
    }
    Ok(found)
}

/// Creates a destination directory with existing files, some of which have the same names as the copied files.
fn users_directory() -> Result<tempfile::TempDir> {
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name);
    for name in ["here/sub", "here/dir", "linked"] {
        std::fs::create_dir_all(path(name))?;
        std::fs::write(path(name).join("mine"), "mine")?;
    }
    std::fs::write(path("here/a"), "old")?;
    std::fs::write(path("taken"), "taken")?;
    symlink("linked", path("link"))?;
    Ok(directory)
}

pub(crate) fn compare(world: &World) -> Result<()> {
    prepare(world)?;
    let problems = [out_of_a_pod(world)?, into_a_pod(world)?].concat();
    ensure!(
        problems.is_empty(),
        "{} copies differ:\n{}",
        problems.len(),
        problems.join("\n")
    );
    Ok(())
}

/// Returns the combinations to compare. The short form has every fifth, which includes each source and destination.
fn pairs(sources: &[&'static str], destinations: &[&'static str]) -> Vec<(&'static str, &'static str)> {
    let mut pairs = Vec::new();
    for (row, from) in sources.iter().enumerate() {
        for (column, to) in destinations.iter().enumerate() {
            if is_long() || (row + column) % 5 == 0 {
                pairs.push((*from, *to));
            }
        }
    }
    pairs
}

fn out_of_a_pod(world: &World) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for (from, to) in pairs(REMOTE_SOURCES, LOCAL_DESTINATIONS) {
        let source = format!("box:{from}");
        let (expected, found) = (users_directory()?, users_directory()?);
        let before = files(found.path())?;
        let (copied, stderr) = world.copy(false, expected.path(), &source, to)?;
        let (ours_copied, ours_stderr) = world.copy(true, found.path(), &source, to)?;
        let (expected, found) = (files(expected.path())?, files(found.path())?);
        // The real kubectl refuses to copy a file into a directory, and reports success for a source that does not
        // exist.
        let alike = if copied && from != "/data/nothing" {
            ours_copied && expected == found
        } else {
            before.iter().all(|file| found.get(file.0) == Some(file.1))
        };
        if !alike {
            problems
                .push(format!("cp {source} {to}\n  real: {copied} {stderr:?} {expected:?}\n  ours: {ours_copied} {ours_stderr:?} {found:?}"));
        }
    }
    Ok(problems)
}

fn into_a_pod(world: &World) -> Result<Vec<String>> {
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name);
    for name in ["dir/sub", "dir/hollow", "with space", "für", "-dash"] {
        std::fs::create_dir_all(path(name))?;
    }
    for name in ["dir/a", "dir/sub/b", "with space/x y", "für/ü", "-dash/-x", "file"] {
        std::fs::write(path(name), name)?;
    }
    symlink("a", path("dir/link"))?;
    symlink("dir", path("current"))?;
    let mut problems = Vec::new();
    for (from, to) in pairs(LOCAL_SOURCES, REMOTE_DESTINATIONS) {
        let mut copies = Vec::new();
        for ours in [false, true] {
            world.exec_script(
                "rm -rf /copy && mkdir -p /copy/here && echo mine >/copy/here/mine && echo taken >/copy/taken",
            )?;
            let (copied, stderr) = world.copy(ours, directory.path(), from, &format!("box:/copy{to}"))?;
            let listed = world.exec_script(
                "cd /copy && find . -exec stat -c '%a %u %F %N' {} + | sort && find . -type f -exec md5sum {} + | sort",
            )?;
            copies.push((copied, listed, stderr));
        }
        let [real, ours] = copies.as_slice() else {
            bail!("expected one result from each kubectl")
        };
        if (real.0, &real.1) != (ours.0, &ours.1) {
            problems.push(format!("cp {from} box:/copy{to}\n  real: {real:?}\n  ours: {ours:?}"));
        }
    }
    Ok(problems)
}
