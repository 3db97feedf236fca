//! Deletes objects: immediately, after a grace period, or once the last finalizer is removed.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};
use trierarch_api::decode::SCHEME;
use trierarch_api::{
    ApiError, GroupResource, Kind, Object, Path, Problems, Snapshot as _, custom, decode as schema_decode,
};

use crate::apiserver::ApiServer;
use crate::handlers::list;
use crate::handlers::write::{object_namespace, storage_kind};
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::table::Include;
use crate::pipeline::commit::{self, Expect, ExtraTxnOps, Outcome};
use crate::pipeline::review::{Review, Subject};
use crate::pipeline::write_snapshot::current_snapshot;
use crate::pipeline::{Ctx, admit, decode, encode, metadata, service_ip};
use crate::storage::versions;
use crate::storage::view::object_of;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// `DeleteOptions`, from the body or the query.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeleteOptions {
    /// The time in seconds that a pod is given to terminate.
    pub grace_period_seconds: Option<i64>,
    /// `Orphan`, `Background` or `Foreground`.
    pub propagation_policy: Option<String>,
    /// The deprecated way to request the `Orphan` policy.
    pub orphan_dependents: Option<bool>,
    /// The conditions that the object must meet.
    pub preconditions: Option<Preconditions>,
    /// `All` for a dry run.
    pub dry_run: Option<Vec<String>>,
}

/// The conditions that an object must meet to be deleted.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Preconditions {
    pub uid: Option<String>,
    /// The required `resourceVersion`.
    pub resource_version: Option<String>,
}

impl DeleteOptions {
    fn from_request(authorized: &AuthorizedRequest<'_>) -> Result<Self, ApiError> {
        let mut options = if authorized.call.body.is_empty() {
            Self::default()
        } else {
            Self::from_body(authorized)?
        };
        let query = authorized.options;
        if let Some(seconds) = query.integer("gracePeriodSeconds")? {
            options.grace_period_seconds = Some(seconds);
        }
        if let Some(policy) = query.get("propagationPolicy") {
            options.propagation_policy = Some(policy.to_owned());
        }
        if let Some(orphan) = query.maybe_flag("orphanDependents") {
            options.orphan_dependents = Some(orphan);
        }
        options.check()?;
        Ok(options)
    }

    /// Parses the options from the request body.
    fn from_body(authorized: &AuthorizedRequest<'_>) -> Result<Self, ApiError> {
        let mut value = decode::any_body(authorized.call)?;
        let kind = value["kind"].as_str().unwrap_or_default();
        if !kind.is_empty() && kind != "DeleteOptions" {
            let version = value["apiVersion"].as_str().unwrap_or_default();
            return Err(ApiError::bad_request(format!(
                "no kind {kind:?} is registered for version {version:?} in scheme {SCHEME:?}"
            )));
        }
        if let Some(schema) = trierarch_api::schema::named("meta.v1.DeleteOptions") {
            schema_decode::typed(&schema, &mut value, &mut Vec::new()).map_err(ApiError::bad_request)?;
        }
        serde_json::from_value(value).map_err(|error| ApiError::bad_request(error.to_string()))
    }

    /// Returns the options other than `dryRun` as JSON. Those that are not set are null.
    fn for_admission(&self) -> Value {
        let preconditions = (self.preconditions.as_ref())
            .map(|required| json!({"uid": required.uid, "resourceVersion": required.resource_version}));
        json!({
            "gracePeriodSeconds": self.grace_period_seconds, "propagationPolicy": self.propagation_policy,
            "orphanDependents": self.orphan_dependents, "preconditions": preconditions,
        })
    }

    fn check(&self) -> Result<(), ApiError> {
        let path = Path::new("propagationPolicy");
        let mut problems = Problems::default();
        let policy = self.propagation_policy.as_deref();
        if let Some(policy) = policy
            && self.orphan_dependents.is_some()
        {
            problems.invalid(
                &path,
                policy,
                "orphanDependents and deletionPropagation cannot be both set",
            );
        } else if let Some(policy) = policy.filter(|policy| !matches!(*policy, "Orphan" | "Background" | "Foreground"))
        {
            problems.not_supported(&path, policy, &["Foreground", "Background", "Orphan", "nil"]);
        }
        let dry_run = self.dry_run.clone().unwrap_or_default();
        if dry_run.iter().any(|value| value != "All") {
            problems.not_supported(&Path::new("dryRun"), dry_run, &["All"]);
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(crate::pipeline::invalid_options("delete", &problems))
        }
    }
}

/// The result of a deletion.
pub enum Deleted {
    /// The object was removed. Holds its last state.
    Gone(Arc<Object>),
    /// The object is marked for deletion but still exists.
    Pending(Arc<Object>),
}

/// Refuses a `DELETE` whose path has an empty segment. Routing skips such segments, so `/namespaces//secrets` from an
/// unset variable would name the Namespace `secrets`.
pub(crate) fn check_path(authorized: &AuthorizedRequest<'_>) -> Result<(), ApiError> {
    let call = authorized.call;
    if call.method == "DELETE"
        && authorized.info.subresource != "proxy"
        && call.path.trim_start_matches('/').contains("//")
    {
        return Err(ApiError::bad_request(format!(
            "cannot delete {}: the path has an empty segment, so check its namespace and name",
            call.path
        )));
    }
    Ok(())
}

/// Handles `DELETE` of an object.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<ApiResponse, ApiError> {
    let format = authorized.choose(true)?;
    let options = DeleteOptions::from_request(authorized)?;
    let mut ctx = authorized.ctx()?;
    ctx.dry_run |= options.dry_run.as_ref().is_some_and(|values| !values.is_empty());
    let namespace = object_namespace(kind, &authorized.info.namespace);
    let deleted = delete(
        authorized.server,
        &ctx,
        kind,
        namespace,
        &authorized.info.name,
        &options,
    )
    .await?;
    // Kubernetes responds with 202 only to a client that uses this deprecated option.
    let pending_code = if options.orphan_dependents == Some(false) {
        202
    } else {
        200
    };
    let response = match &deleted {
        Deleted::Pending(object) => encode::write_response(
            pending_code,
            &*versions::object(authorized.server, kind, Arc::clone(object)).await?,
            kind,
            format,
            &ctx,
        ),
        Deleted::Gone(object) if returns_object(kind) => encode::write_response(200, object, kind, format, &ctx),
        Deleted::Gone(object) => ApiResponse::document(200, &success(kind, object), format),
    };
    Ok(response)
}

/// Returns whether deleting an object of this kind returns the object rather than a `Status`, as it does upstream.
fn returns_object(kind: &Kind) -> bool {
    match kind.group.as_ref() {
        "" => matches!(
            kind.plural.as_ref(),
            "namespaces"
                | "persistentvolumes"
                | "persistentvolumeclaims"
                | "pods"
                | "podtemplates"
                | "resourcequotas"
                | "services"
                | "serviceaccounts"
        ),
        "resource.k8s.io" | "storage.k8s.io" => {
            !matches!(kind.plural.as_ref(), "csistoragecapacities" | "devicetaintrules")
        }
        _ => false,
    }
}

fn success(kind: &Kind, object: &Object) -> Value {
    let mut details = json!({ "name": object.name, "kind": kind.plural, "uid": object.uid.0 });
    if !kind.group.is_empty() {
        details["group"] = json!(kind.group);
    }
    json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details })
}

/// Handles `DELETE` of a collection.
pub(crate) async fn collection_request(
    authorized: &AuthorizedRequest<'_>,
    kind: &Arc<Kind>,
) -> Result<ApiResponse, ApiError> {
    let chosen = authorized.choose(false)?;
    let options = DeleteOptions::from_request(authorized)?;
    let mut ctx = authorized.ctx()?;
    ctx.dry_run |= options.dry_run.as_ref().is_some_and(|values| !values.is_empty());

    let writer = crate::handlers::list_writer::Writer {
        server: Arc::clone(authorized.server),
        kind: Arc::clone(kind),
        format: chosen,
        include: Include::Metadata,
    };
    // As in Kubernetes, `limit`, `continue` and an exact `resourceVersion` narrow the deletion too.
    let (records, list_meta) = list::select(authorized, &writer).await?;

    let mut items = Vec::new();
    for record in records {
        let Some(object) = object_of(&authorized.server.registry, &record) else {
            continue;
        };
        match delete(authorized.server, &ctx, kind, &object.namespace, &object.name, &options).await {
            // the response lists the selected objects in their state before the deletion
            Ok(_) => items.push(record),
            Err(error) if error.reason == trierarch_api::Reason::NotFound => {}
            Err(error) => return Err(error),
        }
    }

    // this already runs on the worker pool (`dispatch::weight`): acquiring the pool's budget a second time could
    // deadlock
    writer
        .try_respond(items, &list_meta, usize::MAX)
        .ok_or_else(|| ApiError::internal("encoding a list hit a size limit although none was set"))
}

/// Deletes an object, or marks it for deletion.
///
/// # Errors
/// Returns 404 if the object does not exist, 409 if a precondition fails, or 403 if admission denies the deletion.
pub async fn delete(
    server: &ApiServer,
    ctx: &Ctx,
    kind: &Arc<Kind>,
    namespace: &str,
    name: &str,
    options: &DeleteOptions,
) -> Result<Deleted, ApiError> {
    options.check()?;
    let requested = kind;
    let kind = &storage_kind(server, requested);
    loop {
        let snapshot = current_snapshot(server, ctx).await?;
        let object = snapshot
            .get(&kind.storage(), namespace, name)
            .ok_or_else(|| ApiError::not_found(&requested.group_resource(), name))?;
        check_preconditions(requested, &object, options)?;
        admit::validate_delete(ctx, kind, &object)?;
        let subject = Subject {
            operation: "DELETE",
            requested_kind: requested,
            object_kind: kind,
            subresource: "",
            namespace,
            name,
        };
        // an eviction has already passed admission as an eviction
        if let Some(mut review) =
            Review::for_request(server, ctx, &snapshot, &subject).filter(|_| ctx.subresource.is_empty())
        {
            let value = object.value();
            review.delete_options = options.for_admission();
            review.mutate(&mut Value::Null, &value).await?;
            // as upstream, validating admission sees the grace period that the pod is going to get
            if supports_graceful_deletion(kind) && object.deletion_timestamp.is_none() {
                review.delete_options["gracePeriodSeconds"] = grace_period(kind, &value, options).into();
            }
            review.validate(&Value::Null, &value).await?;
        }
        let step = plan(kind, &object, options, ctx.now);
        let outcome = match &step {
            Step::Nothing => return Ok(Deleted::Pending(object)),
            Step::Remove(last) => {
                commit::remove(server, ctx, &object, last, service_ip::on_delete(kind, &object.value())).await?
            }
            Step::Mark(marked) => {
                let mut marked = marked.clone();
                // readers assume that an object written after its definition already has that definition's defaults
                if kind.custom.is_some()
                    && let Some(versioned_kind) = server
                        .registry
                        .by_kind(marked["apiVersion"].as_str().unwrap_or_default(), &kind.kind)
                {
                    versioned_kind.fill(&mut marked);
                }
                commit::put(
                    server,
                    ctx,
                    kind,
                    &marked,
                    Expect::At(object.resource_version),
                    ExtraTxnOps::default(),
                )
                .await?
            }
        };
        match (outcome, step) {
            (Outcome::Done(object), Step::Remove(_)) => return Ok(Deleted::Gone(object)),
            (Outcome::Done(object), _) => return Ok(Deleted::Pending(object)),
            _ if ctx.local => return Err(ApiError::modified(&requested.group_resource(), name)),
            _ => {}
        }
    }
}

fn check_preconditions(kind: &Kind, object: &Object, options: &DeleteOptions) -> Result<(), ApiError> {
    let Some(wanted) = &options.preconditions else {
        return Ok(());
    };
    if kind.group.is_empty() && kind.plural == "namespaces" {
        if let Some(uid) = wanted.uid.as_ref().filter(|uid| **uid != object.uid.0) {
            let why = format!(
                "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
                object.uid.0
            );
            return Err(ApiError::conflict(&kind.group_resource(), &object.name, &why));
        }
        if let Some(version) = wanted
            .resource_version
            .as_ref()
            .filter(|version| **version != object.resource_version.to_string())
        {
            let current = object.resource_version;
            let why = format!(
                "Precondition failed: ResourceVersion in precondition: {version}, ResourceVersion in object meta: {current}"
            );
            return Err(ApiError::conflict(&kind.group_resource(), &object.name, &why));
        }
        return Ok(());
    }
    // upstream names the kind here, not the resource
    let error_resource = GroupResource {
        group: kind.group.clone(),
        resource: kind.kind.clone(),
    };
    if let Some(uid) = wanted.uid.as_ref().filter(|uid| **uid != object.uid.0) {
        return Err(ApiError::conflict(
            &error_resource,
            &object.name,
            &format!(
                "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been deleted and then recreated",
                object.uid.0
            ),
        ));
    }
    if let Some(version) = wanted
        .resource_version
        .as_ref()
        .filter(|version| **version != object.resource_version.to_string())
    {
        return Err(ApiError::conflict(
            &error_resource,
            &object.name,
            &format!(
                "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record ({}). The object might have been modified",
                object.resource_version
            ),
        ));
    }
    Ok(())
}

/// The effect of a deletion on the object.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// The object is already being deleted and does not change.
    Nothing,
    /// The object is removed now. Holds its last state.
    Remove(Value),
    /// The object is marked for deletion and removed later. Holds its new state.
    Mark(Value),
}

/// Decides whether a deletion removes the object, marks it or leaves it unchanged.
pub fn plan(kind: &Kind, object: &Object, options: &DeleteOptions, now: Timestamp) -> Step {
    let mut value = (*object.value()).clone();
    let grace = grace_period(kind, &value, options);
    if kind.is(&custom::DEFINITIONS) && object.deletion_timestamp.is_none() {
        // The definition's own finalizer deletes its objects, whatever the propagation policy.
        custom::status::terminate(&mut value, now);
        metadata::of(&mut value).insert("deletionTimestamp".to_owned(), now.to_string().into());
        return Step::Mark(value);
    }
    // An Event cannot own objects.
    if !(kind.group.is_empty() && kind.plural == "events") {
        update_gc_finalizers(kind, &mut value, options);
    }
    if kind.group.is_empty() && kind.plural == "namespaces" {
        return plan_namespace(object, value, now);
    }
    let has_finalizers = value["metadata"]["finalizers"]
        .as_array()
        .is_some_and(|list| !list.is_empty());
    if let Some(deleted_at) = object.deletion_timestamp {
        let remaining = value["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
        if grace == 0 && !has_finalizers {
            // the last state has the finalizers that were stored, although this request's policy overrides them
            trierarch_api::rules::copy_field(&mut value["metadata"], &object.value()["metadata"], "finalizers");
            if options.grace_period_seconds.is_some() {
                metadata::of(&mut value).insert("deletionGracePeriodSeconds".to_owned(), 0.into());
            }
            return Step::Remove(value);
        }
        // a grace period can only be shortened, and only by a request that specifies one
        if options.grace_period_seconds.is_some() && grace < remaining {
            let since = deleted_at
                .checked_sub(SignedDuration::from_secs(remaining))
                .unwrap_or(now);
            let until = since
                .checked_add(SignedDuration::from_secs(grace))
                .unwrap_or(now)
                .max(now);
            mark_for_deletion(&mut value, until, grace);
            return Step::Mark(value);
        }
        // the propagation policy does not change during a grace period
        return if remaining > 0 || value["metadata"]["finalizers"] == object.value()["metadata"]["finalizers"] {
            Step::Nothing
        } else {
            Step::Mark(value)
        };
    }
    if grace == 0 && !has_finalizers {
        // the last state of a pod records when it was deleted, because a node may have been running it
        if supports_graceful_deletion(kind) {
            mark_for_deletion(&mut value, now, 0);
        }
        return Step::Remove(value);
    }
    let until = now.checked_add(SignedDuration::from_secs(grace)).unwrap_or(now);
    mark_for_deletion(&mut value, until, grace);
    Step::Mark(value)
}

fn mark_for_deletion(value: &mut Value, until: Timestamp, grace: i64) {
    let generation = value["metadata"]["generation"].as_i64().unwrap_or(0);
    let metadata = metadata::of(value);
    let first = !metadata.contains_key("deletionTimestamp");
    metadata.insert("deletionTimestamp".to_owned(), until.to_string().into());
    metadata.insert("deletionGracePeriodSeconds".to_owned(), grace.into());
    if first && generation > 0 {
        metadata.insert("generation".to_owned(), (generation + 1).into());
    }
}

/// Plans the deletion of a namespace. Its controller empties it first, and it is removed only when no finalizer is
/// left.
fn plan_namespace(object: &Object, mut value: Value, now: Timestamp) -> Step {
    let is_non_empty = |finalizers: &Value| finalizers.as_array().is_some_and(|list| !list.is_empty());
    if object.deletion_timestamp.is_some() {
        return if is_non_empty(&value["spec"]["finalizers"]) || is_non_empty(&value["metadata"]["finalizers"]) {
            Step::Nothing
        } else {
            Step::Remove(value)
        };
    }
    mark_for_deletion(&mut value, now, 0);
    metadata::of(&mut value).remove("deletionGracePeriodSeconds");
    value["status"]["phase"] = json!("Terminating");
    Step::Mark(value)
}

/// Returns whether the kind supports graceful deletion.
fn supports_graceful_deletion(kind: &Kind) -> bool {
    kind.group.is_empty() && kind.plural == "pods"
}

/// Returns the grace period in seconds. It is zero except for pods that are bound to a node and have not terminated.
fn grace_period(kind: &Kind, value: &Value, options: &DeleteOptions) -> i64 {
    if !supports_graceful_deletion(kind) {
        return 0;
    }
    let spec = &value["spec"];
    let requested = options
        .grace_period_seconds
        .or_else(|| spec["terminationGracePeriodSeconds"].as_i64())
        .unwrap_or(30);
    let requested = if requested < 0 { 1 } else { requested };
    let is_bound = !spec["nodeName"].as_str().unwrap_or_default().is_empty();
    let has_terminated = matches!(value["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    if is_bound && !has_terminated { requested } else { 0 }
}

/// Adds or removes the garbage collector's finalizers according to the propagation policy.
fn update_gc_finalizers(kind: &Kind, value: &mut Value, options: &DeleteOptions) {
    let old: Vec<String> = value["metadata"]["finalizers"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| item.as_str().map(str::to_owned))
        .collect();
    let has = |name: &str| old.iter().any(|each| each == name);
    let (orphan, foreground) = match (options.orphan_dependents, options.propagation_policy.as_deref()) {
        (Some(false), _) if kind.group.is_empty() && kind.plural == "namespaces" => (false, true),
        (Some(orphan), _) => (orphan, false),
        (None, Some(policy)) => (policy == "Orphan", policy == "Foreground"),
        (None, None) => {
            let orphans_by_default =
                kind.plural == "replicationcontrollers" || (kind.group == "batch" && kind.plural == "jobs");
            // existing finalizers are kept; otherwise Jobs and ReplicationControllers orphan their dependents, a legacy
            // default
            if has(ORPHAN) || has(FOREGROUND) {
                (has(ORPHAN), has(FOREGROUND))
            } else {
                (orphans_by_default, false)
            }
        }
    };
    let mut new: Vec<String> = old
        .iter()
        .filter(|name| *name != ORPHAN && *name != FOREGROUND)
        .cloned()
        .collect();
    if orphan {
        new.push(ORPHAN.to_owned());
    }
    if foreground {
        new.push(FOREGROUND.to_owned());
    }
    let metadata = metadata::of(value);
    if new.is_empty() {
        metadata.remove("finalizers");
    } else {
        metadata.insert("finalizers".to_owned(), json!(new));
    }
}

#[cfg(test)]
mod tests {
    use trierarch_api::Registry;

    use super::*;

    fn now() -> Timestamp {
        "2026-01-01T00:00:00Z".parse().expect("a time")
    }

    fn check(plural: &str, extra: Value, options: DeleteOptions) -> Step {
        let registry = Registry::with_builtins();
        let kind = registry.by_resource("", "v1", plural).expect("a registered kind");
        let mut value = json!({"metadata": {"name": "x", "namespace": "a", "uid": "u"}});
        json_merge(&mut value, extra);
        let object = Object::from_value(Arc::clone(&kind), &value, 3).expect("an object");
        plan(&kind, &object, &options, now())
    }

    fn json_merge(into: &mut Value, from: Value) {
        match (into, from) {
            (Value::Object(into), Value::Object(from)) => {
                for (key, value) in from {
                    json_merge(into.entry(key).or_insert(Value::Null), value);
                }
            }
            (into, from) => *into = from,
        }
    }

    fn policy(name: &str) -> DeleteOptions {
        DeleteOptions {
            propagation_policy: Some(name.to_owned()),
            ..DeleteOptions::default()
        }
    }

    #[test]
    fn objects_without_finalizers_are_removed_immediately() {
        assert!(matches!(
            check("configmaps", json!({}), DeleteOptions::default()),
            Step::Remove(_)
        ));
        assert!(matches!(
            check("configmaps", json!({}), policy("Background")),
            Step::Remove(_)
        ));
    }

    #[test]
    fn finalizers_and_propagation_policies_delay_removal() {
        for (extra, options, expected) in [
            (json!({}), policy("Foreground"), json!(["foregroundDeletion"])),
            (json!({}), policy("Orphan"), json!(["orphan"])),
            (
                json!({"metadata": {"finalizers": ["a/b"]}}),
                DeleteOptions::default(),
                json!(["a/b"]),
            ),
        ] {
            let Step::Mark(value) = check("configmaps", extra, options) else {
                panic!("expected the object to be marked for deletion")
            };
            assert_eq!(value["metadata"]["finalizers"], expected);
            assert_eq!(value["metadata"]["deletionTimestamp"], "2026-01-01T00:00:00Z");
            assert_eq!(value["metadata"]["deletionGracePeriodSeconds"], 0);
        }
    }

    #[test]
    fn replication_controllers_orphan_their_pods_by_default() {
        let Step::Mark(value) = check("replicationcontrollers", json!({}), DeleteOptions::default()) else {
            panic!("expected the object to be marked for deletion")
        };
        assert_eq!(value["metadata"]["finalizers"], json!(["orphan"]));
        assert!(matches!(
            check("replicationcontrollers", json!({}), policy("Background")),
            Step::Remove(_)
        ));
    }

    #[test]
    fn running_pods_have_a_grace_period_that_only_shrinks() {
        let running = json!({"spec": {"nodeName": "n", "terminationGracePeriodSeconds": 20}});
        let Step::Mark(marked) = check("pods", running.clone(), DeleteOptions::default()) else {
            panic!("expected the object to be marked for deletion")
        };
        assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 20);
        assert_eq!(marked["metadata"]["deletionTimestamp"], "2026-01-01T00:00:20Z");
        let with_grace = |seconds| DeleteOptions {
            grace_period_seconds: Some(seconds),
            ..DeleteOptions::default()
        };
        assert_eq!(check("pods", marked.clone(), DeleteOptions::default()), Step::Nothing);
        assert_eq!(check("pods", marked.clone(), with_grace(60)), Step::Nothing);
        let Step::Mark(shorter) = check("pods", marked.clone(), with_grace(5)) else {
            panic!("expected the object to be marked for deletion")
        };
        assert_eq!(shorter["metadata"]["deletionTimestamp"], "2026-01-01T00:00:05Z");
        assert!(matches!(check("pods", marked, with_grace(0)), Step::Remove(_)));
        assert!(matches!(check("pods", running, with_grace(0)), Step::Remove(_)));
        assert!(
            matches!(check("pods", json!({}), DeleteOptions::default()), Step::Remove(_)),
            "no node runs it"
        );
    }

    #[test]
    fn namespaces_wait_for_their_finalizers() {
        let full = json!({"metadata": {"namespace": ""}, "spec": {"finalizers": ["kubernetes"]}});
        let Step::Mark(marked) = check("namespaces", full, DeleteOptions::default()) else {
            panic!("expected the object to be marked for deletion")
        };
        assert_eq!(marked["status"]["phase"], "Terminating");
        assert_eq!(
            check("namespaces", marked.clone(), DeleteOptions::default()),
            Step::Nothing
        );
        let mut empty = marked;
        empty["spec"]["finalizers"] = json!([]);
        assert!(matches!(
            check("namespaces", empty, DeleteOptions::default()),
            Step::Remove(_)
        ));
    }
}
