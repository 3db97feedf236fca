//! A map from host names and wildcards, in the format of [`crate::ports::Listener::hostname`].

use std::collections::HashMap;

/// The longest DNS name. It limits the lookups for a client's host name.
const NAME_BYTES_MAX: usize = 253;

pub(super) struct Names<T> {
    exact: HashMap<String, T>,
    /// Keyed by the name after `*.`.
    wildcards: HashMap<String, T>,
    any: Option<T>,
}

impl<T> Names<T> {
    /// Of two entries with the same name, the first one wins.
    pub(super) fn new<'a>(entries: impl Iterator<Item = (&'a str, T)>) -> Self {
        let (mut exact, mut wildcards, mut any) = (HashMap::new(), HashMap::new(), None);
        for (name, value) in entries {
            match name.strip_prefix("*.") {
                Some(parent) => wildcards.entry(parent.to_owned()).or_insert(value),
                None if name.is_empty() => any.get_or_insert(value),
                None => exact.entry(name.to_owned()).or_insert(value),
            };
        }
        Self { exact, wildcards, any }
    }

    /// Returns the entries that cover a name, the most specific first.
    pub(super) fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        let wildcards = (name.match_indices('.'))
            .filter(|(dot, _)| *dot > 0 && name.len() - dot <= NAME_BYTES_MAX)
            .filter_map(|(dot, _)| self.wildcards.get(&name[dot + 1..]));
        self.exact.get(name).into_iter().chain(wildcards).chain(&self.any)
    }
}
