//! What a cluster's own objects demand of others: classes, limit ranges, the Pod Security Standards, policies, and the terms of webhooks.
//! Decisions only; the API server calls them, and the webhooks.

pub mod classes;
pub mod configuration;
pub mod limit_range;
pub mod matching;
pub mod pod_security;
pub mod policy;
mod standards;
pub mod type_check;

use serde_json::Value;

use crate::json::{at, or};
use crate::kind::Kind;
use crate::status::ApiError;

fn forbidden(kind: &Kind, object: &Value, why: &str) -> ApiError {
    ApiError::forbidden(&kind.group_resource(), or(at(object, "/metadata/name"), at(object, "/metadata/generateName")), why)
}
