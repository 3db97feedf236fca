//! The container runtime: namespaces, cgroups, mounts, processes and a small shim per pod that outlives the agent.
//!
//! The crate deals only with OCI and Linux concepts, not with Kubernetes. Callers specify a container's directories,
//! limits, users and filters.
//!
//! ```text
//! agent (many threads)                     shim (one thread, one per pod, outlives the agent)
//! Runtime -> plan (decision) -> request ->  namespaces, processes, logs, attach, exit records on disk
//!         <- events, statuses           <-  unix socket in the sandbox' directory, descriptors by SCM_RIGHTS
//! ```
//!
//! The agent makes all decisions in advance: a container's plan is a list of steps that the shim's child runs before it
//! executes the program. A container's file tree is mounted only in its own mount namespace, so the host never sees its
//! mounts. The shim's source is in `shim/`; `build.rs` compiles it and the agent embeds it.
//!
//! Requires root, Linux 5.12 or newer (`mount_setattr`), and cgroup v1, hybrid or v2. In a user namespace, a container
//! starts only if the file systems of its layers and volumes support ID-mapped mounts. Other missing kernel features
//! are reported in [`probe::KernelFeatures`] and do not cause a failure. The root of a user namespace is enough;
//! [`privileges`] describes what differs there.
//!
//! Start with [`Runtime`]. The input types are in [`spec`] and the output types in [`status`].

pub mod app_armor;
mod cgroup;
mod cgroup_dir;
mod deprecated;
pub mod error;
mod files;
pub mod handle;
mod hooks;
pub mod lifecycle;
#[path = "../shim/own_namespace.rs"]
mod own_namespace;
mod plan;
pub mod privileges;
pub mod probe;
mod process;
#[path = "../shim/protocol.rs"]
mod protocol;
mod records;
mod runtime;
mod seccomp;
mod shim;
pub mod spec;
pub mod status;
pub mod sys;
pub mod unified;

// The folders only group the files. Their modules are used through these paths.
pub use self::files::{private, quota, resolve, trees};
pub use self::process::{arguments, signals, users};
use self::process::{capabilities, orphans, user_namespace};

pub use cgroup::timer::CgroupObserver;
pub use error::{Error, Result, StartError};
pub use handle::{AttachHandle, ExecControl, ExecHandle, ExecOutput};
pub use lifecycle::{ContainerState, SandboxState};
pub use runtime::{Freeze, Runtime, RuntimeConfig};
pub use spec::{ContainerSpec, ExecSpec, SandboxSpec};
pub use status::{ContainerStatus, ExitStatus, RuntimeEvent, SandboxStatus, Stats};
pub use trierarch_primitives::text;
