//! Runs the Raft lab lessons on real processes with `trierarch raft lab run`, and checks that their predictions hold.
//!
//! ```text
//! cargo test --package trierarch-integration --test lab -- [--all] [--repetitions 3] [--reports DIR]
//! ```
//!
//! `--all` runs all lessons instead of two. `--reports` names the directory for the HTML and text reports.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test runner prints its results"
)]

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, bail};
use trierarch_integration::cluster::{binary, succeed};

const NAME: &str = "lbt";
const NETWORK: &str = "10.131.81.0";
/// The lessons of a short run.
const SHORT: [&str; 2] = ["02-leader-crash.yaml", "03-planned-transfer.yaml"];

struct Options {
    all: bool,
    /// Overrides the number of repetitions in the lesson files.
    repetitions: Option<String>,
    reports: Option<PathBuf>,
}

impl Options {
    /// Parses the arguments that follow the program name. Options of the standard test runner are ignored.
    fn read(words: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self {
            all: false,
            repetitions: Some("2".to_owned()),
            reports: None,
        };
        let mut words = words;
        while let Some(word) = words.next() {
            match word.as_str() {
                "--all" => (options.all, options.repetitions) = (true, None),
                "--repetitions" => options.repetitions = Some(words.next().context("--repetitions needs a number")?),
                "--reports" => options.reports = Some(words.next().context("--reports needs a directory")?.into()),
                _ => {}
            }
        }
        Ok(options)
    }
}

fn main() -> ExitCode {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("this test needs root: it creates network namespaces");
        return ExitCode::FAILURE;
    }
    let (mut passed, mut failed) = (0, 0);
    let outcome = Options::read(std::env::args().skip(1)).and_then(|options| {
        for lesson in lessons(&options)? {
            let name = lesson.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            match run_lesson(&lesson, &name, &options) {
                Ok(()) => {
                    passed += 1;
                    println!("test {name} ... ok");
                }
                Err(error) => {
                    failed += 1;
                    println!("test {name} ... FAILED\n     {error:#}");
                }
            }
        }
        Ok(())
    });
    if let Err(error) = &outcome {
        println!("test lessons ... FAILED\n     {error:#}");
        failed += 1;
    }
    let word = if failed == 0 { "ok" } else { "FAILED" };
    println!("\ntest result: {word}. {passed} passed; {failed} failed; 0 ignored; 0 measured; 0 filtered out");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn lessons(options: &Options) -> Result<Vec<PathBuf>> {
    // read at run time, because the target directory may be shared with another checkout
    let package =
        std::env::var_os("CARGO_MANIFEST_DIR").context("CARGO_MANIFEST_DIR is not set: run this test with cargo")?;
    let directory = Path::new(&package).join("../docs/lab");
    if !options.all {
        return Ok(SHORT.iter().map(|name| directory.join(name)).collect());
    }
    let mut files: Vec<PathBuf> = std::fs::read_dir(&directory)?
        .flatten()
        .map(|entry| entry.path())
        .collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    files.sort();
    Ok(files)
}

fn run_lesson(lesson: &Path, name: &str, options: &Options) -> Result<()> {
    let lab_dir = Path::new("/var/tmp/trierarch-test").join(NAME);
    let mut command = Command::new(binary()?);
    command
        .args(["raft", "lab", "run", "--name", NAME, "--network", NETWORK, "--lab-dir"])
        .arg(&lab_dir)
        .arg(lesson);
    if let Some(repetitions) = &options.repetitions {
        command.args(["--repetitions", repetitions]);
    }
    if let Some(reports) = &options.reports {
        std::fs::create_dir_all(reports)?;
        command.arg("--html").arg(reports.join(format!("{name}.html")));
    }
    let printed = succeed(&mut command)?;
    if let Some(reports) = &options.reports {
        std::fs::write(reports.join(format!("{name}.txt")), &printed)?;
    }
    if lab_dir.exists() {
        bail!("{} was left behind", lab_dir.display());
    }
    let links = trierarch_integration::traces::links()
        .into_iter()
        .filter(|name| name.starts_with("tri-lbt"));
    match links.count() {
        0 => Ok(()),
        left => bail!("{left} links were left behind"),
    }
}
