//! Converts Ingresses to the proxy's table, leaving out the hosts that belong to other namespaces.
//!
//! The table's size is proportional to the size of the Ingresses plus that of the endpoint lists and Secrets that they
//! refer to, because each list and each Secret appears once.

mod backends;
mod options;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::Service;
use serde_json::Value;
use trierarch_api::ingress::{
    ANY_HOST, AUTH_PATH_UNSERVED, AUTH_SERVER_MISSING, Access, Assignment, AuthUrl, CANARY_PROBLEM, HostClaims,
    HostOwners, Refused, SecretFile, Served, after_auth_route, auth_problem, wildcard_of,
};
use trierarch_api::json::{at, has, items, or, str_field, texts};
use trierarch_client::reflector::Reflected;
use trierarch_ingress::extensions::Extensions;
use trierarch_ingress::options::RouteOptions;
use trierarch_ingress::{Binding, Host, PathRoute, Refusal, Table};
use trierarch_network::Family;
use trierarch_network::services::mixed::ServiceSnapshot;

use self::backends::{Backends, Purpose, Transport};
use self::options::Files;
use crate::network::gateway::Plan;

/// The objects from which the table is built.
#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    /// The outlines of the Ingresses to serve, oldest first.
    pub(super) ingresses: &'a [&'a Value],
    pub(super) assignments: &'a [Assignment],
    pub(super) gateways: &'a Plan,
    pub(super) snapshot: &'a ServiceSnapshot,
    pub(super) services: &'a Reflected<Service>,
    pub(super) cluster_domain: &'a str,
    /// The node's families, the primary one first.
    pub(super) families: &'a [Family],
}

/// A table that lacks its key pairs, its files, its program id and its addresses.
#[derive(Default)]
pub(super) struct Compiled<'a> {
    pub(super) table: Table,
    pub(super) extensions: Extensions,
    /// The Services on which the table depends.
    pub(super) used_services: Vec<trierarch_network::ServiceKey>,
    /// The index in the table for each of [`Plan::backends`].
    pub(super) gateway_backends: Vec<Option<usize>>,
    /// The namespace and name of the Secret for each index of a key pair.
    pub(super) secrets: Vec<(&'a str, &'a str)>,
    /// The Ingress that each of the first bindings comes from. The remaining bindings are optional.
    pub(super) binding_sources: Vec<&'a Value>,
    /// The namespace and source for each index of a file.
    pub(super) files: Vec<(&'a str, SecretFile<'a>)>,
    /// Pairs of an Ingress and the index of a file that it needs.
    pub(super) file_uses: Vec<(&'a Value, usize)>,
    /// Pairs of an Ingress and a path that is a regular expression.
    pub(super) patterns: Vec<(&'a Value, &'a str)>,
    /// Pairs of an Ingress and the reason why its requests are refused.
    pub(super) problems: Vec<(&'a Value, String)>,
}

struct Builder<'a, 'b> {
    inputs: &'b Inputs<'a>,
    owners: &'b HostOwners<'b>,
    compiled: Compiled<'a>,
    backends: Backends<'a>,
    files: Files<'a>,
}

/// An Ingress whose options are in the table.
struct Source<'a> {
    ingress: &'a Value,
    namespace: &'a str,
    served: Served<'a>,
    transport: Transport<'a>,
    options: usize,
    options_without_rewrite: usize,
}

pub(super) fn compile<'a>(inputs: &Inputs<'a>) -> Compiled<'a> {
    let claims = Vec::from_iter(inputs.ingresses.iter().map(|ingress| HostClaims::read(ingress)));
    let owners = HostOwners::new(&Vec::from_iter(&claims), &Vec::from_iter(inputs.assignments));
    let namespaces = Vec::from_iter(BTreeSet::from_iter(claims.iter().map(|claim| claim.namespace.as_str())));
    let mut builder = Builder {
        inputs,
        owners: &owners,
        compiled: Compiled::default(),
        backends: Backends::new(*inputs),
        files: Files::default(),
    };
    let mut sources = Vec::from_iter(inputs.ingresses.iter().map(|ingress| builder.add_options(ingress)));
    // A canary relies on the restrictions of its main Ingress, so it must have no routes of its own.
    for canary in sources.extract_if(.., |source| source.served.settings.is_on("canary")) {
        builder
            .compiled
            .problems
            .push((canary.ingress, CANARY_PROBLEM.to_owned()));
    }
    // The first route wins, so those of a host's owner are added first.
    for access in [Access::Owner, Access::Allowed] {
        for source in &sources {
            let tenant = namespaces.partition_point(|namespace| *namespace < source.namespace);
            builder.add_routes(source, tenant, access);
            let problems = builder.backends.problems.drain(..).map(|why| (source.ingress, why));
            builder.compiled.problems.extend(problems);
        }
    }
    for source in &sources {
        builder.add_auth_backend(source);
        builder.add_host_options(source);
        builder.add_directives(source);
    }
    builder.add_bindings(&claims);
    builder.compiled.gateway_backends = (inputs.gateways.backends.iter())
        .map(|reference| builder.backends.for_gateway(reference, builder.files.list.len()))
        .collect();
    for (name, host) in &mut builder.compiled.table.hosts {
        host.tenants.sort_unstable();
        host.tenants.dedup();
        host.falls_back_to_wildcard = owners.falls_back_to_wildcard(name);
        host.falls_back_to_any_host = owners.falls_back_to_any_host(name);
    }
    builder.compiled.used_services = builder.backends.used_services();
    builder.compiled.table.backends = builder.backends.list;
    builder.compiled.table.backend_options = builder.backends.options;
    builder.compiled.files = builder.files.list;
    builder.compiled
}

impl<'a> Builder<'a, '_> {
    fn add_options(&mut self, ingress: &'a Value) -> Source<'a> {
        let (served, namespace) = (Served::read(ingress), at(ingress, "/metadata/namespace"));
        let mut file = |file| {
            let index = self.files.index(namespace, file);
            self.compiled.file_uses.push((ingress, index));
            index
        };
        let transport = options::transport(&served.settings, &mut file);
        let mut options = options::for_routes(&served, file);
        options.source = (namespace.to_owned(), at(ingress, "/metadata/name").to_owned());
        let all = &mut self.compiled.table.options;
        let options_without_rewrite = all.len();
        if options.rewrite.is_some() {
            all.push(RouteOptions {
                rewrite: None,
                has_regex_paths: served.settings.is_on("use-regex"),
                ..options.clone()
            });
        }
        all.push(options);
        Source {
            ingress,
            namespace,
            served,
            transport,
            options: all.len() - 1,
            options_without_rewrite,
        }
    }

    /// Adds the routes of an Ingress for the hosts to which it has exactly this access.
    fn add_routes(&mut self, source: &Source<'a>, tenant: usize, access: Access<'_>) {
        let (spec, namespace, owners) = (source.served.spec, source.namespace, self.owners);
        let rewrite = source.served.settings.text("rewrite-target");
        let has_access = |host: &str| owners.access(or(host, ANY_HOST), namespace) == access;
        let refusal = source.served.refused.map(|refused| Refusal {
            spares_tls: refused == Refused::PlainHttp,
            ..Refusal::default()
        });
        for rule in items(spec, "rules").filter(|rule| has_access(str_field(rule, "host"))) {
            let routes = Vec::from_iter(items(&rule["http"], "paths").map(|path| {
                PathRoute {
                    path: Some(str_field(path, "path").to_owned()),
                    is_exact: path["pathType"] == "Exact",
                    backend: self
                        .backends
                        .for_reference(namespace, &path["backend"], source.transport),
                    refusal: refusal.map(|refusal| Refusal {
                        is_string_prefix: path["pathType"] == "ImplementationSpecific",
                        ..refusal
                    }),
                    tenant,
                    // As in ingress-nginx, the common `rewrite-target: /` does nothing for the path `/`.
                    options: Some(if rewrite == Some(or(str_field(path, "path"), "/")) {
                        source.options_without_rewrite
                    } else {
                        source.options
                    }),
                }
            }));
            let mut guards = Vec::new();
            for (route, path) in routes
                .iter()
                .zip(items(&rule["http"], "paths"))
                .filter(|(route, _)| !route.is_exact)
            {
                let options = &self.compiled.table.options[route.options.unwrap_or(source.options)];
                let text = str_field(path, "path");
                // In nginx, `/admin` also protects `/admin.php`, and another Ingress can make a path an expression.
                let may_cover_more = (path["pathType"] == "ImplementationSpecific" && text.len() > 1)
                    || text.contains(['\\', '^', '$', '*', '+', '?', '(', '[', '{', '|']);
                if options.has_regex_paths {
                    self.compiled.patterns.push((source.ingress, text));
                } else if may_cover_more && options.restricts_clients() {
                    let refusal = Some(Refusal {
                        spares_tls: false,
                        is_string_prefix: true,
                    });
                    guards.push(PathRoute {
                        backend: None,
                        refusal,
                        ..route.clone()
                    });
                }
            }
            self.host(str_field(rule, "host"), tenant)
                .routes
                .extend(routes.into_iter().chain(guards));
        }
        for host in self
            .hosts_with_default_route(source)
            .into_iter()
            .filter(|host| has_access(host))
        {
            let default = spec.get("defaultBackend");
            let route = PathRoute {
                backend: default.and_then(|default| self.backends.for_reference(namespace, default, source.transport)),
                options: Some(source.options_without_rewrite),
                refusal,
                tenant,
                ..PathRoute::default()
            };
            self.host(host, tenant).routes.push(route);
        }
    }

    /// Returns the hosts for which an Ingress takes the requests that match no path.
    fn hosts_with_default_route(&self, source: &Source<'a>) -> BTreeSet<&'a str> {
        let rules = items(source.served.spec, "rules");
        if source.served.spec.get("defaultBackend").is_some() {
            return rules.map(|rule| str_field(rule, "host")).chain([""]).collect();
        }

        // As in ingress-nginx, a redirect needs no backend, and applies to the whole host of a rule without paths.
        let redirects = self.compiled.table.options[source.options].redirect.is_some();
        rules
            .filter(|rule| redirects && rule["http"].is_null())
            .map(|rule| str_field(rule, "host"))
            .filter(|host| !host.is_empty())
            .collect()
    }

    fn host(&mut self, name: &str, tenant: usize) -> &mut Host {
        let host = self.compiled.table.hosts.entry(name.to_owned()).or_default();
        host.tenants.push(tenant);
        host
    }

    /// Applies the client certificate check of an Ingress to the hosts that it owns, unless an older Ingress has one.
    fn add_host_options(&mut self, source: &Source<'a>) {
        let table = &mut self.compiled.table;
        let file = |file| self.files.index(source.namespace, file);
        let Some(options) = options::for_hosts(source.ingress, &table.options[source.options], file) else {
            return;
        };
        for host in items(source.served.spec, "rules").map(|rule| str_field(rule, "host")) {
            if self.owners.access(or(host, ANY_HOST), source.namespace) == Access::Owner {
                table.host_options.entry(host.to_owned()).or_insert(table.options.len());
            }
        }
        table.options.push(options);
    }

    fn add_directives(&mut self, source: &Source<'a>) {
        let (directives, spec) = (options::directives(&source.served.settings), source.served.spec);
        if directives.is_empty() {
            return;
        }
        let paths = items(spec, "rules").flat_map(|rule| items(&rule["http"], "paths"));
        let references = paths.map(|path| &path["backend"]).chain(spec.get("defaultBackend"));
        let services = BTreeMap::from_iter(references.filter_map(|reference| {
            let index = self
                .backends
                .for_reference(source.namespace, reference, source.transport)?;
            let port = &reference["service"]["port"];
            let number = port["number"].as_u64().filter(|number| *number > 0);
            let port = number.map_or_else(|| str_field(port, "name").to_owned(), |number| number.to_string());
            Some((index, (at(reference, "/service/name").to_owned(), port)))
        }));
        for index in [source.options, source.options_without_rewrite] {
            let extension = self.compiled.extensions.routes.entry(index).or_default();
            (extension.directives, extension.services) = (directives.clone(), services.clone());
        }
    }

    /// Sets the server for an Ingress's `auth-url`. All routes must have been added.
    fn add_auth_backend(&mut self, source: &Source<'a>) {
        let Some(url) = source.served.settings.text("auth-url").and_then(AuthUrl::parse) else {
            return;
        };
        let settings = &source.served.settings;
        let backend = if settings.is_on("auth-ssl-verify") && (!url.is_tls || url.host.is_none()) {
            Err("auth-ssl-verify needs an https URL with a fixed host")
        } else if let Some(host) = url.host {
            let transport = options::auth_transport(settings, &url, |file| {
                let index = self.files.index(source.namespace, file);
                self.compiled.file_uses.push((source.ingress, index));
                index
            });
            self.backends
                .for_host(source.namespace, host, url.port, transport, Purpose::Authentication)
                .ok_or(AUTH_SERVER_MISSING)
        } else {
            // The client chooses the host of its request, so that name is never resolved.
            let hosts = BTreeSet::from_iter(items(source.served.spec, "rules").map(|rule| str_field(rule, "host")));
            let is_served = |host: &&str| {
                !matches!(
                    self.owners.access(or(host, ANY_HOST), source.namespace),
                    Access::Denied { .. }
                )
            };
            let mut backends = hosts.into_iter().filter(is_served).map(|host| {
                // A guest of a shared host must not decide the authentication of other namespaces.
                let is_trusted = |namespace: &str| {
                    namespace == source.namespace || self.owners.access(or(host, ANY_HOST), namespace) == Access::Owner
                };
                open_backend(&self.compiled.table, host, url.path, is_trusted)
            });
            let first = backends.next().flatten();
            first
                .filter(|_| backends.all(|other| other == first))
                .ok_or(AUTH_PATH_UNSERVED)
        };
        if let Err(why) = backend {
            self.compiled.problems.push((source.ingress, auth_problem(why)));
        }
        for index in [source.options, source.options_without_rewrite] {
            if let Some(auth) = &mut self.compiled.table.options[index].external_auth {
                auth.backend = backend.ok();
            }
        }
    }

    fn add_bindings(&mut self, claims: &[HostClaims]) {
        let (compiled, owners) = (&mut self.compiled, self.owners);
        let mut key_pairs = HashMap::new();
        // The first key pair that each namespace names for a host, a wildcard or all hosts.
        let mut named = HashMap::new();
        let mut entries = Vec::new();
        for (ingress, claim) in self.inputs.ingresses.iter().zip(claims) {
            let namespace = at(ingress, "/metadata/namespace");
            for tls in items(&ingress["spec"], "tls").filter(|tls| has(tls, "secretName")) {
                let secret = (namespace, str_field(tls, "secretName"));
                let key_pair = *key_pairs.entry(secret).or_insert_with(|| {
                    compiled.secrets.push(secret);
                    compiled.secrets.len() - 1
                });
                let mut hosts = Vec::from_iter(texts(tls, "hosts"));
                hosts.resize(hosts.len().max(1), "");
                for host in hosts {
                    named.entry((namespace, host)).or_insert(key_pair);
                    // The owner's Ingresses are ordered by age, and all others by the time of their claims.
                    let order = match owners.certificate_access(or(host, ANY_HOST), claim) {
                        Access::Owner => None,
                        Access::Allowed => claim.tls_hosts.get(or(host, ANY_HOST)).or(Some(&u64::MAX)),
                        Access::Denied { .. } => continue,
                    };
                    entries.push((order, *ingress, key_pair, host));
                }
            }
        }
        entries.sort_by_key(|(order, ..)| *order);
        for (_, ingress, key_pair, host) in entries {
            compiled.binding_sources.push(ingress);
            compiled.table.bindings.push(Binding {
                key_pair,
                hosts: vec![host.to_owned()],
                is_optional: false,
            });
        }
        // Any namespace can name a wildcard or no host in a `tls` entry. Binding the owner's certificate to each of its
        // hosts keeps those entries from replacing it.
        let mut implied = BTreeMap::<_, Vec<String>>::new();
        for claim in claims {
            let namespace = claim.namespace.as_str();
            let is_owned = |host: &&String| *host != ANY_HOST && owners.access(host, namespace) == Access::Owner;
            for host in claim.hosts.keys().filter(is_owned) {
                for (order, name) in wildcard_of(host)
                    .as_deref()
                    .map(|name| (0, name))
                    .into_iter()
                    .chain([(1, "")])
                {
                    if let Some(key_pair) = named.get(&(namespace, name)) {
                        implied.entry((order, *key_pair)).or_default().push(host.clone());
                    }
                }
            }
        }
        compiled
            .table
            .bindings
            .extend(implied.into_iter().map(|((_, key_pair), hosts)| Binding {
                key_pair,
                hosts,
                is_optional: true,
            }));
    }
}

/// Returns the backend for a path of a host, if the route passes requests on unchanged and without authentication.
fn open_backend(table: &Table, host: &str, path: &str, is_trusted: impl Fn(&str) -> bool) -> Option<usize> {
    let matching = table.hosts.get(host)?.routes.iter().filter_map(|route| {
        Some((
            after_auth_route(path, route.path.as_deref()?, route.is_exact)?.len(),
            route,
        ))
    });
    let trusted = matching.filter(|(_, route)| {
        route
            .options
            .is_some_and(|index| is_trusted(&table.options[index].source.0))
    });
    let (_, route) = trusted.min_by_key(|(unmatched, route)| (*unmatched, !route.is_exact))?;
    let options = &table.options[route.options?];
    let is_open = !options.authenticates() && options.redirect.is_none() && options.rewrite.is_none();
    route.backend.filter(|_| is_open)
}
