//! Internal: warns about annotations under `trierarch.io` that are unknown, misplaced or unreadable.

use serde_json::Value;

use crate::contracts::annotations::{self, Format, KEYS, Section, Usage};
use crate::kinds::own_annotations::{ValueError, changed, check};
use crate::kinds::pod_warnings;
use crate::model::kind::Kind;
use crate::values::json::has;

/// The maximum number of warnings for one set of annotations. It also limits the searches for similar names.
const WARNINGS_MAX: usize = 8;
/// The largest edit distance at which a name counts as misspelt.
const EDITS_MAX: usize = 2;

/// Returns the warnings for the new or changed annotations of a valid object and of its pod template. Pass null as
/// `old` for a new object.
pub fn warnings(kind: &Kind, new: &Value, old: &Value) -> Vec<String> {
    let mut warnings = for_metadata(&kind.kind, new, old);

    if kind.custom.is_none()
        && let Some((template, path)) = pod_warnings::template(new)
    {
        let old_template = pod_warnings::template(old).map_or(&Value::Null, |(template, _)| template);
        for warning in for_metadata("Pod", template, old_template) {
            warnings.push(format!("{}.{warning}", path.as_str()));
        }
    }
    warnings
}

fn for_metadata(kind: &str, new: &Value, old: &Value) -> Vec<String> {
    changed(new, old)
        .filter_map(|(name, text)| {
            Some(format!(
                "metadata.annotations[{name}]: {}",
                problem(kind, new, name, text)?
            ))
        })
        .take(WARNINGS_MAX)
        .collect()
}

fn problem(kind: &str, object: &Value, name: &str, text: &str) -> Option<String> {
    let Some(key) = annotations::find(name) else {
        return Some(unknown(name));
    };
    if !key.appears_on(kind) {
        // Controllers copy annotations, for example from a Deployment to its ReplicaSets.
        let is_mistake = key.section == Section::Settings && !has(&object["metadata"], "ownerReferences");
        return is_mistake.then(|| format!("has an effect only on the kind {}", key.kinds.join(" or ")));
    }
    // `kept::annotation_warnings` reports these, even if they are unchanged.
    if matches!(key.format, Format::KeepTime | Format::Expiry) {
        return None;
    }

    Some(match check(key.format, object, text).err()? {
        ValueError::Invalid(why) | ValueError::Forbidden(why) => why,
        ValueError::NotSupported(supported) => format!("must be {}", supported.join(" or ")),
    })
}

fn unknown(name: &str) -> String {
    if KEYS.iter().any(|key| key.usage == Usage::Label && key.name == name) {
        return "has an effect only as a label".to_owned();
    }

    // The domain only breaks ties, because a wrong subdomain is a likely mistake.
    let nearest = KEYS
        .iter()
        .filter(|key| key.is_annotation())
        .map(|key| {
            (
                strsim::osa_distance(without_domain(name), without_domain(key.name)),
                key.name,
            )
        })
        .filter(|&(edits, _)| edits <= EDITS_MAX)
        .min_by_key(|&(edits, known)| (edits, strsim::osa_distance(name, known)));
    match nearest {
        Some((_, known)) => format!("unknown annotation: did you mean {known}?"),
        None => "unknown annotation: this release of Trierarch ignores it".to_owned(),
    }
}

fn without_domain(name: &str) -> &str {
    name.split_once('/').map_or(name, |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_new_mistake_gets_a_warning() {
        for (name, text, expected) in [
            ("trierarch.io/failover", "automatic", None),
            ("nottrierarch.io/failover", "", None),
            ("trierarch.io/option-of-master-7", "none", None),
            ("trierarch.io/failover", "true", Some("must be automatic")),
            ("trierarch.io/failovr", "", Some("mean trierarch.io/failover?")),
            ("trierarch.io/exclude", "", Some("mean backup.trierarch.io/exclude?")),
            ("trierarch.io/something-else", "", Some("ignores it")),
            ("trierarch.io/simulated", "", Some("only as a label")),
            ("trierarch.io/hosts", "", Some("only on the kind Namespace")),
            ("backup.trierarch.io/freeze-timeout", "5", Some("such as 30s")),
        ] {
            let pod = json!({"metadata": {"annotations": {name: text}}});
            let found = for_metadata("Pod", &pod, &Value::Null);

            assert_eq!(found.len(), usize::from(expected.is_some()), "{name}: {found:?}");
            assert!(expected.is_none_or(|end| found[0].ends_with(end)), "{found:?}");
            assert!(for_metadata("Pod", &pod, &pod).is_empty());
        }
    }

    #[test]
    fn a_pod_template_is_checked_as_a_pod() {
        let kinds = crate::kinds::builtins();
        let kind = kinds.iter().find(|kind| kind.kind == "Deployment").unwrap();
        let object = json!({"spec": {"template": {"metadata": {"annotations": {"trierarch.io/failover": "yes"}}}}});

        assert_eq!(
            warnings(kind, &object, &Value::Null),
            ["spec.template.metadata.annotations[trierarch.io/failover]: must be automatic"]
        );
        assert!(warnings(kind, &object, &object).is_empty());
    }
}
