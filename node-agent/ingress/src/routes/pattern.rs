//! Paths that are regular expressions. Tenants write them, so their size is limited.

use regex::bytes::{Regex, RegexBuilder};

use crate::refusal::literal_prefix;

const SOURCE_BYTES_MAX: usize = 1024;
/// The limit for the compiled expression, and for its cache on each thread.
const COMPILED_BYTES_MAX: usize = 64 << 10;

/// Compiles a path so that it matches from the start and ignores case.
pub(super) fn compile(path: &str) -> Option<Regex> {
    build(path, "", true)
}

/// Compiles an expression so that it matches only a whole text.
pub(crate) fn compile_whole(source: &str) -> Option<Regex> {
    build(source, "$", false)
}

fn build(source: &str, end: &str, ignores_case: bool) -> Option<Regex> {
    if source.len() > SOURCE_BYTES_MAX {
        return None;
    }
    RegexBuilder::new(&format!("^(?:{source}){end}"))
        .unicode(false)
        .case_insensitive(ignores_case)
        .dot_matches_new_line(true)
        .size_limit(COMPILED_BYTES_MAX)
        .dfa_size_limit(COMPILED_BYTES_MAX)
        .build()
        .ok()
}

/// Returns whether the proxy accepts a path as a regular expression. If not, the route responds with status 403.
pub fn is_valid_path_pattern(path: &str) -> bool {
    compile(path).is_some()
}

/// Returns a text in lower case with which every match begins.
pub(super) fn required_prefix(path: &str) -> String {
    literal_start(path).to_ascii_lowercase()
}

/// Returns a text with which every match begins, if case matters.
pub(crate) fn literal_start(path: &str) -> &str {
    let literal = literal_prefix(path).unwrap_or(path);
    literal.split('.').next().unwrap_or_default()
}
