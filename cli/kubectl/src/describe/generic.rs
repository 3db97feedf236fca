//! Descriptions of configuration and access control objects, and the fallback for kinds without their own layout.

use serde_json::Value;

use super::parts::{self, decoded, display_text, text};
use crate::print::table::labels_text;

fn metadata_section(object: &Value) -> String {
    let mut out = parts::name_and_namespace(object);
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    out
}

/// Describes a ConfigMap, without its events.
pub fn config_map(object: &Value) -> String {
    let mut out = metadata_section(object);
    out.push_str("\nData\n====\n");
    for (key, value) in object["data"].as_object().into_iter().flatten() {
        out.push_str(&format!("{key}:\n----\n{}\n\n", text(value)));
    }
    out.push_str("\nBinaryData\n====\n");
    for (key, value) in object["binaryData"].as_object().into_iter().flatten() {
        out.push_str(&format!("{key}: {} bytes\n", decoded(value).len()));
    }
    out.push('\n');
    out
}

/// Describes a Secret. It shows the sizes of the values instead of their content, except for a service account token.
pub fn secret(object: &Value) -> String {
    let mut out = metadata_section(object);
    let kind = text(&object["type"]);
    out.push_str(&format!("\nType:\t{kind}\n\nData\n====\n"));
    for (key, value) in object["data"].as_object().into_iter().flatten() {
        let bytes = decoded(value);
        if key == "token" && kind == "kubernetes.io/service-account-token" {
            out.push_str(&format!("{key}:\t{}\n", String::from_utf8_lossy(&bytes)));
        } else {
            out.push_str(&format!("{key}:\t{} bytes\n", bytes.len()));
        }
    }
    out
}

/// Describes a ServiceAccount, without its events.
pub fn service_account(object: &Value) -> String {
    let mut out = metadata_section(object);
    let secrets: Vec<&str> = object["imagePullSecrets"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|secret| text(&secret["name"]))
        .collect();
    if secrets.is_empty() {
        out.push_str("Image pull secrets:\t<none>\n");
    }
    for (at, secret) in secrets.into_iter().enumerate() {
        out.push_str(&format!(
            "{}\t{secret}\n",
            if at == 0 {
                "Image pull secrets:"
            } else {
                "                   "
            }
        ));
    }
    out
}

/// Describes a Role or ClusterRole.
pub fn role(object: &Value) -> String {
    let mut out = format!("Name:\t{}\n", text(&object["metadata"]["name"]));
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    out.push_str(
        "PolicyRule:\n  Resources\tNon-Resource URLs\tResource Names\tVerbs\n  ---------\t-----------------\t--------------\t-----\n",
    );
    for line in super::rules::lines(object["rules"].as_array().into_iter().flatten()) {
        out.push_str(&format!("  {}\n", line.cells().join("\t")));
    }
    out
}

/// Describes a RoleBinding or ClusterRoleBinding.
pub fn binding(object: &Value) -> String {
    let mut out = format!("Name:\t{}\n", text(&object["metadata"]["name"]));
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    out.push_str(&format!(
        "Role:\n  Kind:\t{}\n  Name:\t{}\n",
        text(&object["roleRef"]["kind"]),
        text(&object["roleRef"]["name"])
    ));
    out.push_str("Subjects:\n  Kind\tName\tNamespace\n  ----\t----\t---------\n");
    for subject in object["subjects"].as_array().into_iter().flatten() {
        out.push_str(&format!(
            "  {}\t{}\t{}\n",
            text(&subject["kind"]),
            text(&subject["name"]),
            text(&subject["namespace"])
        ));
    }
    out
}

/// Describes a PriorityClass, without its events.
pub fn priority_class(object: &Value) -> String {
    let policy = object["preemptionPolicy"].as_str().unwrap_or("PreemptLowerPriority");
    let mut out = format!(
        "Name:\t{}\nValue:\t{}\n",
        text(&object["metadata"]["name"]),
        display_text(&object["value"])
    );
    out.push_str(&format!(
        "GlobalDefault:\t{}\nPreemptionPolicy:\t{policy}\n",
        object["globalDefault"] == true
    ));
    out.push_str(&format!("Description:\t{}\n", text(&object["description"])));
    out.push_str(&format!(
        "Annotations:\t{}\n",
        labels_text(&object["metadata"]["annotations"])
    ));
    out
}

/// Describes an object of any kind by listing all its fields, without its events.
pub fn any_kind(object: &Value) -> String {
    let mut out = format!(
        "Name:\t{}\nNamespace:\t{}\n",
        text(&object["metadata"]["name"]),
        text(&object["metadata"]["namespace"])
    );
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    write_fields(object, 0, "", &mut out);
    out
}

const SKIPPED_FIELDS: &[&str] = &[
    ".metadata.managedFields",
    ".metadata.name",
    ".metadata.namespace",
    ".metadata.labels",
    ".metadata.annotations",
];

fn write_fields(object: &Value, level: usize, path: &str, out: &mut String) {
    let pad = "  ".repeat(level);
    for (key, value) in object.as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        if SKIPPED_FIELDS.contains(&path.as_str()) {
            continue;
        }
        match value {
            Value::Object(_) => {
                out.push_str(&format!("{pad}{}:\n", title(key)));
                write_fields(value, level + 1, &path, out);
            }
            Value::Array(list) => {
                out.push_str(&format!("{pad}{}:\n", title(key)));
                for item in list {
                    if item.is_object() {
                        write_fields(item, level + 1, &path, out);
                    } else {
                        out.push_str(&format!("{pad}  {}\n", trierarch_console::jsonpath::go_text(item)));
                    }
                }
            }
            other => out.push_str(&format!(
                "{pad}{}:\t{}\n",
                title(key),
                trierarch_console::jsonpath::go_text(other)
            )),
        }
    }
}

/// Returns a field's label, in which an acronym stays joined to the next word, as in `Pod CIDRs`.
fn title(field: &str) -> String {
    let label = label(field);
    if label == field {
        return label;
    }

    let mut out = String::new();
    let mut rest = field;
    let mut follows_acronym = false;
    for word in label.split(' ') {
        let is_joined = follows_acronym && rest.starts_with(char::is_uppercase);
        if !out.is_empty() && !is_joined {
            out.push(' ');
        }
        out.push_str(word);

        let (original, after) = rest.split_at_checked(word.len()).unwrap_or_default();
        follows_acronym = original.len() > 1 && original.chars().all(char::is_uppercase);
        rest = after;
    }
    out
}

/// Converts a field name to a label, such as `apiVersion` to `API Version`.
pub fn label(field: &str) -> String {
    if !field.chars().all(|letter| letter.is_alphabetic() || letter == '-') {
        return field.to_owned();
    }
    let letters: Vec<char> = field.chars().collect();
    let mut words: Vec<String> = Vec::new();
    for (at, letter) in letters.iter().enumerate() {
        let before = at.checked_sub(1).map(|at| letters[at]);
        let after = letters.get(at + 1);
        // A word begins at a capital after a lowercase letter, and at the last capital of a run.
        let starts_word = match before {
            None => true,
            Some(before) if letter.is_uppercase() => {
                !before.is_uppercase() || after.is_some_and(|after| after.is_lowercase())
            }
            Some(before) => letter.is_alphabetic() != before.is_alphabetic(),
        };
        if starts_word {
            words.push(String::new());
        }
        if let Some(word) = words.last_mut() {
            word.push(*letter);
        }
    }
    let words: Vec<String> = words
        .into_iter()
        .map(|word| {
            if ["API", "URL", "UID", "GUID"].contains(&word.to_uppercase().as_str()) {
                return word.to_uppercase();
            }
            if word.to_lowercase() != word {
                return word;
            }
            let mut letters = word.chars();
            letters
                .next()
                .map(|first| first.to_uppercase().chain(letters).collect())
                .unwrap_or_default()
        })
        .collect();
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trierarch_console::tabs;

    use super::*;

    #[test]
    fn field_names_become_readable_labels() {
        for (field, expected) in [
            ("apiVersion", "API Version"),
            ("kind", "Kind"),
            ("uid", "UID"),
            ("creationTimestamp", "Creation Timestamp"),
            ("podCIDR", "Pod CIDR"),
            ("a.b", "a.b"),
        ] {
            assert_eq!(label(field), expected);
            assert_eq!(title(field), expected);
        }
        assert_eq!(title("podCIDRs"), "Pod CIDRs");
    }

    #[test]
    fn any_object_can_be_described() {
        let text = tabs::describe(&any_kind(
            &json!({"apiVersion": "v1", "kind": "Thing", "metadata": {"name": "x", "uid": "u"}, "spec": {"list": [1, {"a": "b"}]}}),
        ));
        assert_eq!(
            text,
            "Name:         x\nNamespace:    \nLabels:       <none>\nAnnotations:  <none>\nAPI Version:  v1\nKind:         Thing\nMetadata:\n  UID:  u\nSpec:\n  List:\n    1\n    A:  b\n"
        );
    }

    #[test]
    fn secrets_show_lengths_only() {
        let text = tabs::describe(&secret(
            &json!({"metadata": {"name": "x", "namespace": "n"}, "type": "Opaque", "data": {"k": "YWJj"}}),
        ));
        assert!(text.ends_with("\nType:  Opaque\n\nData\n====\nk:  3 bytes\n"), "{text}");
    }
}
