//! The matches for one host name of a listener, indexed so that their number does not affect the cost of a request.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use http::HeaderName;

use super::matcher::{Field, Matcher, Subject, Text};
use crate::routes::Index;

/// Each match is in one index of paths: that of its first exact header or query parameter, or else the general one.
#[derive(Default)]
pub(super) struct RuleSet {
    /// In order of precedence. The indexes contain positions in this list.
    matchers: Vec<Arc<Matcher>>,
    general: Index,
    by_header: HashMap<HeaderName, ByValue>,
    by_parameter: HashMap<Vec<u8>, ByValue>,
    /// The matches for which their namespace had no index memory left.
    unindexed: Vec<usize>,
}

type ByValue = HashMap<Vec<u8>, Index>;

impl RuleSet {
    /// Takes each match with whether it may be indexed.
    pub(super) fn new(mut matchers: Vec<(Arc<Matcher>, bool)>) -> Self {
        matchers.sort_by_key(|(matcher, _)| Reverse(matcher.rank));
        let mut set = Self::default();
        for (position, (matcher, is_indexed)) in matchers.into_iter().enumerate() {
            if is_indexed {
                set.index_for(&matcher).insert(&matcher.key.0, matcher.key.1, position);
            } else {
                set.unindexed.push(position);
            }
            set.matchers.push(matcher);
        }
        set
    }

    fn index_for(&mut self, matcher: &Matcher) -> &mut Index {
        for (field, text) in &matcher.conditions {
            let Text::Exact(value) = text else { continue };
            let by_value = match field {
                Field::Header(name) => self.by_header.entry(name.clone()).or_default(),
                Field::Parameter(name) => self.by_parameter.entry(name.clone()).or_default(),
                _ => continue,
            };
            return by_value.entry(value.clone()).or_default();
        }
        &mut self.general
    }

    /// Estimates the memory that a match takes in each set.
    pub(super) fn bytes_for(matcher: &Matcher) -> usize {
        let values = matcher.conditions.iter().map(|(_, text)| match text {
            Text::Exact(value) => 512 + value.len(),
            _ => 0,
        });
        256 + matcher.key.0.len() + values.max().unwrap_or(0)
    }

    pub(super) fn first(&self) -> Option<&Arc<Matcher>> {
        self.matchers.first()
    }

    /// The result is meaningless if the subject is over its budget afterwards.
    pub(super) fn find(&self, subject: &Subject<'_>) -> Option<&Matcher> {
        let search = |best, index: &Index| {
            if subject.is_over_budget() || !subject.spend(index.bytes_hashed_for(&subject.path)) {
                return None;
            }
            index.find(&subject.path, best, |position| self.matchers[position].accepts(subject))
        };
        let mut best = search(None, &self.general);
        if !self.by_header.is_empty() {
            best = (subject.head.headers.keys())
                .filter_map(|name| self.by_header.get(name)?.get(&*subject.header(name)?))
                .fold(best, search);
        }
        if !self.by_parameter.is_empty() {
            best = (subject.parameters().iter())
                .filter_map(|(name, value)| self.by_parameter.get(&**name)?.get(&**value))
                .fold(best, search);
        }
        let scanned = (self.unindexed.iter())
            .take_while(|position| best.is_none_or(|best| **position < best) && subject.spend(0))
            .map(|position| &*self.matchers[*position])
            .find(|matcher| matcher.covers(&subject.path) && matcher.accepts(subject));
        scanned.or_else(|| Some(&*self.matchers[best?]))
    }
}
