//! A schedule says which faults and operations happen when. This module and its submodules do no I/O.
//!
//! In a file, each line is a step: `START +HOLD ACTION [MACHINE] [VARIANT] [pick=N]`, with times in seconds.

pub(crate) mod generate;
pub(crate) mod shrink;
pub(crate) mod tests;

use std::fmt;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail, ensure};

use crate::actions::{self, Action, Effect, Resource};
use crate::machine::{MASTERS, Machine};

/// One fault or operation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Step {
    pub(crate) start_seconds: u64,
    /// The time between the action's `begin` and its `end`.
    pub(crate) hold_seconds: u64,
    pub(crate) action: &'static Action,
    pub(crate) target: Option<Machine>,
    /// One of the action's variants, or empty if it has none.
    pub(crate) variant: &'static str,
    /// Seeds the choices that can be made only during the run, such as the file to damage.
    pub(crate) pick: u64,
}

/// Steps in the order of their start.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Schedule(pub(crate) Vec<Step>);

impl Step {
    /// Returns the target of an action that has targets.
    pub(crate) fn machine(&self) -> Machine {
        self.target
            .expect("the parser and the generator set the target of an action that has targets")
    }

    /// Returns the machines that may not work properly during the step.
    pub(crate) fn impaired(&self) -> Vec<Machine> {
        match self.action.effect {
            Effect::None => Vec::new(),
            Effect::Outage | Effect::Degraded => self.target.into_iter().collect(),
            Effect::AllMasters => MASTERS.to_vec(),
        }
    }

    /// Returns whether the steps must not overlap.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let blocks = |one: &Self, another: &Self| {
            let is_used = |resource: &Resource| {
                (another.action.needs.contains(resource) || another.action.shares.contains(resource))
                    && resource.is_common_to([one.target, another.target])
            };
            let is_on_master = another.target.is_some_and(Machine::is_master);
            one.action.needs.iter().any(is_used) || (one.action.effect == Effect::AllMasters && is_on_master)
        };
        blocks(self, other) || blocks(other, self)
    }

    /// Returns the time at which the step is expected to have finished.
    pub(crate) fn end_seconds(&self) -> u64 {
        self.start_seconds + self.hold_seconds + self.action.work_seconds
    }

    /// Returns the step without its times, as in `partition m1 masters`.
    pub(crate) fn label(&self) -> String {
        let target = self.target.map(|machine| machine.to_string()).unwrap_or_default();
        let words = [self.action.name, &target, self.variant];
        words
            .into_iter()
            .filter(|word| !word.is_empty())
            .collect::<Vec<_>>()
            .join(" ")
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} +{} {}", self.start_seconds, self.hold_seconds, self.label())?;
        if self.pick != 0 {
            write!(f, " pick={}", self.pick)?;
        }
        Ok(())
    }
}

impl FromStr for Step {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [start, hold, name, rest @ ..] = words.as_slice() else {
            bail!("expected START +HOLD ACTION")
        };
        let action = actions::all().find(|action| action.name == *name).with_context(|| {
            let names: Vec<&str> = actions::all().map(|action| action.name).collect();
            format!("unknown action {name}: use one of {}", names.join(", "))
        })?;
        let mut step = Self {
            start_seconds: start.parse().context("the start is not a number")?,
            hold_seconds: hold.parse().context("the hold time is not a number")?,
            action,
            target: None,
            variant: "",
            pick: 0,
        };
        for word in rest {
            if let Some(pick) = word.strip_prefix("pick=") {
                step.pick = pick.parse().context("the pick is not a number")?;
            } else if let Some(machine) = Machine::named(word).filter(|machine| action.targets.contains(machine)) {
                step.target = Some(machine);
            } else {
                let variant = action.variants.iter().find(|variant| *variant == word);
                step.variant = variant.with_context(|| format!("{name} has no target or variant {word}"))?;
            }
        }
        ensure!(
            step.target.is_some() || action.targets.is_empty(),
            "{name} needs a machine"
        );
        ensure!(
            !step.variant.is_empty() || action.variants.is_empty(),
            "{name} needs one of the variants {}",
            action.variants.join(", ")
        );
        Ok(step)
    }
}

impl Schedule {
    /// Returns whether a step has this action.
    pub(crate) fn has(&self, action: &Action) -> bool {
        self.0.iter().any(|step| step.action == action)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl FromStr for Schedule {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let mut steps: Vec<Step> = lines
            .map(|line| line.parse().with_context(|| format!("invalid step {line:?}")))
            .collect::<Result<_>>()?;
        steps.sort_by_key(|step| step.start_seconds);
        Ok(Self(steps))
    }
}
