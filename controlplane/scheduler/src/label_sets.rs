//! Each set of labels once. A map takes 600 bytes however few labels it holds, and replicas have the same ones.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

type Labels = BTreeMap<String, String>;

/// Those in use, and at most a few times as many that are not.
#[derive(Debug, Default)]
pub(crate) struct LabelSets(HashSet<Arc<Labels>>);

impl LabelSets {
    pub(crate) fn share(&mut self, labels: Labels) -> Arc<Labels> {
        if let Some(known) = self.0.get(&labels) {
            return Arc::clone(known);
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|known| Arc::strong_count(known) > 1);
            self.0.shrink_to(2 * self.0.len());
            self.0.reserve(self.0.len());
        }
        let labels = Arc::new(labels);
        self.0.insert(Arc::clone(&labels));
        labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_labels_are_one_and_those_of_pods_that_are_gone_do_not_pile_up() {
        let (mut sets, labels) = (LabelSets::default(), |job: u32| Labels::from([("job".to_owned(), job.to_string())]));
        let kept = sets.share(labels(0));
        for job in 1..1000 {
            assert_eq!(*sets.share(labels(job)), labels(job));
        }
        assert!(Arc::ptr_eq(&kept, &sets.share(labels(0))));
        assert!(sets.0.len() < 10, "{}", sets.0.len());
    }
}
