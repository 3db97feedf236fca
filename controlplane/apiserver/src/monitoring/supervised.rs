//! `/components/v1`: lists this master's supervised components, and crashes one of a master or a node.

use bytes::Bytes;
use http_body_util::Full;
use serde_json::json;
use trierarch_api::{ApiError, GroupResource, Reason};
use trierarch_supervision::{ComponentList, PATH};

use crate::apiserver::ApiServer;
use crate::authorize::raft_access::EXPERIMENT;
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::request_info::{RequestInfo, percent};
use crate::proxy::agent;

/// Tells an agent that a master has authorized a crash. Masters remove all headers with the prefix `x-remote-` from the
/// requests that they proxy, so the right `nodes/proxy` does not suffice to send it.
const EXPERIMENT_HEADER: &str = "x-remote-experiment";
const DISABLED: &str = "experiments are off on this master: on a local cluster, run trierarch raft experiments enable; \
    otherwise start it with trierarch server --experiments";

/// Gives a write below [`PATH`] the verb of experiments, with which it is authorized and audited.
pub(crate) fn set_verb(info: &mut RequestInfo) {
    if info.path.strip_prefix(PATH).is_some_and(|rest| rest.starts_with('/')) && info.writes() {
        EXPERIMENT.clone_into(&mut info.verb);
    }
}

pub(crate) fn list(server: &ApiServer) -> ApiResponse {
    let list = ComponentList {
        components: server.components.list(),
    };
    ApiResponse::json(200, &json!(list))
}

/// A request to crash a component.
pub(crate) struct Crash<'r> {
    /// `None` stands for this master.
    node: Option<&'r str>,
    name: &'r str,
}

impl<'r> Crash<'r> {
    /// Recognizes `POST PATH/NAME/crash` and `POST PATH/nodes/NODE/NAME/crash`.
    pub(crate) fn of(authorized: &AuthorizedRequest<'r>) -> Option<Self> {
        let info = authorized.info;
        if authorized.call.method != "POST" || info.verb != EXPERIMENT {
            return None;
        }

        let segments = Vec::from_iter(info.path.strip_prefix(PATH)?.split('/'));
        match segments[..] {
            ["", name, "crash"] => Some(Self { node: None, name }),
            ["", "nodes", node, name, "crash"] => Some(Self { node: Some(node), name }),
            _ => None,
        }
    }

    pub(crate) async fn perform(self, authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
        let Self { node, name } = self;
        let server = authorized.server;
        if !server.accepts_experiments() {
            return Err(ApiError::new(Reason::Forbidden, DISABLED));
        }

        let exists = match node {
            None => server.components.crash(name),
            Some(node) => tokio::time::timeout(authorized.deadline.left(), Box::pin(crash_on_node(server, node, name)))
                .await
                .map_err(|_elapsed| ApiError::new(Reason::Timeout, format!("node {node} did not respond in time")))??,
        };
        if !exists {
            return Err(ApiError::not_found(&GroupResource::new("", "components"), name));
        }

        let user = authorized.user.name.as_str();
        tracing::warn!(user, node, actor = name, "Crashed a component as an experiment");
        let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Success", "code": 202});
        Ok(ApiResponse::json(202, &status))
    }
}

/// Returns whether the node has the component.
async fn crash_on_node(server: &ApiServer, node: &str, name: &str) -> Result<bool, ApiError> {
    let endpoint = agent::endpoint(&server.snapshot(), node)?;
    let request = hyper::Request::post(format!("{PATH}/{}/crash", percent::encode(name)))
        .header("host", endpoint.authority())
        .header(EXPERIMENT_HEADER, "true")
        .body(Full::<Bytes>::default())
        .map_err(ApiError::internal)?;

    let stream = agent::connect(server, &endpoint).await?;
    match agent::send(stream, request).await?.status().as_u16() {
        202 => Ok(true),
        404 => Ok(false),
        code => Err(agent::agent_error(code, "")),
    }
}
