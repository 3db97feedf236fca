//! Runs one seed: bootstraps a group, injects faults while clients write, read and watch, then heals all faults and
//! requires the group to make progress and converge.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use trierarch_raft::{MemberRole, NodeId};

use crate::bootstrap::Bootstrap;
use crate::clients::{self, Clients};
use crate::entropy;
use crate::event::{Request, Response};
use crate::faults::Faults;
use crate::invariants::Invariants;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::trace::{Recorder, Trace};
use crate::watchers::Watchers;
use crate::world::World;

/// The bootstrap timeout, in simulated milliseconds.
const BOOTSTRAP_TIMEOUT_MS: u64 = 60_000;
/// A run counts as stuck if its simulated time does not advance for this much real time. Simulated time stops while a
/// member computes.
const STUCK_AFTER: Duration = Duration::from_secs(20);
const STUCK: &str = "simulated time has stopped: a member is stuck in a busy loop, or the machine is overloaded";
/// The time within which the group must make progress and converge after all faults have healed.
const RECOVERY_MAX_MS: u64 = 30_000;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The digest of the trace. It is equal for two runs only if all their events are equal.
    pub digest: u64,
    /// The number of events.
    pub events: u64,
    /// The simulated duration of the run.
    pub simulated_ms: u64,
    /// The number of committed entries.
    pub entries: u64,
    /// The number of committed entries lost to power cuts.
    pub lost: u64,
    /// The reason why the run failed, with the last events before the failure.
    pub failure: Option<String>,
}

impl Outcome {
    /// Returns the outcome of a failed run that has no statistics.
    fn failed(failure: String) -> Self {
        Self {
            digest: 0,
            events: 0,
            simulated_ms: 0,
            entries: 0,
            lost: 0,
            failure: Some(failure),
        }
    }
}

/// Runs a seed, and saves sample frames in `record` if it is given. Only the first run in a process is reproducible
/// (see [`entropy`]).
///
/// # Panics
/// Panics if the simulation itself panics.
pub fn run(seed: u64, show: Option<fn(&str)>, record: Option<PathBuf>) -> Outcome {
    run_scenario(seed, show, std::convert::identity, move |scenario| {
        if let Some(directory) = &record {
            scenario.world.network.record_into(directory);
        }
        scenario.run()
    })
}

/// Runs `phases` in a new world. `adjust` receives the seed's random plan, and returns the plan to use.
pub(crate) fn run_scenario(
    seed: u64,
    show: Option<fn(&str)>,
    adjust: impl FnOnce(Plan) -> Plan + Send + 'static,
    phases: impl FnOnce(&mut Scenario) -> anyhow::Result<()> + Send + 'static,
) -> Outcome {
    let (monitor_sender, monitor_receiver) = mpsc::channel();
    let running = move || {
        entropy::seed_this_thread(seed);
        let mut scenario = match Scenario::new(seed, show, adjust) {
            Ok(created) => created,
            Err(error) => return Outcome::failed(format!("{error:#}")),
        };
        // if the receiver is gone, the monitor is not needed
        drop(monitor_sender.send(scenario.monitor()));
        let result = phases(&mut scenario);
        let failure = result
            .err()
            .map(|error| format!("{error:#}\nthe last events:\n{}", scenario.trace.last().join("\n")));
        let invariants = scenario.invariants.lock();
        Outcome {
            digest: scenario.trace.digest(),
            events: scenario.trace.count(),
            simulated_ms: scenario.world.now_ms(),
            entries: invariants.history().last_index().unwrap_or(0),
            lost: invariants.history().lost_entries(),
            failure,
        }
    };
    // use a new thread, so that its hash maps are keyed from the seed
    let (outcome_sender, outcome_receiver) = mpsc::channel();
    let thread = std::thread::spawn(move || drop(outcome_sender.send(running())));
    let (mut run_monitor, mut seen_ms): (Option<RunMonitor>, _) = (None, None);
    loop {
        match outcome_receiver.recv_timeout(STUCK_AFTER) {
            Ok(outcome) => return outcome,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                run_monitor = run_monitor.or_else(|| monitor_receiver.try_recv().ok());
                let now_ms = run_monitor.as_ref().map(|window| window.recorder.now_ms());
                if now_ms == seen_ms {
                    return Outcome::failed(run_monitor.map_or_else(|| STUCK.to_owned(), RunMonitor::close));
                }
                seen_ms = now_ms;
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                let panicked = thread
                    .join()
                    .err()
                    .map_or_else(String::new, |panic| format!("{:?}", panic.downcast_ref::<String>()));
                return Outcome::failed(format!("panicked: {panicked}"));
            }
        }
    }
}

/// Lets the calling thread inspect a run's events and invariants.
struct RunMonitor {
    recorder: Recorder,
    invariants: Arc<Mutex<Invariants>>,
    directory: PathBuf,
}

impl RunMonitor {
    /// Removes the directory of a stuck run and returns the reason for the failure. An invariant violation in the
    /// events that the run has not checked yet is preferred, because it says more than "stuck".
    fn close(self) -> String {
        let violation = self
            .recorder
            .take()
            .into_iter()
            .find_map(|(now_ms, event)| self.invariants.lock().check(now_ms, &event).err());
        let removal_error = fs::remove_dir_all(&self.directory)
            .err()
            .map_or_else(String::new, |error| format!("; its directory stays: {error}"));
        format!("{}{removal_error}", violation.unwrap_or_else(|| STUCK.into()))
    }
}

pub(crate) struct Scenario {
    // fields that use the members' stores are dropped first; otherwise the stores would still be open when their
    // directories are removed
    pub(crate) clients: Clients,
    watchers: Watchers,
    pub(crate) world: World,
    trace: Trace,
    invariants: Arc<Mutex<Invariants>>,
}

impl Scenario {
    fn new(seed: u64, show: Option<fn(&str)>, adjust: impl FnOnce(Plan) -> Plan) -> anyhow::Result<Self> {
        let mut rng = Rng::new(seed);
        let plan = adjust(Plan::new(&mut rng));
        let clients = Clients::new(rng.split(), plan.clients);
        let watchers = Watchers::new(rng.split(), plan.watches);
        let world = World::new(plan, rng)?;
        Ok(Self {
            world,
            clients,
            watchers,
            trace: Trace::new(show),
            invariants: Arc::default(),
        })
    }

    fn monitor(&self) -> RunMonitor {
        let (recorder, invariants) = (self.world.recorder.clone(), Arc::clone(&self.invariants));
        RunMonitor {
            recorder,
            invariants,
            directory: self.world.root().to_owned(),
        }
    }

    fn run(&mut self) -> anyhow::Result<()> {
        self.bootstrap()?;
        let mut faults = Faults::new(self.world.dice.split(), self.world.plan.members, self.world.now_ms());
        let end_ms = self.world.now_ms() + u64::try_from(self.world.plan.turmoil.as_millis())?;
        while self.world.now_ms() < end_ms {
            faults.step(&mut self.world, &mut self.clients)?;
            self.step(self.world.plan.clients_active(self.world.now_ms()))?;
        }
        faults.heal(&mut self.world)?;
        self.recover(&mut faults)
    }

    /// Runs one tick and checks its events.
    pub(crate) fn step(&mut self, sending: bool) -> anyhow::Result<()> {
        self.clients.step(&self.world, sending);
        self.watchers.step(&self.world);
        self.world.tick();
        self.check_events()
    }

    fn check_events(&mut self) -> anyhow::Result<()> {
        for (now_ms, event) in self.world.recorder.take() {
            self.trace.add(now_ms, &event);
            self.invariants
                .lock()
                .check(now_ms, &event)
                .map_err(anyhow::Error::msg)?;
        }
        Ok(())
    }

    /// Runs ticks until `reached` returns `true`.
    pub(crate) fn wait(
        &mut self,
        what: &str,
        max_ms: u64,
        mut reached: impl FnMut(&mut Self) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let end_ms = self.world.now_ms() + max_ms;
        while !reached(self)? {
            if self.world.now_ms() >= end_ms {
                bail!("no progress: {what} took more than {max_ms} ms");
            }
            self.step(false)?;
        }
        Ok(())
    }

    pub(crate) fn bootstrap(&mut self) -> anyhow::Result<()> {
        self.world.note(format!("{:?}", self.world.plan));
        let mut group_bootstrap = Bootstrap::begin(&mut self.world)?;
        self.wait("bootstrap", BOOTSTRAP_TIMEOUT_MS, |scenario| {
            group_bootstrap.advance(&scenario.world)
        })
    }

    /// Returns the leader and the membership that it reports, if all members are voters.
    fn voters(&self) -> Option<(NodeId, Vec<NodeId>)> {
        let leader = self.world.leader()?;
        let status = self.world.members.get(&leader)?.store()?.status();
        let all_vote = status.members.iter().all(|member| member.role == MemberRole::Voter);
        all_vote.then(|| (leader, status.members.iter().map(|member| member.id).collect()))
    }

    /// Requires that every member accepts a write, that all members converge to the same state, and that all watches
    /// catch up.
    pub(crate) fn recover(&mut self, faults: &mut Faults) -> anyhow::Result<()> {
        let end_ms = self.world.now_ms() + RECOVERY_MAX_MS;
        self.wait("finishing the pending requests", RECOVERY_MAX_MS, |scenario| {
            faults.poll_admin_request(&mut scenario.world)?;
            faults.poll_backup(&scenario.world, &mut scenario.clients)?;
            restart_stopped(&mut scenario.world)?;
            Ok(!scenario.clients.any_pending() && !faults.is_busy())
        })?;
        // a removal with an unknown outcome may still take effect, so the membership is read again in each iteration
        let mut written = BTreeSet::new();
        loop {
            let group = self.await_group()?;
            let Some(id) = group.into_iter().find(|id| !written.contains(id)) else {
                break;
            };
            let response = self.write_last(id)?;
            if matches!(response, Response::Written(_)) {
                written.insert(id);
            } else if self.world.now_ms() >= end_ms {
                bail!("no progress: member {id} returned {response:?} long after all faults had healed");
            }
        }
        self.wait("convergence", RECOVERY_MAX_MS, |scenario| {
            restart_stopped(&mut scenario.world)?;
            let invariants = scenario.invariants.lock();
            let history = invariants.history();
            let last = history.last_index();
            let Some((_, group)) = scenario.voters() else {
                return Ok(false);
            };
            let agreed = group.iter().all(|id| history.visible_index(*id) == last);
            scenario.watchers.restrict_to(group);
            Ok(agreed && scenario.watchers.slowest() == history.revision())
        })?;
        let group = self.await_group()?;
        self.invariants
            .lock()
            .check_final_state(&group)
            .map_err(anyhow::Error::msg)
    }

    /// Waits until there is a leader and all members are voters, and returns the members.
    fn await_group(&mut self) -> anyhow::Result<Vec<NodeId>> {
        let mut group = Vec::new();
        self.wait(
            "waiting for a leader and for all members to be voters",
            RECOVERY_MAX_MS,
            |scenario| {
                restart_stopped(&mut scenario.world)?;
                group = scenario.voters().map(|(_, voters)| voters).unwrap_or_default();
                Ok(!group.is_empty())
            },
        )?;
        Ok(group)
    }
}

impl Scenario {
    /// Sends a write through a member and waits for the response.
    fn write_last(&mut self, id: NodeId) -> anyhow::Result<Response> {
        let (request_id, write) = (
            self.clients.new_request_id(),
            self.clients.plain_write("group/kind/ns1/last"),
        );
        let timeout = Duration::from_secs(5);
        // the member may have been removed, or its process may be restarting
        let Some(waiting) = clients::send_request(&self.world, id, request_id, Request::Write(write), timeout) else {
            self.step(false)?;
            return Ok(Response::Unknown);
        };
        let mut response = None;
        self.wait("a write after all faults had healed", RECOVERY_MAX_MS, |scenario| {
            restart_stopped(&mut scenario.world)?;
            response = waiting.poll();
            Ok(response.is_some())
        })?;
        let response = response.unwrap_or(Response::Unknown);
        self.world.record_response(request_id, &response);
        self.step(false)?;
        Ok(response)
    }
}

/// Restarts the members whose Raft has stopped, as a supervisor would.
fn restart_stopped(world: &mut World) -> anyhow::Result<()> {
    for member in world.members.values_mut().filter(|member| member.wants_restart()) {
        member.stop(crate::disk::Stop::Kill, true)?;
        member.start()?;
    }
    Ok(())
}
