//! Generates a command line from a grammar and a seed, and adds the mistakes that scripts make.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::shell_words;

/// The choices of each rule of `grammar.txt`.
pub(super) struct Grammar<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl<'a> Grammar<'a> {
    pub(super) fn parse(lines: &'a [String]) -> Result<Self> {
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        for line in lines {
            let (name, choices) = line
                .split_once(" = ")
                .with_context(|| format!("{line:?} is not a rule"))?;
            rules.entry(name).or_default().extend(choices.split(" | "));
        }
        Ok(Self(rules))
    }

    /// Returns the command line of a seed.
    pub(super) fn line(&self, seed: u64) -> Result<String> {
        let mut random = StdRng::seed_from_u64(seed);
        let text = self.expand("<line>", &mut random)?;
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let (command, arguments) = text
            .split_once(" :: ")
            .with_context(|| format!("{text:?} lacks `::`"))?;

        let mut words = shell_words(arguments);
        if random.random_ratio(1, 3) {
            add_mistake(&mut words, &mut random);
        }

        let quoted = words.iter().map(|word| {
            if word.is_empty() || word.contains(' ') {
                format!(" '{word}'")
            } else {
                format!(" {word}")
            }
        });
        Ok(format!("{command}{}", quoted.collect::<String>()))
    }

    fn expand(&self, text: &str, random: &mut StdRng) -> Result<String> {
        let Some((before, rest)) = text.split_once('<') else {
            return Ok(text.to_owned());
        };
        let (name, after) = rest.split_once('>').with_context(|| format!("{text:?} lacks `>`"))?;
        let choices = self.0.get(name).with_context(|| format!("there is no rule {name:?}"))?;
        let (count, after) = match after.strip_prefix('*') {
            Some(after) => ([0, 0, 1, 1, 2][random.random_range(0..5)], after),
            None => (1, after),
        };

        let mut parts = Vec::new();
        for _ in 0..count {
            parts.push(self.expand(choices[random.random_range(0..choices.len())], random)?);
        }
        Ok(format!("{before}{}{}", parts.join(" "), self.expand(after, random)?))
    }
}

/// Drops, repeats or moves a word, or empties a value as an unset variable does.
fn add_mistake(words: &mut Vec<String>, random: &mut StdRng) {
    let at = random.random_range(0..words.len());
    match random.random_range(0..6) {
        0 => drop(words.remove(at)),
        1 => words.push(words[at].clone()),
        2 => words[at..].rotate_left(1),
        _ => {
            let value_start = words[at].find(['=', '/']).map_or(0, |separator| separator + 1);
            words[at].truncate(value_start);
        }
    }
}
