//! Authorizes requests by sending a SubjectAccessReview to a webhook (`Spec:` Kubernetes "Webhook Mode").

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use trierarch_api::cel::{Evaluator, Expression, Val};

use super::Decision;
use super::chain::Verdict;
use crate::authenticate::identity::{UNAUTHENTICATED, User};
use crate::clock;
use crate::external::cache::{self, Cache, Key};
use crate::external::lookups::{self, Overloaded};
use crate::external::reviewer::{Caller, Reviewer};
use crate::external::{ConfigError, ReadText, ReviewVersion};
use crate::limits::worker_pool;
use crate::message::request_info::RequestInfo;

/// The size of each cache.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a review. A request that needs a larger one is denied.
const REVIEW_BYTES_MAX: usize = 256 << 10;
/// The maximum length of the webhook's reason that is kept.
const REASON_BYTES_MAX: usize = 1024;

pub(super) struct WebhookSettings {
    pub name: String,
    pub version: ReviewVersion,
    pub timeout: Duration,
    pub authorized_ttl: Duration,
    pub unauthorized_ttl: Duration,
    /// Whether a failure denies the request. Otherwise the next authorizer decides.
    pub denies_on_failure: bool,
    pub match_conditions: Vec<Expression>,
}

pub(super) struct AccessWebhook {
    settings: WebhookSettings,
    reviewer: Reviewer,
    /// The responses for authenticated users.
    known: Mutex<Cache<Verdict>>,
    /// The responses for anonymous requests, which must not evict the others.
    unknown: Mutex<Cache<Verdict>>,
}

#[derive(Default, Deserialize)]
struct Status {
    allowed: Option<bool>,
    denied: Option<bool>,
    reason: Option<String>,
}

impl AccessWebhook {
    pub(super) fn new(
        settings: WebhookSettings,
        kubeconfig: &std::path::Path,
        read: ReadText,
    ) -> Result<Self, ConfigError> {
        let review = ("authorization.k8s.io", settings.version, "SubjectAccessReview");
        Ok(Self {
            reviewer: Reviewer::new(kubeconfig, read, review, settings.timeout)?,
            settings,
            known: Mutex::new(Cache::new(CACHE_BYTES_MAX)),
            unknown: Mutex::new(Cache::new(CACHE_BYTES_MAX)),
        })
    }

    /// Returns the webhook's verdict, or `None` if a match condition excludes the request.
    pub(super) fn decide(self: &Arc<Self>, user: &User, info: &RequestInfo) -> Option<Verdict> {
        let spec = review_spec(user, info);
        let text = spec.to_string();
        if text.len() > REVIEW_BYTES_MAX {
            return Some(denial("the request is too large for the authorization webhook"));
        }
        match conditions_hold(&self.settings.match_conditions, &spec) {
            Ok(true) => {}
            Ok(false) => return None,
            Err(why) => return Some(self.failure(&format!("cannot evaluate a match condition: {why}"))),
        }
        let key = cache::key(["access", self.settings.name.as_str(), text.as_str()]);
        let is_known = !user.in_group(UNAUTHENTICATED);
        let call = || {
            // The caller is the tenant that sent the request, which has many service accounts and can ask about others.
            let tenant = worker_pool::current_tenant().map(|tenant| tenant.0.to_string());
            let id = cache::key([tenant.as_deref().unwrap_or(&user.name)]);
            Arc::clone(self).call(key, Caller { id, is_known }, spec)
        };
        let verdict = self.cached(&key, is_known).or_else(|| lookups::get(key, call));
        // The webhook may deny the request, so later authorizers must not allow it before the response has arrived.
        Some(verdict.unwrap_or_else(|| denial("the authorization webhook has not reviewed the request")))
    }

    fn cache(&self, is_known: bool) -> &Mutex<Cache<Verdict>> {
        if is_known { &self.known } else { &self.unknown }
    }

    fn cached(&self, key: &Key, is_known: bool) -> Option<Verdict> {
        self.cache(is_known).lock().get(key, clock::monotonic()).cloned()
    }

    async fn call(self: Arc<Self>, key: Key, caller: Caller, mut spec: Value) -> Result<Verdict, Overloaded> {
        let _slot = self.reviewer.acquire(caller).await?;
        // An equal request may have finished meanwhile.
        if let Some(verdict) = self.cached(&key, caller.is_known) {
            return Ok(verdict);
        }
        remove_empty_fields(&mut spec);
        if self.settings.version == ReviewVersion::V1Beta1
            && let Some(groups) = spec.as_object_mut().and_then(|spec| spec.remove("groups"))
        {
            spec["group"] = groups;
        }
        let Some(status) = self.reviewer.review::<Status>(spec).await else {
            return Ok(self.failure("the call failed"));
        };
        let reason = status.reason.unwrap_or_default();
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        let (verdict, ttl) = match (status.denied, status.allowed) {
            (Some(true), _) => (denial(reason), self.settings.unauthorized_ttl),
            (_, Some(true)) => (Decision::Allow(reason.to_owned()).into(), self.settings.authorized_ttl),
            _ => (
                Decision::NoOpinion(reason.to_owned()).into(),
                self.settings.unauthorized_ttl,
            ),
        };
        let expires_at = cache::expiry(clock::monotonic(), ttl);
        let cache = self.cache(caller.is_known);
        cache
            .lock()
            .insert_weighted(key, verdict.clone(), cache::weight(reason.len()), expires_at);
        Ok(verdict)
    }

    fn failure(&self, why: &str) -> Verdict {
        Verdict {
            decision: Decision::NoOpinion(String::new()),
            is_denied: self.settings.denies_on_failure,
            error: Some(format!("authorization webhook {:?}: {why}", self.settings.name)),
        }
    }
}

fn denial(reason: &str) -> Verdict {
    Verdict {
        is_denied: true,
        ..Decision::NoOpinion(reason.to_owned()).into()
    }
}

/// Returns the `spec` of a v1 SubjectAccessReview. Empty fields are present, so that match conditions can read them.
fn review_spec(user: &User, info: &RequestInfo) -> Value {
    let mut spec = json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
    if !info.is_resource {
        spec["nonResourceAttributes"] = json!({"path": info.path, "verb": info.verb});
        return spec;
    }
    spec["resourceAttributes"] = json!({
        "namespace": info.namespace, "verb": info.verb, "group": info.group, "version": info.version,
        "resource": info.resource, "subresource": info.subresource, "name": info.name,
    });
    if !info.fields.is_everything() {
        let requirements: Value = (info.fields.terms().iter())
            .map(|term| json!({"key": term.field, "operator": if term.equal { "In" } else { "NotIn" }, "values": [term.value]}))
            .collect();
        spec["resourceAttributes"]["fieldSelector"] = json!({ "requirements": requirements });
    }
    spec
}

/// Removes the fields that Kubernetes omits from a review.
fn remove_empty_fields(spec: &mut Value) {
    let Some(fields) = spec.as_object_mut() else { return };
    fields.retain(|_, value| *value != "" && *value != json!([]) && *value != json!({}));
    if let Some(attributes) = fields.get_mut("resourceAttributes") {
        remove_empty_fields(attributes);
    }
}

/// Returns whether all conditions are true. A condition that is false takes precedence over one that fails.
fn conditions_hold(conditions: &[Expression], spec: &Value) -> Result<bool, String> {
    let mut evaluator = Evaluator::default();
    evaluator.set("request", Val::json(spec));
    let mut outcome = Ok(true);
    for condition in conditions {
        match evaluator.run(condition) {
            Ok(Value::Bool(true)) => {}
            Ok(Value::Bool(false)) => return Ok(false),
            Ok(_) => outcome = Err("the result is not a boolean".to_owned()),
            Err(error) => outcome = Err(error.to_string()),
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::request_info::Options;

    #[test]
    fn a_false_condition_takes_precedence_over_a_failing_one() {
        let info = RequestInfo::parse(
            "GET",
            "/api/v1/pods",
            &Options::parse("fieldSelector=spec.nodeName!=n1"),
        );
        let spec = review_spec(&User::new("jane", &[]), &info);
        let hold = |sources: &[&str]| {
            let conditions: Vec<Expression> = sources.iter().map(|source| (*source).to_owned().into()).collect();
            conditions_hold(&conditions, &spec).ok()
        };
        let selector = "request.resourceAttributes.fieldSelector.requirements[0].operator == 'NotIn'";
        let failing = "request.nonResourceAttributes.path == '/'";
        assert_eq!(
            hold(&[selector, "request.resourceAttributes.namespace == ''"]),
            Some(true)
        );
        assert_eq!(hold(&[failing, selector]), None);
        assert_eq!(hold(&["request.user"]), None);
        assert_eq!(hold(&[failing, "'ops' in request.groups"]), Some(false));
    }
}
