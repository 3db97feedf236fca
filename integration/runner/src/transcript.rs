//! Reads the output of a test program: the results, and how long each test took.

use std::time::Duration;

#[derive(Default)]
pub(crate) struct Transcript {
    pub(crate) text: Vec<u8>,
    /// Where the line begins that is not complete yet.
    line_start: usize,
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    /// The reason of each ignored test, except for the tools that record expected results.
    pub(crate) skipped: Vec<String>,
    pub(crate) tests: Vec<(String, Duration)>,
    /// When the last test ended, from the start of the program.
    pub(crate) last_result_at: Duration,
}

impl Transcript {
    /// Adds output that arrived `now` after the start of the program.
    pub(crate) fn push(&mut self, chunk: &[u8], now: Duration) {
        self.text.extend(chunk);
        while let Some(length) = self.text[self.line_start..].iter().position(|byte| *byte == b'\n') {
            let line = String::from_utf8_lossy(&self.text[self.line_start..][..length]).into_owned();
            self.line_start += length + 1;
            self.read_line(&line, now);
        }
    }

    fn read_line(&mut self, line: &str, now: Duration) {
        if let Some(counts) = line.strip_prefix("test result: ") {
            let count = |word: &str| counts.split_once(word)?.0.rsplit(' ').next()?.parse::<u64>().ok();
            self.passed += count(" passed").unwrap_or(0);
            self.failed += count(" failed").unwrap_or(0);
        } else if let Some(name) = test_name(line) {
            if let Some((_, reason)) = line.split_once(" ... ignored")
                && !reason.starts_with(", a tool ")
            {
                self.skipped.push(reason.trim_start_matches(", ").to_owned());
            }
            self.tests
                .push((name.to_owned(), now.saturating_sub(self.last_result_at)));
            self.last_result_at = now;
        }
    }

    /// Describes the test that is running. The suites' own harness names a step only after it has run.
    pub(crate) fn current_test(&self) -> String {
        let line = String::from_utf8_lossy(&self.text[self.line_start..]);
        match (test_name(&line), self.tests.last()) {
            (Some(name), _) => format!("the test {name}"),
            (None, Some((name, _))) => format!("the test after {name}"),
            (None, None) => "the first test".to_owned(),
        }
    }
}

fn test_name(line: &str) -> Option<&str> {
    Some(line.strip_prefix("test ")?.split_once(" ... ")?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_and_times_are_read_from_chunks_that_split_lines() {
        let mut transcript = Transcript::default();
        let chunks = [
            (0, "running 2 tests\ntest a ... "),
            (2, "ok\ntest b"),
            (3, " ... "),
            (7, "FAILED\n\ntest result: FAILED. 1 passed; 1 failed; 0 ignored\n"),
            (7, "test result: ok. 10 passed; 0 failed\n"),
        ];
        let running = chunks.map(|(second, chunk)| {
            transcript.push(chunk.as_bytes(), Duration::from_secs(second));
            transcript.current_test()
        });
        assert_eq!(running[..3], ["the test a", "the test after a", "the test b"]);
        assert_eq!((transcript.passed, transcript.failed), (11, 1));
        let seconds = transcript
            .tests
            .iter()
            .map(|(name, time)| (name.as_str(), time.as_secs()));
        assert_eq!(Vec::from_iter(seconds), [("a", 2), ("b", 5)]);
    }
}
