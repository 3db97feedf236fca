//! Describes a container to its hooks in the terms of the OCI runtime specification ("State" and "Configuration").

use std::path::Path;

use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::protocol::{HookPlan, Step};
use crate::spec::{ContainerSpec, Hook, SandboxSpec};

const OCI_VERSION: &str = "1.2.0";

/// Returns the steps that run the hooks. `bundle` is the container's state directory.
pub(crate) fn steps(spec: &ContainerSpec, sandbox: &SandboxSpec, bundle: &Path) -> Result<Vec<Step>> {
    let step = |hook: &Hook| {
        let invalid = |why| Error::InvalidSpec {
            field: "hooks",
            reason: format!("{} {why}", hook.path.display()),
        };
        if sandbox.user_namespace.is_some() {
            return Err(invalid("cannot run for a pod in a user namespace"));
        }
        if !hook.path.is_absolute() {
            return Err(invalid("is not an absolute path"));
        }
        let (
            bundle,
            Hook {
                path,
                args,
                env,
                timeout_seconds,
            },
        ) = (bundle.to_string_lossy(), hook.clone());
        let state = json!({"ociVersion": OCI_VERSION, "id": spec.id, "status": "creating", "bundle": bundle});
        Ok(Step::Hook {
            plan: HookPlan {
                path,
                args,
                env,
                timeout_seconds,
                state: state.to_string(),
            },
        })
    };
    spec.hooks.iter().map(step).collect()
}

/// Returns the bundle's `config.json`, in which hooks look up the container's root directory.
pub(crate) fn config(spec: &ContainerSpec, bundle: &Path) -> Value {
    json!({
        "ociVersion": OCI_VERSION,
        "root": {"path": bundle.join("rootfs").to_string_lossy(), "readonly": spec.rootfs.read_only},
        "process": {"env": spec.env, "user": {"uid": spec.user.uid, "gid": spec.user.gid}},
    })
}
