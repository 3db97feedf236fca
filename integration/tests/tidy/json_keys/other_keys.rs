//! Reads `other-keys.txt`, the list of the keys that are not in the API schema. Its first lines describe the format.

use crate::{root, text};

pub(super) struct OtherKeys<'a> {
    entries: Vec<Entry<'a>>,
}

struct Entry<'a> {
    /// The paths that the keys are allowed in, separated by spaces.
    paths: &'a str,
    /// The key or the file, as the list names it.
    name: &'a str,
    keys: Vec<String>,
    is_used: bool,
}

impl<'a> OtherKeys<'a> {
    pub(super) fn read(list: &'a str) -> Self {
        let mut entries = Vec::new();
        let mut paths = "";
        let entry = |paths, name, keys| Entry {
            paths,
            name,
            keys,
            is_used: false,
        };
        for line in list.lines().filter(|line| !line.starts_with('#')) {
            if let Some(group) = line.strip_prefix("in: ") {
                paths = group;
            } else if let Some(file) = line.strip_prefix("from: ") {
                entries.push(entry(paths, file, serialized_fields(&text(&root().join(file)))));
            } else {
                entries.extend(
                    line.split_whitespace()
                        .map(|key| entry(paths, key, vec![key.to_owned()])),
                );
            }
        }
        Self { entries }
    }

    /// Returns whether the list allows `key` in `file`, and records that the entry is used.
    pub(super) fn allows(&mut self, file: &str, key: &str) -> bool {
        let applies = |entry: &&mut Entry<'_>| {
            entry.keys.iter().any(|listed| listed == key) && entry.paths.split(' ').any(|path| file.starts_with(path))
        };
        let Some(entry) = self.entries.iter_mut().find(applies) else {
            return false;
        };
        entry.is_used = true;
        true
    }

    pub(super) fn unused(&self) -> Vec<String> {
        let unused = self.entries.iter().filter(|entry| !entry.is_used);
        unused
            .map(|entry| format!("{} in {}", entry.name, entry.paths))
            .collect()
    }
}

/// Returns the JSON names of the fields of the structs in formatted `code` that derive `Serialize`.
pub(super) fn serialized_fields(code: &str) -> Vec<String> {
    let mut names = Vec::new();
    for item in code.split("#[derive(").skip(1) {
        let (head, body) = item.split_once('{').unwrap_or_default();
        if !head.contains("Serialize") || !head.contains("struct ") {
            continue;
        }
        let mut renamed = None;
        for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
            if let Some((_, rest)) = line.split_once("rename = \"") {
                renamed = rest.split('"').next().map(str::to_owned);
            } else if let Some((start, _)) = line.split_once(": ").filter(|_| !line.starts_with(['/', '#'])) {
                let field = start.rsplit(' ').next().unwrap_or(start);
                let name = if head.contains("\"camelCase\"") {
                    camel_case(field)
                } else {
                    field.to_owned()
                };
                names.push(renamed.take().unwrap_or(name));
            }
        }
    }
    names
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_').filter(|word| !word.is_empty());
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |joined, word| joined + &word[..1].to_uppercase() + &word[1..])
}
