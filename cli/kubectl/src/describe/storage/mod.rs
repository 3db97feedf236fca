//! Descriptions of volumes, claims and the settings of storage drivers.

pub(super) mod claim;
pub(super) mod drivers;
pub(super) mod source;
pub(super) mod volume;
