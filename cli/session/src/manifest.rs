//! Loads objects from YAML and JSON manifests, and resolves their resource types and namespaces. Lists are flattened
//! into their items.

use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::Value;
use trierarch_api::decode;

use crate::bool_flag::BoolFlag as _;
use crate::discovery::{Discovery, Resource};
use crate::path_segment::check_namespace;
use crate::sources::Source;

/// The error for an empty file.
pub const NO_OBJECTS: &str = "no objects passed to apply";

/// The flags of commands that read files.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct FileArgs {
    /// A file, a pattern, a URL, a directory of .yaml, .yml and .json files, or - for standard input (may be repeated)
    #[arg(short, long = "filename", value_name = "FILE")]
    pub filename: Vec<String>,
    /// Read directories recursively
    #[arg(short = 'R', long, bool_flag(false))]
    pub recursive: bool,
    /// Kustomization to build; needs kustomize or a real kubectl on the PATH
    #[arg(short, long, value_name = "DIR")]
    pub kustomize: Option<String>,
}

/// An object and the file that it was read from.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    pub object: Value,
    /// The file's name as it was given, `STDIN` for standard input.
    pub source: String,
}

/// The error for a document without `apiVersion` or `kind`.
#[derive(Debug, thiserror::Error)]
#[error(
    "error validating {file:?}: error validating data: {problems}; \
     if you choose to ignore these errors, turn validation off with --validate=false"
)]
struct MissingType {
    file: String,
    problems: String,
}

/// Rewords an error from loading files for a command that has no `--validate`.
pub fn without_validation(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<MissingType>() {
        Ok(MissingType { file, problems }) => {
            let field = if problems.contains("kind") {
                "Kind"
            } else {
                "apiVersion"
            };
            anyhow!("unable to decode {file:?}: Object '{field}' is missing")
        }
        Err(other) => other,
    }
}

impl FileArgs {
    /// Returns whether no file was specified.
    pub fn is_empty(&self) -> bool {
        self.filename.is_empty() && self.kustomize.is_none()
    }

    /// Loads the objects from all specified files.
    ///
    /// # Errors
    /// Returns an error with the file's name, worded as in kubectl, if a file cannot be read or parsed.
    pub fn load(&self) -> anyhow::Result<Vec<Loaded>> {
        let mut found = Vec::new();
        for source in self.sources()? {
            decode(&source.read()?, &source.name(), &mut found)?;
        }
        Ok(found)
    }

    /// Loads the objects, and returns them together with the errors of the files that cannot be read or parsed.
    ///
    /// # Errors
    /// Returns an error if the flags conflict, a path does not exist, or all files are empty.
    pub fn load_each(&self) -> anyhow::Result<(Vec<Loaded>, Vec<anyhow::Error>)> {
        let mut found = Vec::new();
        let mut failures = Vec::new();
        let mut has_empty_file = false;
        for source in self.sources()? {
            match source.read() {
                Ok(text) if text.trim().is_empty() => has_empty_file = true,
                Ok(text) => failures.extend(decode(&text, &source.name(), &mut found).err()),
                Err(error) => failures.push(error),
            }
        }

        if has_empty_file && found.is_empty() && failures.is_empty() {
            bail!(NO_OBJECTS);
        }
        Ok((found, failures))
    }

    fn sources(&self) -> anyhow::Result<Vec<Source>> {
        if let Some(target) = &self.kustomize {
            ensure!(self.filename.is_empty(), "only one of -f or -k can be specified");
            ensure!(!self.recursive, "the -k flag can't be used with -f or -R");
            // Kustomize would take an empty name for the current directory.
            ensure!(!target.is_empty(), "must specify one of -f and -k");
            return Ok(vec![Source::Kustomization(target.clone())]);
        }

        let mut sources = Vec::new();
        for name in self.filename.iter().flat_map(|names| names.split(',')) {
            sources.extend(Source::expand(name, self.recursive)?);
        }
        Ok(sources)
    }
}

/// Parses `text` and appends its objects to `found`.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the text is empty or invalid, or if an object lacks `apiVersion` or
/// `kind`.
pub fn decode(text: &str, source: &str, found: &mut Vec<Loaded>) -> anyhow::Result<()> {
    let before = found.len();
    let documents = documents(text).with_context(|| format!("error parsing {source}"))?;
    warn_about_whitespace(text, source);
    for document in documents {
        flatten(document, source, found)?;
    }
    if found.len() == before && text.trim().is_empty() {
        bail!(NO_OBJECTS);
    }
    Ok(())
}

/// Warns about a no-break space that became part of a key or value, which the later error would not reveal.
pub fn warn_about_whitespace(text: &str, source: &str) {
    if let Some(hint) = decode::misplaced_whitespace(text) {
        trierarch_console::output::note(format!("Warning: {source}: {hint}"));
    }
}

/// Parses a sequence of JSON values or of YAML documents.
///
/// # Errors
/// Returns an error if the text is neither JSON nor YAML.
pub fn documents(text: &str) -> anyhow::Result<Vec<Value>> {
    if text.trim_start().starts_with('{') {
        return serde_json::Deserializer::from_str(text)
            .into_iter::<Value>()
            .collect::<Result<_, _>>()
            .or_else(|json_error| {
                yaml_documents(text)
                    .map_err(|_yaml_error| anyhow!("json: {}", decode::explain_yaml_error(text, &json_error)))
            });
    }
    yaml_documents(text)
}

fn yaml_documents(text: &str) -> anyhow::Result<Vec<Value>> {
    decode::parse_yaml_documents(text).map_err(|error| anyhow!("error converting YAML to JSON: {}", error.message))
}

fn flatten(document: Value, source: &str, found: &mut Vec<Loaded>) -> anyhow::Result<()> {
    let objects = document_objects(document).map_err(|problems| MissingType {
        file: source.to_owned(),
        problems: problems.to_string(),
    })?;
    found.extend(objects.into_iter().map(|object| Loaded {
        object,
        source: source.to_owned(),
    }));
    Ok(())
}

/// Returns the items of a document that is a list, or else the document itself.
///
/// # Errors
/// Returns an error if an object lacks `apiVersion` or `kind`.
pub fn document_objects(document: Value) -> anyhow::Result<Vec<Value>> {
    let kind = document["kind"].as_str().unwrap_or_default();
    let missing: Vec<&str> = [("apiVersion", "apiVersion not set"), ("kind", "kind not set")]
        .into_iter()
        .filter(|(field, _)| document[field].as_str().is_none_or(str::is_empty))
        .map(|(_, problem)| problem)
        .collect();
    if !missing.is_empty() {
        let problems = if missing.len() == 1 {
            missing[0].to_owned()
        } else {
            format!("[{}]", missing.join(", "))
        };
        bail!("{problems}");
    }
    if kind.ends_with("List")
        && let Some(items) = document["items"].as_array()
    {
        let mut objects = Vec::new();
        for item in items {
            objects.extend(document_objects(item.clone())?);
        }
        return Ok(objects);
    }
    Ok(vec![document])
}

/// Returns the resource type and namespace of an object from a file. Sets the object's namespace if it has none.
///
/// # Errors
/// Returns an error if the kind does not exist, or if `-n` conflicts with the object's namespace.
pub fn resolve_object(
    discovery: &Discovery,
    manifest: &mut Loaded,
    namespace: &str,
    namespace_given: bool,
) -> anyhow::Result<(Arc<Resource>, Option<String>)> {
    let text = |field: &str| manifest.object[field].as_str().unwrap_or_default().to_owned();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let meta = |field: &str| {
        manifest.object["metadata"][field]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    let object_namespace = meta("namespace");
    let Some(resource) = discovery.by_kind(&api_version, &kind) else {
        return Err(anyhow!(
            "resource mapping not found for name: {:?} namespace: {object_namespace:?} from {:?}: no matches for kind {kind:?} in version {api_version:?}\nensure CRDs are installed first",
            meta("name"),
            manifest.source
        ));
    };
    // YAML reads `namespace: 2024` as a number, which must not count as a missing namespace.
    let metadata = &manifest.object["metadata"];
    ensure!(
        (metadata.is_object() || metadata.is_null())
            && (metadata["namespace"].is_string() || metadata["namespace"].is_null()),
        "unable to decode {:?}: metadata must be an object, and its namespace a string",
        manifest.source
    );
    if !resource.namespaced {
        return Ok((resource, None));
    }
    if object_namespace.is_empty() {
        manifest.object["metadata"]["namespace"] = Value::String(namespace.to_owned());
        return Ok((resource, Some(namespace.to_owned())));
    }
    if namespace_given {
        require_namespace(&object_namespace, namespace)?;
    }
    check_namespace(&object_namespace)?;
    Ok((resource, Some(object_namespace)))
}

/// Checks that an object is in the namespace of the command.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the namespaces differ.
pub fn require_namespace(object_namespace: &str, namespace: &str) -> anyhow::Result<()> {
    if object_namespace != namespace {
        bail!(
            "the namespace from the provided object {object_namespace:?} does not match the namespace {namespace:?}. You must pass '--namespace={object_namespace}' to perform this operation."
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::discovery::tests::sample_discovery;

    fn kinds(text: &str) -> anyhow::Result<Vec<String>> {
        let mut found = Vec::new();
        decode(text, "f.yaml", &mut found)?;
        Ok(found
            .iter()
            .map(|loaded| loaded.object["kind"].as_str().unwrap_or_default().to_owned())
            .collect())
    }

    #[test]
    fn documents_and_lists_are_flattened() {
        assert_eq!(
            kinds("apiVersion: v1\nkind: Pod\n---\n# nothing\n---\napiVersion: v1\nkind: Service\n").expect("YAML"),
            ["Pod", "Service"]
        );
        assert_eq!(
            kinds("{\"apiVersion\":\"v1\",\"kind\":\"Pod\"}\n{\"apiVersion\":\"v1\",\"kind\":\"Secret\"}")
                .expect("JSON"),
            ["Pod", "Secret"]
        );
        assert_eq!(
            kinds("apiVersion: v1\nkind: List\nitems: [{apiVersion: v1, kind: Pod}, {apiVersion: v1, kind: Node}]")
                .expect("YAML"),
            ["Pod", "Node"]
        );
        assert_eq!(kinds("{apiVersion: v1, kind: Pod}").expect("YAML in one line"), ["Pod"]);
    }

    #[test]
    fn a_document_that_is_not_an_object_is_an_error() {
        let error = kinds("a: 1").expect_err("no object").to_string();
        assert!(
            error.starts_with(
                "error validating \"f.yaml\": error validating data: [apiVersion not set, kind not set]; if you choose"
            ),
            "{error}"
        );
        assert!(kinds("a: [").is_err() && kinds("").is_err());
    }

    #[test]
    fn merge_keys_and_other_keys_become_json() {
        let text = "base: &b {x: 1}\nuse:\n  <<: *b\n  z: 2\n1: one\ntrue: two\n";
        let value = documents(text).expect("YAML").remove(0);
        assert_eq!(
            (&value["use"], &value["1"], &value["true"]),
            (&json!({"x": 1, "z": 2}), &json!("one"), &json!("two"))
        );
    }

    #[test]
    fn a_broken_file_does_not_hide_the_others() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.yml", "apiVersion: v1"),
            ("b.yml", ""),
            ("c.yml", "apiVersion: v1\nkind: Pod"),
        ] {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let files = FileArgs {
            filename: vec![folder.path().display().to_string()],
            ..FileArgs::default()
        };

        let (loaded, mut failures) = files.load_each().unwrap();
        assert_eq!((loaded.len(), failures.len()), (1, 1));
        assert!(
            without_validation(failures.remove(0))
                .to_string()
                .ends_with("Object 'Kind' is missing")
        );
        assert!(files.load().is_err());
    }

    #[test]
    fn utf8_and_utf16_files_are_parsed_as_in_kubectl() {
        let (file, text) = (
            tempfile::NamedTempFile::new().expect("a file"),
            "\u{feff}apiVersion: v1\r\nkind: Pod\r\nspec: [0644, yes, 'no']\r\n---\r\n",
        );
        for bytes in [
            text.into(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        ] {
            std::fs::write(&file, bytes).expect("written");
            let loaded = FileArgs {
                filename: vec![file.path().display().to_string()],
                ..FileArgs::default()
            }
            .load()
            .expect("readable");
            assert!(
                matches!(&loaded[..], [one] if one.object["spec"] == json!([420, true, "no"])),
                "{loaded:?}"
            );
        }
    }

    #[test]
    fn objects_of_files_get_their_namespace() {
        let mut pod = Loaded {
            object: json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}}),
            source: "f".to_owned(),
        };
        let (_, namespace) = resolve_object(&sample_discovery(), &mut pod, "shop", true).expect("the kind exists");
        assert_eq!(
            (namespace.as_deref(), &pod.object["metadata"]["namespace"]),
            (Some("shop"), &json!("shop"))
        );
        pod.object["metadata"]["namespace"] = json!("other");
        let error = resolve_object(&sample_discovery(), &mut pod, "shop", true)
            .expect_err("they differ")
            .to_string();
        assert!(
            error
                .starts_with("the namespace from the provided object \"other\" does not match the namespace \"shop\"."),
            "{error}"
        );
        pod.object["kind"] = json!("Nope");
        let error = resolve_object(&sample_discovery(), &mut pod, "shop", false)
            .expect_err("no such kind")
            .to_string();
        assert!(
            error.ends_with("no matches for kind \"Nope\" in version \"v1\"\nensure CRDs are installed first"),
            "{error}"
        );
    }
}
