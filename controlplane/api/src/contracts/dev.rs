//! How `trierarch dev` marks the pods that it deploys.

/// The label that identifies the application. A person waits for such a pod, so its node checks its readiness as often
/// as for a pod that scales to zero.
pub const APPLICATION_LABEL: &str = crate::annotations::DEV_LABEL;
/// The annotation that names the pod's workload, and the version of its template and configuration.
pub const VERSION_ANNOTATION: &str = crate::annotations::DEV_VERSION;
