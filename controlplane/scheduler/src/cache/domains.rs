//! Numbers the domains of a topology label, and follows the nodes as they join, leave and change their labels.

use std::collections::HashMap;

use crate::cache::node_row::NodeRow;

/// The domain number of a node that lacks the label.
const UNLABELLED: u32 = u32::MAX;
/// The domain number of a row that has no Node object.
const ABSENT: u32 = u32::MAX - 1;

/// The domains of one topology label. They are numbered from 0 without gaps, and each has at least one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Topology {
    domain_by_value: HashMap<String, u32>,
    /// The label value and the number of nodes of each domain.
    domains: Vec<(String, usize)>,
    domain_by_row: Vec<u32>,
    unlabelled_nodes: usize,
}

impl Topology {
    pub(super) fn new(key: &str, rows: &[NodeRow]) -> Self {
        let mut topology = Self::default();
        for (index, row) in rows.iter().enumerate() {
            topology.push_row();
            topology.enter(key, index, row);
        }
        topology
    }

    pub(super) fn domain(&self, row: usize) -> Option<usize> {
        let number = *self.domain_by_row.get(row)?;
        (number < ABSENT).then_some(number as usize)
    }

    pub(super) fn domain_count(&self) -> usize {
        self.domains.len()
    }

    /// Returns whether every node has the label.
    pub(super) fn is_complete(&self) -> bool {
        self.unlabelled_nodes == 0
    }

    /// Adds a row without a Node object.
    pub(super) fn push_row(&mut self) {
        self.domain_by_row.push(ABSENT);
    }

    /// Removes a row without a Node object, whose index the last row takes.
    pub(super) fn swap_remove_row(&mut self, index: usize) {
        self.domain_by_row.swap_remove(index);
    }

    /// Returns whether a row is recorded as its label `key` requires.
    pub(super) fn is_current(&self, key: &str, index: usize, row: &NodeRow) -> bool {
        match row.labels.get(key) {
            _ if !row.present => self.domain_by_row[index] == ABSENT,
            None => self.domain_by_row[index] == UNLABELLED,
            Some(value) => self.domain_by_value.get(value) == Some(&self.domain_by_row[index]),
        }
    }

    /// Adds a row that is in no domain to the domain of its label `key`. A new domain gets the next number.
    pub(super) fn enter(&mut self, key: &str, index: usize, row: &NodeRow) {
        self.domain_by_row[index] = match row.labels.get(key) {
            _ if !row.present => ABSENT,
            None => {
                self.unlabelled_nodes += 1;
                UNLABELLED
            }
            Some(value) => {
                let number = self.domain_by_value.get(value).copied().unwrap_or_else(|| {
                    let number = u32::try_from(self.domains.len()).expect("there are fewer than 2^32 nodes");
                    self.domain_by_value.insert(value.clone(), number);
                    self.domains.push((value.clone(), 0));
                    number
                });
                self.domains[number as usize].1 += 1;
                number
            }
        };
    }

    /// Takes a row out of its domain. If no node is left there, returns its number, which the last domain has taken.
    pub(super) fn leave(&mut self, index: usize) -> Option<usize> {
        let number = std::mem::replace(&mut self.domain_by_row[index], ABSENT);
        self.unlabelled_nodes -= usize::from(number == UNLABELLED);
        let (_, nodes) = self.domains.get_mut(number as usize)?;
        *nodes -= 1;
        if *nodes > 0 {
            return None;
        }
        let (value, _) = self.domains.swap_remove(number as usize);
        self.domain_by_value.remove(&value);
        if let Some((moved, _)) = self.domains.get(number as usize)
            && let Some(last) = self.domain_by_value.insert(moved.clone(), number)
        {
            let rows = self.domain_by_row.iter_mut();
            rows.filter(|domain| **domain == last)
                .for_each(|domain| *domain = number);
        }
        Some(number as usize)
    }
}
