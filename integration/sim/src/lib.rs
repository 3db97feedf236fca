//! Deterministic simulation of a whole Raft group in one thread. One seed determines the network, disks and clocks, so
//! the same seed gives the same run, event by event. The members run the real store; only the interfaces in
//! [`trierarch_raft::environment`] are simulated.
//!
//! Start with [`run`] (the phases of one seed), then [`member`] and [`network`] (the simulated world), [`faults`]
//! (fault injection), [`clients`] (the workload) and [`invariants`] (the properties that must always hold).

pub mod backups;
pub mod bootstrap;
pub mod clients;
mod deprecated;
pub mod disk;
pub mod entropy;
pub mod event;
pub mod faults;
pub mod frames;
pub mod invariants;
pub mod lab;
#[doc(hidden)]
pub mod links;
pub mod machine;
pub mod member;
pub mod network;
pub mod pipe;
pub mod plan;
pub mod rng;
pub mod run;
pub mod trace;
pub mod watchers;
pub mod world;

pub use crate::deprecated::root::*;
