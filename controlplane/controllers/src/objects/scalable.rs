//! Access to any object with a `scale` subresource, including custom resources.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::json::str_field;
use trierarch_api::{LabelSelector, Object, Registry, Snapshot, Subresource};

use crate::action::Action;
use crate::children::as_count;

pub(crate) struct Scalable {
    pub(crate) object: Arc<Object>,
    pub(crate) replicas: usize,
    pub(crate) selector: LabelSelector,
}

impl Scalable {
    /// Looks up an object by the `apiVersion`, `kind` and `name` of a reference. Only the group of `apiVersion` is
    /// compared.
    pub(crate) fn find(reference: &Value, namespace: &str, view: &dyn Snapshot, registry: &Registry) -> Option<Self> {
        let group = str_field(reference, "apiVersion").split_once('/').unwrap_or_default().0;
        let kind = registry
            .of_group(group)
            .into_iter()
            .find(|candidate| candidate.kind == str_field(reference, "kind"))?;
        let object = view
            .get(&kind.storage(), namespace, str_field(reference, "name"))
            .filter(|object| object.kind.has(Subresource::Scale))?;
        let value = object.value();
        let [desired_replicas, _, selector] = object
            .kind
            .scale_paths()
            .map(|path| path.iter().fold(&*value, |value, name| &value[name]));
        let selector = match selector.as_str() {
            Some(text) => LabelSelector::parse(text).ok()?,
            None if group.is_empty() => LabelSelector::from_map(selector, true),
            None => LabelSelector::from_json(selector).ok()?,
        };
        Some(Self {
            replicas: as_count(desired_replicas).unwrap_or(0),
            selector,
            object,
        })
    }

    pub(crate) fn scale(&self, replicas: usize) -> Action {
        Action::merge(
            &self.object,
            self.object.kind.scale_paths()[0]
                .iter()
                .rfold(json!(replicas), |inner, name| json!({*name: inner})),
        )
    }
}
