//! Runs the steps between decoding and storing an object, in order, for one attempt at a write.

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::admission::{annotations, claims, ignored_fields};
use trierarch_api::custom::DEFINITIONS;
use trierarch_api::node_network::baseline_for_append;
use trierarch_api::{ApiError, Kind, Object, Subresource, decode};
use trierarch_raft::Guard;

use crate::apiserver::ApiServer;
use crate::handlers::subresource;
use crate::pipeline::commit::{self, Expect, ExtraTxnOps, Outcome, Put};
use crate::pipeline::manager_versions::MixedWrite;
use crate::pipeline::plugins::{network_settings, node_network};
use crate::pipeline::review::{Review, Subject};
use crate::pipeline::write_snapshot::WriteSnapshot;
use crate::pipeline::{Ctx, admit, convert, inherited, metadata, quota, service_ip, validate};
use crate::storage::{definitions, versions};

/// One attempt at a write, evaluated against a single snapshot.
pub(crate) struct Attempt<'a> {
    pub(crate) server: &'a ApiServer,
    pub(crate) ctx: &'a Ctx,
    pub(crate) write_snapshot: &'a WriteSnapshot,
    /// The kind in which the steps process the object: the storage kind or, for a custom object, the requested version.
    pub(crate) kind: &'a Arc<Kind>,
    /// The kind that the client requested.
    pub(crate) requested_kind: &'a Arc<Kind>,
    /// The object is the result of a server-side apply, so its `managedFields` are already up to date.
    pub(crate) applied: bool,
}

impl<'a> Attempt<'a> {
    /// Stores a new object under a name that is not in use.
    pub(crate) async fn create(self, mut object: Value, uid: &str) -> Result<Outcome, ApiError> {
        let Self {
            server,
            ctx,
            write_snapshot: WriteSnapshot { snapshot, .. },
            kind,
            requested_kind,
            applied,
        } = self;
        let has_version = !metadata::text(&object, "resourceVersion").is_empty();
        metadata::create(kind, &mut object, uid, ctx.now);
        kind.fill(&mut object);
        if !applied {
            metadata::record_manager(ctx, requested_kind, kind, None, &mut object, None);
        }
        Box::pin(admit::mutate_create(server, snapshot, ctx, kind, &mut object)).await?;
        let (review, namespace) = (
            self.review("CREATE", None, &object),
            metadata::text(&object, "namespace").to_owned(),
        );
        if let Some(review) = &review
            && review.mutate(&mut object, &Value::Null).await?
        {
            metadata::settle_namespace(kind, &mut object, &namespace)?;
            metadata::create(kind, &mut object, uid, ctx.now);
            // Containers added by webhooks or policies need the same built-in mutations as the others.
            Box::pin(admit::mutate_create(server, snapshot, ctx, kind, &mut object)).await?;
        }
        kind.fill(&mut object);
        // This comes first, because the next step removes some of these fields.
        if !server.is_bare() {
            for warning in ignored_fields::warnings_in(snapshot, kind, &object, &Value::Null) {
                ctx.warn(warning);
            }
        }
        trierarch_api::kinds::gated::drop_fields(kind, &mut object, &Value::Null);
        (kind.rules.prepare_create)(&mut object, &ctx.facts());
        node_network::keep_settings(server, snapshot, ctx, kind, &mut object, &Value::Null)?;
        let mut extra_ops = service_ip::on_write(server, snapshot, kind, &mut object, &Value::Null)?;
        extra_ops.guards.extend(self.write_snapshot.guard());
        self.add_definition_ops(&mut object, &Value::Null, &mut extra_ops)?;
        if !server.is_bare() {
            claims::record(snapshot, kind, &mut object, &Value::Null);
        }
        convert::finish(kind, &mut object);

        if let Err(error) = self.validate(&object, None, None).await
            && !(ctx.local && inherited::is_tolerated(&server.registry, snapshot, kind, &object))
        {
            return Err(error);
        }
        for warning in (kind.rules.warnings)(&object) {
            ctx.warn(warning);
        }
        if !server.is_bare() {
            self.warn_about_extensions(&object, &Value::Null);
        }
        server
            .with_external(|| admit::validate_create(server, snapshot, ctx, kind, &object))
            .await?;
        if let Some(review) = &review {
            review.validate(&object, &Value::Null).await?;
        }
        // Kubernetes' storage raises this error, so those of validation and admission come first.
        // A dry run never reaches the storage.
        if has_version && !ctx.dry_run {
            return Err(ApiError::unknown(
                "resourceVersion should not be set on objects to be created",
            ));
        }
        if kind.rules.is_inert {
            ctx.warn(format!(
                "{} is stored but has no effect: this cluster does not implement it",
                kind.kind
            ));
        }
        let kind = &self.to_storage(&mut object).await?;
        quota::on_create(snapshot, ctx, kind, &object, &mut extra_ops)?;
        self.guard_network_settings(&object, &mut extra_ops).await?;

        if server.runs_plugin(crate::bare::NAMESPACE_LIFECYCLE)
            && let Some(key) = admit::namespace_key(kind, &object)
        {
            extra_ops.guards.insert(0, Guard::Present { key });
        }
        let put = Put::within_limit(server, ctx, kind, &mut object, Expect::Absent, applied)?;
        drop(object);
        put.commit(server, ctx, extra_ops).await
    }

    /// Stores a new version of an object, provided that `old` is still current. `old_value` is `old` in the API version
    /// of `kind`.
    pub(crate) async fn replace(
        self,
        old: &Arc<Object>,
        old_value: Arc<Value>,
        mut new: Value,
        sub: Option<Subresource>,
    ) -> Result<Outcome, ApiError> {
        let Self {
            server,
            ctx,
            write_snapshot: WriteSnapshot { snapshot, .. },
            kind,
            requested_kind,
            applied,
        } = self;
        kind.fill(&mut new);
        if !applied {
            metadata::record_manager(ctx, requested_kind, kind, Some(&old_value), &mut new, sub);
            if let Some(mixed) = MixedWrite::of(server, ctx, requested_kind, sub, &new) {
                Box::pin(mixed.update(&old_value, &mut new)).await;
            }
        }
        metadata::update(&mut new, &old_value);
        if sub.is_none() && kind.is(&trierarch_api::resources::PODS) {
            super::pod_admission::keep_priority(&mut new, &old_value);
        }
        let review = self.review("UPDATE", sub, &old_value);
        if let Some(review) = &review
            && review.mutate(&mut new, &old_value).await?
        {
            metadata::settle_namespace(kind, &mut new, &old.namespace)?;
            metadata::of(&mut new).insert("name".to_owned(), old.name.as_str().into());
            metadata::update(&mut new, &old_value);
        }
        if sub.is_none()
            && kind.group.is_empty()
            && kind.plural == "pods"
            && new["spec"]["tolerations"] != old_value["spec"]["tolerations"]
            && server.runs_plugin(crate::bare::TOLERATIONS)
        {
            super::pod_admission::tolerations(&mut new, server.settings.toleration_seconds);
        }
        if sub != Some(Subresource::Status) && !server.is_bare() {
            for warning in ignored_fields::warnings_in(snapshot, kind, &new, &old_value) {
                ctx.warn(warning);
            }
        }
        subresource::prepare(kind, sub, &mut new, &old_value, &ctx.facts())?;
        if sub == Some(Subresource::Status) {
            metadata::update_status(kind, &mut new, &old_value);
        }
        admit::mutate_update(snapshot, ctx, kind, sub, &mut new, &old_value)?;
        node_network::keep_settings(server, snapshot, ctx, kind, &mut new, &old_value)?;
        let mut extra_ops = match sub {
            None => service_ip::on_write(server, snapshot, kind, &mut new, &old_value)?,
            Some(_) => ExtraTxnOps::default(),
        };
        extra_ops.guards.extend(self.write_snapshot.guard());
        self.add_definition_ops(&mut new, &old_value, &mut extra_ops)?;
        if !server.is_bare() {
            claims::record(snapshot, kind, &mut new, &old_value);
        }
        decode::normalise_change(kind, &mut new, &old_value);

        self.validate(&new, Some(&old_value), sub).await?;
        let should_warn = sub.is_none() && (kind.rules.warns_on_every_update || new["spec"] != old_value["spec"]);
        if should_warn {
            for warning in (kind.rules.warnings)(&new) {
                ctx.warn(warning);
            }
        }
        if sub.is_none() && !server.is_bare() {
            self.warn_about_extensions(&new, &old_value);
        }
        server
            .with_external(|| admit::validate_update(server, snapshot, ctx, kind, sub, &new, &old_value))
            .await?;
        if let Some(review) = &review {
            review.validate(&new, &old_value).await?;
        }
        let kind = &self.to_storage(&mut new).await?;
        quota::on_update(snapshot, ctx, kind, sub, &new, &old_value, &mut extra_ops)?;
        self.guard_network_settings(&new, &mut extra_ops).await?;

        // Compare in the storage version: a no-op update is how an object is migrated to a new storage version.
        if is_noop_update(&new, &old.value()) {
            return Ok(Outcome::Done(Arc::clone(old)));
        }
        if metadata::is_ready_for_removal(kind, &new) {
            // The last finalizer was removed, so this update deletes the object.
            let mut released = service_ip::on_delete(kind, &old_value);
            released.guards.extend(extra_ops.guards);
            return commit::remove(server, ctx, old, &new, released).await;
        }
        let outcome = commit::put_within_limit(
            server,
            ctx,
            kind,
            &mut new,
            Expect::At(old.resource_version),
            extra_ops,
            applied,
        )
        .await?;
        // An object that has changed is likely to change again, so cache its parsed JSON.
        if let (Outcome::Done(stored), false) = (&outcome, ctx.dry_run) {
            old.evict_value();
            stored.cache_value(new);
        }
        Ok(outcome)
    }

    /// Adds the warnings that concern Trierarch's own features. `old` is null for a new object.
    fn warn_about_extensions(&self, new: &Value, old: &Value) {
        for warning in claims::warnings(&self.write_snapshot.snapshot, self.kind, new) {
            self.ctx.warn(warning);
        }
        for warning in annotations::warnings(self.kind, new, old) {
            self.ctx.warn(warning);
        }
        super::plugins::traffic::warn(self.server, self.ctx, self.kind, new);
    }

    async fn validate(&self, new: &Value, old: Option<&Arc<Value>>, sub: Option<Subresource>) -> Result<(), ApiError> {
        let adjusted = old
            .filter(|_| self.ctx.local)
            .and_then(|old| baseline_for_append(self.kind, new, old).map(Arc::new));
        let old = adjusted.as_ref().or(old);
        let borrowed = || validate::object(self.kind, self.requested_kind, new, old.map(Arc::as_ref), sub);
        // Only these kinds have rules and patterns that a client wrote.
        if self.kind.custom.is_none() && !self.kind.is(&DEFINITIONS) {
            return borrowed();
        }
        let to_owned = || {
            self.server.heavy_workers.move_to_waiting_budget();
            let (kind, requested_kind) = (Arc::clone(self.kind), Arc::clone(self.requested_kind));
            let (new, old) = (new.clone(), old.cloned());
            move || validate::object(&kind, &requested_kind, &new, old.as_deref(), sub)
        };
        Box::pin(self.server.evaluations.run(self.ctx.deadline, borrowed, to_owned)).await?
    }

    async fn guard_network_settings(&self, new: &Value, extra_ops: &mut ExtraTxnOps) -> Result<(), ApiError> {
        if !network_settings::applies_to(self.kind, new) {
            return Ok(());
        }
        let snapshot = &self.write_snapshot.snapshot;
        Box::pin(network_settings::on_write(
            self.server,
            snapshot,
            self.ctx,
            new,
            extra_ops,
        ))
        .await
    }

    fn review(&self, operation: &'static str, sub: Option<Subresource>, object: &Value) -> Option<Review<'a>> {
        let [namespace, name] = ["namespace", "name"].map(|field| metadata::text(object, field));
        let subresource = sub.map_or(self.ctx.subresource.as_str(), |sub| sub.as_str());
        let subject = Subject {
            operation,
            requested_kind: self.requested_kind,
            object_kind: self.kind,
            subresource,
            namespace,
            name,
        };
        // A binding is reviewed as a Binding, not as an update of its pod.
        Review::for_request(self.server, self.ctx, &self.write_snapshot.snapshot, &subject)
            .filter(|_| sub != Some(Subresource::Binding))
    }

    /// Adds the guards and operations that a CustomResourceDefinition or a custom object needs.
    fn add_definition_ops(&self, new: &mut Value, old: &Value, extra_ops: &mut ExtraTxnOps) -> Result<(), ApiError> {
        extra_ops.guards.extend(definitions::guard(
            self.kind,
            metadata::text(new, "name"),
            old.is_null(),
        )?);
        if self.kind.is(&DEFINITIONS)
            && let Some((guard, op)) = definitions::assign_names(
                &self.write_snapshot.snapshot,
                &self.server.registry,
                new,
                old,
                self.ctx.now,
            )
        {
            extra_ops.guards.push(guard);
            extra_ops.ops.push(op);
        }
        Ok(())
    }

    /// Converts the object to its storage version and returns the storage kind.
    ///
    /// Readers rely on a stored custom object having all its defaults. So a default `status`, which the status
    /// subresource has kept from validation and admission, is filled in here.
    async fn to_storage(&self, object: &mut Value) -> Result<Arc<Kind>, ApiError> {
        let Some(resource) = &self.kind.stored_as else {
            if self.kind.custom.is_some() {
                self.kind.fill(object);
            }
            return Ok(Arc::clone(self.kind));
        };
        let stored = self
            .server
            .registry
            .by_storage(resource)
            .ok_or_else(ApiError::no_such_path)?;
        versions::values(self.server, &stored, std::slice::from_mut(object)).await?;
        stored.fill(object);
        Ok(stored)
    }
}

/// Returns whether an update changes nothing except `resourceVersion` and the timestamps in `managedFields`.
fn is_noop_update(new: &Value, old: &Value) -> bool {
    equal_except(new, old, &[], |key, new, old| match key {
        "metadata" => equal_except(new, old, &["resourceVersion"], same_metadata),
        _ => new == old,
    })
}

fn same_metadata(key: &str, new: &Value, old: &Value) -> bool {
    if key != "managedFields" {
        return new == old;
    }
    let (Some(new), Some(old)) = (new.as_array(), old.as_array()) else {
        return false;
    };
    new.len() == old.len()
        && new
            .iter()
            .zip(old)
            .all(|(new, old)| equal_except(new, old, &["time"], |_, new, old| new == old))
}

/// Returns whether two JSON objects have the same keys, apart from `ignored`, and `same` holds for each pair of values.
fn equal_except(new: &Value, old: &Value, ignored: &[&str], same: impl Fn(&str, &Value, &Value) -> bool) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else {
        return new == old;
    };
    let is_compared = |key: &String| !ignored.contains(&key.as_str());
    new.keys().filter(|key| is_compared(key)).count() == old.keys().filter(|key| is_compared(key)).count()
        && new
            .iter()
            .filter(|(key, _)| is_compared(key))
            .all(|(key, new)| old.get(key).is_some_and(|old| same(key, new, old)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn times_and_versions_do_not_count_as_changes() {
        let object = |version: &str, time: &str, value: &str, manager: &str| {
            json!({"kind": "X", "metadata": {"name": "a", "resourceVersion": version, "managedFields": [{"manager": manager, "time": time}]},
                "data": value})
        };
        let old = object("1", "then", "v", "m");
        for (new, same) in [
            (object("2", "now", "v", "m"), true),
            (object("1", "then", "w", "m"), false),
            (object("1", "then", "v", "n"), false),
            (
                json!({"kind": "X", "metadata": {"name": "a", "managedFields": [{"manager": "m"}]}, "data": "v"}),
                true,
            ),
            (json!({"kind": "X", "metadata": {"name": "a"}, "data": "v"}), false),
            (
                json!({"kind": "X", "metadata": {"name": "b", "managedFields": [{"manager": "m"}]}, "data": "v"}),
                false,
            ),
        ] {
            assert_eq!(is_noop_update(&new, &old), same, "{new}");
            assert_eq!(is_noop_update(&old, &new), same, "{new}");
        }
    }
}
