//! How long a state may last before a check reports it.

use crate::finding::Scope;
use crate::view::View;

/// How long a state may last that controllers normally end at once.
pub(super) const SETTLE_SECONDS: i64 = 5;

/// How long a step may take without any sign of failure before it is reported.
pub(super) const SLOW_SECONDS: i64 = 60;

/// Returns how long a state may last that is also part of a slow start or clean-up. A user who names an object
/// already suspects a problem, so the state is reported sooner.
pub(super) fn grace_seconds(view: &View<'_>) -> i64 {
    if matches!(view.scope, Scope::Object(_)) {
        SETTLE_SECONDS
    } else {
        SLOW_SECONDS
    }
}
