//! The records on disk and in messages, their format versions, and their decoders.

pub(crate) mod format;
pub(crate) mod records;
pub(crate) mod shared_bytes;
pub mod untrusted;
