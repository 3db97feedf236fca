//! Parses and evaluates the `--filter KEY=VALUE` option of list commands. Does no I/O.

use std::collections::BTreeMap;

/// A filter's key and value.
pub type Filter = (String, String);

/// Parses a filter whose key must be one of `keys`.
///
/// # Errors
/// Returns a message for the user if `=` is missing, the key is unknown, or the value is empty or invalid.
pub fn parse(text: &str, keys: &[&str]) -> Result<Filter, String> {
    match text.split_once('=') {
        Some((key, value)) if value.is_empty() || value.starts_with('=') => Err(format!("the {key} is empty")),
        Some(("dangling", value)) if !["true", "false", "1", "0"].contains(&value) => {
            Err("expected dangling=true or dangling=false".to_owned())
        }
        Some((key, value)) if keys.contains(&key) => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!(
            "{text:?}: expected KEY=VALUE, where KEY is one of {}",
            keys.join(", ")
        )),
    }
}

/// Returns whether an object matches the filters: every `label` filter must match, and for each other key
/// `value_matches` must accept at least one of its values.
pub fn passes(
    filters: &[Filter],
    labels: &BTreeMap<String, String>,
    value_matches: impl Fn(&str, &str) -> bool,
) -> bool {
    filters
        .iter()
        .all(|(key, value)| match (key.as_str(), value.split_once('=')) {
            ("label", None) => labels.contains_key(value),
            ("label", Some((name, wanted))) => labels.get(name).is_some_and(|actual| actual == wanted),
            _ => filters
                .iter()
                .any(|(other, value)| other == key && value_matches(key, value)),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_labels_and_any_value_of_other_keys_must_match() {
        let labels = [("app".to_owned(), "shop".to_owned())].into();
        for (line, expected) in [
            ("label=app label=app=shop", true),
            ("label=app label=tier", false),
            ("label=app=db", false),
            ("name=db name=web", true),
            ("name=db label=app", false),
        ] {
            let filters: Vec<Filter> = line
                .split(' ')
                .map(|text| parse(text, &["label", "name"]).unwrap())
                .collect();
            assert_eq!(passes(&filters, &labels, |_, value| value == "web"), expected, "{line}");
        }
        assert!(parse("colour=red", &["label"]).is_err() && parse("label", &["label"]).is_err());
    }
}
