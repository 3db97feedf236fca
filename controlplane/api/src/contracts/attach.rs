//! Attaching to a container from the start of its output, on which agents and kubectl must agree.

/// Trierarch's own sub-protocol for attach. It is like version 5, but the output begins at the container's start. Other
/// clients must read the log and then attach, which loses the output in between.
pub const FROM_START: &str = "from-start.v5.channel.trierarch.io";
/// The annotation with which a pod allows [`FROM_START`]. It is needed because permission to attach does not include
/// permission to read logs.
pub const FROM_START_ALLOWED: &str = crate::annotations::ATTACH_FROM_START;
