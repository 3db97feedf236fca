//! Follows keys through the API's types. `controlplane/api/facts/types.md` describes the format that is read here.

use std::collections::{BTreeMap, BTreeSet};

/// The types that can hold any JSON value.
const FREE_FORM: [&str; 4] = [
    "any",
    "runtime.RawExtension",
    "apiextensions.v1.JSON",
    "meta.v1.FieldsV1",
];

/// The types that a value can have.
pub(super) type Types<'a> = BTreeSet<&'a str>;

#[derive(Default)]
pub(super) struct Schema<'a> {
    /// The name and type of each field of each struct. An embedded struct has the name `~`.
    structs: BTreeMap<&'a str, Vec<(&'a str, &'a str)>>,
    /// The type on which each named type is based.
    bases: BTreeMap<&'a str, &'a str>,
    /// The types of all fields with each name.
    by_field: BTreeMap<&'a str, Types<'a>>,
}

impl<'a> Schema<'a> {
    pub(super) fn read(text: &'a str) -> Self {
        let mut schema = Self::default();
        let mut current = "";
        for line in text.lines() {
            let mut words = line.split(' ');
            let first = words.next().unwrap_or_default();
            let second = words.next().unwrap_or_default();
            if let Some(name) = first.strip_prefix('@') {
                current = name;
                schema.bases.extend(second.strip_prefix('=').map(|base| (name, base)));
            } else {
                schema.structs.entry(current).or_default().push((first, second));
                schema.by_field.entry(first).or_default().insert(second);
            }
        }
        schema
    }

    /// Returns the types of the field `key` in a value of unknown type.
    pub(super) fn field(&self, key: &str) -> Types<'a> {
        self.by_field.get(key).cloned().unwrap_or_default()
    }

    /// Returns the types that one step into a value of one of these types can reach. `None` is any key or index.
    pub(super) fn step(&self, types: &Types<'a>, key: Option<&str>) -> Types<'a> {
        types.iter().flat_map(|name| self.children(name, key)).collect()
    }

    fn children(&self, name: &'a str, key: Option<&str>) -> Vec<&'a str> {
        let name = name.trim_start_matches('*');
        if FREE_FORM.contains(&name) {
            return vec![name];
        }
        if let Some(item) = name.strip_prefix("[]") {
            return Vec::from_iter(key.is_none().then_some(item));
        }
        if let Some((_, value)) = name.strip_prefix("map[").and_then(|rest| rest.split_once(']')) {
            return vec![value];
        }
        if let Some(base) = self.bases.get(name) {
            return self.children(base, key);
        }
        let fields = self.structs.get(name).into_iter().flatten();
        fields
            .flat_map(|&(field, field_type)| match field {
                "~" => self.children(field_type, key),
                _ => Vec::from_iter(key.is_none_or(|key| key == field).then_some(field_type)),
            })
            .collect()
    }
}
