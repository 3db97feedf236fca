//! Prepares the isolation of a new sandbox: checks the pod's RuntimeClass, and assigns the IDs of its user namespace.
//! Also warns about what a rootless node does not provide.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;
use trierarch_api::node_interfaces::RUNTIME_HANDLERS;
use trierarch_runtime::privileges::in_user_namespace;
use trierarch_runtime::spec::{IdMapping, UserNamespace};
use trierarch_runtime::{SandboxSpec, SandboxState, SandboxStatus};

use super::EffectError;
use crate::kubelet::context::Context;
use crate::kubelet::decide::isolation;
use crate::metrics::runtime::measure;
use crate::pod::id_ranges::{Holder, IDS_PER_POD, IdPool, PoolError};
use crate::pod::rootless;
use crate::pod::runs::POD_UID;

/// The reason why a sandbox cannot have the isolation that its pod requests.
#[derive(Debug, thiserror::Error)]
enum SandboxIsolationError {
    #[error("cannot read RuntimeClass {name:?}: {source}")]
    ReadRuntimeClass {
        name: String,
        source: trierarch_client::Error,
    },
    #[error("no runtime for {handler:?} is configured: this node has only the handlers {}", RUNTIME_HANDLERS.join(", "))]
    UnknownHandler { handler: String },
    #[error("can't set `spec.hostUsers: false`: user namespaces are disabled in the node's kernel")]
    NoUserNamespaces,
    #[error("can't set `spec.hostUsers: false`: {0}")]
    Pool(PoolError),
    #[error("can't set `spec.hostUsers: false`: running pods use all of the node's ID ranges")]
    NoFreeRange,
}

/// Returns the handler of the pod's RuntimeClass, or `None` if it has no class. An unknown handler is an error.
pub(super) async fn runtime_handler(context: &Context, pod: &Pod) -> Result<Option<String>, EffectError> {
    let Some(name) = isolation::runtime_class(pod) else {
        return Ok(None);
    };
    let path = format!("/apis/node.k8s.io/v1/runtimeclasses/{name}");
    let RuntimeClass { handler, .. } = context.client().get(&path).await.map_err(|source| {
        refuse(SandboxIsolationError::ReadRuntimeClass {
            name: name.to_owned(),
            source,
        })
    })?;
    if RUNTIME_HANDLERS.contains(&handler.as_str()) {
        Ok(Some(handler))
    } else {
        Err(refuse(SandboxIsolationError::UnknownHandler { handler }))
    }
}

/// Creates a sandbox with a user namespace whose host IDs no other running pod has. This call blocks.
pub(super) fn create_with_user_namespace(
    context: &Context,
    mut spec: SandboxSpec,
) -> Result<SandboxStatus, EffectError> {
    if !context.runtime.features().user_namespaces {
        return Err(refuse(SandboxIsolationError::NoUserNamespaces));
    }
    let pool = IdPool::read().map_err(|error| refuse(SandboxIsolationError::Pool(error)))?;
    let _allocating = context.id_allocation.lock();
    let mut held = BTreeMap::new();
    for sandbox in context.runtime.list_sandboxes() {
        let holder = match sandbox.state {
            SandboxState::Ready => Holder::Running,
            _ if sandbox.spec.labels.get(POD_UID) == spec.labels.get(POD_UID) => Holder::Itself,
            _ => Holder::Stopped,
        };
        for mapping in sandbox.spec.user_namespace.iter().flat_map(|user| &user.uid_mappings) {
            let known = held.entry(mapping.host_id).or_insert(holder);
            *known = holder.max(*known);
        }
    }
    let mapping = IdMapping {
        container_id: 0,
        host_id: pool
            .choose(context.addressing.node_ip(), &held)
            .ok_or_else(|| refuse(SandboxIsolationError::NoFreeRange))?,
        size: IDS_PER_POD,
    };
    spec.user_namespace = Some(UserNamespace {
        uid_mappings: vec![mapping],
        gid_mappings: vec![mapping],
    });
    measure("run_podsandbox", || context.runtime.create_sandbox(spec)).map_err(EffectError::CreateSandbox)
}

/// Records an event if the node is rootless and does not enforce the pod's limits.
pub(super) fn warn_about_limits(context: &Context, pod: &Pod) {
    if in_user_namespace()
        && let Some(spec) = &pod.spec
        && let Some(warning) = rootless::limits_warning(spec, &context.runtime.features().controllers)
    {
        context.events.pod(pod, None, true, "LimitsNotEnforced", warning);
    }
}

/// Records an event if the node is rootless and the pod requests privileges over the host.
pub(super) fn warn_about_privileges(context: &Context, pod: &Pod) {
    if in_user_namespace()
        && let Some(warning) = pod.spec.as_ref().and_then(rootless::privileges_warning)
    {
        context.events.pod(pod, None, true, "RootlessNode", warning);
    }
}

fn refuse(error: SandboxIsolationError) -> EffectError {
    EffectError::Isolation(Box::new(error))
}
