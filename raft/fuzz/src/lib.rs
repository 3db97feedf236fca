//! Fuzz tests for every decoder of peer messages and on-disk data ([`trierarch_raft::untrusted`]). A decoder must
//! accept or reject any input without panicking, and its memory use must be proportional to the input size.
//!
//! Start with [`target`] (the invariants for any input), then [`mutate`] (how valid inputs are mutated) and [`corpus`]
//! (where valid inputs come from). CI runs the time-limited `./test fuzz`. The binary fuzzes one
//! target for a chosen time or runs a single input file, so `cargo afl` or any other file-based fuzzer can drive it.

pub mod clock;
pub mod corpus;
mod deprecated;
pub mod mutate;
pub mod target;

pub use trierarch_fuzz::heap;
