//! Resolves the Gateway API objects of a snapshot, and lists the writes that they need.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::custom::DEFINITIONS;
pub(super) use trierarch_api::resources::SECRETS;
use trierarch_api::{GroupResource, Object, ObjectKey, Snapshot, Subresource};
use trierarch_gateway::{self as gateway, CLASS_NAME, GATEWAY_CLASSES, GATEWAYS, Lookup, Name, Objects, RESOURCES};

use crate::action::{Action, Plan, Report};
use crate::cluster::PatchKind;
use crate::events::seconds;
use crate::floating_addresses::dual_stack;
use crate::resources::{CONFIG_MAPS, NAMESPACES, SERVICES};
use crate::runner::Context;

pub(super) const CLASS_DEFINITION: &str = "gatewayclasses.gateway.networking.k8s.io";

/// The result of resolving all objects once.
#[derive(Default)]
pub(super) struct Pass {
    pub(super) writes: BTreeMap<ObjectKey, Write>,
    /// The built-in objects that were looked up, whether or not they exist.
    pub(super) references: HashSet<ObjectKey>,
    /// Whether routes, grants and policies matter. They do not while all Gateways belong to other controllers.
    pub(super) follows_routes: bool,
}

pub(super) enum Write {
    CreateClass,
    /// Makes a Gateway's Service match `wanted`.
    Service {
        owner: Arc<Object>,
        wanted: Option<Value>,
    },
    /// Replaces the status that was computed for the version `basis` of an object.
    Status {
        basis: Arc<Object>,
        status: Value,
    },
}

/// Looks up objects in a snapshot, and remembers their keys.
struct RecordingLookup<'a> {
    view: &'a dyn Snapshot,
    keys: RefCell<HashSet<ObjectKey>>,
}

pub(super) fn is_same_generation(old: &Object, new: &Object) -> bool {
    (&old.uid, old.generation, old.deletion_timestamp) == (&new.uid, new.generation, new.deletion_timestamp)
}

impl Pass {
    pub(super) fn run(view: &dyn Snapshot, now: Timestamp) -> Self {
        let values_of = |resource| Vec::from_iter(view.list(&resource, None).iter().map(|object| object.value()));
        let values = HashMap::from(RESOURCES.map(|resource| (resource.clone(), values_of(resource))));
        let mut objects = Objects::collect(|resource| values[resource].iter().map(Arc::as_ref).collect());
        let mut writes = BTreeMap::new();
        let built_in_class = gateway::wanted_class();
        if let Some(write) = class_write(view) {
            // If the class was deleted, its Gateways keep their Services and addresses until it exists again.
            objects
                .classes
                .extend(matches!(write, Write::CreateClass).then_some(&built_in_class));
            writes.insert(ObjectKey::new(GATEWAY_CLASSES, "", CLASS_NAME), write);
        }
        let lookup = RecordingLookup {
            view,
            keys: RefCell::default(),
        };
        let resolution = gateway::resolve(&objects, &lookup);
        let mut follows_routes = !resolution.gateways.is_empty();

        let ours: HashMap<_, _> = resolution.gateways.iter().map(|ours| (ours.name, ours)).collect();
        // A Gateway that has moved to another class loses its Service. That of a deleted one is garbage collected.
        for owner in view.list(&GATEWAYS, None) {
            let (namespace, name) = (owner.namespace.as_str(), owner.name.as_str());
            let resolved = ours.get(&Name { namespace, name });
            let wanted = resolved
                .and_then(|resolved| gateway::wanted_service(resolved))
                .map(|service| {
                    lookup.keys.borrow_mut().insert(dual_stack::settings_key());
                    dual_stack::extend(service, view)
                });
            let key = ObjectKey::new(SERVICES, namespace, &gateway::service_name(name));
            if service_action(&owner, lookup.get(key.clone()).as_deref(), wanted.as_ref()).is_some() {
                writes.insert(key, Write::Service { owner, wanted });
            }
        }

        for update in gateway::status_updates(&objects, &resolution, &lookup, &seconds(now)) {
            follows_routes |= update.resource != GATEWAY_CLASSES;
            let (Name { namespace, name }, status) = (Name::of(update.object), update.status);
            if let Some(basis) = view.get(&update.resource, namespace, name) {
                writes.insert(basis.key(), Write::Status { basis, status });
            }
        }
        Self {
            writes,
            references: lookup.keys.into_inner(),
            follows_routes,
        }
    }
}

impl Write {
    /// Returns `None` if the write is done, or outdated by a change that causes another pass.
    pub(super) fn plan(&self, key: &ObjectKey, context: &Context<'_>) -> Option<Plan> {
        let current = context.get(key);
        match self {
            Self::CreateClass => current
                .is_none()
                .then(|| Action::create(GATEWAY_CLASSES, "", gateway::wanted_class()).into()),
            Self::Service { owner, wanted } => {
                let owner = context.get(&owner.key()).filter(|new| is_same_generation(owner, new))?;
                let action = service_action(&owner, current.as_deref(), wanted.as_ref())?;
                let report = context.failure.map(|failure| {
                    let message = format!("cannot write the Service {}: {}", key.name, failure.message);
                    Action::Record(Report::warning(&owner, "FailedService", message))
                });
                Some(Vec::from_iter(report.into_iter().chain([action])).into())
            }
            Self::Status { basis, status } => {
                let current = current.filter(|new| is_same_generation(basis, new) && basis.has_status_of(new))?;
                let mut status = status.clone();
                // The experimental CRDs of v1.1 have another type for this field.
                if (context.failure).is_some_and(|failure| failure.message.contains("supportedFeatures")) {
                    status["supportedFeatures"] = Value::Null;
                }
                Some(replace_status(&current, status).into())
            }
        }
    }
}

/// Creates the built-in class, or adds the features that an earlier definition pruned from its status.
fn class_write(view: &dyn Snapshot) -> Option<Write> {
    let definition = view.get(&DEFINITIONS, "", CLASS_DEFINITION)?;
    let Some(basis) = view.get(&GATEWAY_CLASSES, "", CLASS_NAME) else {
        return definition.deletion_timestamp.is_none().then_some(Write::CreateClass);
    };
    let class = basis.value();
    if class["spec"]["controllerName"] != gateway::CONTROLLER_NAME
        || !class["status"]["supportedFeatures"].is_null()
        || definition.resource_version < basis.resource_version
    {
        return None;
    }
    let features = Value::from_iter(gateway::SUPPORTED_FEATURES.iter().map(|name| json!({"name": name})));
    let status = json!({"conditions": class["status"]["conditions"], "supportedFeatures": features});
    Some(Write::Status { basis, status })
}

fn service_action(owner: &Object, current: Option<&Object>, wanted: Option<&Value>) -> Option<Action> {
    match (current, wanted) {
        _ if owner.deletion_timestamp.is_some() => None,
        (None, wanted) => Some(Action::create(SERVICES, &owner.namespace, wanted?.clone())),
        (Some(current), _) if current.deletion_timestamp.is_some() => None,
        (Some(current), _) if !may_change(&current.value(), &owner.value(), wanted.is_some()) => None,
        (Some(current), None) => Some(Action::delete(current)),
        (Some(current), Some(wanted)) => Some(Action::Update {
            key: current.key(),
            object: gateway::updated_service(&current.value(), wanted)?,
        }),
    }
}

fn may_change(service: &Value, owner: &Value, is_wanted: bool) -> bool {
    gateway::is_service_of(service, owner) || (is_wanted && gateway::is_orphan_of(service, owner))
}

/// Returns a patch, because the object may be stored in an API version that its definition no longer has. Every field
/// of these statuses is a list, which a merge patch replaces.
fn replace_status(object: &Object, mut status: Value) -> Action {
    for (field, _) in object.value()["status"].as_object().into_iter().flatten() {
        if status.get(field).is_none() {
            status[field] = Value::Null;
        }
    }
    let metadata = json!({"uid": object.uid.0, "resourceVersion": object.resource_version.to_string()});
    Action::Patch {
        key: object.key(),
        kind: PatchKind::Merge,
        patch: json!({"metadata": metadata, "status": status}),
        subresource: Some(Subresource::Status),
    }
}

impl RecordingLookup<'_> {
    fn get(&self, key: ObjectKey) -> Option<Arc<Object>> {
        let object = self.view.get(&key.resource, &key.namespace, &key.name);
        self.keys.borrow_mut().insert(key);
        object
    }

    fn value(&self, resource: GroupResource, name: Name<'_>) -> Option<Cow<'_, Value>> {
        let object = self.get(ObjectKey::new(resource, name.namespace, name.name))?;
        Some(Cow::Owned(Value::clone(&object.value())))
    }
}

impl Lookup for RecordingLookup<'_> {
    fn namespace(&self, name: &str) -> Option<Cow<'_, Value>> {
        self.value(NAMESPACES, Name { namespace: "", name })
    }

    fn service(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        self.value(SERVICES, name)
    }

    fn unusable_endpoints(&self, service: &Value) -> Option<String> {
        trierarch_api::admission::ingress::unusable_endpoints(self.view, service)
    }

    fn secret(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        self.value(SECRETS, name)
    }

    fn config_map(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        self.value(CONFIG_MAPS, name)
    }
}
