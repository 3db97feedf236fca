//! Endpoint draining: a pod is removed from its Services before its containers are stopped, so that no request reaches
//! a closed port.
//!
//! 1. A pod that backs a Service is deleted. Its agent delays the stop signal for at most [`HOLD_MAX`].
//! 2. The EndpointSlices mark the endpoint as terminating, and every node's Service rules stop routing new connections
//!    to it.
//! 3. Every agent reports the EndpointSlice revision that its rules reflect in the [`APPLIED`] annotation of its node's
//!    Lease.
//! 4. When all live nodes have applied the change, the leader sets the [`LEFT`] annotation on the pod, and the pod's
//!    agent stops the containers.

use std::time::Duration;

/// Annotation on a node's Lease: the EndpointSlice revision that the node's Service rules reflect.
pub const APPLIED: &str = crate::annotations::SERVICES_APPLIED;
/// Annotation on a terminating pod: no node routes new connections to the pod any more.
pub const LEFT: &str = crate::annotations::ENDPOINTS_LEFT;
/// The maximum time that an agent waits for [`LEFT`].
pub const HOLD_MAX: Duration = Duration::from_secs(5);
