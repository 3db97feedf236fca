//! Converts resolved Gateways to the proxy's ports and rules. Each route is converted once, however many listeners use
//! it.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::ops::Range;

use serde_json::{Value, json};
use trierarch_gateway::{self as model, Name, Resolution, RouteKind};
use trierarch_ingress::options::{BackendTls, RouteOptions};
use trierarch_ingress::ports::{Attachment, Filter, Listener, Protocol, Rule, WeightedBackend};
use trierarch_network::ServiceKey;

use super::convert;

/// A namespace and a name.
pub(super) type Key = (String, String);

/// The Gateways' part of the table. All indexes refer to the plan's own lists.
#[derive(Default, PartialEq)]
pub(crate) struct Plan {
    pub(crate) gateways: Vec<Gateway>,
    pub(super) rules: Vec<Rule>,
    pub(super) options: Vec<RouteOptions>,
    pub(crate) backends: Vec<BackendReference>,
    pub(crate) policies: Vec<BackendTls>,
    /// The Secret of each key pair.
    pub(super) secrets: Vec<Key>,
    /// The ConfigMaps of each file of CA certificates.
    pub(super) bundles: Vec<Vec<Key>>,
}

#[derive(PartialEq)]
pub(crate) struct Gateway {
    /// The Gateway, without its spec.
    pub(crate) object: Value,
    pub(super) service: ServiceKey,
    pub(super) ports: BTreeMap<u16, Vec<Listener>>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct BackendReference {
    pub(crate) service: ServiceKey,
    pub(crate) port: u16,
    pub(crate) is_http2: bool,
    /// Whether a TLSRoute refers to the backend.
    pub(crate) is_stream: bool,
    /// An index into [`Plan::policies`].
    pub(crate) policy: Option<usize>,
}

#[derive(Default)]
struct Builder<'a> {
    plan: Plan,
    routes: HashMap<usize, Range<usize>>,
    backends: HashMap<BackendReference, usize>,
    policies: HashMap<&'a model::BackendTls<'a>, usize>,
    secrets: HashMap<Key, usize>,
    bundles: HashMap<Vec<Key>, usize>,
}

impl Plan {
    pub(crate) fn new(resolution: &Resolution<'_>) -> Self {
        let mut builder = Builder::default();
        for gateway in &resolution.gateways {
            let mut ports = BTreeMap::<_, Vec<_>>::new();
            for listener in &gateway.listeners {
                let converted = builder.listener(listener, &resolution.routes);
                ports.entry(listener.port).or_default().push(converted);
            }
            for (port, hostname) in gateway.closed_hostnames() {
                if let Some(listeners) = ports.get_mut(&port) {
                    listeners.push(Listener {
                        hostname: hostname.to_ascii_lowercase(),
                        ..Listener::default()
                    });
                }
            }
            builder.plan.gateways.push(Gateway {
                object: json!({"kind": "Gateway", "metadata": gateway.object["metadata"]}),
                service: ServiceKey::new(gateway.name.namespace, model::service_name(gateway.name.name)),
                ports,
            });
        }
        builder.plan
    }
}

impl<'a> Builder<'a> {
    fn listener(&mut self, listener: &model::Listener<'_>, routes: &'a [model::Route<'a>]) -> Listener {
        let key_pair = |name| intern(&mut self.secrets, &mut self.plan.secrets, key(name));
        Listener {
            hostname: listener.hostname.to_ascii_lowercase(),
            protocol: match listener.protocol {
                model::Protocol::Http => Protocol::Http,
                model::Protocol::Https => Protocol::Https,
                model::Protocol::TlsPassthrough => Protocol::TlsPassthrough,
                model::Protocol::TlsTerminate => Protocol::TlsTerminate,
            },
            key_pairs: listener.certificates.iter().map(key_pair).collect(),
            attachments: Vec::from_iter(listener.attachments.iter().map(|attached| Attachment {
                hostnames: Vec::from_iter(attached.hostnames.iter().map(|name| name.to_ascii_lowercase())),
                rules: self.route(attached.route, &routes[attached.route]),
            })),
        }
    }

    fn route(&mut self, index: usize, route: &'a model::Route<'a>) -> Range<usize> {
        if let Some(rules) = self.routes.get(&index) {
            return rules.clone();
        }
        let first = self.plan.rules.len();
        // The proxy would apply a rule without matches to every request.
        let can_match = |rule: &&model::Rule<'_>| route.kind == RouteKind::Tls || !rule.matches.is_empty();
        for rule in route.rules.iter().filter(can_match) {
            let rule = self.rule(route, rule);
            self.plan.rules.push(rule);
        }
        self.routes.insert(index, first..self.plan.rules.len());
        first..self.plan.rules.len()
    }

    fn rule(&mut self, route: &model::Route<'_>, rule: &'a model::Rule<'a>) -> Rule {
        let (is_grpc, is_stream) = (route.kind == RouteKind::Grpc, route.kind == RouteKind::Tls);
        let options = RouteOptions {
            source: key(&route.name),
            cors: rule.filters.iter().find_map(|filter| match filter {
                model::Filter::Cors(cors) => Some(convert::cors(cors)),
                _ => None,
            }),
            ..RouteOptions::default()
        };
        if self.plan.options.last() != Some(&options) {
            self.plan.options.push(options);
        }
        Rule {
            options: self.plan.options.len() - 1,
            is_grpc,
            matches: Vec::from_iter(rule.matches.iter().map(|one| convert::request_match(one, is_grpc))),
            filters: self.filters(&rule.filters),
            backends: Vec::from_iter(rule.backends.iter().map(|share| WeightedBackend {
                backend: share.backend.as_ref().map(|backend| self.backend(backend, is_stream)),
                weight: share.weight,
                filters: self.filters(&share.filters),
            })),
            request_timeout_ms: rule.request_timeout_ms,
            backend_timeout_ms: rule.backend_timeout_ms,
        }
    }

    fn filters(&mut self, filters: &'a [model::Filter<'a>]) -> Vec<Filter> {
        Vec::from_iter(filters.iter().filter_map(|filter| {
            Some(match filter {
                model::Filter::RequestHeaders(changes) => Filter::RequestHeaders(convert::header_changes(changes)),
                model::Filter::ResponseHeaders(changes) => Filter::ResponseHeaders(convert::header_changes(changes)),
                model::Filter::Redirect(redirect) => convert::redirect(redirect),
                model::Filter::Rewrite(rewrite) => convert::rewrite(rewrite),
                model::Filter::Cors(_) => return None,
                model::Filter::Mirror {
                    backend,
                    numerator,
                    denominator,
                } => Filter::Mirror {
                    backend: self.backend(backend, false),
                    numerator: *numerator,
                    denominator: *denominator,
                },
            })
        }))
    }

    fn backend(&mut self, backend: &'a model::Backend<'a>, is_stream: bool) -> usize {
        let reference = BackendReference {
            service: ServiceKey::new(backend.service.namespace, backend.service.name),
            port: backend.port,
            is_http2: backend.is_http2,
            is_stream,
            policy: backend.tls.as_ref().map(|tls| self.policy(tls)),
        };
        intern(&mut self.backends, &mut self.plan.backends, reference)
    }

    fn policy(&mut self, tls: &'a model::BackendTls<'a>) -> usize {
        *self.policies.entry(tls).or_insert_with(|| {
            let bundle = tls.ca_config_maps.iter().map(key).collect();
            self.plan.policies.push(BackendTls {
                server_name: Some(tls.hostname.to_owned()),
                // An empty file trusts no certificate, whereas no file would trust all.
                authorities: (!tls.uses_system_roots)
                    .then(|| intern(&mut self.bundles, &mut self.plan.bundles, bundle)),
                trusts_system_roots: tls.uses_system_roots,
                dns_names: tls.dns_names.iter().map(ToString::to_string).collect(),
                uris: tls.uris.iter().map(ToString::to_string).collect(),
            });
            self.plan.policies.len() - 1
        })
    }
}

fn key(name: &Name<'_>) -> Key {
    (name.namespace.to_owned(), name.name.to_owned())
}

/// Returns the index of an item in `list`, after adding it if it is new.
fn intern<T: Clone + Eq + Hash>(indexes: &mut HashMap<T, usize>, list: &mut Vec<T>, item: T) -> usize {
    *indexes.entry(item).or_insert_with_key(|item| {
        list.push(item.clone());
        list.len() - 1
    })
}
