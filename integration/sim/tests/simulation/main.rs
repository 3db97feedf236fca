//! Runs the simulator: the invariants hold for many seeds, and planted bugs violate them.

mod planted;
mod seeds;
