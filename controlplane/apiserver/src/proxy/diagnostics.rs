//! Fetches a pod's [`diagnostics`] from its node.

use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use trierarch_api::resources::PODS;
use trierarch_api::{ApiError, Reason, Snapshot as _, diagnostics};

use super::agent;
use crate::message::call::{ApiResponse, AuthorizedRequest};

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Requests for logs have no deadline of their own.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Handles `GET` of `pods/NAME/log` with [`diagnostics::PARAMETER`].
pub(crate) async fn get(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let (namespace, name) = (&authorized.info.namespace, &authorized.info.name);
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let pod = snapshot
        .get(&PODS, namespace, name)
        .ok_or_else(|| ApiError::not_found(&PODS, name))?;
    if authorized.options.text(diagnostics::TOPIC_PARAMETER) == diagnostics::requests::TOPIC {
        return super::refused_requests::get(authorized, &pod.uid.0).await;
    }
    if pod.pod().node.is_empty() {
        return Err(ApiError::bad_request(format!(
            "pod {name} does not have a host assigned"
        )));
    }
    let endpoint = agent::endpoint(&snapshot, &pod.pod().node)?;
    let pod_path = format!("/{}/{namespace}/{name}", diagnostics::AGENT_ROUTE);
    let path = match authorized.options.text(diagnostics::TOPIC_PARAMETER) {
        "" => pod_path,
        topic @ (diagnostics::files::TOPIC | diagnostics::network::TOPIC) => format!("{pod_path}/{topic}"),
        topic => {
            return Err(ApiError::bad_request(format!(
                "{topic:?} is not a topic of diagnostics"
            )));
        }
    };
    let fetch = async {
        let (head, body) = agent::get(authorized.server, &endpoint, &path).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(ApiError::internal)?.to_bytes();
        match head.status.as_u16() {
            200 => Ok(ApiResponse::full(200, "application/json", body)),
            code => Err(agent::agent_error(code, String::from_utf8_lossy(&body).trim())),
        }
    };
    tokio::time::timeout(TIMEOUT, fetch).await.unwrap_or_else(|_elapsed| {
        let message = format!("node {} did not respond in time", endpoint.node);
        Err(ApiError::new(Reason::ServiceUnavailable, message))
    })
}
