//! Re-exports the parts of `trierarch_transport` that belong to this crate's interface.

pub use trierarch_transport::Rewound;
pub use trierarch_transport::upgrade::{HEAD_BYTES_MAX, read_head};
