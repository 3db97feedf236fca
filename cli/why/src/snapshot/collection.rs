//! The objects of one list, with indexes by name, owner and label.

use std::collections::HashMap;
use std::sync::OnceLock;

use bytes::Bytes;
use trierarch_api::LabelSelector;
use trierarch_api::json_text::ListText;

use super::item::Item;

/// Maps a key to positions in the list.
type Index = HashMap<String, Vec<usize>>;

pub(crate) struct Collection {
    /// Sorted by namespace and name.
    items: Vec<Item>,
    by_owner: Index,
    by_label: OnceLock<Index>,
}

impl Collection {
    /// Parses the response to a list request. The items share its memory.
    pub(crate) fn parse(kind: &'static str, body: &Bytes) -> serde_json::Result<Self> {
        let mut items = Vec::new();
        for text in ListText::split(body)?.items {
            items.push(Item::parse(kind, body.slice_ref(text.as_bytes()))?);
        }
        items.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        let mut by_owner = Index::new();
        for (position, item) in items.iter().enumerate() {
            if let Some(owner) = &item.owner {
                by_owner.entry(owner.uid.clone()).or_default().push(position);
            }
        }
        Ok(Self {
            items,
            by_owner,
            by_label: OnceLock::new(),
        })
    }

    /// Returns the objects of a namespace, or all objects if it is empty.
    pub(crate) fn within(&self, namespace: &str) -> &[Item] {
        if namespace.is_empty() {
            return &self.items;
        }
        let start = self.items.partition_point(|item| item.namespace.as_str() < namespace);
        let end = self.items.partition_point(|item| item.namespace.as_str() <= namespace);
        &self.items[start..end]
    }

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<&Item> {
        let order = |item: &Item| (item.namespace.as_str(), item.name.as_str()).cmp(&(namespace, name));
        self.items.get(self.items.binary_search_by(order).ok()?)
    }

    /// Returns the objects that name an owner. Those in other namespaces are ignored, because anyone can write them.
    pub(crate) fn owned_by(&self, owner: &Item) -> Vec<&Item> {
        let positions = self.by_owner.get(&owner.uid).into_iter().flatten();
        positions
            .map(|position| &self.items[*position])
            .filter(|item| item.namespace == owner.namespace)
            .collect()
    }

    /// Returns the objects that match a selector. Only those with its rarest required label are tested.
    pub(crate) fn select(&self, namespace: &str, selector: &LabelSelector) -> Vec<&Item> {
        let index = self.by_label.get_or_init(|| self.index_labels());
        let candidates = selector.requirements().iter().filter_map(|requirement| {
            let key = label_key(namespace, &requirement.key, selector.exact(&requirement.key)?);
            Some(index.get(&key).map_or(&[][..], Vec::as_slice))
        });
        let matches = |item: &&Item| selector.matches(&item.labels);
        match candidates.min_by_key(|positions| positions.len()) {
            Some(positions) => positions
                .iter()
                .map(|position| &self.items[*position])
                .filter(matches)
                .collect(),
            None => self.within(namespace).iter().filter(matches).collect(),
        }
    }

    fn index_labels(&self) -> Index {
        let mut index = Index::new();
        for (position, item) in self.items.iter().enumerate() {
            for (key, value) in &item.labels {
                index
                    .entry(label_key(&item.namespace, key, value))
                    .or_default()
                    .push(position);
            }
        }
        index
    }
}

fn label_key(namespace: &str, key: &str, value: &str) -> String {
    format!("{namespace} {key}={value}")
}
