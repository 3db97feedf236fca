//! Derives the status of all Gateway API objects.

mod class;
mod conditions;
mod gateway;
mod policy;
mod route;

use std::collections::HashMap;

use serde_json::Value;
use trierarch_api::GroupResource;

pub use self::class::{SUPPORTED_FEATURES, wanted_class};
use self::conditions::Writer;
use crate::gateway::our_classes;
use crate::input::{self, Lookup, Name, Objects};
use crate::model::{Resolution, RouteKind};
use crate::resolve::all_routes;

#[derive(Debug)]
pub struct StatusUpdate<'a> {
    pub resource: GroupResource,
    pub object: &'a Value,
    /// Replaces the whole `status`. It includes what other controllers wrote.
    pub status: Value,
}

/// Returns the objects whose status must change. `now` is an RFC 3339 time.
///
/// The experimental CRDs of v1.1 refuse the `supportedFeatures` of a class. The caller then retries without that field.
pub fn status_updates<'a>(
    objects: &Objects<'a>,
    resolution: &Resolution<'a>,
    lookup: &dyn Lookup,
    now: &str,
) -> Vec<StatusUpdate<'a>> {
    let mut updates = Vec::new();
    let mut update = |resource, object: &'a Value, status: Value| {
        if object["status"] != status {
            updates.push(StatusUpdate {
                resource,
                object,
                status,
            });
        }
    };
    for object in our_classes(objects) {
        update(input::GATEWAY_CLASSES, object, class::status(Writer { object, now }));
    }
    let secrets = gateway::secret_problems(&resolution.gateways, lookup);
    let gateways: HashMap<_, _> = resolution
        .gateways
        .iter()
        .map(|gateway| (gateway.name, gateway))
        .collect();
    for &object in &objects.gateways {
        let writer = Writer { object, now };
        if let Some(ours) = gateways.get(&Name::of(object)) {
            update(input::GATEWAYS, object, gateway::status(writer, ours, &secrets, lookup));
        } else if let Some(status) = gateway::released_status(writer) {
            update(input::GATEWAYS, object, status);
        }
    }
    let routes: HashMap<_, _> = resolution
        .routes
        .iter()
        .map(|route| ((route.kind, route.name), route))
        .collect();
    for (kind, object) in all_routes(objects) {
        let resource = match kind {
            RouteKind::Http => input::HTTP_ROUTES,
            RouteKind::Grpc => input::GRPC_ROUTES,
            RouteKind::Tls => input::TLS_ROUTES,
        };
        let ours = routes.get(&(kind, Name::of(object))).copied();
        update(resource, object, route::status(Writer { object, now }, ours));
    }
    for (object, status) in policy::statuses(resolution, lookup, now) {
        update(input::BACKEND_TLS_POLICIES, object, status);
    }
    updates
}
