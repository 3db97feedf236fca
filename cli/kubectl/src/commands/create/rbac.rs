//! `create role|clusterrole|rolebinding|clusterrolebinding`.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_console::output::note;
use trierarch_session::Session;

use super::Common;

const STANDARD_VERBS: [&str; 14] = [
    "*",
    "bind",
    "create",
    "delete",
    "deletecollection",
    "escalate",
    "get",
    "impersonate",
    "list",
    "patch",
    "proxy",
    "update",
    "use",
    "watch",
];

/// Flags that define an RBAC rule.
#[derive(clap::Args, Clone, Debug)]
pub struct RuleArgs {
    /// Comma-separated verbs that the rule allows, such as get,list,watch
    #[arg(long, value_delimiter = ',')]
    pub verb: Vec<String>,
    /// Comma-separated resources that the rule applies to, such as pods, deployments.apps or pods/log
    #[arg(long, value_delimiter = ',')]
    pub resource: Vec<String>,
    /// Name of an object that the rule is restricted to (may be repeated)
    #[arg(long)]
    pub resource_name: Vec<String>,
}

/// Arguments of `create role`.
#[derive(clap::Args, Debug)]
pub struct RoleArgs {
    /// Name of the Role
    pub name: String,
    #[command(flatten)]
    pub rule: RuleArgs,
    #[command(flatten)]
    pub common: Common,
}

/// Arguments of `create clusterrole`.
#[derive(clap::Args, Debug)]
pub struct ClusterRoleArgs {
    /// Name of the ClusterRole
    pub name: String,
    #[command(flatten)]
    pub rule: RuleArgs,
    /// Comma-separated non-resource URLs that the rule applies to, such as /healthz
    #[arg(long = "non-resource-url", value_delimiter = ',')]
    pub non_resource_urls: Vec<String>,
    /// Aggregate the rules of all ClusterRoles that have these labels, such as a=b,c=d
    #[arg(long)]
    pub aggregation_rule: Option<String>,
    #[command(flatten)]
    pub common: Common,
}

async fn rules(session: &Session, args: &RuleArgs) -> anyhow::Result<Vec<Value>> {
    if args.verb.iter().all(String::is_empty) {
        bail!("at least one verb must be specified");
    }
    if args.resource.is_empty() {
        bail!("at least one resource must be specified");
    }
    for verb in distinct(&args.verb) {
        if !STANDARD_VERBS.contains(&verb.as_str()) {
            note(format!("Warning: '{verb}' is not a standard resource verb"));
        }
    }

    let discovery = session.discovery().await?;
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for word in distinct(&args.resource) {
        let (name, sub) = word
            .split_once('/')
            .map_or((word.as_str(), None), |(name, sub)| (name, Some(sub)));
        let (plural, group) = name.split_once('.').unwrap_or((name, ""));
        let is_virtual = plural == "*" || args.verb.iter().any(|verb| is_special_pair(verb, plural, group));
        let (group, mut resource) = match discovery.resource(name) {
            Ok(found) => (found.group.clone(), found.plural.clone()),
            Err(_) if is_virtual => (group.to_owned(), plural.to_owned()),
            Err(error) if group.is_empty() => return Err(error.into()),
            Err(_) => bail!("the server doesn't have a resource type {plural:?} in group {group:?}"),
        };
        if let Some(sub) = sub.filter(|sub| !sub.is_empty()) {
            resource = format!("{resource}/{sub}");
        }
        match groups.iter_mut().find(|(known, _)| *known == group) {
            Some((_, list)) if list.contains(&resource) => {}
            Some((_, list)) => list.push(resource),
            None => groups.push((group, vec![resource])),
        }
    }
    check_verbs(&args.verb, &groups)?;

    let verbs = distinct(&args.verb);
    groups.sort();
    Ok(groups
        .into_iter()
        .map(|(group, resources)| {
            let mut rule = json!({"apiGroups": [group], "resources": resources, "verbs": verbs});
            if !args.resource_name.is_empty() {
                rule["resourceNames"] = json!(args.resource_name);
            }
            rule
        })
        .collect())
}

/// Returns verbs or resources without repetitions, or only `*` if it is among them.
fn distinct(words: &[String]) -> Vec<&String> {
    let has_wildcard = words.iter().any(|word| word == "*");
    let mut found = Vec::new();
    for word in words {
        if !found.contains(&word) && (word == "*" || !has_wildcard) {
            found.push(word);
        }
    }
    found
}

/// Returns whether authorization checks a special verb on a resource, which discovery then need not list.
fn is_special_pair(verb: &str, resource: &str, group: &str) -> bool {
    matches!(
        (verb, resource, group),
        ("impersonate", "users" | "groups" | "serviceaccounts", "")
            | ("impersonate", "userextras", "authentication.k8s.io")
            | ("use", "podsecuritypolicies", "policy" | "extensions")
    )
}

/// Refuses a special verb that would grant nothing on any of the resources, which are listed by API group.
fn check_verbs(verbs: &[String], groups: &[(String, Vec<String>)]) -> anyhow::Result<()> {
    for verb in verbs {
        // An extension may check any verb. Its group has a dot, as does the group of roles.
        let may_apply = |(group, resources): &(String, Vec<String>)| {
            group.contains('.')
                || resources
                    .iter()
                    .any(|resource| resource.starts_with('*') || is_special_pair(verb, resource, group))
        };
        if matches!(verb.as_str(), "use" | "bind" | "escalate" | "impersonate")
            && !groups.iter().any(may_apply)
            && let Some((group, resources)) = groups.first()
        {
            bail!(
                "can not perform '{verb}' on '{}' in group '{group}'",
                resources.join(",")
            );
        }
    }
    Ok(())
}

/// Builds the Role.
///
/// # Errors
/// Returns an error if a required flag is missing or a resource type does not exist.
pub async fn role(session: &Session, args: &RoleArgs) -> anyhow::Result<Value> {
    Ok(
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": args.name}, "rules": rules(session, &args.rule).await?}),
    )
}

/// Builds the ClusterRole.
///
/// # Errors
/// Returns an error if a required flag is missing or a resource type does not exist.
pub async fn cluster_role(session: &Session, args: &ClusterRoleArgs) -> anyhow::Result<Value> {
    let mut object = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": args.name}, "rules": null});
    if let Some(labels) = args.aggregation_rule.as_ref().filter(|text| !text.is_empty()) {
        let rule = &args.rule;
        if [&rule.verb, &rule.resource, &rule.resource_name, &args.non_resource_urls]
            .iter()
            .any(|list| !list.is_empty())
        {
            bail!("aggregation rule must be specified without nonResourceURLs, verbs, resources or resourceNames");
        }
        object["aggregationRule"] =
            json!({"clusterRoleSelectors": [{"matchLabels": crate::commands::label::parse_pairs(labels)?}]});
        return Ok(object);
    }
    let mut all = if args.rule.resource.is_empty() && !args.non_resource_urls.is_empty() {
        Vec::new()
    } else {
        rules(session, &args.rule).await?
    };
    if !args.non_resource_urls.is_empty() {
        if args.rule.verb.is_empty() {
            bail!("at least one verb must be specified");
        }
        let methods = ["*", "get", "post", "put", "delete", "patch", "head", "options"];
        if let Some(verb) = args.rule.verb.iter().find(|verb| !methods.contains(&verb.as_str())) {
            bail!("invalid verb: '{verb}' for nonResourceURL");
        }
        if args
            .non_resource_urls
            .iter()
            .any(|url| url != "*" && !url.starts_with('/'))
        {
            bail!("nonResourceURL should start with /");
        }
        all.push(json!({"nonResourceURLs": args.non_resource_urls, "verbs": distinct(&args.rule.verb)}));
    }
    object["rules"] = json!(all);
    Ok(object)
}

/// Arguments of `create rolebinding`.
#[derive(clap::Args, Debug)]
pub struct RoleBindingArgs {
    /// Name of the RoleBinding
    pub name: String,
    /// Name of the Role to grant
    #[arg(long)]
    pub role: Option<String>,
    /// Name of the ClusterRole to grant
    #[arg(long)]
    pub clusterrole: Option<String>,
    #[command(flatten)]
    pub subjects: BindingSubjects,
    #[command(flatten)]
    pub common: Common,
}

/// Arguments of `create clusterrolebinding`.
#[derive(clap::Args, Debug)]
pub struct ClusterRoleBindingArgs {
    /// Name of the ClusterRoleBinding
    pub name: String,
    /// Name of the ClusterRole to grant
    #[arg(long)]
    pub clusterrole: Option<String>,
    #[command(flatten)]
    pub subjects: BindingSubjects,
    #[command(flatten)]
    pub common: Common,
}

/// The subjects of a binding. In these commands, the global `--user` flag names a subject.
#[derive(clap::Args, Clone, Debug)]
pub struct BindingSubjects {
    /// The users to bind. `take_subjects` moves them here from the global `--user` flag before the kubeconfig is
    /// loaded.
    #[arg(skip)]
    pub user: Vec<String>,
    /// Comma-separated groups to grant the role to
    #[arg(long, value_delimiter = ',')]
    pub group: Vec<String>,
    /// Comma-separated service accounts to grant the role to, each as NAMESPACE:NAME
    #[arg(long, value_delimiter = ',')]
    pub serviceaccount: Vec<String>,
}

/// Builds the subjects of a binding. Service accounts have the form `NAMESPACE:NAME`.
pub fn subjects(users: &[String], groups: &[String], accounts: &[String]) -> anyhow::Result<Vec<Value>> {
    let mut found = Vec::new();
    for (kind, names) in [("User", users), ("Group", groups)] {
        found.extend(
            names
                .iter()
                .map(|name| json!({"kind": kind, "apiGroup": "rbac.authorization.k8s.io", "name": name})),
        );
    }
    for account in accounts {
        let Some((namespace, name)) = account
            .split_once(':')
            .filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty())
        else {
            bail!("serviceaccount must be <namespace>:<name>");
        };
        found.push(json!({"kind": "ServiceAccount", "name": name, "namespace": namespace}));
    }
    Ok(found)
}

/// Builds the RoleBinding.
///
/// # Errors
/// Returns an error if neither or both of `--role` and `--clusterrole` are set, or if a service account is malformed.
pub fn role_binding(args: &RoleBindingArgs) -> anyhow::Result<Value> {
    let (kind, name) = match (&args.role, &args.clusterrole) {
        (Some(name), None) => ("Role", name),
        (None, Some(name)) => ("ClusterRole", name),
        _ => bail!("exactly one of clusterrole or role must be specified"),
    };
    binding("RoleBinding", &args.name, kind, name, &args.subjects)
}

/// Builds the ClusterRoleBinding.
///
/// # Errors
/// Returns an error if `--clusterrole` is missing or a service account is malformed.
pub fn cluster_role_binding(args: &ClusterRoleBindingArgs) -> anyhow::Result<Value> {
    let Some(role) = &args.clusterrole else {
        bail!("exactly one clusterrole must be specified")
    };
    binding("ClusterRoleBinding", &args.name, "ClusterRole", role, &args.subjects)
}

fn binding(kind: &str, name: &str, role_kind: &str, role: &str, args: &BindingSubjects) -> anyhow::Result<Value> {
    let mut object = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": role_kind, "name": role}});
    let subjects = subjects(&args.user, &args.group, &args.serviceaccount)?;
    if !subjects.is_empty() {
        object["subjects"] = json!(subjects);
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_special_verb_is_refused_only_if_it_grants_nothing() {
        let accepts = |verb: &str, group: &str, resource: &str| {
            let groups = [("", "pods"), (group, resource)].map(|(group, name)| (group.into(), vec![name.into()]));
            check_verbs(&[verb.into()], &groups).is_ok()
        };

        assert!(accepts("use", "example.com", "profiles"));
        assert!(accepts("bind", "rbac.authorization.k8s.io", "roles"));
        assert!(accepts("impersonate", "", "serviceaccounts"));
        assert!(accepts("impersonate", "", "users"));
        assert!(check_verbs(&["use".into()], &[(String::new(), vec!["pods".into(), "*".into()])]).is_ok());
        assert!(!accepts("use", "apps", "deployments"));
    }
}
