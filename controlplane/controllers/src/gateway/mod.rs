//! Implements the control plane of the Gateway API: creates the built-in GatewayClass and each Gateway's Service, and
//! writes the status of classes, Gateways, routes and policies.
//!
//! These objects depend on each other, so one key resolves them all. Each resulting write then runs under the key of
//! its object, so that a write that fails delays no other.

mod plan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use trierarch_api::custom::DEFINITIONS;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};
use trierarch_gateway::{GATEWAY_CLASSES, GATEWAYS, GROUP, RESOURCES};

use self::plan::{CLASS_DEFINITION, Pass, SECRETS, Write, is_same_generation};
use crate::action::Plan;
use crate::clock::Clock;
use crate::framework::decision::{Decision, FollowUp};
use crate::framework::reconciler::Reconciler;
use crate::resources::{CONFIG_MAPS, ENDPOINT_SLICES, NAMESPACES, SERVICES};
use crate::runner::Context;

/// All controllers share a thread, so a pass is followed by a pause of this many times its duration.
const PAUSE_FACTOR: i32 = 10;
const PAUSE_MAX: SignedDuration = SignedDuration::from_secs(5);

pub(crate) struct Gateways {
    /// Measures the duration of a pass.
    clock: Clock,
    state: State,
}

#[derive(Default)]
struct State {
    pass: Pass,
    paused_until: Timestamp,
}

/// Returns the key under which all objects are resolved.
fn pass_key() -> ObjectKey {
    ObjectKey::new(DEFINITIONS, "", CLASS_DEFINITION)
}

impl Gateways {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            state: State::default(),
        }
    }

    fn run_pass(&mut self, context: &Context<'_>) -> Decision {
        let state = &mut self.state;
        let pause = state.paused_until.duration_since(context.now);
        // The pause appears longer than the maximum if the clock was set back.
        if pause.is_positive() && pause <= PAUSE_MAX {
            return Plan {
                requeue_after: Duration::try_from(pause).ok(),
                ..Plan::nothing()
            }
            .into();
        }
        let started_at = (self.clock)();
        state.pass = Pass::run(context.view, context.now);
        let elapsed = (self.clock)().duration_since(started_at);
        state.paused_until = context.now + elapsed + (elapsed * PAUSE_FACTOR).min(PAUSE_MAX);

        Decision {
            plan: Plan::nothing(),
            follow_ups: state.pass.writes.keys().cloned().map(FollowUp::Reconcile).collect(),
        }
    }

    /// Returns whether a change of a Gateway API object can change the result of a pass.
    fn affects_resolution(&mut self, change: &Change, key: &ObjectKey) -> bool {
        let pass = &mut self.state.pass;
        if let (Some(old), Some(new)) = (&change.old, &change.new)
            && is_same_generation(old, new)
        {
            if old.has_status_of(new) {
                return false;
            }
            if matches!(pass.writes.remove(key), Some(Write::Status { status, .. }) if status == new.value()["status"])
            {
                return false;
            }
        }
        pass.follows_routes || [GATEWAY_CLASSES, GATEWAYS].contains(&change.resource)
    }

    /// Returns whether a backend has gained or lost an EndpointSlice. The type of a slice's addresses cannot change.
    fn affects_address_types(&self, change: &Change) -> bool {
        let references = &self.state.pass.references;
        if references.is_empty() {
            return false;
        }
        let [old, new] = [&change.old, &change.new].map(|slice| {
            // The slices of a Service with a selector have the Service as their controller.
            let slice =
                (slice.as_ref()).filter(|slice| slice.controller().is_none_or(|owner| owner.kind != "Service"))?;
            let name = slice.labels.get("kubernetes.io/service-name")?;
            Some(ObjectKey::new(SERVICES, &slice.namespace, name)).filter(|key| references.contains(key))
        });
        old != new
    }

    /// Returns whether a change of a built-in object can change the result of a pass.
    fn affects_references(&self, change: &Change, object: &Object) -> bool {
        let references = &self.state.pass.references;
        if references.is_empty() || !references.contains(&object.key()) {
            return false;
        }
        match (&change.old, &change.new) {
            (Some(old), Some(new)) if change.resource == NAMESPACES => old.labels != new.labels,
            (Some(old), Some(new)) if change.resource == SERVICES => {
                let may_be_ours = |service: &Object| service.controller().is_some_and(|owner| owner.kind == "Gateway");
                !old.has_spec_of(new) || may_be_ours(old) || may_be_ours(new)
            }
            _ => true,
        }
    }
}

impl Reconciler for Gateways {
    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn all(&mut self, _: &dyn Snapshot) -> Vec<ObjectKey> {
        vec![pass_key()]
    }

    fn wake(&mut self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let Some(object) = change.new.as_ref().or(change.old.as_ref()) else {
            return;
        };
        let is_relevant = match &change.resource {
            resource if *resource == DEFINITIONS => object.name.ends_with(GROUP),
            resource if resource.group == GROUP => {
                RESOURCES.contains(resource) && self.affects_resolution(change, &object.key())
            }
            resource if *resource == ENDPOINT_SLICES => self.affects_address_types(change),
            resource => {
                [SERVICES, SECRETS, CONFIG_MAPS, NAMESPACES].contains(resource)
                    && self.affects_references(change, object)
            }
        };
        keys.extend(is_relevant.then(pass_key));
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        if key.resource == DEFINITIONS {
            return self.run_pass(context);
        }
        let state = &self.state;
        let write = state.pass.writes.get(key);
        write
            .and_then(|write| write.plan(key, context))
            .unwrap_or_default()
            .into()
    }

    fn remembered(&self) -> usize {
        let pass = &self.state.pass;
        pass.writes.len() + pass.references.len()
    }
}
