//! The field `status.runtimeHandlers` of the Node, which tells users what the node's container runtime supports.

use serde_json::{Value, json};
use trierarch_api::node_interfaces::RUNTIME_HANDLERS;
use trierarch_runtime::probe::KernelFeatures;

use crate::pod::id_ranges::IdPool;

/// The first kernel that can ID-map a tmpfs, which holds Secrets and service account tokens.
const USER_NAMESPACES_KERNEL_MIN: (u32, u32) = (6, 3);

/// Returns the value of the field. The handler with the empty name is the default one.
pub(super) fn runtime_handlers(features: &KernelFeatures, kernel_release: &str) -> Value {
    let user_namespaces = features.user_namespaces && can_map_tmpfs(kernel_release) && IdPool::read().is_ok();
    let features = json!({"recursiveReadOnlyMounts": true, "userNamespaces": user_namespaces});
    let names = [""].into_iter().chain(RUNTIME_HANDLERS);
    names.map(|name| json!({"name": name, "features": features})).collect()
}

fn can_map_tmpfs(kernel_release: &str) -> bool {
    let mut numbers = kernel_release
        .split(|character: char| !character.is_ascii_digit())
        .map(|number| number.parse::<u32>().unwrap_or(0));
    numbers.next().zip(numbers.next()) >= Some(USER_NAMESPACES_KERNEL_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_releases_are_compared_by_number() {
        let releases = ["", "5.15.0-91-generic", "6.1.0-18-amd64", "6.3-rc1", "6.12.9", "7.0.1"];
        assert_eq!(releases.map(can_map_tmpfs), [false, false, false, true, true, true]);
    }
}
