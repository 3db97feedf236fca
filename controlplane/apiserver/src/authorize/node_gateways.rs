//! Decides what a node may read to serve the Gateways of the built-in classes.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;
use trierarch_api::{GroupResource, Snapshot};
use trierarch_gateway::{
    BACKEND_TLS_POLICIES, GATEWAY_CLASSES, GATEWAYS, GROUP, Name, Objects, REFERENCE_GRANTS, RESOURCES,
    readable_config_maps, readable_secrets,
};

use crate::message::request_info::RequestInfo;

#[derive(Default)]
struct Cache {
    secrets: Mutex<Readable>,
    config_maps: Mutex<Readable>,
}

#[derive(Default)]
struct Readable {
    /// A hash of the UIDs and generations of the objects from which `names` was computed.
    fingerprint: Option<u64>,
    /// Each has the form `NAMESPACE/NAME`.
    names: BTreeSet<String>,
}

/// Returns whether the request lists or watches a Gateway API kind that agents need.
pub(super) fn is_routing_watch(info: &RequestInfo) -> bool {
    info.group == GROUP
        && matches!(info.verb.as_str(), "list" | "watch")
        && info.subresource.is_empty()
        && RESOURCES.iter().any(|resource| resource.resource == info.resource)
}

/// Returns whether the requested Secret is a listener's certificate, or the requested ConfigMap a backend's CA.
pub(super) fn is_in_use(snapshot: &dyn Snapshot, info: &RequestInfo) -> bool {
    // The cache is attached to a class, so that it is freed with the Gateway API's objects.
    let classes = snapshot.list(&GATEWAY_CLASSES, None);
    let Some(class) = classes.first().filter(|_| !info.name.is_empty()) else {
        return false;
    };
    let cache = class.derived(Cache::default);
    let name = format!("{}/{}", info.namespace, info.name);
    if info.resource == "secrets" {
        let sources = [GATEWAY_CLASSES, GATEWAYS, REFERENCE_GRANTS];
        (cache.secrets.lock().current(snapshot, &sources, readable_secrets)).contains(&name)
    } else {
        !snapshot.list(&BACKEND_TLS_POLICIES, Some(&info.namespace)).is_empty()
            && (cache
                .config_maps
                .lock()
                .current(snapshot, &RESOURCES, readable_config_maps))
            .contains(&name)
    }
}

impl Readable {
    /// Returns the names, which it computes again if an object of `sources` has changed.
    fn current(
        &mut self,
        snapshot: &dyn Snapshot,
        sources: &[GroupResource],
        compute: for<'a> fn(&Objects<'a>) -> BTreeSet<Name<'a>>,
    ) -> &BTreeSet<String> {
        let lists = Vec::from_iter(sources.iter().map(|resource| snapshot.list(resource, None)));
        let mut hasher = DefaultHasher::new();
        for object in lists.iter().flatten() {
            (&object.uid.0, object.generation).hash(&mut hasher);
        }
        let fingerprint = Some(hasher.finish());
        if self.fingerprint != fingerprint {
            let values = lists
                .iter()
                .map(|list| Vec::from_iter(list.iter().map(|object| object.value())));
            let values: HashMap<_, _> = sources.iter().cloned().zip(values).collect();
            let objects =
                Objects::collect(|resource| values.get(resource).into_iter().flatten().map(Arc::as_ref).collect());
            self.names = compute(&objects).iter().map(Name::to_string).collect();
            self.fingerprint = fingerprint;
        }
        &self.names
    }
}
