//! Rewrites a command line that kubectl accepts into one that clap reads in the same way.
//!
//! kubectl accepts a command's flags before the command's name, values that begin with a dash, and underscores in the
//! names of flags. Afterwards the names of the commands come first, and every known flag is `--NAME` or `--NAME=VALUE`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, Command};

/// A rewritten command line.
#[derive(Debug, PartialEq, Eq)]
pub struct Line {
    /// The names of the command and its subcommands, with aliases such as `cm` resolved.
    pub path: Vec<String>,
    /// All other words, in their original order.
    pub arguments: Vec<OsString>,
}

/// The flags that a command accepts: its own, followed by those that it inherits.
pub struct Flags<'a>(Vec<&'a Arg>);

impl Line {
    pub fn read(root: &Command, words: &[OsString]) -> Self {
        let mut words = words.to_vec();
        let mut path = Vec::new();
        let mut command = root;
        while let Some(at) = Flags::of(root, &path).first_operand(&words)
            && let Some(inner) = command.find_subcommand(&words[at])
        {
            words.remove(at);
            path.push(inner.get_name().to_owned());
            command = inner;
        }

        let arguments = Flags::of(root, &path).rewrite(words);
        Self { path, arguments }
    }

    /// Returns the arguments before `--`.
    pub fn own_arguments(&self) -> impl Iterator<Item = &OsString> {
        self.arguments.iter().take_while(|word| *word != "--")
    }

    /// Returns the last value of a flag, which is `true` if the flag has none.
    pub fn value(&self, name: &str) -> Option<String> {
        self.own_arguments().filter_map(|word| value_in(word, name)).last()
    }

    /// Removes every occurrence of a flag.
    pub fn remove(&mut self, name: &str) {
        let count = self.own_arguments().count();
        let rest = self.arguments.split_off(count);
        self.arguments.retain(|word| value_in(word, name).is_none());
        self.arguments.extend(rest);
    }

    /// Returns the words for clap, beginning with the program's name.
    pub fn words(&self) -> Vec<OsString> {
        let mut words = vec![OsString::from("kubectl")];
        words.extend(self.path.iter().map(OsString::from));
        words.extend_from_slice(&self.arguments);
        words
    }
}

impl<'a> Flags<'a> {
    pub fn of(root: &'a Command, path: &[String]) -> Self {
        let mut command = root;
        let mut flags: Vec<&Arg> = root.get_arguments().collect();
        for name in path {
            let Some(inner) = command.find_subcommand(name) else {
                break;
            };
            flags.retain(|flag| flag.is_global_set());
            flags = inner.get_arguments().chain(flags).collect();
            command = inner;
        }
        Self(flags)
    }

    pub fn long(&self, name: &str) -> Option<&'a Arg> {
        let name = name.replace('_', "-");
        let name = name.as_str();
        self.0.iter().copied().find(|flag| {
            flag.get_long() == Some(name) || flag.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
        })
    }

    fn short(&self, letter: u8) -> Option<&'a Arg> {
        self.0
            .iter()
            .copied()
            .find(|flag| flag.get_short() == Some(char::from(letter)))
    }

    /// Returns the position of the first word that may name a command. An unknown flag may belong to that command, and
    /// is assumed to take a value, as in kubectl.
    pub fn first_operand(&self, words: &[OsString]) -> Option<usize> {
        let mut at = 0;
        loop {
            let has_next_word = match words.get(at)?.as_bytes() {
                b"--" => return None,
                b"-h" | b"--help" => false,
                [b'-', b'-', name @ ..] => {
                    !name.contains(&b'=') && self.long(&String::from_utf8_lossy(name)).is_none_or(needs_value)
                }
                [b'-', letter] => self.short(*letter).is_none_or(needs_value),
                [b'-', _, ..] => false,
                _ => return Some(at),
            };
            at += 1 + usize::from(has_next_word);
        }
    }

    fn rewrite(&self, words: Vec<OsString>) -> Vec<OsString> {
        let mut rewritten = Vec::new();
        let mut words = words.into_iter().peekable();
        while let Some(word) = words.next_if(|word| word != "--") {
            let Some(flags) = self.split(word.as_bytes()) else {
                rewritten.push(word);
                continue;
            };
            for (flag, value) in flags {
                // After an unset shell variable, a flag must not consume `--dry-run` and so make the run real.
                let value =
                    value.or_else(|| words.next_if(|next| needs_value(flag) && value_in(next, "dry-run").is_none()));
                let mut joined = OsString::from(match flag.get_long() {
                    Some(name) => format!("--{name}"),
                    None => format!("-{}", flag.get_short().unwrap_or_default()),
                });
                if let Some(value) = value {
                    joined.push("=");
                    joined.push(value);
                }
                rewritten.push(joined);
            }
        }
        rewritten.extend(words);
        rewritten
    }

    /// Returns the flags in a word such as `-itcweb`, with their attached values. Returns `None` unless all are known.
    fn split(&self, word: &[u8]) -> Option<Vec<(&'a Arg, Option<OsString>)>> {
        let owned = |bytes: &[u8]| OsStr::from_bytes(bytes).to_owned();
        if let Some(text) = word.strip_prefix(b"--") {
            let mut parts = text.splitn(2, |byte| *byte == b'=');
            let flag = self.long(&String::from_utf8_lossy(parts.next()?))?;
            return Some(vec![(flag, parts.next().map(owned))]);
        }

        let mut letters = word.strip_prefix(b"-")?;
        let mut found = Vec::new();
        loop {
            let (letter, rest) = letters.split_first()?;
            let flag = self.short(*letter)?;
            let value = match rest {
                [] => None,
                [b'=', value @ ..] => Some(value),
                value => needs_value(flag).then_some(value),
            };
            found.push((flag, value.map(owned)));
            if value.is_some() || rest.is_empty() {
                return Some(found);
            }
            letters = rest;
        }
    }
}

/// Returns whether a flag without `=` takes the next word as its value.
pub fn needs_value(flag: &Arg) -> bool {
    flag.get_action().takes_values() && !flag.is_require_equals_set()
}

fn value_in(word: &OsStr, name: &str) -> Option<String> {
    match word.as_bytes().strip_prefix(b"--")?.strip_prefix(name.as_bytes())? {
        [] => Some("true".to_owned()),
        [b'=', value @ ..] => Some(String::from_utf8_lossy(value).into_owned()),
        _ => None,
    }
}
