//! The recent responses of the metrics APIs, so that autoscalers never block. Identical queries share one response.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use serde_json::Value;

/// The response of a metrics API, or an error message.
pub type Reading = Result<Arc<Value>, String>;
/// Returns a recent response for a path and query, or `None` while the request is pending. It does not block, because a
/// reconciliation must never wait.
pub type Readings = Box<dyn Fn(&str, &[(&str, String)]) -> Option<Reading> + Send + Sync>;

/// Internal: a request to a metrics API.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct MetricRequest {
    pub path: String,
    pub query: Vec<(String, String)>,
}

/// Internal: where the metrics come from.
#[doc(hidden)]
pub enum MetricSource {
    /// The controller runs each query as a job, and keeps the response.
    Queried(Box<dyn Fn(MetricRequest) -> Query + Send>),
    /// The caller keeps the responses.
    Cached(Readings),
}

type Query = LocalBoxFuture<'static, Reading>;

pub(super) struct Responses {
    source: MetricSource,
    /// A value of `None` means that the query is in flight, or in `missing`.
    recent: HashMap<MetricRequest, Option<Reading>>,
    missing: Vec<MetricRequest>,
}

impl Responses {
    pub(super) fn new(source: MetricSource) -> Self {
        Self {
            source,
            recent: HashMap::new(),
            missing: Vec::new(),
        }
    }

    /// Returns a recent response, or `None` until there is one.
    pub(super) fn read(&mut self, path: &str, query: &[(&str, String)]) -> Option<Reading> {
        if let MetricSource::Cached(readings) = &self.source {
            return readings(path, query);
        }

        let request = MetricRequest {
            path: path.to_owned(),
            query: query
                .iter()
                .map(|(name, value)| ((*name).to_owned(), value.clone()))
                .collect(),
        };
        let response = self.recent.entry(request).or_insert_with_key(|request| {
            self.missing.push(request.clone());
            None
        });
        response.clone()
    }

    /// Returns the queries that the caller must start.
    pub(super) fn take_queries(&mut self) -> Vec<(MetricRequest, Query)> {
        let MetricSource::Queried(query) = &self.source else {
            return Vec::new();
        };
        self.missing
            .drain(..)
            .map(|request| (request.clone(), query(request)))
            .collect()
    }

    pub(super) fn insert(&mut self, request: MetricRequest, reading: Reading) {
        self.recent.insert(request, Some(reading));
    }

    pub(super) fn remove(&mut self, request: &MetricRequest) {
        self.recent.remove(request);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn identical_requests_share_one_query_until_the_response_is_removed() {
        let mut responses = Responses::new(MetricSource::Queried(Box::new(|_| {
            std::future::pending().boxed_local()
        })));
        assert!((0..2).all(|_| responses.read("/pods", &[]).is_none()));
        let queries = responses.take_queries();
        assert_eq!(queries.len(), 1);

        responses.insert(queries[0].0.clone(), Ok(Arc::default()));
        assert!(responses.read("/pods", &[]).is_some() && responses.take_queries().is_empty());

        responses.remove(&queries[0].0);
        assert!(responses.read("/pods", &[]).is_none());
        assert_eq!(responses.take_queries().len(), 1);
    }
}
