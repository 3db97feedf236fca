//! Admission control that is configured by objects in the cluster: classes, limit ranges, the Pod Security Standards,
//! policies and webhook configurations. This module only makes decisions. The API server invokes it and calls the
//! webhooks.

#[doc(hidden)]
pub mod annotations;
pub mod claims;
pub mod classes;
pub mod configuration;
pub(crate) mod expression_types;
pub mod ignored_fields;
pub mod ingress;
pub mod limit_range;
pub mod matching;
pub mod network_settings;
pub mod node_identity;
pub mod pod_security;
pub mod policy;
#[doc(hidden)]
pub mod policy_rule;
pub mod quota;
pub mod resize;
mod standards;
pub mod type_check;

use serde_json::Value;

use crate::model::kind::Kind;
use crate::model::status::ApiError;
use crate::values::json::{at, or};

fn forbidden(kind: &Kind, object: &Value, why: &str) -> ApiError {
    ApiError::forbidden(
        &kind.group_resource(),
        or(at(object, "/metadata/name"), at(object, "/metadata/generateName")),
        why,
    )
}
