//! The options of a test fixture, which behaves like a kube-apiserver without a cluster. A master never sets them.

use std::collections::BTreeMap;

use trierarch_api::cluster_network::Ranges;

use crate::apiserver::ApiServer;
use crate::authenticate::identity::User;

/// The built-in mutating admission plug-ins that a fixture can disable.
pub const OPTIONAL_PLUGINS: [&str; 4] = [SERVICE_ACCOUNT, TOLERATIONS, NODE_TAINTS, STORAGE_PROTECTION];
pub(crate) const SERVICE_ACCOUNT: &str = "ServiceAccount";
pub(crate) const TOLERATIONS: &str = "DefaultTolerationSeconds";
pub(crate) const NODE_TAINTS: &str = "TaintNodesByCondition";
pub(crate) const STORAGE_PROTECTION: &str = "StorageObjectInUseProtection";
/// The other admission plug-ins that a fixture can disable.
pub const OPTIONAL_CHECKS: &[&str] = &[
    NAMESPACE_LIFECYCLE,
    DYNAMIC_PLUGINS[0].1,
    DYNAMIC_PLUGINS[1].1,
    DYNAMIC_PLUGINS[2].1,
    DYNAMIC_PLUGINS[3].1,
];
pub(crate) const NAMESPACE_LIFECYCLE: &str = "NamespaceLifecycle";
/// The resources that configure dynamic admission, and the plug-in that reads each.
const DYNAMIC_PLUGINS: [(&str, &str); 4] = [
    ("mutatingwebhookconfigurations", "MutatingAdmissionWebhook"),
    ("validatingwebhookconfigurations", "ValidatingAdmissionWebhook"),
    ("mutatingadmissionpolicies", "MutatingAdmissionPolicy"),
    ("validatingadmissionpolicies", "ValidatingAdmissionPolicy"),
];

/// How a fixture differs from a master. It also omits the warnings and annotations that concern Trierarch's nodes.
#[derive(Clone, Debug, Default)]
pub struct Bare {
    /// Names from [`OPTIONAL_PLUGINS`] and [`OPTIONAL_CHECKS`].
    pub disabled_plugins: Vec<String>,
    /// Allows every request of an authenticated user.
    pub always_allow: bool,
}

/// The features of kube-apiserver that only a fixture can turn on.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Extras {
    /// Runs the admission plug-in `OwnerReferencesPermissionEnforcement`.
    pub enforces_owner_permissions: bool,
    /// The user of each static bearer token.
    pub static_tokens: BTreeMap<String, User>,
    /// The ranges for Services, instead of [`crate::Settings::service_cidr`].
    pub service_ranges: Option<Ranges>,
}

impl ApiServer {
    /// Turns on features of a test fixture. Only the first call has an effect.
    pub fn add_extras(&self, extras: Extras) {
        self.extras.get_or_init(|| extras);
    }

    pub(crate) fn enforces_owner_permissions(&self) -> bool {
        self.extras
            .get()
            .is_some_and(|extras| extras.enforces_owner_permissions)
    }

    pub(crate) fn user_of_static_token(&self, token: &str) -> Option<User> {
        self.extras.get()?.static_tokens.get(token).cloned()
    }

    /// Returns whether the admission configurations of this resource have an effect.
    pub(crate) fn runs_plugin_for(&self, plural: &str) -> bool {
        let mut plugins = DYNAMIC_PLUGINS.iter();
        !self.is_bare() || plugins.all(|(resource, name)| *resource != plural || self.runs_plugin(name))
    }

    /// Turns this server into a test fixture. Only the first call has an effect.
    pub fn make_bare(&self, bare: Bare) {
        self.bare.get_or_init(|| bare);
    }

    pub(crate) fn is_bare(&self) -> bool {
        self.bare.get().is_some()
    }

    pub(crate) fn always_allows(&self) -> bool {
        self.bare.get().is_some_and(|bare| bare.always_allow)
    }

    pub(crate) fn runs_plugin(&self, name: &str) -> bool {
        let bare = self.bare.get();
        bare.is_none_or(|bare| bare.disabled_plugins.iter().all(|disabled| disabled != name))
    }
}
