//! A test program, and what it needs from the machine.

use std::path::PathBuf;

/// The programs that take longest. They start first, so that none runs alone at the end.
const LONGEST: [&str; 13] = [
    "integration:applications",
    "integration:real_machines",
    "integration:volume_data",
    "integration:store_faults",
    "integration:ui",
    "integration:cluster_faults",
    "integration:restarts",
    "integration:user_sequence",
    "integration:kubectl_compatible",
    "integration:outages",
    "integration:pod_network",
    "raft",
    "controlplane/apiserver:api",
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
    /// The package's directory, followed by `:` and the target's name unless the program has a library's unit tests.
    pub(crate) name: String,
    pub(crate) class: Class,
    pub(crate) package_dir: PathBuf,
    pub(crate) executable: PathBuf,
}

impl Program {
    /// Returns a key that is lower for the programs that start earlier.
    pub(crate) fn rank(&self) -> (Class, usize) {
        let position = LONGEST.iter().position(|name| *name == self.name);
        (self.class, position.unwrap_or(LONGEST.len()))
    }

    pub(crate) fn is_long(&self) -> bool {
        LONGEST.contains(&self.name.as_str())
    }

    pub(crate) fn log_name(&self) -> String {
        self.name.replace(['/', ':'], "-") + ".log"
    }
}
