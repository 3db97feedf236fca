//! Detects that a command runs in a pod, where it can use the pod's service account.

use std::path::Path;

pub(crate) const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Returns whether this process runs in a pod that has a service account.
pub(crate) fn is_in_pod() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() && Path::new(SERVICE_ACCOUNT_DIR).join("token").exists()
}
