//! The command line, and which test programs it selects.

use crate::program::{Class, Program};

/// The only suite that runs without root. One of its tests follows the tutorial.
pub(crate) const TUTORIAL: &str = "integration:manual";

#[derive(Clone, Default)]
pub(crate) struct Options {
    /// Runs only the programs that any user can run.
    pub(crate) is_quick: bool,
    /// Why pods cannot run, if they cannot.
    no_pods: Option<String>,
    pub(crate) allows_warnings: bool,
    /// Compiles everything at the normal priority, for a machine that other work keeps busy.
    pub(crate) keeps_priority: bool,
    pub(crate) cargo_options: Vec<String>,
    filters: Vec<String>,
}

impl Options {
    pub(crate) fn parse(words: impl Iterator<Item = String>) -> Self {
        let mut options = Self::default();
        for word in words {
            match word.split_once('=').unwrap_or((&word, "")) {
                ("--quick", _) => options.is_quick = true,
                ("--allow-warnings", _) => options.allows_warnings = true,
                ("--keep-priority", _) => options.keeps_priority = true,
                ("--no-pods", reason) => options.no_pods = Some(reason.to_owned()),
                ("--profile" | "--features", _) => options.cargo_options.push(word),
                _ if word.starts_with("--") => {}
                _ => options.filters.push(word),
            }
        }
        options
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        self.filters.is_empty() || self.filters.iter().any(|part| name.contains(part))
    }

    /// Returns why a program does not run, or `None` if it does.
    pub(crate) fn reason_to_skip(&self, name: &str, class: Class) -> Option<String> {
        if !self.is_quick || class == Class::Plain {
            None
        } else if name == TUTORIAL {
            Some(format!("needs pods, but {}", self.no_pods.as_ref()?))
        } else {
            Some("the whole program needs root and the packages of ./test --full".to_owned())
        }
    }

    pub(crate) fn selects(&self, program: &Program) -> bool {
        self.matches(&program.name) && self.reason_to_skip(&program.name, program.class).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quick_run_has_the_tutorial_unless_pods_cannot_run_and_the_full_run_has_everything() {
        let skipped = |words: &[&str]| {
            let options = Options::parse(words.iter().map(ToString::to_string));
            ["raft:plain", TUTORIAL, "integration:ui", "cli:root"].map(|name| {
                let (directory, target) = name.split_once(':').unwrap();
                options.reason_to_skip(name, Class::of(directory, target)).is_some()
            })
        };

        assert_eq!(skipped(&["--quick"]), [false, false, true, true]);
        assert_eq!(skipped(&["--quick", "--no-pods=why"]), [false, true, true, true]);
        assert_eq!(skipped(&["--no-pods=why"]), [false; 4]);
    }
}
