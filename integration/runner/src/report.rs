//! Prints each result as it arrives, and a summary at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::cargo::Build;
use crate::clock;
use crate::options::Options;
use crate::process::Outcome;
use crate::program::Program;

/// The number of slowest tests that the summary lists.
const SLOWEST: usize = 10;

pub(crate) struct Report {
    began: Instant,
    options: Options,
    passed: u64,
    failed: u64,
    /// For each reason, the program of each skipped test.
    skipped: BTreeMap<String, Vec<String>>,
    /// The diagnostics that were printed. Cargo repeats them in each stage, and for a library's unit tests.
    diagnostics: BTreeSet<String>,
    failures: Vec<String>,
    tests: Vec<(Duration, String)>,
}

impl Report {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            began: clock::now(),
            options,
            passed: 0,
            failed: 0,
            skipped: BTreeMap::new(),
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
        let is_good = build.is_success && (self.options.allows_warnings || build.diagnostics.is_empty());
        let title = format!("building {}", build.title);
        self.print_line(is_good, build.elapsed, &title);
        if is_good {
            self.passed += 1;
        } else {
            self.failed += 1;
            self.failures.push(format!("{title}: there are errors or warnings"));
        }
    }

    /// Counts a test or a whole program that does not run. In a full run, that is a failure.
    pub(crate) fn skip(&mut self, program: &str, reason: String) {
        if self.options.is_quick {
            self.skipped.entry(reason).or_default().push(program.to_owned());
        } else {
            self.failed += 1;
            self.failures.push(format!("{program}: a test was skipped: {reason}"));
        }
    }

    pub(crate) fn add_program(&mut self, program: &Program, outcome: Outcome) {
        let (name, transcript) = (&program.name, outcome.transcript);
        let is_good = outcome.error.is_none() && transcript.failed == 0;
        self.passed += transcript.passed;
        for reason in transcript.skipped {
            self.skip(name, reason);
        }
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
        for (reason, programs) in &self.skipped {
            let names = Vec::from_iter(BTreeSet::from_iter(programs.iter().map(String::as_str)));
            println!("== {} skipped: {reason}\n   {}", programs.len(), names.join(" "));
        }
        for failure in &self.failures {
            println!("FAILED: {failure}");
        }
        let skipped: usize = self.skipped.values().map(Vec::len).sum();
        println!("passed: {}; failed: {}; skipped: {skipped}", self.passed, self.failed);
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
        assert_eq!(Report::new(Options::default()).finish(), ExitCode::FAILURE);
    }

    #[test]
    fn an_ignored_test_is_skipped_in_a_quick_run_and_fails_a_full_one() {
        let mut transcript = crate::transcript::Transcript::default();
        let output = b"test a ... ignored, needs root\ntest b ... ignored, a tool that records\n";
        transcript.push(output, Duration::ZERO);
        assert_eq!(transcript.skipped, ["needs root"]);

        for (option, expected) in [("--quick", (1, 0)), ("--keep-priority", (0, 1))] {
            let mut report = Report::new(Options::parse([option.to_owned()].into_iter()));
            report.skip("program", transcript.skipped[0].clone());
            assert_eq!((report.skipped.len(), report.failed), expected);
        }
    }
}
