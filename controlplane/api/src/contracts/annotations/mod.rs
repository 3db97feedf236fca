//! Internal: the annotations, labels and condition types under `trierarch.io` and its subdomains.
//!
//! Declare a new key in `table.rs`. Validation, `trierarch undo`, `trierarch backup restore` and
//! `docs/manual/reference/annotations.md` follow from its entry.

mod key;
mod table;
#[cfg(test)]
mod tests;

pub use self::key::{Format, Key, Rejection, Section, Treatment, Usage};
pub use self::table::*;

/// Returns the names of the annotations that have this treatment.
pub fn treated_as(treatment: Treatment) -> Vec<&'static str> {
    let keys = KEYS
        .iter()
        .filter(|key| key.is_annotation() && key.treatment == treatment);
    keys.map(|key| key.name).collect()
}

/// Returns whether a name is under `trierarch.io` or one of its subdomains.
pub(crate) fn is_ours(name: &str) -> bool {
    name.split_once('/')
        .is_some_and(|(domain, _)| domain == "trierarch.io" || domain.ends_with(".trierarch.io"))
}

/// Returns the entry of an annotation.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| match key.usage {
        Usage::Annotation | Usage::AnnotationOrLabel => name == key.name,
        Usage::AnnotationPrefix => name.starts_with(key.name),
        Usage::Label | Usage::Condition => false,
    })
}
