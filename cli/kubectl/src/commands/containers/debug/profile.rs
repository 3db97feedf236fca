//! The privileges that each profile gives a debug container. `Spec:` KEP-1441, "Debugging Profiles".

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_api::json::{items, number, texts, unset};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    Legacy,
    General,
    Baseline,
    Restricted,
    Netadmin,
    Sysadmin,
}

impl Profile {
    pub(super) fn parse(name: &str) -> anyhow::Result<Self> {
        Ok(match name {
            "legacy" => Self::Legacy,
            "general" => Self::General,
            "baseline" => Self::Baseline,
            "restricted" => Self::Restricted,
            "netadmin" => Self::Netadmin,
            "sysadmin" => Self::Sysadmin,
            _ => bail!("unknown profile: {name}"),
        })
    }

    /// Sets the security context of the debug container.
    pub(super) fn apply(self, container: &mut Value) {
        match self {
            Self::Legacy => {}
            Self::General => add_capabilities(container, &["SYS_PTRACE"]),
            Self::Netadmin => add_capabilities(container, &["NET_ADMIN", "NET_RAW"]),
            Self::Sysadmin => container["securityContext"]["privileged"] = json!(true),
            Self::Baseline => {
                unset(container, "securityContext");
            }
            Self::Restricted => {
                container["securityContext"] = json!({
                    "runAsNonRoot": true,
                    "allowPrivilegeEscalation": false,
                    "capabilities": {"drop": ["ALL"]},
                    "seccompProfile": {"type": "RuntimeDefault"},
                });
            }
        }
    }

    /// Gives a pod and its container access to the node.
    pub(super) fn apply_on_node(self, spec: &mut Value, container: &mut Value) {
        if self != Self::General {
            self.apply(container);
        }
        if matches!(self, Self::Baseline | Self::Restricted) {
            return;
        }

        for namespace in ["hostNetwork", "hostPID", "hostIPC"] {
            spec[namespace] = json!(true);
        }
        if self != Self::Netadmin {
            spec["volumes"] = json!([{"name": "host-root", "hostPath": {"path": "/"}}]);
            container["volumeMounts"] = json!([{"name": "host-root", "mountPath": "/host"}]);
        }
    }
}

fn add_capabilities(container: &mut Value, names: &[&str]) {
    let capabilities = &mut container["securityContext"]["capabilities"];
    capabilities["add"] = texts(capabilities, "add").chain(names.iter().copied()).collect();
}

/// Returns whether the container has privileges that it cannot use, because the pod's user is not root.
pub(super) fn lacks_root(pod: &Value, container: &Value) -> bool {
    let security = &container["securityContext"];
    let has_privileges = security["privileged"] == true || items(&security["capabilities"], "add").next().is_some();
    has_privileges && security["runAsUser"] != 0 && number(&pod["spec"]["securityContext"], "runAsUser") != 0
}
