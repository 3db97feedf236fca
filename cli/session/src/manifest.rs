//! Loads objects from YAML and JSON files, directories and standard input, and resolves their resource types and
//! namespaces. Lists are flattened into their items.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::Value;
use trierarch_api::decode;

use crate::bool_flag::BoolFlag as _;
use crate::discovery::{Discovery, Resource};
use crate::path_segment::check_namespace;

/// The error for an empty file.
pub const NO_OBJECTS: &str = "no objects passed to apply";

/// The flags of commands that read files.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct FileArgs {
    /// A file, a directory of .yaml, .yml and .json files, or - for standard input (may be repeated)
    #[arg(short, long = "filename", value_name = "FILE")]
    pub filename: Vec<String>,
    /// Read directories recursively
    #[arg(short = 'R', long, bool_flag(false))]
    pub recursive: bool,
    /// Not supported: run kustomize build and pipe its output to -f -
    #[arg(short, long, value_name = "DIR", hide = true)]
    pub kustomize: Option<String>,
}

/// An object and the file that it was read from.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    pub object: Value,
    /// The file's name as it was given, `STDIN` for standard input.
    pub source: String,
}

impl FileArgs {
    /// Returns whether no file was specified.
    pub fn is_empty(&self) -> bool {
        self.filename.is_empty() && self.kustomize.is_none()
    }

    /// Loads the objects from all specified files.
    ///
    /// # Errors
    /// Returns an error with the file's name, worded as in kubectl, if a file cannot be read or parsed. URLs and
    /// `--kustomize` are also errors.
    pub fn load(&self) -> anyhow::Result<Vec<Loaded>> {
        if self.kustomize.is_some() {
            bail!(
                "this kubectl does not support kustomize: use kustomize build DIR | kubectl apply -f -, or the real kubectl"
            );
        }
        let mut found = Vec::new();
        for name in self.filename.iter().flat_map(|names| names.split(',')) {
            if name == "-" {
                let text =
                    trierarch_console::text_file::read_from(std::io::stdin()).context("cannot read standard input")?;
                decode(&text, "STDIN", &mut found)?;
                continue;
            }
            if name.starts_with("http://") || name.starts_with("https://") {
                bail!("this kubectl cannot fetch URLs: use curl -sSL {name} | kubectl apply -f -, or the real kubectl");
            }
            for path in manifest_paths(Path::new(name), self.recursive)? {
                let text = trierarch_console::text_file::read(&path)
                    .with_context(|| format!("cannot read {}", path.display()))?;
                decode(&text, &path.to_string_lossy(), &mut found)?;
            }
        }
        Ok(found)
    }
}

fn manifest_paths(path: &Path, recursive: bool) -> anyhow::Result<Vec<PathBuf>> {
    if !path.exists() {
        bail!("the path {:?} does not exist", path.to_string_lossy());
    }
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    walk(path, recursive, &mut found)?;
    if found.is_empty() {
        bail!(
            "error reading [{}]: recognized file extensions are [.json .yaml .yml]",
            path.display()
        );
    }
    Ok(found)
}

fn walk(folder: &Path, recursive: bool, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let mut entries: Vec<PathBuf> = std::fs::read_dir(folder)
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect())
        .with_context(|| format!("cannot read {}", folder.display()))?;
    entries.sort();
    for path in entries {
        if path.is_dir() {
            if recursive {
                walk(&path, recursive, found)?;
            }
        } else if path
            .extension()
            .is_some_and(|extension| ["json", "yaml", "yml"].iter().any(|known| extension == *known))
        {
            found.push(path);
        }
    }
    Ok(())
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
    let objects = document_objects(document).map_err(|problems| {
        anyhow!(
            "error validating {source:?}: error validating data: {problems}; if you choose to ignore these errors, turn validation off with --validate=false"
        )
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
    fn directories_are_read_in_order() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        for name in ["b.yaml", "a.json", "c.txt"] {
            std::fs::write(folder.path().join(name), "{}").expect("written");
        }
        std::fs::create_dir(folder.path().join("below")).expect("created");
        std::fs::write(folder.path().join("below/d.yml"), "{}").expect("written");
        let names = |recursive| -> Vec<String> {
            let found = manifest_paths(folder.path(), recursive).expect("it is readable");
            found
                .iter()
                .map(|path| path.file_name().expect("a file").to_string_lossy().into_owned())
                .collect()
        };
        assert_eq!(names(false), ["a.json", "b.yaml"]);
        assert_eq!(names(true), ["a.json", "b.yaml", "d.yml"]);
        assert!(
            manifest_paths(&folder.path().join("nope"), false)
                .expect_err("missing")
                .to_string()
                .ends_with("does not exist")
        );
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
