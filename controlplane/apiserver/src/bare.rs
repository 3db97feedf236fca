//! The options of a test fixture, which behaves like a kube-apiserver without a cluster. A master never sets them.

use crate::apiserver::ApiServer;

/// The admission plug-ins that a fixture can disable.
pub const OPTIONAL_PLUGINS: [&str; 4] = [SERVICE_ACCOUNT, TOLERATIONS, NODE_TAINTS, STORAGE_PROTECTION];
pub(crate) const SERVICE_ACCOUNT: &str = "ServiceAccount";
pub(crate) const TOLERATIONS: &str = "DefaultTolerationSeconds";
pub(crate) const NODE_TAINTS: &str = "TaintNodesByCondition";
pub(crate) const STORAGE_PROTECTION: &str = "StorageObjectInUseProtection";

/// How a fixture differs from a master. It also omits the warnings and annotations that concern Trierarch's nodes.
#[derive(Clone, Debug, Default)]
pub struct Bare {
    /// Names from [`OPTIONAL_PLUGINS`].
    pub disabled_plugins: Vec<String>,
    /// Allows every request of an authenticated user.
    pub always_allow: bool,
}

impl ApiServer {
    /// Turns this server into a test fixture. Only the first call has an effect.
    pub fn make_bare(&self, bare: Bare) {
        self.bare.get_or_init(|| bare);
    }

    pub(crate) fn is_bare(&self) -> bool {
        self.bare.get().is_some()
    }

    pub(crate) fn runs_plugin(&self, name: &str) -> bool {
        let bare = self.bare.get();
        bare.is_none_or(|bare| bare.disabled_plugins.iter().all(|disabled| disabled != name))
    }
}
