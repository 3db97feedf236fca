//! `config set` and `config unset`, which address a value by a path such as `contexts.lab.namespace`.

use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::entries::{edit_file, entry, remove, upsert_entry};
use crate::config;

const CONTEXT_FIELDS: &[&str] = &["cluster", "user", "namespace", "extensions"];
const CLUSTER_FIELDS: &[&str] = &[
    "server",
    "tls-server-name",
    "insecure-skip-tls-verify",
    "certificate-authority",
    "certificate-authority-data",
    "proxy-url",
    "disable-compression",
    "extensions",
];
const USER_FIELDS: &[&str] = &[
    "client-certificate",
    "client-certificate-data",
    "client-key",
    "client-key-data",
    "token",
    "tokenFile",
    "username",
    "password",
    "as",
    "as-uid",
    "as-groups",
    "as-user-extra",
    "auth-provider",
    "exec",
    "extensions",
];

/// Sets a property, or removes it if there is no `text`. With `is_raw`, binary data is not yet in base64.
pub fn set(paths: &[PathBuf], path: &str, text: Option<&str>, is_raw: bool) -> anyhow::Result<()> {
    let steps: Vec<&str> = path.split('.').collect();
    let value = text
        .map(|text| typed(steps[steps.len() - 1], text, is_raw))
        .transpose()?;
    let section = steps[0];
    let has_section = |file: &Value| !file[section].is_null();

    let (kind, known) = match steps[..] {
        ["current-context"] => {
            return edit_file(paths, has_section, |file| {
                file[section] = json!(text.unwrap_or_default())
            });
        }
        ["preferences", "colors"] => return edit_file(paths, has_section, |file| assign(file, &steps, value)),
        ["contexts" | "clusters" | "users" | "preferences" | "extensions"] if value.is_none() => {
            for file in paths {
                if has_section(&config::read(file)?) {
                    edit_file(std::slice::from_ref(file), has_section, |file| {
                        assign(file, &steps, None)
                    })?;
                }
            }
            return Ok(());
        }
        ["contexts", _, ..] => ("context", CONTEXT_FIELDS),
        ["clusters", _, ..] => ("cluster", CLUSTER_FIELDS),
        ["users", _, ..] => ("user", USER_FIELDS),
        _ => bail!("unable to parse {path}: expected a path such as current-context or contexts.NAME.FIELD"),
    };

    let (mut name, mut fields) = split_name(&steps[1..], known);
    ensure!(!name.is_empty(), "you must specify a non-empty {kind} name");
    let merged = config::merge_raw(paths)?;

    // An unknown field cannot be set, but a file may have one that is to be removed.
    if value.is_none()
        && entry(&merged, section, &name).is_none()
        && let [_, parts @ .., field] = steps.as_slice()
    {
        name = parts.join(".");
        fields = vec![*field];
    }

    match (entry(&merged, section, &name), fields.first(), &value) {
        (None, _, None) => Ok(()),
        (Some(_), None, None) => remove(paths, &merged, section, kind, &name),
        (_, None, Some(_)) => bail!("unable to parse {path}: a {kind} has the fields {}", known.join(", ")),
        (existing, Some(&field), _) => {
            let mut settings = existing.map_or(Value::Null, |entry| entry[kind].clone());
            assign(&mut settings, &fields, value);
            upsert_entry(
                paths,
                section,
                kind,
                &name,
                Map::from_iter([(field.to_owned(), settings[field].clone())]),
            )
        }
    }
}

/// Separates an entry's name, which may contain dots, from the path to its field.
fn split_name<'a>(steps: &[&'a str], known: &[&str]) -> (String, Vec<&'a str>) {
    // kubectl calls the impersonation fields `act-as` in a path, but `as` in the file.
    let field = |at: usize| steps[at].strip_prefix("act-").unwrap_or(steps[at]);
    let start = (1..steps.len()).find(|&at| {
        let is_whole_path = matches!(
            steps[at..],
            [_] | ["exec" | "auth-provider", _] | ["auth-provider", "config", _]
        );
        is_whole_path && known.contains(&field(at))
    });
    let start = start.unwrap_or(steps.len());
    (steps[..start].join("."), (start..steps.len()).map(field).collect())
}

/// Converts text to the type of a field.
fn typed(field: &str, text: &str, is_raw: bool) -> anyhow::Result<Value> {
    match field {
        "insecure-skip-tls-verify" | "disable-compression" | "provideClusterInfo" | "colors" => {
            let value = trierarch_primitives::boolean::parse(text);
            value
                .map(Value::Bool)
                .with_context(|| format!("{field} must be true or false, not {text:?}"))
        }
        "certificate-authority-data" | "client-certificate-data" | "client-key-data" => {
            if is_raw {
                return Ok(json!(STANDARD.encode(text)));
            }
            let joined: String = text.split_whitespace().collect();
            STANDARD.decode(&joined).context("error decoding input value")?;
            Ok(json!(joined))
        }
        _ => {
            let composite = [
                "extensions",
                "exec",
                "args",
                "env",
                "auth-provider",
                "config",
                "as-groups",
                "as-user-extra",
            ];
            ensure!(
                !composite.contains(&field.trim_start_matches("act-")),
                "{field} is not a single value"
            );
            Ok(json!(text))
        }
    }
}

/// Sets or removes the member at the end of `steps`.
fn assign(target: &mut Value, steps: &[&str], value: Option<Value>) {
    let Some((&step, rest)) = steps.split_first() else {
        *target = value.unwrap_or_default();
        return;
    };
    if value.is_some() && !target.is_object() {
        *target = json!({});
    }
    if let Some(members) = target.as_object_mut() {
        let mut member = members.remove(step).unwrap_or_default();
        assign(&mut member, rest, value);
        if !member.is_null() {
            members.insert(step.to_owned(), member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_written_to_the_file_that_contains_the_entry() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (one, two) = (folder.path().join("one"), folder.path().join("two"));
        std::fs::write(
            &one,
            "current-context: a\ncontexts: [{name: a, context: {cluster: c}}]\n",
        )
        .expect("written");
        std::fs::write(&two, "contexts: [{name: b.x, context: {cluster: d}}]\n").expect("written");
        let paths = [one.clone(), two.clone()];
        set(&paths, "contexts.b.x.namespace", Some("shop"), false).expect("set");
        upsert_entry(&paths, "contexts", "context", "new", Map::new()).expect("put");
        let (first, second) = (
            config::read(&one).expect("readable"),
            config::read(&two).expect("readable"),
        );
        assert_eq!(
            second["contexts"][0]["context"],
            json!({"cluster": "d", "namespace": "shop"})
        );
        assert_eq!(first["contexts"][1]["name"], "new");
        set(&paths, "contexts.a", None, false).expect("removed");
        assert!(entry(&config::merge_raw(&paths).expect("readable"), "contexts", "a").is_none());
        assert!(set(&paths, "nope", Some("x"), false).is_err());
    }

    #[test]
    fn an_unknown_field_can_be_removed() {
        let folder = tempfile::tempdir().unwrap();
        let paths = [folder.path().join("config")];
        std::fs::write(&paths[0], "users: [{name: a.b, user: {token: t, typo: t}}]").unwrap();

        set(&paths, "users.a.b.typo", None, false).unwrap();
        assert_eq!(
            config::read(&paths[0]).unwrap()["users"][0]["user"],
            json!({"token": "t"})
        );
    }

    #[test]
    fn names_may_contain_dots_and_the_names_of_fields() {
        for (path, expected) in [
            ("a.token.b", "a.token.b"),
            ("token", "token"),
            ("a.b.exec.command", "a.b"),
            ("a.act-as", "a"),
        ] {
            assert_eq!(split_name(&Vec::from_iter(path.split('.')), USER_FIELDS).0, expected);
        }
    }

    #[test]
    fn values_get_the_type_of_their_field() {
        assert_eq!(typed("insecure-skip-tls-verify", "true", false).unwrap(), json!(true));
        assert_eq!(typed("client-key-data", "abc", true).unwrap(), "YWJj");
        assert_eq!(typed("client-key-data", "YW\nJj", false).unwrap(), "YWJj");
        assert!(typed("client-key-data", "?", false).is_err());
    }
}
