//! Host names, in which a leading `*` matches one or more labels, and the empty string matches everything.

pub(crate) fn is_precise(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    name.len() <= 253
        && name
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

pub(crate) fn is_valid(name: &str) -> bool {
    is_precise(name.strip_prefix("*.").unwrap_or(name))
}

/// Returns the more specific of two names if they overlap.
pub(crate) fn intersect<'a>(left: &'a str, right: &'a str) -> Option<&'a str> {
    let covers = |wide: &str, narrow: &str| {
        wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|suffix| narrow.ends_with(suffix))
    };
    if covers(left, right) {
        Some(right)
    } else {
        covers(right, left).then_some(left)
    }
}
