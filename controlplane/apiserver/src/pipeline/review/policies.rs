//! Evaluates an admission policy with one of its bindings against a request.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value;
use trierarch_api::admission::configuration::AdmissionSpec;
use trierarch_api::admission::policy::{Denial, Input};
use trierarch_api::status::Cause;
use trierarch_api::{ApiError, Kind};

use super::evaluate::SharedSpec;
use super::request::{Configured, Review};

pub(super) struct BoundPolicy {
    policy: Configured,
    binding: Configured,
}

/// Returns all bound policies of one `phase` (`mutating` or `validating`), ordered by policy name and then binding
/// name.
pub(super) fn bound_policies(review: &Review<'_>, phase: &str) -> Result<Vec<BoundPolicy>, ApiError> {
    let policies = review.configurations(&format!("{phase}admissionpolicies"))?;
    let bind = |binding: Configured| {
        let name = binding.1.0.first()?.text("policyName");
        let policy = policies[policies.binary_search_by_key(&name, |(policy, _)| &policy.name).ok()?].clone();
        (!policy.1.0.is_empty()).then_some(BoundPolicy { policy, binding })
    };
    let mut all: Vec<BoundPolicy> = review
        .configurations(&format!("{phase}admissionpolicybindings"))?
        .into_iter()
        .filter_map(bind)
        .collect();
    all.sort_by(|left, right| left.policy.0.name.cmp(&right.policy.0.name));
    Ok(all)
}

impl BoundPolicy {
    pub(super) fn policy(&self) -> SharedSpec {
        SharedSpec {
            configuration: Arc::clone(&self.policy.1),
            index: 0,
        }
    }

    fn binding(&self) -> &AdmissionSpec {
        &self.binding.1.0[0]
    }

    fn matching_kind<'a>(&self, review: &'a Review<'_>, new: &Value, old: &Value) -> Option<&'a Arc<Kind>> {
        self.policy()
            .scope
            .matching_kind(&review.attributes, new, old)
            .filter(|_| {
                self.binding()
                    .scope
                    .matching_kind(&review.attributes, new, old)
                    .is_some()
            })
    }

    fn params(&self, review: &Review<'_>) -> Result<Vec<Arc<Value>>, ApiError> {
        let found = self.policy().params(
            self.binding(),
            &review.namespace,
            review.snapshot,
            &review.server.registry,
        );
        if trierarch_api::Snapshot::has_failed_read(review.snapshot) {
            let message = format!("this master cannot read the parameters of {}", self.name());
            return Err(ApiError::unavailable(message));
        }
        found.or_else(|why| {
            self.apply_failure_policy(review, format!("failed to configure binding: {why}"))
                .map(|()| Vec::new())
        })
    }

    fn apply_failure_policy(&self, review: &Review<'_>, why: String) -> Result<(), ApiError> {
        self.policy()
            .failure(why)
            .map_or(Ok(()), |denial| Err(self.denial_error(review, denial)))
    }

    fn name(&self) -> String {
        let policy_kind = Some(&*self.policy.0.kind.kind)
            .filter(|kind| kind.starts_with("Validating"))
            .unwrap_or("policy");
        format!(
            "{policy_kind} '{}' with binding '{}'",
            self.policy.0.name, self.binding.0.name
        )
    }

    fn denial_error(&self, review: &Review<'_>, (reason, why): Denial) -> ApiError {
        let message = format!("{} denied request: {why}", self.name());
        let forbidden = review.forbidden(&message);
        ApiError {
            reason,
            causes: vec![Cause {
                reason: String::new(),
                message,
                field: String::new(),
            }],
            ..forbidden
        }
    }
}

/// Returns the mutated object, or `None` if the policy does not match the request.
pub(super) async fn mutate(
    review: &Review<'_>,
    bound: &BoundPolicy,
    new: &Value,
    old: &Value,
) -> Result<Option<Value>, ApiError> {
    let Some(matched_kind) = bound.matching_kind(review, new, old).filter(|_| !new.is_null()) else {
        return Ok(None);
    };
    let mut versioned = review.convert_request(matched_kind, new, old).await?;
    for params in bound.params(review)? {
        match review
            .evaluate(&bound.policy(), &versioned, &params, AdmissionSpec::mutate)
            .await?
        {
            Ok(mutated) => versioned.new = Cow::Owned(mutated),
            Err(why) => bound.apply_failure_policy(review, why)?,
        }
    }
    review.convert_back(versioned, new).await.map(Some)
}

pub(super) async fn validate(
    review: &Review<'_>,
    bound: &BoundPolicy,
    new: &Value,
    old: &Value,
) -> Result<(), ApiError> {
    let Some(matched_kind) = bound.matching_kind(review, new, old) else {
        return Ok(());
    };
    let versioned = review.convert_request(matched_kind, new, old).await?;
    let has_action = |action: &str| {
        bound.binding().stated["validationActions"]
            .as_array()
            .is_some_and(|all| all.iter().any(|one| one == action))
    };
    let audit = |key: &str, value: &str| review.ctx.audit(&review.namespace, &review.attributes.name, key, value);
    for params in bound.params(review)? {
        let (annotations, denials) = review
            .evaluate(&bound.policy(), &versioned, &params, annotations_and_denials)
            .await?;
        match annotations {
            Ok(annotations) => annotations
                .iter()
                .for_each(|(key, value)| audit(&format!("{}/{key}", bound.policy.0.name), value)),
            Err(why) => bound.apply_failure_policy(review, why)?,
        }
        for denial in denials {
            if has_action("Audit") {
                // A policy's message and CEL's errors can quote the object.
                let resource = &review.attributes.rows[0];
                let is_secret = resource.group.is_empty() && resource.plural == "secrets";
                let message = if is_secret { "" } else { &denial.1 };
                let failure = serde_json::json!({
                    "message": message, "policy": bound.policy.0.name, "binding": bound.binding.0.name,
                    "validationActions": bound.binding().stated["validationActions"],
                });
                audit(crate::audit::VALIDATION_FAILURE, &failure.to_string());
            }
            if has_action("Warn") {
                review
                    .ctx
                    .warn(format!("Validation failed for {}: {}", bound.name(), denial.1));
            }
            if has_action("Deny") {
                return Err(bound.denial_error(review, denial));
            }
        }
    }
    Ok(())
}

/// The keys and values of a policy's audit annotations, or the error of the first one that fails.
type Annotations = Result<Vec<(String, String)>, String>;

fn annotations_and_denials(policy: &AdmissionSpec, _: &Kind, input: Input<'_>) -> (Annotations, Vec<Denial>) {
    let to_owned = |all: Vec<(&str, String)>| all.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    (policy.audit(input).map(to_owned), policy.validate(input))
}
