//! Runs the authorizers in the configured order, when webhooks are among them.

use std::sync::Arc;

use trierarch_api::{ApiError, Reason, Snapshot};

use super::webhook::AccessWebhook;
use super::{Decision, node, rbac};
use crate::apiserver::ApiServer;
use crate::authenticate::identity::{AUTHENTICATED, MASTERS, UNAUTHENTICATED, User};
use crate::clock;
use crate::message::request_info::RequestInfo;

pub(super) enum Authorizer {
    Node,
    Rbac,
    Webhook(Arc<AccessWebhook>),
}

/// The authorizers in their order. The default is the node authorizer and then RBAC.
pub(crate) struct Chain(pub(super) Vec<Authorizer>);

/// The result of one authorizer or of the chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub decision: Decision,
    /// Whether an authorizer denied the request, so that later authorizers do not run.
    pub is_denied: bool,
    /// The failure of a webhook. Clients see it, so the details are only in the log.
    pub error: Option<String>,
}

impl From<Decision> for Verdict {
    fn from(decision: Decision) -> Self {
        Self {
            decision,
            is_denied: false,
            error: None,
        }
    }
}

impl Verdict {
    /// Returns 403 if the request is not allowed, or 500 if a webhook that might have allowed it failed.
    pub(crate) fn into_result(self, user: &User, info: &RequestInfo) -> Result<(), ApiError> {
        match (self.decision, self.error) {
            (Decision::Allow(_), _) => Ok(()),
            (_, Some(error)) => Err(ApiError::new(
                Reason::InternalError,
                format!("Internal error occurred: {error}"),
            )),
            (Decision::NoOpinion(reason), None) => Err(super::forbidden(user, info, &reason)),
        }
    }
}

impl Default for Chain {
    fn default() -> Self {
        Self(vec![Authorizer::Node, Authorizer::Rbac])
    }
}

impl Chain {
    fn has_webhook(&self) -> bool {
        self.0
            .iter()
            .any(|authorizer| matches!(authorizer, Authorizer::Webhook(_)))
    }

    fn decide(&self, snapshot: &dyn Snapshot, user: &User, info: &RequestInfo) -> Verdict {
        let (mut reasons, mut error) = (Vec::new(), None);
        for authorizer in &self.0 {
            let verdict = match authorizer {
                Authorizer::Node => node::decide(snapshot, user, info, clock::now()).map(Verdict::from),
                Authorizer::Rbac => Some(rbac::decide(snapshot, user, info).into()),
                Authorizer::Webhook(webhook) => webhook.decide(user, info),
            };
            let Some(verdict) = verdict else { continue };
            if verdict.decision.allowed() || verdict.is_denied {
                return verdict;
            }
            reasons.extend(Some(verdict.decision.reason().to_owned()).filter(|reason| !reason.is_empty()));
            error = error.or(verdict.error);
        }
        Verdict {
            error,
            ..Decision::NoOpinion(reasons.join("\n")).into()
        }
    }
}

impl ApiServer {
    /// Runs all authorizers. Members of `system:masters` never depend on a webhook.
    pub(crate) fn verdict(&self, snapshot: &dyn Snapshot, user: &User, info: &RequestInfo) -> Verdict {
        // The subject of an access review may be in neither group.
        if self.always_allows() && (user.in_group(AUTHENTICATED) || !user.in_group(UNAUTHENTICATED)) {
            return Decision::Allow(String::new()).into();
        }
        match self
            .settings
            .external
            .as_ref()
            .map(|external| external.authorization.load())
        {
            Some(chain) if chain.has_webhook() && !user.in_group(MASTERS) => chain.decide(snapshot, user, info),
            _ => super::decide(snapshot, user, info, clock::now()).into(),
        }
    }

    pub(super) fn has_authorization_webhook(&self) -> bool {
        let external = self.settings.external.as_ref();
        external.is_some_and(|external| external.authorization.load().has_webhook())
    }
}
