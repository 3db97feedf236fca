//! Decides whether the result of a command line may differ from that of the real kubectl.

use serde_json::{Value, json};

use super::changes::difference;

/// Returns `same`, or the line of `intended.txt` that allows the difference.
///
/// # Errors
/// Returns a description of any other difference. No line can allow a change of an object that the real kubectl
/// leaves.
pub(super) fn judge<'a>(real: &Value, ours: &Value, stderr: &str, intended: &'a [String]) -> Result<&'a str, String> {
    if real == ours {
        return Ok("same");
    }

    let line = real["arguments"].as_str().unwrap_or_default();
    let changes = || ours["objects"].as_object().into_iter().flatten();
    let does_more = changes().any(|(path, _)| real["objects"][path].is_null());
    let does_part = changes().all(|(path, change)| real["objects"][path] == *change);
    let failure_code = if line.starts_with("diff") { 2 } else { 1 };
    let has_words = |words: &str| {
        words
            .split(' ')
            .all(|word| line.contains(word.trim_start_matches('!')) != word.starts_with('!'))
    };
    let allows = |entry: &&String| match entry.split_once(": ") {
        Some(("refused", message)) => does_part && ours["code"] == failure_code && stderr.contains(message),
        Some(("accepted", words)) => ours["objects"] == real["objects"] && ours["code"] == 0 && has_words(words),
        Some(("content", words)) => !does_more && ours["code"] == real["code"] && has_words(words),
        _ => false,
    };

    intended.iter().find(allows).map(String::as_str).ok_or_else(|| {
        format!(
            "{}: kubectl {line}\n  real: {}\n  ours: {}\n  said: {:?}",
            if does_more { "CHANGES MORE" } else { "differs" },
            json!(difference(ours, real)),
            json!(difference(real, ours)),
            stderr.trim_end()
        )
    })
}
