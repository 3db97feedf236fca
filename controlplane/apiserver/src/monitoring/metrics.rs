//! Request metrics, in the Prometheus text format and with upstream's names.
//!
//! Label values come only from sets that the server knows, never directly from a request. This bounds memory, because
//! each series is kept until the process exits or, for a custom resource, until its definition is deleted.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use trierarch_api::Kind;
use trierarch_metrics::{Format, LATENCY_SECONDS, Scrape, Source};

use super::certificate_expiry::CertificateExpiry;
use crate::aggregation::metrics::Outages;
use crate::apiserver::ApiServer;
use crate::clock;
use crate::message::negotiate;
use crate::message::request_info::RequestInfo;

const BUCKETS: [f64; 14] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabels {
    verb: &'static str,
    group: String,
    resource: String,
    subresource: String,
    code: u16,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct VerbLabels {
    verb: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KindLabels {
    kind: &'static str,
}

/// The metrics of the API server.
pub struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter<u64, AtomicU64>>,
    durations: Family<VerbLabels, Histogram>,
    inflight: Gauge<i64, AtomicI64>,
    revision: Gauge<i64, AtomicI64>,
    connections: Gauge<i64, AtomicI64>,
    unread_bytes: Gauge<i64, AtomicI64>,
    body_bytes: Gauge<i64, AtomicI64>,
    live_objects: Family<KindLabels, Gauge<i64, AtomicI64>>,
    /// The series of `requests` that name a custom resource.
    custom: Mutex<HashSet<RequestLabels>>,
    /// Held while `live_objects` is filled and encoded, so that a concurrent scrape does not find it half filled.
    encoding: Mutex<()>,
    sli_durations: trierarch_metrics::Histogram,
    terminations: trierarch_metrics::Counter,
    pub(crate) certificate_expiry: CertificateExpiry,
    pub(crate) outages: Outages,
    /// The other components of the master that have metrics.
    sources: Mutex<Vec<Weak<Source>>>,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let requests = Family::default();
        let durations = Family::<VerbLabels, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS));
        let (inflight, revision) = (Gauge::default(), Gauge::default());
        let (connections, unread, bodies) = (Gauge::default(), Gauge::default(), Gauge::default());
        registry.register(
            "apiserver_request",
            "Requests by verb, resource and status code",
            requests.clone(),
        );
        registry.register(
            "apiserver_request_duration_seconds",
            "Time until the response headers were ready",
            durations.clone(),
        );
        registry.register(
            "apiserver_current_inflight_requests",
            "Requests currently being handled",
            inflight.clone(),
        );
        registry.register(
            "apiserver_store_revision",
            "Latest store revision applied on this master",
            revision.clone(),
        );
        registry.register("apiserver_connections", "Open client connections", connections.clone());
        registry.register(
            "apiserver_unread_bytes",
            "Bytes held for responses that clients have not read yet",
            unread.clone(),
        );
        registry.register(
            "apiserver_body_bytes",
            "Bytes of request bodies held in memory",
            bodies.clone(),
        );
        let live_objects = Family::default();
        registry.register(
            "trierarch_live_objects",
            "Tasks, timers and cache entries that this process holds",
            live_objects.clone(),
        );
        let (custom, encoding) = Default::default();
        Self {
            registry,
            requests,
            durations,
            inflight,
            revision,
            connections,
            unread_bytes: unread,
            body_bytes: bodies,
            live_objects,
            custom,
            encoding,
            sli_durations: trierarch_metrics::Histogram::new(
                "apiserver_request_sli_duration_seconds",
                "Duration of the requests that are not long-running.",
                &["resource", "group", "subresource", "scope", "verb"],
                LATENCY_SECONDS,
            ),
            terminations: trierarch_metrics::Counter::new(
                "apiserver_request_terminations_total",
                "Requests that were rejected because of overload, or that timed out.",
                &["verb", "code"],
            ),
            certificate_expiry: CertificateExpiry::default(),
            outages: Outages::default(),
            sources: Mutex::default(),
        }
    }
}

/// Measures one request.
pub struct Timer<'a> {
    metrics: &'a Metrics,
    labels: RequestLabels,
    is_custom: bool,
    /// The label `scope`, or `None` for a long-running request.
    scope: Option<&'static str>,
    since: Instant,
    /// When the request had passed authorization and left its queue.
    admitted_at: Option<Instant>,
}

/// The gauge values that are sampled on each scrape instead of being updated continuously.
pub(crate) struct GaugeValues {
    pub(crate) revision: u64,
    pub(crate) connections: usize,
    pub(crate) unread_bytes: usize,
    pub(crate) body_bytes: usize,
    pub(crate) live_objects: BTreeMap<&'static str, usize>,
}

impl Metrics {
    /// Adds the metrics of auditing.
    pub(crate) fn with_audit(mut self, audit: Option<&crate::audit::Audit>) -> Self {
        if let Some(audit) = audit {
            audit.register(&mut self.registry);
        }
        self
    }

    /// Starts measuring a request.
    pub fn start(&self, kinds: &trierarch_api::Registry, info: &RequestInfo) -> Timer<'_> {
        self.inflight.inc();
        let (labels, is_custom) = labels(kinds, info);
        Timer {
            metrics: self,
            labels,
            is_custom,
            scope: (!info.long_running()).then(|| scope(info)),
            since: clock::monotonic(),
            admitted_at: None,
        }
    }

    /// Removes the series of custom resources that are no longer defined.
    pub(crate) fn evict_deleted_kinds(&self, kinds: &trierarch_api::Registry) {
        let mut deleted = HashSet::new();
        self.custom.lock().retain(|labels| {
            let is_defined = kinds
                .of_group(&labels.group)
                .iter()
                .any(|kind| kind.plural == labels.resource);
            if !is_defined {
                self.requests.remove(labels);
                deleted.insert(vec![labels.resource.clone(), labels.group.clone()]);
            }
            is_defined
        });
        if !deleted.is_empty() {
            self.sli_durations.retain(&|labels| !deleted.contains(&labels[..2]));
        }
    }

    /// Returns how many series name a custom resource.
    pub(crate) fn custom_series(&self) -> usize {
        self.custom.lock().len()
    }

    pub(crate) fn add_source(&self, source: &Arc<Source>) {
        let mut sources = self.sources.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(Arc::downgrade(source));
    }

    /// Encodes the metrics that are not in `registry`, without the final `# EOF`.
    pub(crate) fn encode_components(&self, server: &ApiServer) -> String {
        let mut scrape = Scrape::new(Format::OpenMetrics);
        self.sli_durations.collect(&mut scrape);
        self.terminations.collect(&mut scrape);
        self.certificate_expiry.collect(&mut scrape);
        self.outages.collect(server, &mut scrape);
        server.components.collect(&mut scrape);
        super::store_metrics::collect(&server.store, &mut scrape);
        scrape
            .gauge(
                "trierarch_master_stale",
                "Whether this master cannot serve current data.",
            )
            .set(server.staleness.is_stale());
        trierarch_metrics::process::collect(&mut scrape, &trierarch_api::release::kubernetes_version());
        let sources: Vec<_> = self.sources.lock().iter().filter_map(Weak::upgrade).collect();
        for source in sources {
            source(&mut scrape);
        }
        scrape.encode()
    }

    /// Encodes the metrics in `registry` in the OpenMetrics text format.
    pub(crate) fn encode(&self, gauges: &GaugeValues) -> Result<String, std::fmt::Error> {
        self.revision.set(i64::try_from(gauges.revision).unwrap_or(i64::MAX));
        self.connections
            .set(i64::try_from(gauges.connections).unwrap_or(i64::MAX));
        self.unread_bytes
            .set(i64::try_from(gauges.unread_bytes).unwrap_or(i64::MAX));
        self.body_bytes
            .set(i64::try_from(gauges.body_bytes).unwrap_or(i64::MAX));
        let _alone = self.encoding.lock();
        self.live_objects.clear();
        for (&kind, &count) in &gauges.live_objects {
            self.live_objects
                .get_or_create(&KindLabels { kind })
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

impl Timer<'_> {
    /// Distinguishes server-side apply from other patches.
    pub(crate) fn set_content_type(&mut self, content_type: &str) {
        if self.labels.verb == "PATCH" && negotiate::media_type(content_type) == "application/apply-patch+yaml" {
            self.labels.verb = "APPLY";
        }
    }

    /// Starts the time that counts towards the latency objective. A request that is refused earlier gets no histogram,
    /// so a client without permissions cannot create one for every resource and verb.
    pub(crate) fn admit(&mut self) {
        self.admitted_at = Some(clock::monotonic());
    }

    /// Records the request's status code and duration.
    pub fn finish(mut self, code: u16) {
        // a proxied server may return any status code, so unknown codes are recorded as 0
        self.labels.code = if hyper::StatusCode::from_u16(code).is_ok_and(|code| code.canonical_reason().is_some()) {
            code
        } else {
            0
        };
        let verb = VerbLabels { verb: self.labels.verb };
        let now = clock::monotonic();
        let seconds = now.duration_since(self.since).as_secs_f64();
        self.metrics.durations.get_or_create(&verb).observe(seconds);
        self.record_service_level(now);
        let is_first = self.metrics.requests.get_or_create(&self.labels).inc() == 0;
        if is_first && self.is_custom {
            self.metrics.custom.lock().insert(self.labels.clone());
        }
    }

    fn record_service_level(&self, now: Instant) {
        let (labels, Some(scope)) = (&self.labels, self.scope) else {
            return;
        };
        if let Some(admitted_at) = self.admitted_at {
            let seconds = now.duration_since(admitted_at).as_secs_f64();
            let values = [&labels.resource, &labels.group, &labels.subresource, scope, labels.verb];
            self.metrics.sli_durations.observe(&values, seconds);
        }
        // An eviction gets 429 from a disruption budget, which says nothing about the server's load.
        if labels.code == 504 || (labels.code == 429 && labels.subresource != "eviction") {
            self.metrics
                .terminations
                .add(&[labels.verb, &labels.code.to_string()], 1);
        }
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.metrics.inflight.dec();
    }
}

/// Returns the label `verb`. As in Kubernetes, it is the HTTP method, except for lists, watches and streams.
fn verb(info: &RequestInfo) -> &'static str {
    match info.verb.as_str() {
        "watch" => "WATCH",
        // The availability rules ignore this verb, so the errors of a proxied pod do not count as the server's.
        _ if info.long_running() => "CONNECT",
        "list" if info.name.is_empty() => "LIST",
        "get" | "list" => "GET",
        "create" | "post" => "POST",
        "update" | "put" => "PUT",
        "patch" => "PATCH",
        "delete" | "deletecollection" => "DELETE",
        "head" => "HEAD",
        "options" => "OPTIONS",
        "connect" => "CONNECT",
        "trace" => "TRACE",
        _ => "OTHER",
    }
}

/// Returns whether a request concerns one object, a namespace or the cluster. Each has its own latency objective.
fn scope(info: &RequestInfo) -> &'static str {
    if !info.is_resource {
        ""
    } else if !info.name.is_empty() || info.verb == "create" {
        "resource"
    } else if info.namespace.is_empty() {
        "cluster"
    } else {
        "namespace"
    }
}

/// Returns the labels of a request and whether they name a custom resource. An unknown resource gets empty labels.
fn labels(kinds: &trierarch_api::Registry, info: &RequestInfo) -> (RequestLabels, bool) {
    let kind = if info.is_resource {
        kinds.by_resource(&info.group, &info.version, &info.resource)
    } else {
        None
    };
    let subresource = |kind: &Kind| {
        kind.subresources
            .iter()
            .map(|each| each.as_str())
            .find(|each| *each == info.subresource)
    };
    let labels = RequestLabels {
        verb: verb(info),
        group: kind.as_ref().map(|kind| kind.group.to_string()).unwrap_or_default(),
        resource: kind.as_ref().map(|kind| kind.plural.to_string()).unwrap_or_default(),
        subresource: kind.as_deref().and_then(subresource).unwrap_or_default().to_owned(),
        code: 0,
    };
    (labels, kind.is_some_and(|kind| kind.custom.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::request_info::Options;

    #[test]
    fn requests_have_the_verbs_and_scopes_of_kubernetes() {
        for (method, path, expected) in [
            ("POST", "/api/v1/namespaces/a/pods", ["POST", "resource"]),
            ("PUT", "/api/v1/nodes/a", ["PUT", "resource"]),
            ("DELETE", "/api/v1/namespaces/a/pods", ["DELETE", "namespace"]),
            ("GET", "/api/v1/pods", ["LIST", "cluster"]),
            ("GET", "/version", ["GET", ""]),
            ("GET", "/api/v1/watch/pods", ["WATCH", "cluster"]),
            ("GET", "/api/v1/namespaces/a/pods/b/proxy/c", ["CONNECT", "resource"]),
            ("POST", "/api/v1/namespaces/a/pods/b/exec", ["CONNECT", "resource"]),
        ] {
            let info = RequestInfo::parse(method, path, &Options::default());
            assert_eq!([verb(&info), scope(&info)], expected, "{method} {path}");
        }
    }

    #[test]
    fn an_apply_gets_a_histogram_only_after_it_is_admitted() {
        let (metrics, kinds) = (Metrics::default(), trierarch_api::Registry::with_builtins());
        let info = RequestInfo::parse("PATCH", "/api/v1/nodes/a", &Options::default());
        for (is_admitted, code) in [(false, 403), (true, 200)] {
            let mut timer = metrics.start(&kinds, &info);
            timer.set_content_type("application/apply-patch+yaml");
            if is_admitted {
                timer.admit();
            }
            timer.finish(code);
            let mut scrape = Scrape::new(Format::Text);
            metrics.sli_durations.collect(&mut scrape);
            assert_eq!(scrape.encode().contains(r#"verb="APPLY""#), is_admitted);
        }
    }

    #[test]
    fn clients_cannot_create_arbitrary_label_values() {
        let kinds = trierarch_api::Registry::with_builtins();
        let check = |method: &str, path: &str, expected: [&str; 4]| {
            let (labels, _) = labels(&kinds, &RequestInfo::parse(method, path, &Options::default()));
            assert_eq!(
                [labels.verb, &labels.group, &labels.resource, &labels.subresource],
                expected,
                "{method} {path}"
            );
        };
        check(
            "GET",
            "/apis/apps/v1/namespaces/a/deployments/b/scale",
            ["GET", "apps", "deployments", "scale"],
        );
        check(
            "GET",
            "/apis/apps/v1/namespaces/a/deployments/b/mine",
            ["GET", "apps", "deployments", ""],
        );
        check("GET", "/apis/mine/v1/namespaces/a/yours/b/his", ["GET", "", "", ""]);
        check("MINE", "/healthz", ["OTHER", "", "", ""]);
        check("MINE", "/api/v1/pods", ["OTHER", "", "pods", ""]);
    }
}
