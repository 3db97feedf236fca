//! The filtered view that an agent gets of other nodes: only the fields that it needs to route traffic to their pods.
//!
//! Agents of every version list and watch all nodes for this purpose. Any other client with a node's certificate is
//! denied, as upstream denies this to every node (`Spec:` Kubernetes "Using Node Authorization").

use std::sync::Arc;

use futures::StreamExt as _;
use trierarch_api::{ApiError, Kind, Snapshot as _};

use crate::authenticate::identity::User;
use crate::handlers::list::Selection;
use crate::handlers::node_redaction::Redaction;
use crate::handlers::watch;
use crate::message::call::{ApiResponse, AuthorizedRequest, Body};
use crate::message::request_info::RequestInfo;

/// The prefix of an agent's `User-Agent`.
const USER_AGENT_PREFIX: &str = "trierarch-agent/";

/// Returns whether the request is an agent's list or watch of all nodes.
pub(crate) fn is_peer_request(user: &User, info: &RequestInfo, user_agent: Option<&str>) -> bool {
    let all_nodes =
        info.group.is_empty() && info.resource == "nodes" && info.name.is_empty() && info.fields.is_everything();
    all_nodes
        && matches!(info.verb.as_str(), "list" | "watch")
        && user_agent.is_some_and(|agent| agent.starts_with(USER_AGENT_PREFIX))
        && user.node_name().is_some_and(|node| !node.is_empty())
}

/// Handles a list or watch of nodes or of [outlines](crate::handlers::node_outlines).
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<ApiResponse, ApiError> {
    // A selector would reveal the labels of other nodes. The outline of a pod includes its labels.
    if !kind.is_pods() && !authorized.options.text("labelSelector").is_empty() {
        return Err(ApiError::bad_request(
            "label selectors are not supported when an agent lists or watches nodes, or outlines other than pods",
        ));
    }
    let redaction = Redaction {
        node: authorized.user.node_name().unwrap_or_default().to_owned(),
    };
    let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    if authorized.info.verb == "watch" {
        let (_json, chunks) = watch::start_redacted(authorized, kind, false, Some(redaction)).await?;
        let chunks = chunks.map(Ok).boxed();
        return Ok(ApiResponse {
            code: 200,
            headers,
            body: Body::Changes(chunks),
        });
    }
    let selection = Selection::parse(authorized.options, kind)?;
    let namespace = Some(authorized.info.namespace.as_str()).filter(|namespace| !namespace.is_empty());
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let (list_kind, version, revision) = (kind.list_kind(), kind.api_version(), snapshot.revision());
    let mut list = format!(
        r#"{{"apiVersion":"{version}","kind":"{list_kind}","metadata":{{"resourceVersion":"{revision}"}},"items":["#
    )
    .into_bytes();
    let mut objects = snapshot.list(&kind.storage(), namespace);
    objects.retain(|object| selection.matches(object));
    for (index, object) in objects.iter().enumerate() {
        list.extend((index > 0).then_some(b','));
        list.extend_from_slice(&redaction.encode(object));
        tokio::task::coop::consume_budget().await;
    }
    list.extend_from_slice(b"]}");
    Ok(ApiResponse {
        code: 200,
        headers,
        body: Body::Full(list.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::request_info::Options;

    #[test]
    fn only_agents_may_list_all_nodes() {
        let node = User::new("system:node:n1", &["system:nodes"]);
        let is_peer = |user: &User, method: &str, url: &str, agent: &str| {
            let (path, query) = url.split_once('?').unwrap_or((url, ""));
            is_peer_request(
                user,
                &RequestInfo::parse(method, path, &Options::parse(query)),
                Some(agent),
            )
        };
        assert!(is_peer(&node, "GET", "/api/v1/nodes", "trierarch-agent/0.1.0"));
        assert!(is_peer(
            &node,
            "GET",
            "/api/v1/nodes?watch=1&resourceVersion=7&allowWatchBookmarks=true",
            "trierarch-agent/0.1.0"
        ));
        for (user, method, url, agent) in [
            (&node, "GET", "/api/v1/nodes", "kubectl/v1.37.2"),
            (&node, "GET", "/api/v1/pods", "trierarch-agent/0.1.0"),
            (&node, "GET", "/api/v1/nodes/n2", "trierarch-agent/0.1.0"),
            (
                &node,
                "GET",
                "/api/v1/nodes?fieldSelector=metadata.name%3Dn2",
                "trierarch-agent/0.1.0",
            ),
            (&node, "POST", "/api/v1/nodes", "trierarch-agent/0.1.0"),
            (&node, "DELETE", "/api/v1/nodes", "trierarch-agent/0.1.0"),
            (
                &User::new("jane", &["dev"]),
                "GET",
                "/api/v1/nodes",
                "trierarch-agent/0.1.0",
            ),
            (
                &User::new("system:node:", &["system:nodes"]),
                "GET",
                "/api/v1/nodes",
                "trierarch-agent/0.1.0",
            ),
        ] {
            assert!(
                !is_peer(user, method, url, agent),
                "{} {method} {url} {agent}",
                user.name
            );
        }
    }
}
