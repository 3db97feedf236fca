//! Parses `--name value` pairs, each given once. The benchmarks and suites now use clap.

#![allow(deprecated, reason = "this module defines the deprecated type")]

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};

/// The command-line options that have not been consumed yet.
#[derive(Debug)]
#[deprecated = "use clap"]
pub struct Options(BTreeMap<String, String>);

impl Options {
    /// Parses the arguments that follow the program name.
    ///
    /// # Errors
    /// Returns an error for an argument that is not an option, or an option without a value.
    pub fn read(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let mut values = BTreeMap::new();
        while let Some(word) = words.next() {
            let Some(name) = word.strip_prefix("--") else {
                bail!("unexpected argument {word:?}: expected --name value")
            };
            values.insert(
                name.to_owned(),
                words.next().with_context(|| format!("{word} needs a value"))?,
            );
        }
        Ok(Self(values))
    }

    /// Consumes an option and returns its value, or the default.
    ///
    /// # Errors
    /// Returns an error if the option is missing and has no default.
    pub fn take(&mut self, name: &str, default: Option<&str>) -> Result<String> {
        self.0
            .remove(name)
            .or_else(|| default.map(str::to_owned))
            .with_context(|| format!("--{name} is missing"))
    }

    /// Returns the kubeconfig path from `--kubeconfig`, or else from `KUBECONFIG`.
    ///
    /// # Errors
    /// Returns an error if neither is set.
    pub fn kubeconfig(&mut self) -> Result<String> {
        self.take("kubeconfig", std::env::var("KUBECONFIG").ok().as_deref())
    }

    /// Checks that all options were consumed.
    ///
    /// # Errors
    /// Returns an error that lists the unknown options.
    pub fn finish(self) -> Result<()> {
        ensure!(self.0.is_empty(), "unknown options: {:?}", self.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Options> {
        Options::read(text.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn unknown_and_malformed_options_are_rejected() {
        let mut options = read("--a 1 --b 2").expect("options");
        assert_eq!(
            (
                options.take("a", None).expect("--a was given"),
                options.take("c", Some("3")).expect("by default")
            ),
            ("1".into(), "3".into())
        );
        assert!(options.take("d", None).is_err());
        assert_eq!(
            options.finish().expect_err("b is left").to_string(),
            r#"unknown options: {"b": "2"}"#
        );
        assert!(read("a").is_err() && read("--a").is_err());
    }
}
