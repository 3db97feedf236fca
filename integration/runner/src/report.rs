//! Prints each result as it arrives, and a summary at the end.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::cargo::Build;
use crate::clock;
use crate::process::Outcome;
use crate::program::Program;

/// The number of slowest tests that the summary lists.
const SLOWEST: usize = 10;

pub(crate) struct Report {
    began: Instant,
    allows_warnings: bool,
    passed: u64,
    failed: u64,
    /// The diagnostics that were printed. Cargo repeats them in each stage, and for a library's unit tests.
    diagnostics: BTreeSet<String>,
    failures: Vec<String>,
    tests: Vec<(Duration, String)>,
}

impl Report {
    pub(crate) fn new(allows_warnings: bool) -> Self {
        Self {
            began: clock::now(),
            allows_warnings,
            passed: 0,
            failed: 0,
            diagnostics: BTreeSet::new(),
            failures: Vec::new(),
            tests: Vec::new(),
        }
    }

    pub(crate) fn add_build(&mut self, build: &Build) {
        for diagnostic in &build.diagnostics {
            if self.diagnostics.insert(diagnostic.clone()) {
                println!("{diagnostic}");
            }
        }
        let is_good = build.is_success && (self.allows_warnings || build.diagnostics.is_empty());
        let title = format!("building {}", build.title);
        self.print_line(is_good, build.elapsed, &title);
        if is_good {
            self.passed += 1;
        } else {
            self.failed += 1;
            self.failures.push(format!("{title}: there are errors or warnings"));
        }
    }

    pub(crate) fn add_program(&mut self, program: &Program, outcome: Outcome) {
        let (name, transcript) = (&program.name, outcome.transcript);
        let is_good = outcome.error.is_none() && transcript.failed == 0;
        self.passed += transcript.passed;
        if !is_good {
            // A program that crashes reports no failed test.
            self.failed += transcript.failed.max(1);
            let text = String::from_utf8_lossy(&transcript.text);
            println!("== output of {name}\n{text}");
            let failed_tests = text.lines().filter(|line| line.contains(" ... FAILED"));
            let reasons = failed_tests.chain(outcome.error.as_deref());
            self.failures.extend(reasons.map(|reason| format!("{name}: {reason}")));
        }
        let (passed, cpu_seconds) = (transcript.passed, outcome.cpu_time.as_secs());
        let title = format!("{name} ({passed} passed, {cpu_seconds} s of CPU time)");
        self.print_line(is_good, outcome.elapsed, &title);
        let tests = transcript.tests.into_iter();
        self.tests
            .extend(tests.map(|(test, time)| (time, format!("{name} {test}"))));
    }

    fn print_line(&self, is_good: bool, elapsed: Duration, title: &str) {
        let (clock, word) = (self.began.elapsed().as_secs(), if is_good { "ok" } else { "FAILED" });
        let seconds = elapsed.as_secs();
        println!("[{:2}:{:02}] {word:6} {seconds:4} s  {title}", clock / 60, clock % 60);
    }

    /// Prints the summary. `./test` reads its last line.
    pub(crate) fn finish(mut self) -> ExitCode {
        if self.tests.is_empty() {
            self.failed += 1;
            self.failures.push("no test has run".to_owned());
        }
        println!("== slowest tests");
        self.tests.sort();
        for (time, test) in self.tests.iter().rev().take(SLOWEST) {
            println!("{:4} s  {test}", time.as_secs());
        }
        for failure in &self.failures {
            println!("FAILED: {failure}");
        }
        println!("passed: {}; failed: {}", self.passed, self.failed);
        if self.failed == 0 {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_any_test_fails() {
        assert_eq!(Report::new(false).finish(), ExitCode::FAILURE);
    }
}
