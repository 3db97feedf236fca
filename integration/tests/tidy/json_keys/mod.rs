//! Checks the string keys with which the code reads JSON against the API schema, because a misspelt key is not an error
//! at run time: its value is null.
//!
//! The check does not know the type of a variable. It requires that the first key of a chain is a field of some type,
//! and that the other keys continue a path from such a field.

mod chains;
mod other_keys;
mod schema;
mod tokens;

use std::path::PathBuf;

use self::chains::Chain;
use self::other_keys::OtherKeys;
use self::schema::{Schema, Types};
use self::tokens::Code;
use crate::{root, sources, text};

const CHECKED: &[&str] = &[
    "controlplane/",
    "cli/why/",
    "cli/ui/",
    "cli/kubectl/",
    "cli/history/",
    "cli/session/",
    "cli/data-commands/",
];
/// The folders that hold only code for tests.
const TEST_FOLDERS: &[&str] = &["tests", "fuzz", "benches", "examples"];
const OBJECT_MODEL: &str = "controlplane/api/";
const HELPERS: &str = "controlplane/api/src/values/json.rs";
const TYPES: &str = "controlplane/api/facts/types.txt";
const OTHER_KEYS: &str = "integration/tests/tidy/json_keys/other-keys.txt";

/// Returns whether a key has the form of a field name. Other keys are names of labels, annotations or HTTP headers.
fn is_field_name(key: &str) -> bool {
    let is_word = !key.is_empty() && key.chars().all(|next| next.is_ascii_alphanumeric() || next == '_');
    is_word || key.starts_with("x-kubernetes-")
}

/// Returns the keys of a chain that neither the schema has in that place, nor `is_allowed` accepts.
fn unknown_keys<'c>(schema: &Schema<'_>, chain: &'c Chain, mut is_allowed: impl FnMut(&str) -> bool) -> Vec<&'c str> {
    let mut unknown = Vec::new();
    // An empty set stands for a value of unknown type.
    let mut types = Types::new();
    for step in &chain.steps {
        let key = step.as_deref().filter(|key| is_field_name(key));
        types = match key {
            Some(key) if types.is_empty() => schema.field(key),
            _ => schema.step(&types, key),
        };
        unknown.extend(key.filter(|key| types.is_empty() && !is_allowed(key)));
    }
    unknown
}

/// Returns the chains of each checked file, by its path from the repository's root.
fn product_chains() -> Vec<(String, Vec<Chain>)> {
    let helpers = text(&root().join(HELPERS));
    let helpers = chains::helpers(&Code::read(&helpers));
    let mut files = Vec::new();
    let mut test_modules: Vec<PathBuf> = Vec::new();
    for path in sources() {
        let relative = path.strip_prefix(root()).expect("it is in the repository");
        let name = relative.to_string_lossy().into_owned();
        let is_test = name.split('/').any(|part| TEST_FOLDERS.contains(&part));
        if is_test || !CHECKED.iter().any(|folder| name.starts_with(folder)) {
            continue;
        }
        let content = text(&path);
        let code = Code::read(&content);
        let owns_folder = ["mod.rs", "lib.rs", "main.rs"]
            .iter()
            .any(|file| relative.ends_with(file));
        let folder = if owns_folder {
            relative.with_file_name("")
        } else {
            relative.with_extension("")
        };
        test_modules.extend(code.test_modules.iter().map(|module| folder.join(module)));
        let found = chains::find(&code, &helpers, name.starts_with(OBJECT_MODEL));
        files.push((name, found));
    }
    files.retain(|(name, _)| {
        let module = PathBuf::from(name).with_extension("");
        !test_modules.iter().any(|test| module.starts_with(test))
    });
    files.sort_by(|left, right| left.0.cmp(&right.0));
    files
}

#[test]
fn json_keys_are_in_the_api_schema() {
    let types = text(&root().join(TYPES));
    let schema = Schema::read(&types);
    let list = text(&root().join(OTHER_KEYS));
    let mut other_keys = OtherKeys::read(&list);
    let mut problems = Vec::new();
    let mut key_count = 0;
    for (file, chains) in product_chains() {
        for chain in &chains {
            key_count += chain.steps.iter().flatten().count();
            for key in unknown_keys(&schema, chain, |key| other_keys.allows(&file, key)) {
                let path = Vec::from_iter(chain.steps.iter().map(|step| step.as_deref().unwrap_or("*")));
                problems.push(format!("{file}:{}: {key} in {}", chain.line, path.join(".")));
            }
        }
    }
    assert!(key_count > 5000, "only {key_count} keys were found");
    assert!(
        problems.is_empty(),
        "the API schema does not have these keys. Correct them, or add them to {OTHER_KEYS}:\n{}",
        problems.join("\n")
    );
    let unused = other_keys.unused();
    assert!(unused.is_empty(), "remove these from {OTHER_KEYS}: {unused:#?}");
}

#[test]
fn planted_mistakes_are_found() {
    let types = text(&root().join(TYPES));
    let schema = Schema::read(&types);
    let helpers = text(&root().join(HELPERS));
    let helpers = chains::helpers(&Code::read(&helpers));
    let unknown = |code: &str| {
        let chains = chains::find(&Code::read(code), &helpers, true);
        Vec::from_iter(chains.iter().flat_map(|chain| unknown_keys(&schema, chain, |_| false))).join(" ")
    };
    for (code, expected) in [
        (r#"pod["spec"]["containers"][0]["image"]"#, ""),
        (r#"pod["spec"]["nodename"]"#, "nodename"),
        (r#"pod["sepc"]["nodeName"]"#, "sepc"),
        // Each of these keys exists, but not in this place.
        (r#"pod["metadata"]["nodeName"]"#, "nodeName"),
        (r#"pod["spec"]["containers"]["image"]"#, "image"),
        (r#"spec["containers"][index]["replicas"]"#, "replicas"),
        (r#"pod.get("metadata")?.get("phase")"#, "phase"),
        (r#"str_field(&pod["metadata"], "phase")"#, "phase"),
        (r#"ensure_object(pod, "metadata")["phase"]"#, "phase"),
        (r#"pod.pointer("/spec/containers/0/imag")"#, "imag"),
        (r#"at(first(a, b), "/metadata/nam")"#, "nam"),
        (r#"str_at(pod, &["status", "podIp"])"#, "podIp"),
        (r#"fn own(a: &Value, key: &str) {} own(pod, "staus")"#, "staus"),
        (r#"spec.find("os.nam")"#, "nam"),
        (r#"pod["metadata"]["labels"]["anything"]"#, ""),
        (r#"review["oldObject"]["any"]["thing"]"#, ""),
        (r#"for word in ["list"] { f('"', "x[\"a\"]") } // x["b"]"#, ""),
        (
            r#"#[cfg(test)] fn a() { x["hidden"]; } fn b<'a>() { x["shown"]; }"#,
            "shown",
        ),
    ] {
        assert_eq!(unknown(code), expected, "{code}");
    }
}

#[test]
fn a_listed_key_is_allowed_only_in_its_paths() {
    let mut other_keys = OtherKeys::read("# A comment.\nin: a/ b.rs\none two\n");
    assert!(other_keys.allows("a/x.rs", "one"));
    assert!(!other_keys.allows("c/x.rs", "two"));
    assert_eq!(other_keys.unused(), ["two in a/ b.rs"]);
}

#[test]
fn fields_of_structs_have_their_serialized_names() {
    let code = r#"
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Page {
    /// Unit: seconds.
    pub retention_seconds: u64,
    #[serde(rename = "continue")]
    next: String,
}
#[derive(Debug)]
struct Internal {
    hidden: u64,
}"#;
    assert_eq!(other_keys::serialized_fields(code), ["retentionSeconds", "continue"]);
}
