//! Decides when the leader sends heartbeats and when openraft's election timer runs. openraft's own intervals are fixed,
//! but ours are longer while nothing is written: see [`crate::election::idle_heartbeat`]. A follower therefore disables
//! the timer until an election is possible, and this module triggers the leader's heartbeats.
//!
//! If a member wakes up far too late, its host was paused or overloaded, and messages from the leader may be waiting
//! unread. It then waits for one heartbeat interval, once, before it enables the timer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::Instant as _;
use openraft::type_config::alias::AsyncRuntimeOf;

use crate::core::Core;
use crate::election::check_quorum::CheckQuorum;
use crate::election::idle_heartbeat::{self, Activity, LastWrite};
use crate::election::majority::is_majority;
use crate::raft_types::TypeConfig;
use crate::runtime::timer::Timer;
use crate::runtime::{clock, realtime};
use crate::types::Leadership;

/// A wake-up that is this late suggests that the member had to wait for a CPU.
const LATE_MIN: Duration = Duration::from_millis(20);

/// The normal heartbeat interval, the current heartbeat interval, and how long the leader may be silent before the
/// election timer is enabled.
#[derive(Clone, Copy, Debug)]
struct Intervals {
    heartbeat: Duration,
    current_heartbeat: Duration,
    timeout: Duration,
}

/// The next action of the tick loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TickAction {
    /// Sleep, because no timer can be due.
    Sleep,
    /// A timer may be due, but this member woke up late and must first process pending messages.
    AwaitMessages,
    /// Let openraft check its timers.
    Tick,
    /// Send a heartbeat.
    SendHeartbeat,
}

/// Returns the next action and the delay until the one after it. `silence` is the time since the last message from the
/// leader, and `late` is how late the member woke up. No election starts before `silence` reaches the timeout,
/// regardless of the leader's lease.
fn next_action(is_leader: bool, silence: Duration, late: Duration, intervals: Intervals) -> (TickAction, Duration) {
    let Intervals {
        heartbeat,
        current_heartbeat: beat,
        timeout,
    } = intervals;
    let remaining = timeout.saturating_sub(silence);
    match (is_leader, remaining.is_zero()) {
        (true, _) => (TickAction::SendHeartbeat, beat),
        (false, false) => (TickAction::Sleep, remaining),
        (false, true) if late >= heartbeat / 2 => (TickAction::AwaitMessages, beat),
        (false, true) => (TickAction::Tick, heartbeat),
    }
}

/// Enables openraft's election timer or sends heartbeats, as needed, until the store closes.
pub(crate) async fn run_tick_loop(core: Arc<Core>) {
    let mut leadership = core.leadership.clone();
    let timer = Timer::new(&core.config.environment);
    let mut late = Duration::ZERO;
    let mut last_write = LastWrite::new(core.write_progress());
    let mut idle_election_timeout = None;
    let mut check_quorum: Option<CheckQuorum> = None;
    loop {
        let Leadership { leader, term, .. } = *leadership.borrow_and_update();
        // Without a known leader, the time of the last message from an earlier leader is irrelevant.
        let silence = if leader.is_some() {
            clock::since(*core.last_leader_contact.lock())
        } else {
            Duration::MAX
        };
        let timers = core.raft_core.timers();
        let activity = last_write.update(core.write_progress(), clock::now(), timers);
        *core.activity.lock() = activity;
        if activity != Activity::Quiet || late >= LATE_MIN {
            realtime::record_activity();
        }
        idle_election_timeout = (activity != Activity::Busy)
            .then(|| idle_election_timeout.unwrap_or_else(|| random_election_timeout(&core)));
        let intervals = Intervals {
            heartbeat: idle_heartbeat::interval(timers, Activity::Busy),
            current_heartbeat: idle_heartbeat::interval(timers, activity),
            timeout: idle_heartbeat::timeout(timers, idle_election_timeout),
        };
        let (action, mut pause) = next_action(leader == Some(core.config.node_id), silence, late, intervals);
        // On a leader, the timer runs only during a leadership transfer, and ends one that has failed.
        core.set_election_timer(matches!(action, TickAction::Tick | TickAction::SendHeartbeat));
        if action == TickAction::SendHeartbeat && !core.faults().is_paused() {
            check_quorum.take_if(|check| check.term != term);
            let check = check_quorum.get_or_insert_with(|| CheckQuorum::new(term, clock::now()));
            send_heartbeat(&core, check, activity).await;
            if check.has_missed() {
                pause = intervals.heartbeat;
            }
        }
        let sleep_start = clock::now();
        tokio::select! {
            () = timer.after(pause) => {}
            // Each heartbeat restarts the sleep, so the timer does not fire while the leader is alive. A leader ignores
            // this, so that a deposed leader's message does not trigger a heartbeat.
            () = core.heartbeat_received.notified(), if action != TickAction::SendHeartbeat => {}
            changed = leadership.changed() => if changed.is_err() {
                return;
            },
            () = core.closing.cancelled() => return,
        }
        // Never wait for messages twice in a row, because the host may stay slow indefinitely.
        late = if action == TickAction::AwaitMessages {
            Duration::ZERO
        } else {
            clock::since(sleep_start).saturating_sub(pause)
        };
    }
}

/// Sends the next heartbeat, after deciding whether it may renew the followers' leases.
async fn send_heartbeat(core: &Core, check: &mut CheckQuorum, activity: Activity) {
    let now = clock::now();
    let lease = Duration::from_millis(core.raft_core.timers().election_max_ms);
    if activity == Activity::Quiet && !check.has_missed() && core.repeat_heartbeat() {
        // A heartbeat is repeated only if all members have responded to the previous one.
        check.record_heartbeat(now, Some(now), lease);
        return;
    }

    let was_lost = check.is_lost();
    check.record_heartbeat(now, last_quorum_response(core, now), lease);
    *core.peers.term_without_quorum.lock() = check.is_lost().then_some(check.term);
    match (was_lost, check.is_lost()) {
        (false, true) => tracing::warn!(
            raft_term = check.term,
            "Stopped sending heartbeats because no quorum responded, so that another leader can be elected"
        ),
        (true, false) => tracing::info!(raft_term = check.term, "Resumed heartbeats because a quorum responded"),
        _ => {}
    }

    core.trigger_heartbeat().await;
}

/// Returns the send time of the leader's last message to which a quorum has responded.
fn last_quorum_response(core: &Core, now: Instant) -> Option<Instant> {
    let metrics = core.metrics();
    let voter_sets = metrics.membership_config.membership().get_joint_config();
    if is_majority(voter_sets, |id| id == core.config.node_id) {
        return Some(now);
    }
    let age = metrics.last_quorum_acked?.elapsed();
    clock::now().checked_sub(age)
}

/// Returns a random election timeout within openraft's configured bounds.
fn random_election_timeout(core: &Core) -> Duration {
    Duration::from_millis(
        core.raft()
            .config()
            .new_rand_election_timeout::<AsyncRuntimeOf<TypeConfig>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHILE_BUSY: Intervals = intervals_with(100, 150);
    const WHILE_IDLE: Intervals = intervals_with(500, 870);

    const fn intervals_with(beat_ms: u64, timeout_ms: u64) -> Intervals {
        let [heartbeat, beat, timeout] = [
            Duration::from_millis(100),
            Duration::from_millis(beat_ms),
            Duration::from_millis(timeout_ms),
        ];
        Intervals {
            heartbeat,
            current_heartbeat: beat,
            timeout,
        }
    }

    fn check(leads: bool, silence_ms: u64, late_ms: u64, action: TickAction, pause_ms: u64) {
        check_at(WHILE_BUSY, leads, silence_ms, late_ms, action, pause_ms);
    }

    fn check_at(intervals: Intervals, leads: bool, silence_ms: u64, late_ms: u64, action: TickAction, pause_ms: u64) {
        let found = next_action(
            leads,
            Duration::from_millis(silence_ms),
            Duration::from_millis(late_ms),
            intervals,
        );
        assert_eq!(
            found,
            (action, Duration::from_millis(pause_ms)),
            "leads: {leads}, silence: {silence_ms} ms, late: {late_ms} ms"
        );
    }

    #[test]
    fn ticks_are_disabled_while_no_timer_can_be_due() {
        check(false, 0, 0, TickAction::Sleep, 150);
        check(false, 100, 0, TickAction::Sleep, 50);
        check(false, 149, 0, TickAction::Sleep, 1);
        check(false, 150, 0, TickAction::Tick, 100);
        check(false, 10_000, 0, TickAction::Tick, 100);
    }

    #[test]
    fn a_member_that_wakes_up_late_waits_for_messages_first() {
        check(false, 900, 750, TickAction::AwaitMessages, 100);
        check(false, 200, 50, TickAction::AwaitMessages, 100);
        check(false, 900, 49, TickAction::Tick, 100);
        check(false, 100, 750, TickAction::Sleep, 50);
    }

    #[test]
    fn a_leader_always_sends_a_heartbeat() {
        check(true, 0, 0, TickAction::SendHeartbeat, 100);
        check(true, 10_000, 0, TickAction::SendHeartbeat, 100);
        check(true, 10_000, 9_000, TickAction::SendHeartbeat, 100);
    }
    #[test]
    fn idle_intervals_apply_to_every_action_except_ticks() {
        check_at(WHILE_IDLE, true, 0, 0, TickAction::SendHeartbeat, 500);
        check_at(WHILE_IDLE, false, 150, 0, TickAction::Sleep, 720);
        check_at(WHILE_IDLE, false, 869, 0, TickAction::Sleep, 1);
        check_at(WHILE_IDLE, false, 870, 0, TickAction::Tick, 100);
        // The next heartbeat may be a whole idle interval away.
        check_at(WHILE_IDLE, false, 870, 50, TickAction::AwaitMessages, 500);
    }
}
