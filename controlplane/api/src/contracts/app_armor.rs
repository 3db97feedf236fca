//! The cluster's setting for containers that request no AppArmor profile.
//!
//! It is a label of a namespace that is created with the cluster and cannot be deleted. A cluster of an earlier release
//! therefore does not have it until an administrator adds it.

/// The namespace that has the [`DEFAULT_LABEL`].
pub const NAMESPACE: &str = "kube-system";
/// If its value is [`RUNTIME_DEFAULT`], nodes with AppArmor confine the containers that request no profile.
pub const DEFAULT_LABEL: &str = crate::annotations::DEFAULT_APPARMOR_PROFILE_LABEL;
pub const RUNTIME_DEFAULT: &str = "RuntimeDefault";
