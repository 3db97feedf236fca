//! Parses durations in Go's syntax, which both the Kubernetes API and Dockerfiles use.

const SECOND: i64 = 1_000_000_000;

/// Parses a duration such as `1h30m`, `.5s` or `30s1.5m` into nanoseconds. `Spec:` Go's `time.ParseDuration`.
///
/// # Errors
/// Returns Go's message.
pub fn parse_nanos(text: &str) -> Result<i64, String> {
    let invalid = || format!("time: invalid duration {text:?}");
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut total: i64 = 0;
    loop {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let whole: i64 = if whole.is_empty() {
            0
        } else {
            whole.parse().ok().ok_or_else(invalid)?
        };
        let (unit, after) = split_while(after, |next| next != '.' && !next.is_ascii_digit());
        let unit_nanos = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1000,
            "ms" => 1_000_000,
            "s" => SECOND,
            "m" => 60 * SECOND,
            "h" => 3600 * SECOND,
            "" => return Err(format!("time: missing unit in duration {text:?}")),
            _ => return Err(format!("time: unknown unit {unit:?} in duration {text:?}")),
        };
        let part = fraction
            .bytes()
            .rfold(0, |sum, digit| (sum + i64::from(digit - b'0') * unit_nanos) / 10);
        let sum = || total.checked_add(sign * whole.checked_mul(unit_nanos)?.checked_add(part)?);
        (total, rest) = (sum().ok_or_else(invalid)?, after);
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

/// Splits a text after its leading digits.
fn split_digits(text: &str) -> (&str, &str) {
    split_while(text, |next| next.is_ascii_digit())
}

fn split_while(text: &str, belongs: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|next| !belongs(next)).unwrap_or(text.len()))
}
