//! Regular expressions in Go's syntax (`Spec:` RE2 syntax), which schemas and CEL rules use.
//!
//! Patterns and texts come from untrusted clients, so compiling and searching count their work and can be interrupted.
//! The `regex` crate offers neither. It also expands character classes to UTF-8 automata, which makes `\pL{63}` take
//! megabytes. Here a class is stored once and a repetition refers to it.

mod class;
mod legacy;
mod parse;
mod program;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use self::program::{Builder, Program};
pub(crate) use self::search::Searcher;
use crate::values::meter::{self, Interrupted};

/// The most work that compiling one pattern may take. It also limits a program to about 4 MiB.
const COMPILE_STEPS_MAX: usize = 1_000_000;
const STEPS_PER_SOURCE_BYTE: usize = 4;
/// The capacity of the shared cache. CustomResourceDefinitions repeat a few patterns hundreds of times.
const CACHE_ENTRIES_MAX: usize = 256;
const CACHE_BYTES_MAX: usize = 8 << 20;
/// The longest part of a pattern that an error quotes.
const QUOTED_BYTES_MAX: usize = 1024;

static CACHE: Mutex<Cache> = Mutex::new(Cache::new());

/// The syntax in which a pattern is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    Go,
    /// Go's syntax, or else that of release 0.2. The older syntax is parsed without a limit on the work, so this is
    /// only for patterns that are written in a schema or an expression, and never for those in an object.
    Stored,
}

/// The outcome of compiling a pattern.
#[derive(Debug)]
pub(crate) struct Pattern {
    /// The program, or Go's message for a pattern that is invalid or too large.
    pub program: Result<Program, String>,
    /// The work that compiling took.
    pub steps: usize,
}

/// Compiled and rejected patterns. The cache is emptied when it is full.
pub(crate) struct Cache {
    by_syntax: [BTreeMap<String, Arc<Pattern>>; 2],
    bytes: usize,
}

/// The reason why a pattern is invalid.
struct Rejected(String);

enum Failure {
    Rejected(Rejected),
    Interrupted,
}

impl Rejected {
    fn new(reason: &str, part: &str) -> Self {
        let part = &part[..part.floor_char_boundary(QUOTED_BYTES_MAX)];
        Self(format!("error parsing regexp: {reason}: `{part}`"))
    }
}

impl From<Rejected> for Failure {
    fn from(rejected: Rejected) -> Self {
        Self::Rejected(rejected)
    }
}

impl Cache {
    pub(crate) const fn new() -> Self {
        Self {
            by_syntax: [BTreeMap::new(), BTreeMap::new()],
            bytes: 0,
        }
    }

    pub(crate) fn get(&self, source: &str, syntax: Syntax) -> Option<Arc<Pattern>> {
        self.by_syntax[syntax as usize].get(source).cloned()
    }

    pub(crate) fn insert(&mut self, source: &str, syntax: Syntax, pattern: &Arc<Pattern>) {
        let bytes = source.len() + pattern.program.as_ref().map_or_else(String::len, Program::bytes);
        if bytes > CACHE_BYTES_MAX {
            return;
        }
        if self.len() >= CACHE_ENTRIES_MAX || self.bytes + bytes > CACHE_BYTES_MAX {
            *self = Self::new();
        }
        self.bytes += bytes;
        self.by_syntax[syntax as usize].insert(source.to_owned(), Arc::clone(pattern));
    }

    fn len(&self) -> usize {
        self.by_syntax.iter().map(BTreeMap::len).sum()
    }
}

/// Compiles a pattern, or returns it from the shared cache. The work is reported to the thread's meter.
pub(crate) fn compile(source: &str, syntax: Syntax) -> Result<Arc<Pattern>, Interrupted> {
    if let Some(cached) = CACHE.lock().get(source, syntax) {
        return Ok(cached);
    }
    let mut pattern = compile_with(source, parse::parse)?;
    if pattern.program.is_err() && syntax == Syntax::Stored {
        let older = compile_with(source, legacy::parse)?;
        if older.program.is_ok() {
            pattern = older;
        }
    }
    let pattern = Arc::new(pattern);
    CACHE.lock().insert(source, syntax, &pattern);
    Ok(pattern)
}

fn compile_with(
    source: &str,
    parse: fn(&str, &mut Builder) -> Result<program::Tree, Failure>,
) -> Result<Pattern, Interrupted> {
    let mut builder = Builder::new(source);
    let program = builder
        .charge(source.len().saturating_mul(STEPS_PER_SOURCE_BYTE))
        .and_then(|()| parse(source, &mut builder))
        .and_then(|tree| builder.finish(&tree));
    Ok(Pattern {
        program: match program {
            Ok(program) => Ok(program),
            Err(Failure::Rejected(Rejected(message))) => Err(message),
            Err(Failure::Interrupted) => return Err(Interrupted),
        },
        steps: builder.steps(),
    })
}

/// Returns the reason why a pattern is invalid, if it is.
pub(crate) fn error(source: &str, syntax: Syntax) -> Option<String> {
    compile(source, syntax).ok()?.program.as_ref().err().cloned()
}

/// Returns whether `text` contains a match of a schema's pattern. An invalid pattern matches nothing.
pub(crate) fn is_match(source: &str, text: &str) -> bool {
    compile(source, Syntax::Stored).is_ok_and(|pattern| {
        (pattern.program.as_ref())
            .is_ok_and(|program| Searcher::new(program, text, meter::charge).is_match() == Ok(true))
    })
}
