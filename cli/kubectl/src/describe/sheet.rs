//! Builds a description line by line. Tabs separate the columns, which are aligned when the text is complete.

use std::fmt::Display;

use serde_json::Value;
use trierarch_api::json::or;

use super::parts::{self, display_text, time};

/// The unaligned text of a description. Each title includes its indentation.
#[derive(Default)]
pub(super) struct Sheet(String);

impl Sheet {
    /// Starts with the object's name, and its namespace if it has one.
    pub(super) fn named(object: &Value) -> Self {
        Self(parts::name_and_namespace(object))
    }

    /// Appends text that consists of whole lines.
    pub(super) fn section(&mut self, lines: &str) {
        self.0.push_str(lines);
    }

    pub(super) fn line(&mut self, line: impl Display) {
        self.section(&format!("{line}\n"));
    }

    pub(super) fn field(&mut self, title: &str, value: impl Display) {
        self.line(format!("{title}:\t{value}"));
    }

    /// Appends a field that is blank if the value is absent.
    pub(super) fn value(&mut self, title: &str, value: &Value) {
        self.field(title, display_text(value));
    }

    pub(super) fn value_or(&mut self, title: &str, value: &Value, absent: &str) {
        self.field(title, or(&display_text(value), absent));
    }

    /// Appends a field only if the value is present.
    pub(super) fn optional(&mut self, title: &str, value: &Value) {
        if !value.is_null() {
            self.value(title, value);
        }
    }

    /// Appends an optional boolean in capitalized form.
    pub(super) fn switch(&mut self, title: &str, value: &Value) {
        match value.as_bool() {
            Some(true) => self.field(title, "True"),
            Some(false) => self.field(title, "False"),
            None => self.field(title, "<unset>"),
        }
    }

    /// Appends a field with one entry per line, or `<none>`.
    pub(super) fn column(&mut self, title: &str, entries: &[String]) {
        self.field(title, or(&entries.join("\n\t"), "<none>"));
    }

    pub(super) fn labels_and_annotations(&mut self, object: &Value) {
        self.section(&parts::labels(object));
        self.section(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    }

    pub(super) fn creation_time(&mut self, object: &Value) {
        self.field("CreationTimestamp", time(&object["metadata"]["creationTimestamp"]));
    }

    /// Appends a typed reference to another object, if it is present.
    pub(super) fn reference(&mut self, title: &str, reference: &Value) {
        if reference.is_object() {
            self.line(format!("{title}:"));
            self.optional("  APIGroup", &reference["apiGroup"]);
            self.value("  Kind", &reference["kind"]);
            self.value("  Name", &reference["name"]);
        }
    }

    pub(super) fn finish(self) -> String {
        self.0
    }
}
