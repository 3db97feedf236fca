//! Shortens a failing schedule by replaying parts of it.

use super::{Schedule, Step};

/// The longest time without any step that a shortened schedule keeps.
const IDLE_SECONDS_MAX: u64 = 5;

/// Moves steps forward to close the gaps that removed steps have left. Steps that overlap keep their distance.
fn close_gaps(steps: impl IntoIterator<Item = Step>) -> Schedule {
    let (mut shift, mut busy_until) = (0, 0);
    let moved = steps.into_iter().map(|mut step| {
        shift += (step.start_seconds - shift).saturating_sub(busy_until + IDLE_SECONDS_MAX);
        step.start_seconds -= shift;
        busy_until = busy_until.max(step.end_seconds());
        step
    });
    Schedule(moved.collect())
}

/// Returns the shortest schedule for which `fails` was true, after at most `replays` calls.
///
/// The cause is usually among the last steps, so this first tries ever longer ends of the schedule. It then tries to
/// remove single steps.
pub(crate) fn shrink(mut schedule: Schedule, mut replays: u32, mut fails: impl FnMut(&Schedule) -> bool) -> Schedule {
    let mut length = 4;
    while length < schedule.0.len() && replays > 0 {
        replays -= 1;
        let end = close_gaps(schedule.0[schedule.0.len() - length..].iter().copied());
        if fails(&end) {
            schedule = end;
        }
        length *= 2;
    }
    let mut position = 0;
    while position < schedule.0.len() && schedule.0.len() > 1 && replays > 0 {
        replays -= 1;
        let mut steps = schedule.0.clone();
        steps.remove(position);
        let shorter = close_gaps(steps);
        if fails(&shorter) {
            schedule = shorter;
        } else {
            position += 1;
        }
    }
    schedule
}
