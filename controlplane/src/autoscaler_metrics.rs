//! Lets the autoscalers query the metrics APIs.

use std::sync::Arc;

use futures::FutureExt as _;
use trierarch_apiserver::ApiServer;
use trierarch_apiserver::monitoring::resource_metrics;
use trierarch_controllers::autoscaler::{MetricRequest, MetricSource, Reading};

pub(crate) fn source(server: Arc<ApiServer>) -> MetricSource {
    MetricSource::Queried(Box::new(move |request| {
        read(Arc::clone(&server), request).boxed_local()
    }))
}

async fn read(server: Arc<ApiServer>, request: MetricRequest) -> Reading {
    let query = serde_urlencoded::to_string(&request.query).unwrap_or_default();
    resource_metrics::read(&server, &request.path, &query)
        .await
        .map(Arc::new)
}
