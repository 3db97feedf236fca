//! Generates a schedule from a seed.
//!
//! A schedule is a series of episodes. In each, a few faults and operations start within seconds of each other. In a
//! long episode the faults then stay unchanged for longer than the bound, because only then can a check exceed it.

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::{Schedule, Step};
use crate::actions::{Action, FAULTS, OPERATIONS};

/// The steps of an episode start within this time.
const START_SPREAD_SECONDS: u64 = 8;
/// A long episode lasts this much longer than the bound, so that a diagnosis can finish.
const DIAGNOSIS_SECONDS: u64 = 15;

/// Deals actions in a random order, and repeats one only after all have been dealt. A short run thus covers as many
/// actions as possible.
struct Deck {
    all: Vec<&'static Action>,
    left: Vec<&'static Action>,
}

impl Deck {
    fn new(actions: &[&'static Action], without: &[&str]) -> Self {
        let wanted = actions.iter().filter(|action| !without.contains(&action.name));
        Self {
            all: wanted
                .flat_map(|action| std::iter::repeat_n(*action, action.weight))
                .collect(),
            left: Vec::new(),
        }
    }

    /// Deals a step that conflicts with no step of the episode, if one of the remaining actions allows that.
    fn deal(&mut self, episode: &[Step], random: &mut Xoshiro256PlusPlus) -> Option<Step> {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
            self.left.shuffle(random);
        }
        let candidates = self.left.iter().map(|action| Step {
            start_seconds: 0,
            hold_seconds: 0,
            action,
            target: action.targets.choose(random).copied(),
            variant: action.variants.choose(random).copied().unwrap_or_default(),
            pick: random.random_range(1..1000),
        });
        let mut candidates = candidates.enumerate();
        let (position, step) = candidates.find(|(_, step)| !episode.iter().any(|other| other.conflicts_with(step)))?;
        self.left.remove(position);
        Some(step)
    }
}

/// Returns a schedule of about `seconds` that has no action whose name is in `without`.
pub(crate) fn generate(seed: u64, seconds: u64, bound_seconds: u64, without: &[&str]) -> Schedule {
    let random = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut decks = [Deck::new(FAULTS, without), Deck::new(OPERATIONS, without)];
    let (mut steps, mut start) = (Vec::new(), 0);
    while start < seconds {
        let is_long = random.random_bool(0.5);
        let counts = [[1, 1, 2, 2, 3][random.random_range(0..5)], random.random_range(1..=3)];
        // The deck that deals first has no conflicts, so every action gets its turn.
        let first = random.random_range(0..2);
        let mut episode: Vec<Step> = Vec::new();
        for deck in [first, 1 - first] {
            for _ in 0..counts[deck] {
                episode.extend(decks[deck].deal(&episode, random));
            }
        }
        for step in &mut episode {
            let offset = random.random_range(0..=START_SPREAD_SECONDS);
            step.start_seconds = start + offset;
            step.hold_seconds = match (step.action.end.is_some(), is_long) {
                (false, _) => 0,
                (true, false) => random.random_range(0..=12),
                (true, true) => {
                    START_SPREAD_SECONDS - offset + bound_seconds + DIAGNOSIS_SECONDS + random.random_range(0..=5)
                }
            };
        }
        episode.sort_by_key(|step| step.start_seconds);
        start = episode.iter().map(Step::end_seconds).max().unwrap_or(start) + random.random_range(1..=5);
        steps.extend(episode);
    }
    Schedule(steps)
}
