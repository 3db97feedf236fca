//! Runs the simulator: the invariants hold for many seeds, and planted bugs violate them.

#[cfg(feature = "planted")]
mod planted;
mod seeds;
