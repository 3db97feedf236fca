//! A test program, and what it needs from the machine.

use std::path::PathBuf;

/// The end-to-end suites in the order in which they start. The longest come first, so that none runs alone at the end.
/// The suites that are not listed are short.
const SUITE_ORDER: [&str; 9] = [
    "applications",
    "real_machines",
    "store_faults",
    "ui",
    "cluster_faults",
    "user_sequence",
    "restarts",
    "outages",
    "kubectl_compatible",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// An end-to-end suite that loads all cores and checks the timing of elections.
    Exclusive,
    /// An end-to-end suite, which starts clusters.
    Suite,
    /// A program that needs root, but no cluster.
    Root,
    Plain,
}

impl Class {
    /// Classifies a program in the `tests` folder of the package in `directory`.
    pub(crate) fn of(directory: &str, target: &str) -> Self {
        match (directory, target) {
            ("integration", "steady" | "leader_kills") => Self::Exclusive,
            ("integration", "tidy") => Self::Plain,
            ("integration", _) => Self::Suite,
            _ if target.starts_with("root") => Self::Root,
            _ => Self::Plain,
        }
    }

    pub(crate) fn is_end_to_end(self) -> bool {
        self <= Self::Suite
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    /// The package's directory, followed by `:` and the target's name unless the program has unit tests.
    pub(crate) name: String,
    pub(crate) class: Class,
    pub(crate) package_dir: PathBuf,
    pub(crate) executable: PathBuf,
}

impl Program {
    /// Returns a key that is lower for the programs that start earlier.
    pub(crate) fn rank(&self) -> (Class, usize) {
        let target = self.name.strip_prefix("integration:");
        let position = SUITE_ORDER.iter().position(|suite| Some(*suite) == target);
        (self.class, position.unwrap_or(SUITE_ORDER.len()))
    }

    pub(crate) fn log_name(&self) -> String {
        self.name.replace(['/', ':'], "-") + ".log"
    }
}
