//! Fuzzes the code that decodes, patches, validates and encodes API requests. Every input must be accepted or rejected
//! without a panic, using memory and time in proportion to its size.
//!
//! Start with [`target`] (the invariants for any input), then [`garbage`] (the mutator) and [`corpus`] (the valid seed
//! inputs). [`growth`] has scalable inputs whose cost must grow linearly, and [`places`] derives more of them from the
//! schemas.
//!
//! `./test fuzz` runs a fixed number of inputs. The binary runs any number of inputs from any
//! seed, or a single file.

pub mod corpus;
mod deprecated;
pub mod garbage;
pub mod growth;
pub mod places;
pub mod target;

pub use trierarch_fuzz::heap;
