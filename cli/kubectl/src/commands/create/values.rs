//! Parses the values of flags into fields of objects.

use anyhow::{bail, ensure};
use serde_json::{Map, Value, json};
use trierarch_api::json::push;
use trierarch_api::selector::Operator;
use trierarch_api::{LabelSelector, Quantity};

/// Returns the value of a flag, unless it is empty. The real kubectl then uses the flag's default.
pub fn non_empty(flag: &Option<String>) -> Option<&str> {
    flag.as_deref().filter(|text| !text.is_empty())
}

/// Returns false for the name of an environment variable that results from a script's mistake, such as several
/// arguments in one pair of quotes. The server checks all other names.
pub fn is_variable_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(' ')
}

/// Parses annotations of the form `KEY=VALUE`. Unlike that of a label, the value may contain commas.
pub fn annotations(pairs: &[String]) -> anyhow::Result<Value> {
    let mut found = json!({});
    for pair in pairs {
        let Some((key, value)) = pair.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            bail!("annotation {pair} is invalid and should be in format key=[value]")
        };
        found[key] = json!(value);
    }
    Ok(found)
}

/// Parses pairs of the form `RESOURCE=QUANTITY`.
pub fn quantities<'a>(pairs: impl Iterator<Item = &'a str>) -> anyhow::Result<Map<String, Value>> {
    let mut found = Map::new();
    for pair in pairs {
        let Some((name, value)) = pair.split_once('=') else {
            bail!("invalid argument syntax {pair}, expected <resource>=<value>")
        };
        found.insert(name.to_owned(), json!(Quantity::canonical(value)?));
    }
    Ok(found)
}

/// Parses a label selector into `matchLabels` and `matchExpressions`. An empty selector is an error.
pub fn label_selector(text: &str) -> anyhow::Result<Value> {
    let parsed = LabelSelector::parse(text)?;
    ensure!(!parsed.is_everything(), "invalid selector: it is empty");

    let mut selector = json!({});
    for term in parsed.requirements() {
        let operator = match term.operator {
            Operator::Equals | Operator::DoubleEquals => {
                selector["matchLabels"][&term.key] = json!(term.values.concat());
                continue;
            }
            Operator::In => "In",
            Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            _ => bail!("invalid selector {text:?}: !=, < and > are not supported here"),
        };

        let mut expression = json!({"key": term.key, "operator": operator});
        if !term.values.is_empty() {
            expression["values"] = json!(term.values);
        }
        push(&mut selector, "matchExpressions", expression);
    }
    Ok(selector)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_of_an_annotation_is_kept_whole() {
        assert_eq!(annotations(&["a=b,c=d, e".into()]).unwrap(), json!({"a": "b,c=d, e"}));
        assert!(annotations(&["=b".into()]).is_err());
    }

    #[test]
    fn selectors_become_labels_and_expressions() {
        assert_eq!(
            label_selector("app=web,tier").unwrap(),
            json!({"matchLabels": {"app": "web"}, "matchExpressions": [{"key": "tier", "operator": "Exists"}]})
        );
        for invalid in ["", " ", "a>1"] {
            assert!(label_selector(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn only_empty_names_and_names_with_spaces_are_refused() {
        assert!(["Logging:Level", "2FA", "hosts[0]"].into_iter().all(is_variable_name));
        assert!(!["", "deploy/web A"].into_iter().any(is_variable_name));
    }
}
