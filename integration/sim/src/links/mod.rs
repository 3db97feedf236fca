//! Breaks the links between members in every possible way. If a majority can still all talk to each other, writes must
//! resume and leadership must settle. In every case, the invariants must hold and the group must converge after the
//! links return.
//!
//! This module is internal: only the program `trierarch-sim` uses it.

mod case;
mod graph;
mod writers;

use std::sync::mpsc;

use anyhow::{Context as _, ensure};
use trierarch_raft::{NodeId, Term};

use self::case::{Before, Case};
use self::graph::all_links;
use self::writers::Writers;
use crate::faults::Faults;
use crate::plan::Plan;
use crate::run::{self, Outcome, Scenario};

/// The time within which the leader and every member that is connected to it must acknowledge writes again.
const RESUME_MAX_MS: u64 = 5_000;
/// How long the leader must then stay, first with writes and then for the same time without.
const SETTLED_MS: u64 = 2_500;
/// The time without writes after which all members are idle.
const IDLE_MS: u64 = 1_200;

/// Returns the number of cases.
pub fn count() -> u64 {
    Case::all().len() as u64
}

/// Runs the case with the number `seed` modulo [`count`]. Returns a description of the case and its result, and the
/// outcome of the run.
pub fn run(seed: u64, show: Option<fn(&str)>) -> (String, Outcome) {
    let mut cases = Case::all();
    let index = usize::try_from(seed % cases.len() as u64).expect("the remainder is less than a length");
    let case = cases.swap_remove(index);
    let description = case.to_string();

    let members = case.graph.members;
    let plan = move |random| Plan {
        members,
        volatile: false,
        delay_max_ms: 5,
        lost: 0,
        duplicated: 0,
        overtaken: 0,
        ..random
    };
    let (sender, resumed) = mpsc::channel();
    let outcome = run::run_scenario(seed, show, plan, move |scenario| {
        let mut trial = Trial {
            scenario,
            case,
            writers: Writers::default(),
        };
        Ok(sender.send(trial.run()?)?)
    });

    let result = match resumed.try_recv() {
        Ok(Some(elapsed_ms)) => format!("writes resumed after {elapsed_ms} ms"),
        Ok(None) => "no connected majority".to_owned(),
        Err(_) => "failed".to_owned(),
    };
    (format!("{description}: {result}"), outcome)
}

/// One run of a case.
struct Trial<'a> {
    scenario: &'a mut Scenario,
    case: Case,
    writers: Writers,
}

impl Trial<'_> {
    /// Returns the time until writes resumed, if the graph requires that they do.
    fn run(&mut self) -> anyhow::Result<Option<u64>> {
        self.scenario.bootstrap()?;
        self.install_old_leader()?;
        self.play_history()?;

        let world = &self.scenario.world;
        world.note(format!("the links fail: {}", self.case));
        world.network.unblock_all();
        for (from, to) in self.case.graph.broken_links() {
            world.network.block(from, to);
        }

        let mut resumed_ms = None;
        if self.case.graph.has_connected_majority() {
            let failed_ms = self.now_ms();
            let leader = self.await_writes()?;
            resumed_ms = Some(self.now_ms() - failed_ms);
            self.check_settled(leader)?;
        } else {
            self.advance(SETTLED_MS, true)?;
            self.advance(IDLE_MS, false)?;
        }

        let world = &mut self.scenario.world;
        let mut faults = Faults::new(world.dice.split(), world.plan.members, world.now_ms());
        faults.heal(world)?;
        self.scenario.recover(&mut faults)?;
        Ok(resumed_ms)
    }

    fn install_old_leader(&mut self) -> anyhow::Result<()> {
        let id = self.case.old_leader;
        let member = self.scenario.world.members.get(&1).context("member 1 does not exist")?;
        let store = member.store().context("member 1 is not running")?.clone();
        // If the transfer fails, so does the wait below.
        member.spawn(async move { drop(store.transfer_leadership(Some(id)).await) });

        self.scenario
            .wait("the leadership transfer", RESUME_MAX_MS, |scenario| {
                Ok(scenario.world.leader() == Some(id))
            })
    }

    fn play_history(&mut self) -> anyhow::Result<()> {
        // A lagging member may or may not have reached its election timeout by the end of this time.
        let random_ms = self.scenario.world.dice.between(300, 1_200);
        let Before::Writing { lagging } = self.case.before.clone() else {
            return self.advance(IDLE_MS + random_ms, false);
        };

        self.advance(200, true)?;
        for (from, to) in all_links(self.case.graph.members) {
            if lagging.contains(&from) || lagging.contains(&to) {
                self.scenario.world.network.block(from, to);
            }
        }
        self.advance(random_ms, true)
    }

    /// Waits until a leader is connected to a majority, all of which acknowledge new writes. Returns that leader.
    fn await_writes(&mut self) -> anyhow::Result<NodeId> {
        let since_ms = self.now_ms();
        loop {
            if let Some(leader) = self.scenario.world.leader() {
                let group = self.case.graph.connected_to(leader);
                let all_write = group.iter().all(|id| self.writers.has_succeeded(*id, since_ms));
                if all_write && self.case.graph.is_majority(&group) {
                    return Ok(leader);
                }
            }
            ensure!(
                self.now_ms() - since_ms < RESUME_MAX_MS,
                "no progress: writes did not resume within {RESUME_MAX_MS} ms"
            );
            self.step(true)?;
        }
    }

    /// Checks that no further election starts, and that no write fails on the members that are connected to `leader`.
    fn check_settled(&mut self, leader: NodeId) -> anyhow::Result<()> {
        let since_ms = self.now_ms();
        let term = self.highest_term();
        self.advance(SETTLED_MS, true)?;
        self.advance(SETTLED_MS, false)?;

        ensure!(
            self.highest_term() == term && self.scenario.world.leader() == Some(leader),
            "leadership did not settle: there was an election after member {leader} had resumed writes"
        );
        for id in self.case.graph.connected_to(leader) {
            ensure!(
                !self.writers.has_failed(id, since_ms),
                "a write through member {id} failed after writes had resumed"
            );
        }
        Ok(())
    }

    fn highest_term(&self) -> Option<Term> {
        let stores = self.scenario.world.members.values().filter_map(|member| member.store());
        stores.map(|store| store.leadership().borrow().term).max()
    }

    fn advance(&mut self, duration_ms: u64, is_writing: bool) -> anyhow::Result<()> {
        let end_ms = self.now_ms() + duration_ms;
        while self.now_ms() < end_ms {
            self.step(is_writing)?;
        }
        Ok(())
    }

    fn step(&mut self, is_writing: bool) -> anyhow::Result<()> {
        self.writers.step(self.scenario, is_writing);
        self.scenario.step(false)
    }

    fn now_ms(&self) -> u64 {
        self.scenario.world.now_ms()
    }
}
