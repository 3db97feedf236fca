//! Decides which test programs run at the same time.

use crate::program::{Class, Program};

/// A cluster uses about half a core. More clusters than this would compete for the disk.
const SUITES_MAX: usize = 6;

pub(crate) struct Queue {
    cores: usize,
    waiting: Vec<Program>,
    running: Vec<Program>,
}

impl Queue {
    pub(crate) fn new(cores: usize) -> Self {
        Self {
            cores,
            waiting: Vec::new(),
            running: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, program: Program) {
        self.waiting.push(program);
        self.waiting.sort_by_key(Program::rank);
    }

    pub(crate) fn finish(&mut self, program: &Program) {
        self.running.retain(|other| other != program);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    /// Returns a program that may start now, and counts it as running.
    pub(crate) fn start_next(&mut self) -> Option<Program> {
        let index = self.waiting.iter().position(|program| self.may_start(program))?;
        let program = self.waiting.remove(index);
        self.running.push(program.clone());
        Some(program)
    }

    /// There is one suite for each core, and one more program. The compiler uses the remaining CPU time.
    fn may_start(&self, program: &Program) -> bool {
        let is_exclusive = |program: &Program| program.class == Class::Exclusive;
        if self.waiting.iter().chain(&self.running).any(is_exclusive) {
            return is_exclusive(program) && self.running.is_empty();
        }
        let suites = self.running.iter().filter(|other| other.class == Class::Suite).count();
        self.running.len() <= self.cores && (program.class != Class::Suite || suites < self.cores.min(SUITES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the groups of programs that start together, if each group finishes before the next starts.
    fn groups(cores: usize, names: &[&str]) -> Vec<String> {
        let mut queue = Queue::new(cores);
        for name in names {
            let (directory, target) = name.split_once(':').unwrap();
            queue.add(Program {
                name: (*name).to_owned(),
                class: Class::of(directory, target),
                package_dir: directory.into(),
                executable: target.into(),
            });
        }
        let mut groups = Vec::new();
        while !queue.is_empty() {
            let started = Vec::from_iter(std::iter::from_fn(|| queue.start_next()));
            assert!(!started.is_empty(), "the queue is stuck after {groups:?}");
            started.iter().for_each(|program| queue.finish(program));
            let targets = started.iter().map(|program| program.executable.to_str().unwrap());
            groups.push(Vec::from_iter(targets).join(" "));
        }
        groups
    }

    const NAMES: [&str; 7] = [
        "raft:plain",
        "integration:soak",
        "integration:ui",
        "integration:steady",
        "cli:root",
        "integration:applications",
        "integration:leader_kills",
    ];

    #[test]
    fn exclusive_suites_run_alone_and_long_suites_start_first() {
        assert_eq!(
            groups(2, &NAMES),
            ["steady", "leader_kills", "applications ui root", "soak plain"]
        );
    }

    #[test]
    fn one_core_runs_one_suite_at_a_time() {
        assert_eq!(groups(1, &NAMES)[2..], ["applications root", "ui plain", "soak"]);
    }
}
