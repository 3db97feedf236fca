//! Builds the tests with cargo, and reads its JSON messages.

use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::clock;
use crate::options::Options;
use crate::program::{Class, Program};

/// The kernel shares CPU time equally among sessions, so a background build gets its own, with the lowest priority.
const IN_BACKGROUND: &str = r#"{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 cargo "$@""#;

pub(crate) struct Workspace {
    root: PathBuf,
    pub(crate) target_dir: PathBuf,
    pub(crate) root_targets: Vec<RootTarget>,
}

/// An end-to-end suite, or another test program that needs root. Its manifest has `test = false`, so that a plain
/// `cargo test` leaves it out.
pub(crate) struct RootTarget {
    /// See [`Program::name`].
    pub(crate) name: String,
    pub(crate) class: Class,
    cargo_option: String,
}

/// One run of cargo.
pub(crate) struct Stage {
    title: &'static str,
    arguments: Vec<String>,
    /// Whether this stage builds the executables that tests call, and any end-to-end suites. It is the first stage, and
    /// the others run beside tests.
    pub(crate) builds_executables: bool,
    /// Whether cargo runs at the lowest priority.
    in_background: bool,
}

/// The result of a [`Stage`].
pub(crate) struct Build {
    pub(crate) title: &'static str,
    pub(crate) elapsed: Duration,
    pub(crate) is_success: bool,
    /// The compiler's and Clippy's errors and warnings.
    pub(crate) diagnostics: Vec<String>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

impl Workspace {
    pub(crate) fn read() -> io::Result<Self> {
        let output = Command::new("cargo")
            .args(["metadata", "--no-deps", "--format-version=1"])
            .stderr(Stdio::inherit())
            .output()?;
        let metadata: Value = serde_json::from_slice(&output.stdout)?;
        let mut workspace = Self {
            root: text(&metadata["workspace_root"]).into(),
            target_dir: text(&metadata["target_directory"]).into(),
            root_targets: Vec::new(),
        };
        for package in items(&metadata["packages"]) {
            let directory = workspace.directory_of(package);
            for target in items(&package["targets"]).filter(|target| target["kind"][0] == "test") {
                let name = text(&target["name"]);
                let class = Class::of(&directory, name);
                let is_plain = class == Class::Plain;
                if target["test"] != is_plain {
                    return Err(io::Error::other(format!(
                        "the test program {name} needs `test = {is_plain}` in {directory}/Cargo.toml"
                    )));
                }
                workspace.root_targets.extend((!is_plain).then(|| RootTarget {
                    name: format!("{directory}:{name}"),
                    class,
                    cargo_option: format!(" --test={name}"),
                }));
            }
        }
        Ok(workspace)
    }

    /// Returns the runs of cargo, in order. All build the whole workspace with its tests' features, so that no crate is
    /// compiled twice.
    pub(crate) fn stages(&self, options: &Options) -> Vec<Stage> {
        let stage = |title, words: &str| Stage {
            title,
            arguments: Vec::from_iter(words.split(' ').map(str::to_owned).chain(options.cargo_options.clone())),
            builds_executables: false,
            in_background: !options.keeps_priority,
        };
        let selected = |is_end_to_end: bool| {
            let targets = self.root_targets.iter().filter(|target| {
                target.class.is_end_to_end() == is_end_to_end
                    && options.reason_to_skip(&target.name, target.class).is_none()
            });
            String::from_iter(targets.map(|target| target.cargo_option.as_str()))
        };

        // Cargo may finish a test before an executable that the test calls, so the executables have their own stage.
        // Selecting a test or an example gives them the tests' features.
        let suites = selected(true);
        let targets = if suites.is_empty() { " --examples" } else { &suites };
        let mut stages = vec![Stage {
            builds_executables: true,
            in_background: false,
            ..stage(
                "the programs and the end-to-end suites",
                &format!("build --keep-going --bins{targets}"),
            )
        }];

        // Left to itself, cargo builds the store's unit tests last, and they wait for minutes.
        stages.push(stage("the libraries' unit tests", "test --no-run --lib"));
        let root_tests = selected(false);
        if !root_tests.is_empty() {
            stages.push(stage(
                "the tests that need root",
                &format!("build --keep-going{root_tests}"),
            ));
        }
        let examples = if options.is_quick { "" } else { " --examples" };
        stages.push(stage(
            "the other tests",
            &format!("build --keep-going --tests{examples}"),
        ));
        stages
    }

    /// Runs a stage, and passes each of its test programs to `compiled` as soon as it can run.
    pub(crate) fn build(&self, stage: &Stage, compiled: &mut dyn FnMut(Program)) -> Build {
        let began = clock::now();
        let mut diagnostics = Vec::new();
        let result = self.run_cargo(stage, compiled, &mut diagnostics);
        diagnostics.extend(result.as_ref().err().map(|error| format!("cannot run cargo: {error}")));
        Build {
            title: stage.title,
            elapsed: began.elapsed(),
            is_success: result.unwrap_or(false),
            diagnostics,
        }
    }

    fn run_cargo(
        &self,
        stage: &Stage,
        compiled: &mut dyn FnMut(Program),
        diagnostics: &mut Vec<String>,
    ) -> io::Result<bool> {
        let mut command = Command::new(if stage.in_background { "setsid" } else { "cargo" });
        if stage.in_background {
            command.args(["sh", "-c", IN_BACKGROUND, "sh"]);
        }
        command
            .args(&stage.arguments)
            .args(["--workspace", "--message-format=json"]);
        command.args((!stage.builds_executables).then_some("--quiet"));
        // `cargo run` has set these for this program. ring's build script watches them, so a later cargo command without
        // them would compile ring and everything above it again.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&name);
            }
        }
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut suites = Vec::new();
        for line in BufReader::new(child.stdout.take().expect("the output is piped")).lines() {
            let message: Value = serde_json::from_str(&line?).unwrap_or_default();
            diagnostics.extend(message["message"]["rendered"].as_str().map(str::to_owned));
            match self.test_program(&message) {
                Some(program) if program.class.is_end_to_end() != stage.builds_executables => {}
                Some(program) if stage.builds_executables => suites.push(program),
                Some(program) => compiled(program),
                None => {}
            }
        }
        let is_success = child.wait()?.success();
        // The suites run `trierarch` without depending on it in cargo, so they wait for the whole stage.
        suites.sort_by_key(Program::rank);
        suites.into_iter().filter(|_| is_success).for_each(compiled);
        Ok(is_success)
    }

    fn test_program(&self, message: &Value) -> Option<Program> {
        let executable = message["executable"].as_str()?;
        let directory = self.directory_of(message);
        let target = text(&message["target"]["name"]);
        let (name, class) = match text(&message["target"]["kind"][0]) {
            "test" => (format!("{directory}:{target}"), Class::of(&directory, target)),
            _ if message["profile"]["test"] != true => return None,
            "lib" => (directory.clone(), Class::Plain),
            _ => (format!("{directory}:{target}"), Class::Plain),
        };
        Some(Program {
            name,
            class,
            package_dir: self.root.join(directory),
            executable: executable.into(),
        })
    }

    /// Returns the directory of a package or an artifact, relative to the workspace.
    fn directory_of(&self, item: &Value) -> String {
        let directory = Path::new(text(&item["manifest_path"])).parent();
        let relative = directory.and_then(|directory| directory.strip_prefix(&self.root).ok());
        relative.unwrap_or(Path::new("")).display().to_string()
    }
}
