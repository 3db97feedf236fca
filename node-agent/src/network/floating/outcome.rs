//! What the component that updates the Service rules reports to the components that depend on them.

use super::plan::Owners;

/// The outcome of the updates of the Service rules.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    /// The floating addresses in the rules, or `None` before the first successful update.
    pub(super) owners: Option<Owners>,
    pub(super) failures: u32,
    /// How often the whole table was replaced.
    pub(in crate::network) replacements: u64,
}
