//! The list of cases: each graph of links, with each member as the old leader, after each kind of history.

use std::fmt;

use trierarch_raft::NodeId;

use super::graph::Graph;

/// What the group does before the links fail.
#[derive(Clone, Debug)]
pub(super) enum Before {
    /// Nothing is written, so the members use their longer timeouts.
    Idle,
    /// Clients write, and these followers receive none of the last entries.
    Writing { lagging: Vec<NodeId> },
}

#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) graph: Graph,
    pub(super) old_leader: NodeId,
    pub(super) before: Before,
}

impl Case {
    pub(super) fn all() -> Vec<Self> {
        let mut cases = Vec::new();
        for graph in [Graph::all_directed(3), Graph::all_undirected(5)].concat() {
            for old_leader in 1..=graph.members {
                cases.extend(histories(&graph, old_leader).into_iter().map(|before| Self {
                    graph: graph.clone(),
                    old_leader,
                    before,
                }));
            }
        }
        cases
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, old leader {}, ", self.graph, self.old_leader)?;
        match &self.before {
            Before::Idle => write!(f, "idle"),
            Before::Writing { lagging } => write!(f, "lagging {lagging:?}"),
        }
    }
}

/// Returns the histories to try. Each half of the followers lags once. The history affects how soon writes resume, so
/// one is enough for a graph in which they need not resume.
fn histories(graph: &Graph, leader: NodeId) -> Vec<Before> {
    let mut histories = vec![Before::Writing { lagging: Vec::new() }];
    if graph.has_connected_majority() {
        let followers = Vec::from_iter((1..=graph.members).filter(|id| *id != leader));
        let halves = followers.chunks(followers.len() / 2);
        histories.extend(halves.map(|half| Before::Writing { lagging: half.to_vec() }));
        histories.push(Before::Idle);
    }
    histories
}
