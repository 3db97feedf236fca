//! Parses durations, for CEL, string formats, cron schedules, options and configuration files.

use jiff::SignedDuration;

const SECOND: i64 = 1_000_000_000;
/// The units of the schema format: their abbreviations, the start of their name, and their nanoseconds.
const SCHEMA_UNITS: [(&[&str], &str, i64); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "µs"], "micro", 1000),
    (&["ms"], "milli", 1_000_000),
    (&["s"], "sec", SECOND),
    (&["m"], "min", 60 * SECOND),
    (&["h", "hr"], "hour", 3600 * SECOND),
    (&["d"], "day", 24 * 3600 * SECOND),
    (&["w", "wk"], "week", 7 * 24 * 3600 * SECOND),
];

/// Parses a duration in Go's syntax, such as `1h30m`, `.5s` or `30s1.5m`.
///
/// # Errors
/// Returns Go's message.
pub fn parse(text: &str) -> Result<SignedDuration, String> {
    trierarch_primitives::duration::parse_nanos(text).map(SignedDuration::from_nanos)
}

/// Like [`parse`], but also accepts forms such as `2d` and `PT1H`, which stored objects and files may contain.
pub fn duration(text: &str) -> Option<SignedDuration> {
    parse(text).ok().or_else(|| {
        let span = text.parse::<jiff::Span>().ok()?;
        span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()
    })
}

/// Parses the schema format `duration`: Go's syntax, or any text that contains amounts such as `3 days`.
pub(crate) fn of_schema(text: &str) -> Option<SignedDuration> {
    if let Ok(duration) = parse(text) {
        return Some(duration);
    }
    let (mut total, mut rest) = (None, text);
    while let Some(start) = rest.find(|next: char| next.is_ascii_digit()) {
        let (digits, after) = split_digits(&rest[start..]);
        let (word, after) = split_while(after.trim_ascii_start(), |next| {
            next.is_ascii_alphabetic() || next == 'µ'
        });
        rest = after;
        if word.is_empty() {
            continue;
        }
        let (count, word) = (digits.parse::<i64>().ok()?, word.to_ascii_lowercase());
        let mut units = SCHEMA_UNITS.iter();
        if let Some((.., nanos)) = units.find(|(short, name, _)| short.contains(&&*word) || word.starts_with(name)) {
            total = Some(count.saturating_mul(*nanos).saturating_add(total.unwrap_or(0)));
        }
    }
    total.map(SignedDuration::from_nanos)
}

/// Splits a text after its leading digits.
pub(super) fn split_digits(text: &str) -> (&str, &str) {
    split_while(text, |next| next.is_ascii_digit())
}

fn split_while(text: &str, belongs: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|next| !belongs(next)).unwrap_or(text.len()))
}
