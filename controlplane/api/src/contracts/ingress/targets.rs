//! Decides what the host name of an ExternalName Service or an `auth-url` refers to. The proxy does not use the
//! cluster's DNS server, so agents resolve the names of Services with these rules, and masters predict the result.

/// The longest chain of ExternalName Services that is followed.
pub const ALIASES_MAX: usize = 4;
/// The annotation of a Service that lists the other namespaces whose Ingresses may publish it, or is `*` for all.
pub const SERVICE_SHARE_ANNOTATION: &str = crate::annotations::SHARE_WITH;
/// Why an `auth-url` with a host name has no server.
pub const AUTH_SERVER_MISSING: &str = "its Service or port does not exist, or is not written as SERVICE.NAMESPACE.svc";
/// Why an `auth-url` with `$host` has no server.
pub const AUTH_PATH_UNSERVED: &str =
    "its path must lead to one Service on all hosts, without authentication or a rewrite";

/// What a host name refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HostTarget<'a> {
    /// A namespace, a Service that may not exist, and optionally the host name of one of its pods.
    Service(&'a str, &'a str, Option<&'a str>),
    External(&'a str),
    /// A name that may mean a Service, and so must not be looked up outside the cluster.
    Ambiguous,
}

impl<'a> HostTarget<'a> {
    /// Reads a name that is used in `namespace`. `has_service` takes a namespace and a name.
    pub fn read(
        host: &'a str,
        namespace: &'a str,
        cluster_domain: &str,
        receives_credentials: bool,
        mut has_service: impl FnMut(&'a str, &'a str) -> bool,
    ) -> Self {
        let rejects_short_names = receives_credentials && !host.ends_with('.');
        let host = host.trim_end_matches('.');
        let relative = host
            .strip_suffix(cluster_domain)
            .and_then(|rest| rest.strip_suffix('.'));
        // `NAME.NAMESPACE` is left out, or a namespace called `com` could take over external names.
        match Vec::from_iter(relative.unwrap_or(host).split('.'))[..] {
            [name] if has_service(namespace, host) => Self::Service(namespace, name, None),
            [name, namespace, "svc"] => Self::Service(namespace, name, None),
            [pod, name, namespace, "svc"] => Self::Service(namespace, name, Some(pod)),
            [_] if rejects_short_names => Self::Ambiguous,
            [name, namespace] if rejects_short_names && has_service(namespace, name) => Self::Ambiguous,
            _ => Self::External(host),
        }
    }
}

/// Returns the reason why the namespace `user` may not publish a Service. `is_listed` looks for an entry in its
/// [`SERVICE_SHARE_ANNOTATION`].
pub fn sharing_problem(namespace: &str, name: &str, user: &str, is_listed: impl Fn(&str) -> bool) -> Option<String> {
    (namespace != user && !is_listed(user) && !is_listed("*")).then(|| {
        format!("Service {namespace}/{name} is not shared: add {user} to its annotation {SERVICE_SHARE_ANNOTATION}")
    })
}

/// Returns what follows a route's path in the path of an `auth-url`, if the route can serve that URL.
///
/// A route for `/` cannot. It is usually an application that responds with status 200 to any path.
pub fn after_auth_route<'a>(url_path: &'a str, route_path: &str, is_exact: bool) -> Option<&'a str> {
    let prefix = route_path.trim_end_matches('/');
    let rest = url_path.strip_prefix(prefix).filter(|_| !prefix.is_empty())?;
    (rest.is_empty() || (!is_exact && rest.starts_with('/'))).then_some(rest)
}

/// Returns the message for an `auth-url` without a server.
pub fn auth_problem(why: &str) -> String {
    format!("auth-url cannot be reached, so requests are refused: {why}")
}
