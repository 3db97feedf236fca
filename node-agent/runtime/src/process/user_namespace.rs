//! Checks a container against its sandbox's user namespace, and translates IDs.

use crate::error::{Error, Result};
use crate::spec::{ContainerSpec, IdMapping, MountKind, Propagation, UserNamespace};

/// Returns the host's ID for an ID of the namespace, or `None` if it is not mapped.
pub(crate) fn host_id(mappings: &[IdMapping], id: u32) -> Option<u32> {
    mappings.iter().find_map(|mapping| {
        let offset = id.checked_sub(mapping.container_id)?;
        mapping.host_id.checked_add(offset).filter(|_| offset < mapping.size)
    })
}

/// Refuses the settings that cannot work in the namespace.
pub(crate) fn check(namespace: &UserNamespace, spec: &ContainerSpec) -> Result<()> {
    let user = &spec.user;
    let groups = user.additional_gids.iter().chain([&user.gid]);
    let unmapped = std::iter::once(("user", user.uid, &namespace.uid_mappings))
        .chain(groups.map(|gid| ("group", *gid, &namespace.gid_mappings)))
        .find(|(_, id, mappings)| host_id(mappings, *id).is_none());
    if let Some((field, id, mappings)) = unmapped {
        let count: u64 = mappings.iter().map(|mapping| u64::from(mapping.size)).sum();
        return Err(Error::InvalidSpec {
            field,
            reason: format!("ID {id} is not among the {count} IDs of the pod's user namespace"),
        });
    }
    for mount in &spec.mounts {
        if let MountKind::Bind {
            propagation: Propagation::Bidirectional,
            ..
        } = mount.kind
        {
            return Err(Error::InvalidSpec {
                field: "mounts",
                reason: format!(
                    "mounts below {:?} cannot propagate from a user namespace to the host",
                    mount.destination.display()
                ),
            });
        }
    }
    Ok(())
}
