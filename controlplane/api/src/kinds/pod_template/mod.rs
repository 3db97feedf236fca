//! The defaults, validation and warnings of a pod spec, which pods and all pod templates share.

pub(super) mod container_validate;
pub(super) mod pod_spec;
pub(super) mod pod_validate;
pub(crate) mod pod_warnings;
pub(super) mod resource_names;
pub(super) mod scheduling_validate;
pub(super) mod volume_validate;
