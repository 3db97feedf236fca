//! The scheduler's view of the cluster: nodes, placed pods, and the indexes over them.

pub(crate) mod budgets;
mod domains;
pub(crate) mod label_index;
pub(crate) mod node_row;
pub(crate) mod nominations;
pub(crate) mod placed_labels;
pub(crate) mod placed_reader;
mod row_totals;
pub mod snapshot;
pub(crate) mod topology;
pub(crate) mod volume_limits;
