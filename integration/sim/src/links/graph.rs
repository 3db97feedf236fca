//! Graphs of the working links between members, and their enumeration.

use std::collections::BTreeSet;
use std::fmt;

use trierarch_raft::NodeId;

/// One direction of a link: the sender and the receiver.
pub(super) type Link = (NodeId, NodeId);

/// The links that work between the members 1 to `members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Graph {
    pub(super) members: u64,
    links: BTreeSet<Link>,
}

impl Graph {
    /// Returns every directed graph.
    pub(super) fn all_directed(members: u64) -> Vec<Self> {
        let all = Vec::from_iter(all_links(members));
        subsets(&all).map(|links| Self { members, links }).collect()
    }

    /// Returns every undirected graph, but only one of those that differ just in the numbering of the members.
    pub(super) fn all_undirected(members: u64) -> Vec<Self> {
        let pairs = Vec::from_iter(all_links(members).filter(|(from, to)| from < to));
        let numberings = permutations(members);
        let mut seen = BTreeSet::new();
        let mut graphs = Vec::new();
        for pairs in subsets(&pairs) {
            let links = BTreeSet::from_iter(pairs.into_iter().flat_map(|(from, to)| [(from, to), (to, from)]));
            if !seen.contains(&links) {
                seen.extend(numberings.iter().map(|numbering| renumbered(&links, numbering)));
                graphs.push(Self { members, links });
            }
        }
        graphs
    }

    /// Returns the links that do not work.
    pub(super) fn broken_links(&self) -> impl Iterator<Item = Link> {
        all_links(self.members).filter(|link| !self.links.contains(link))
    }

    /// Returns `member` and the members that it can exchange messages with in both directions.
    pub(super) fn connected_to(&self, member: NodeId) -> BTreeSet<NodeId> {
        let is_linked = |other| self.links.contains(&(member, other)) && self.links.contains(&(other, member));
        (1..=self.members)
            .filter(|other| *other == member || is_linked(*other))
            .collect()
    }

    pub(super) fn is_majority(&self, group: &BTreeSet<NodeId>) -> bool {
        group.len() as u64 > self.members / 2
    }

    /// Returns whether there is a majority in which every member is connected to every other.
    pub(super) fn has_connected_majority(&self) -> bool {
        let members = Vec::from_iter(1..=self.members);
        subsets(&members)
            .any(|group| self.is_majority(&group) && group.iter().all(|id| group.is_subset(&self.connected_to(*id))))
    }
}

/// Writes `1-2` for a link that works in both directions, and `1>2` for one that works only from 1 to 2.
impl fmt::Display for Graph {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |&(from, to): &Link| {
            if self.links.contains(&(to, from)) {
                (from < to).then(|| format!("{from}-{to}"))
            } else {
                Some(format!("{from}>{to}"))
            }
        };
        let links = Vec::from_iter(self.links.iter().filter_map(describe));
        write!(f, "{} members with the links [{}]", self.members, links.join(" "))
    }
}

pub(super) fn all_links(members: u64) -> impl Iterator<Item = Link> {
    (1..=members)
        .flat_map(move |from| (1..=members).map(move |to| (from, to)))
        .filter(|(from, to)| from != to)
}

fn subsets<T: Copy + Ord>(items: &[T]) -> impl Iterator<Item = BTreeSet<T>> {
    (0..1_u32 << items.len()).map(|mask| {
        let chosen = items.iter().enumerate().filter(|(bit, _)| mask & (1 << bit) != 0);
        chosen.map(|(_, item)| *item).collect()
    })
}

/// Returns every order of the numbers 1 to `last`.
fn permutations(last: u64) -> Vec<Vec<NodeId>> {
    if last == 0 {
        return vec![Vec::new()];
    }
    let mut orders = Vec::new();
    for shorter in permutations(last - 1) {
        for position in 0..=shorter.len() {
            let mut order = shorter.clone();
            order.insert(position, last);
            orders.push(order);
        }
    }
    orders
}

fn renumbered(links: &BTreeSet<Link>, numbering: &[NodeId]) -> BTreeSet<Link> {
    let new_number = |id: NodeId| numbering[usize::try_from(id - 1).expect("a group has few members")];
    links
        .iter()
        .map(|(from, to)| (new_number(*from), new_number(*to)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_majority(graphs: &[Graph]) -> usize {
        graphs.iter().filter(|graph| !graph.has_connected_majority()).count()
    }

    #[test]
    fn three_members_need_one_link_that_works_in_both_directions() {
        let graphs = Graph::all_directed(3);
        assert_eq!(graphs.len(), 4 * 4 * 4);
        assert_eq!(without_majority(&graphs), 3 * 3 * 3);
    }

    /// There are 34 unlabelled graphs with five vertices, and 14 of them have no triangle.
    #[test]
    fn five_members_need_a_triangle() {
        let graphs = Graph::all_undirected(5);
        assert_eq!(graphs.len(), 34);
        assert_eq!(without_majority(&graphs), 14);
    }
}
