//! Checks Trierarch's own annotations against their table. A value that is already stored is not checked, so that it
//! does not block other changes.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use crate::contracts::address_range::AddressRange;
use crate::contracts::annotations::{self, Format, Rejection};
use crate::contracts::backups::LastBackup;
use crate::contracts::cluster_network::{ClusterNetwork, NodeSupport};
use crate::contracts::transfer::{DIRECTORY_RESTORING, Transfer};
use crate::contracts::volumes::{BUILT_IN, DIRECTORY_CREATED, DIRECTORY_PENDING};
use crate::contracts::{failover, kept, scale_to_zero};
use crate::values::duration;
use crate::values::json::members;
use crate::values::problem::{Path, Problems};

/// Why a value cannot be read. Each variant is a type of field error.
pub(crate) enum ValueError {
    Invalid(String),
    Forbidden(String),
    NotSupported(&'static [&'static str]),
}

/// Reports the unreadable values that the table rejects. Pass null as `old` for a new object.
pub(crate) fn validate(kind: &str, new: &Value, old: &Value, problems: &mut Problems) {
    for (name, text) in changed(new, old) {
        let Some(key) = annotations::find(name).filter(|key| key.appears_on(kind)) else {
            continue;
        };
        let is_enforced = match key.rejection {
            Rejection::Never => false,
            Rejection::Always => true,
            Rejection::OnUpdate => !old.is_null(),
            Rejection::InBuiltInClass => new["provisioner"] == BUILT_IN,
        };

        if is_enforced && let Err(error) = check(key.format, new, text) {
            let path = Path::new("metadata.annotations").key(name);
            match error {
                ValueError::Invalid(why) => problems.invalid(&path, text, why),
                ValueError::Forbidden(why) => problems.forbidden(&path, why),
                ValueError::NotSupported(supported) => problems.not_supported(&path, text, supported),
            }
        }
    }
}

/// Returns the names and values of our annotations that are new or changed.
pub(crate) fn changed<'a>(new: &'a Value, old: &'a Value) -> impl Iterator<Item = (&'a str, &'a str)> {
    members(&new["metadata"], "annotations")
        .filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
        .filter(move |&(name, text)| annotations::is_ours(name) && old["metadata"]["annotations"][name] != text)
}

/// Checks `text`, the value of an annotation of `object`, with the parser that its readers use.
pub(crate) fn check(format: Format, object: &Value, text: &str) -> Result<(), ValueError> {
    match format {
        Format::Text | Format::List | Format::Marker => Ok(()),
        Format::Boolean => require(matches!(text, "true" | "false"), "true or false"),
        Format::Timeout => require(
            text.is_empty() || duration::parse(text).is_ok_and(|time| time.as_millis() > 0),
            "a positive duration such as 30s",
        ),
        Format::IdleTime => require(
            scale_to_zero::idle_time(object).is_some(),
            "a duration between 1s and 720h, such as 15m",
        ),
        Format::KeepTime => require(kept::parse_time(text).is_some(), kept::TIME_FORM),
        Format::Expiry => require(kept::expiry(object).is_some(), kept::UNTIL_FORM),
        Format::Failover => one_of(text, &[failover::AUTOMATIC]),
        Format::OnError => one_of(text, &["Continue", "Fail"]),
        Format::DirectoryState => one_of(text, &[DIRECTORY_CREATED, DIRECTORY_PENDING, DIRECTORY_RESTORING]),
        Format::AddressRange => text.parse::<AddressRange>().map(drop).map_err(ValueError::Forbidden),
        Format::Json => decodes::<IgnoredAny>(text, "JSON"),
        Format::NetworkSettings => decodes::<ClusterNetwork>(text, "the cluster's network settings"),
        Format::NetworkSupport => decodes::<NodeSupport>(text, "a node's network features"),
        Format::ServiceUse => decodes::<scale_to_zero::Report>(text, "a node's report on the use of Services"),
        Format::Transfer => decodes::<Transfer>(text, "the state of a move or restore, as trierarch move writes it"),
        Format::LastBackup => require(
            LastBackup::of_volume(object).is_some(),
            "a JSON object with the target, name and time of a backup",
        ),
    }
}

fn require(is_valid: bool, expected: &str) -> Result<(), ValueError> {
    if is_valid {
        Ok(())
    } else {
        Err(ValueError::Invalid(format!("must be {expected}")))
    }
}

fn one_of(text: &str, supported: &'static [&'static str]) -> Result<(), ValueError> {
    if supported.contains(&text) {
        Ok(())
    } else {
        Err(ValueError::NotSupported(supported))
    }
}

fn decodes<T: DeserializeOwned>(text: &str, expected: &str) -> Result<(), ValueError> {
    serde_json::from_str::<T>(text)
        .map(drop)
        .map_err(|error| ValueError::Invalid(format!("must be {expected}: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_rules_of_each_kind_reject_only_a_newly_written_value() {
        let kinds = crate::kinds::builtins();
        for key in annotations::KEYS.iter().filter(|key| key.rejection != Rejection::Never) {
            let rules = kinds.iter().find(|kind| kind.kind == key.kinds[0]).unwrap().rules;
            let name = key.name;
            let object = json!({"provisioner": BUILT_IN, "metadata": {"annotations": {name: "{broken"}}});
            let is_rejected = |old: Option<&Value>| {
                let mut problems = Problems::default();
                match old {
                    Some(old) => (rules.validate_update)(&object, old, &mut problems),
                    None => (rules.validate_create)(&object, &mut problems),
                }
                format!("{problems:?}").contains(name)
            };

            assert_eq!(is_rejected(None), key.rejection != Rejection::OnUpdate, "{name}");
            assert!(is_rejected(Some(&json!({}))), "{name}");
            assert!(!is_rejected(Some(&object)), "{name}");
        }
    }
}
