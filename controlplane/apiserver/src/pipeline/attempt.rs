//! The order of the steps between a decoded object and the store, for one attempt at a write.

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::{ApiError, Kind, Object, Subresource};
use trierarch_raft::Guard;

use crate::apiserver::ApiServer;
use crate::pipeline::commit::{self, Companions, Expect, Outcome};
use crate::pipeline::{Ctx, admit, convert, metadata, quota, validate};
use crate::view::StoreSnapshot;
use crate::{service_ip, subresource};

/// A write that is decided on one snapshot.
pub(crate) struct Attempt<'a> {
    pub(crate) server: &'a ApiServer,
    pub(crate) ctx: &'a Ctx,
    pub(crate) snapshot: &'a StoreSnapshot,
    /// The row under which the object is stored.
    pub(crate) kind: &'a Arc<Kind>,
    /// The row through which the client sees it.
    pub(crate) seen_as: &'a Arc<Kind>,
    /// The object follows from a server-side apply, and says already who owns which field.
    pub(crate) applied: bool,
}

impl Attempt<'_> {
    /// Stores an object under a name that is free.
    pub(crate) async fn create(self, mut object: Value, uid: &str) -> Result<Outcome, ApiError> {
        let Self { server, ctx, snapshot, kind, seen_as, applied } = self;
        metadata::create(kind, &mut object, uid, ctx.now);
        (kind.rules.default)(&mut object);
        if !applied {
            metadata::record_manager(ctx, seen_as, kind, None, &mut object, None);
        }
        Box::pin(admit::mutate_create(server, snapshot, ctx, kind, &mut object)).await?;
        (kind.rules.default)(&mut object);
        (kind.rules.prepare_create)(&mut object, &ctx.facts());
        let mut companions = service_ip::on_create(snapshot, &server.settings, kind, &mut object)?;
        convert::finish(kind, &mut object);

        validate::object(kind, seen_as, &object, None, None)?;
        for warning in (kind.rules.warnings)(&object) {
            ctx.warn(warning);
        }
        admit::validate_create(server, snapshot, ctx, kind, &object)?;
        quota::on_create(snapshot, ctx, kind, &object, &mut companions)?;

        if let Some(key) = admit::namespace_key(kind, &object) {
            companions.guards.insert(0, Guard::Present { key });
        }
        commit::put_within_limit(server, ctx, kind, &mut object, Expect::Absent, companions, applied).await
    }

    /// Stores the new state of an object that is still as `old` shows it.
    pub(crate) async fn replace(self, old: &Arc<Object>, mut new: Value, sub: Option<Subresource>) -> Result<Outcome, ApiError> {
        let Self { server, ctx, snapshot, kind, seen_as, applied } = self;
        let old_value = old.value();
        (kind.rules.default)(&mut new);
        if !applied {
            metadata::record_manager(ctx, seen_as, kind, Some(&old_value), &mut new, sub);
        }
        metadata::update(&mut new, &old_value);
        subresource::prepare(kind, sub, &mut new, &old_value, &ctx.facts())?;
        admit::mutate_update(snapshot, ctx, kind, sub, &mut new, &old_value)?;
        let mut companions = match sub {
            None => service_ip::on_update(snapshot, &server.settings, kind, &mut new, &old_value)?,
            Some(_) => Companions::default(),
        };
        convert::finish(kind, &mut new);

        validate::object(kind, seen_as, &new, Some(&old_value), sub)?;
        for warning in (kind.rules.warnings)(&new) {
            ctx.warn(warning);
        }
        admit::validate_update(server, snapshot, ctx, kind, sub, &new, &old_value)?;
        quota::on_update(snapshot, ctx, kind, sub, &new, &old_value, &mut companions)?;

        if same_but_times(&new, &old_value) {
            return Ok(Outcome::Done(Arc::clone(old)));
        }
        if metadata::nothing_holds(kind, &new) {
            // the last finalizer went: this update is the end of the object
            let mut released = service_ip::on_delete(kind, &old_value);
            released.guards.extend(companions.guards);
            return commit::remove(server, ctx, old, &new, released).await;
        }
        commit::put_within_limit(server, ctx, kind, &mut new, Expect::At(old.resource_version), companions, applied).await
    }
}

/// Whether an update changes nothing: times of `managedFields` and the version do not count.
fn same_but_times(new: &Value, old: &Value) -> bool {
    same_but(new, old, &[], |key, new, old| match key {
        "metadata" => same_but(new, old, &["resourceVersion"], same_metadata),
        _ => new == old,
    })
}

fn same_metadata(key: &str, new: &Value, old: &Value) -> bool {
    if key != "managedFields" {
        return new == old;
    }
    let (Some(new), Some(old)) = (new.as_array(), old.as_array()) else { return false };
    new.len() == old.len() && new.iter().zip(old).all(|(new, old)| same_but(new, old, &["time"], |_, new, old| new == old))
}

/// Whether two objects have the same members, apart from some, and `same` says so of each.
fn same_but(new: &Value, old: &Value, ignored: &[&str], same: impl Fn(&str, &Value, &Value) -> bool) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else { return new == old };
    let counted = |key: &String| !ignored.contains(&key.as_str());
    new.keys().filter(|key| counted(key)).count() == old.keys().filter(|key| counted(key)).count()
        && new.iter().filter(|(key, _)| counted(key)).all(|(key, new)| old.get(key).is_some_and(|old| same(key, new, old)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
            (json!({"kind": "X", "metadata": {"name": "a", "managedFields": [{"manager": "m"}]}, "data": "v"}), true),
            (json!({"kind": "X", "metadata": {"name": "a"}, "data": "v"}), false),
            (json!({"kind": "X", "metadata": {"name": "b", "managedFields": [{"manager": "m"}]}, "data": "v"}), false),
        ] {
            assert_eq!(same_but_times(&new, &old), same, "{new}");
            assert_eq!(same_but_times(&old, &new), same, "{new}");
        }
    }
}
