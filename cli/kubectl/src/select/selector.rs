//! A label or field selector that has at least one term.

use std::ops::Deref;

use trierarch_api::FieldSelector;

/// The text of a selector. It is never one that the server would take for "all objects" because it has no terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector(String);

impl Selector {
    /// Returns a label selector, or `None` for blank text.
    pub fn labels(text: &str) -> Option<Self> {
        let text = text.trim();
        (!text.is_empty()).then(|| Self(text.to_owned()))
    }

    /// Returns a field selector, or `None` for text without terms, such as `,` or `=`.
    pub fn fields(text: &str) -> Option<Self> {
        Self::labels(text).filter(|text| !FieldSelector::parse(text).is_ok_and(|selector| selector.is_everything()))
    }
}

impl Deref for Selector {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}
