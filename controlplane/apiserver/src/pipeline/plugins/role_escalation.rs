//! Prevents users from granting permissions that they do not hold (`Spec:` RBAC, "Privilege escalation prevention and
//! bootstrapping").

use serde_json::Value;
use trierarch_api::{ApiError, Kind};

use crate::apiserver::ApiServer;
use crate::authenticate::identity::MASTERS;
use crate::authorize::rbac::{self, PolicyRule, RoleRef};
use crate::message::request_info::RequestInfo;
use crate::pipeline::{Ctx, metadata};
use crate::storage::view::StoreSnapshot;

/// The maximum number of rules that an error lists. The lists in a role multiply into many rules.
const LISTED_MAX: usize = 200;

/// Checks that the writer holds every rule that a role or binding grants.
///
/// # Errors
/// Returns 403 with a list of the missing rules, or 404 if the role of a binding does not exist.
pub fn check(
    server: &ApiServer,
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    object: &Value,
) -> Result<(), ApiError> {
    if ctx.local || ctx.user.in_group(MASTERS) {
        return Ok(());
    }
    let namespace = metadata::text(object, "namespace");
    let is_binding = kind.kind.ends_with("Binding");
    let role: RoleRef = serde_json::from_value(object["roleRef"].clone()).unwrap_or_default();
    let is_allowed = |verb: &str, resource: &str, name: &str| {
        let info = RequestInfo {
            is_resource: true,
            verb: verb.to_owned(),
            group: kind.group.to_string(),
            version: kind.version.to_string(),
            resource: resource.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..RequestInfo::default()
        };
        server.decide(&ctx.user, &info).allowed()
    };
    let name = metadata::text(object, "name");
    let wanted: Vec<PolicyRule> = if is_binding {
        let resource = if role.kind == "ClusterRole" {
            "clusterroles"
        } else {
            "roles"
        };
        if is_allowed("bind", resource, &role.name) {
            return Ok(());
        }
        // Upstream's error names the binding's resource and the role's name.
        rbac::rules_of(snapshot, &role, namespace)
            .map_err(|_missing| ApiError::not_found(&kind.group_resource(), &role.name))?
    } else {
        if is_allowed("escalate", &kind.plural, name) {
            return Ok(());
        }
        serde_json::from_value(object["rules"].clone()).unwrap_or_default()
    };
    let (owned, missing) = rbac::rules_for(snapshot, &ctx.user, namespace);
    // An aggregated role can collect any rule that other roles gain later.
    if !object["aggregationRule"].is_null() && !rbac::uncovered(&owned, &cluster_admin_rules()).is_empty() {
        return Err(ApiError::forbidden(
            &kind.group_resource(),
            name,
            "must have cluster-admin privileges to use the aggregationRule",
        ));
    }
    let uncovered = rbac::uncovered(&owned, &wanted);
    if uncovered.is_empty() {
        return Ok(());
    }
    let groups = ctx
        .user
        .groups
        .iter()
        .map(|group| format!("{group:?}"))
        .collect::<Vec<_>>()
        .join(" ");
    let missing_rules = rbac::compact(&uncovered);
    let mut list: Vec<String> = missing_rules.iter().take(LISTED_MAX).map(rbac::rule_text).collect();
    if missing_rules.len() > LISTED_MAX {
        list.push(format!("and {} more", missing_rules.len() - LISTED_MAX));
    }
    let list = list.join("\n");
    let mut why = format!(
        "user {:?} (groups=[{groups}]) is attempting to grant RBAC permissions not currently held:\n{list}",
        ctx.user.name
    );
    if !missing.is_empty() {
        why = format!("{why}; resolution errors: {missing:?}");
    }
    Err(ApiError::forbidden(&kind.group_resource(), name, &why))
}

fn cluster_admin_rules() -> [PolicyRule; 2] {
    let all = || vec!["*".to_owned()];
    [
        PolicyRule {
            verbs: all(),
            api_groups: all(),
            resources: all(),
            ..PolicyRule::default()
        },
        PolicyRule {
            verbs: all(),
            non_resource_urls: all(),
            ..PolicyRule::default()
        },
    ]
}
