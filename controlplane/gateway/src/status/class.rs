//! The built-in GatewayClass, and the status of classes.

use serde_json::{Value, json};
use trierarch_api::json::has;

use super::conditions::{Condition, Writer};
use crate::gateway::class_rejection;
use crate::input::{CLASS_NAME, CONTROLLER_NAME, GROUP};

/// The features of the conformance suite that are implemented. The API requires ascending order.
pub const SUPPORTED_FEATURES: &[&str] = &[
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayInfrastructure",
    "GatewayPort8080",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
];

pub fn wanted_class() -> Value {
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "GatewayClass",
        "metadata": {"name": CLASS_NAME},
        "spec": {"controllerName": CONTROLLER_NAME},
    })
}

pub(super) fn status(writer: Writer<'_>) -> Value {
    let stored = &writer.object["status"];
    let mut status = writer.merge(
        stored,
        &[Condition::unless("Accepted", class_rejection(writer.object).as_ref())],
    );
    // Older CRDs prune this field, so its absence alone is no reason for a write.
    if status != *stored || has(stored, "supportedFeatures") {
        status["supportedFeatures"] = SUPPORTED_FEATURES.iter().map(|name| json!({"name": name})).collect();
    }
    status
}
