//! Finds the root causes of problems in a cluster, for `trierarch why` and the web UI.
//!
//! [`diagnose`] is a pure function from a [`Snapshot`] to a [`Report`]. It also notes what it looked for and did not
//! find in the snapshot. [`gather`] reads exactly that and repeats the diagnosis, so a check never has to declare its
//! inputs, and logs or events are read only if something looks wrong.
//!
//! Start with `finding.rs` and `diagnose.rs`. The folder `checks/` has one file for each subject.

mod checks;
mod clock;
#[doc(hidden)]
pub mod components;
mod diagnose;
mod finding;
mod fixes;
mod gather;
pub mod live_masters;
mod readiness;
mod render;
mod snapshot;
#[cfg(test)]
mod tests;
mod text;
mod view;

pub use diagnose::diagnose;
pub use finding::{Cause, Finding, Fix, ObjectRef, Report, Scope};
pub use gather::{Error, gather};
pub use readiness::unready_reason;
pub use render::{Style, render};
pub use snapshot::kinds::{scope_kind, supports};
pub use snapshot::{Caller, Snapshot};
