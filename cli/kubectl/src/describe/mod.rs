//! `describe`: a human-readable view of an object and its related objects. The formatters are pure functions, and this
//! file chooses one and fetches its inputs.

mod certificate;
pub mod generic;
pub mod network;
pub mod node;
pub mod parts;
pub mod pod;
mod quota;
mod related;
pub mod rules;
mod sheet;
mod storage;
#[cfg(test)]
mod tests;
pub mod workload;

use jiff::Timestamp;
use trierarch_console::{clock, tabs};
use trierarch_session::{Session, escape};

use self::related::Related;
use super::select::FetchedObject;

/// Returns the description of an object. Related objects are listed in pages of `chunk` items.
///
/// # Errors
/// Returns an error if related objects that the description needs cannot be read.
pub async fn describe(
    session: &Session,
    found: &FetchedObject,
    show_events: bool,
    chunk: u32,
) -> anyhow::Result<String> {
    let related = Related { session, found, chunk };
    if let Some(text) = Box::pin(kind_without_events(&related)).await {
        return Ok(tabs::describe(&text));
    }

    let now = clock::now();
    let mut text = Box::pin(kind_with_events(&related, now)).await?;

    // A user who may not list events still gets the rest.
    if show_events && let Ok(events) = related.events().await {
        if !parts::list(&events["items"]).is_empty() {
            return Ok(tabs::describe(&text) + &parts::events(&events, now));
        }
        text.push_str("Events:\t<none>\n");
    }
    Ok(tabs::describe(&text))
}

/// Describes the object if its kind never has a section of events.
async fn kind_without_events(related: &Related<'_>) -> Option<String> {
    let FetchedObject {
        resource, object, name, ..
    } = related.found;

    Some(match (resource.group.as_str(), resource.kind.as_str()) {
        ("", "Secret") => generic::secret(object),
        ("", "LimitRange") => quota::limit_range(object),
        ("", "ResourceQuota") => quota::resource_quota(object),
        ("", "Namespace") => {
            let path = format!("/api/v1/namespaces/{}", escape(name));
            let quotas = related.list(&format!("{path}/resourcequotas"), "", "").await.ok();
            let limits = related.list(&format!("{path}/limitranges"), "", "").await.ok();
            quota::namespace(object, quotas.as_ref(), limits.as_ref())
        }
        ("networking.k8s.io", "NetworkPolicy") => network::policy::describe(object),
        ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => generic::role(object),
        ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => generic::binding(object),
        _ => return None,
    })
}

/// Describes an object of any other kind, up to its events.
async fn kind_with_events(related: &Related<'_>, now: Timestamp) -> anyhow::Result<String> {
    let FetchedObject {
        resource, object, name, ..
    } = related.found;

    Ok(match (resource.group.as_str(), resource.kind.as_str()) {
        ("", "Pod") => pod::describe(object, now),
        ("", "Node") => describe_node(related, now).await,
        ("", "Service") => network::service(object, &related.endpoint_slices(name).await.unwrap_or_default()),
        ("", "Endpoints") => network::endpoints(object),
        ("", "ConfigMap") => generic::config_map(object),
        ("", "ServiceAccount") => generic::service_account(object),
        ("", "PersistentVolume") => storage::volume::describe(object, now),
        ("", "PersistentVolumeClaim") => {
            let pods = related.list(&related.path("/api/v1", "pods"), "", "").await?;
            storage::claim::describe(object, parts::list(&pods["items"]), now)
        }
        ("apps", "Deployment") => workload::deployment(object, &related.owned("/apis/apps/v1", "replicasets").await?),
        ("apps", "ReplicaSet" | "DaemonSet" | "StatefulSet") | ("", "ReplicationController") => {
            workload::pod_controller(object, &related.owned("/api/v1", "pods").await?)
        }
        ("autoscaling", "HorizontalPodAutoscaler") if resource.version == "v1" => {
            let latest = related.get("/apis/autoscaling/v2", &resource.plural, name).await?;
            workload::autoscaler::describe(&latest)
        }
        ("autoscaling", "HorizontalPodAutoscaler") => workload::autoscaler::describe(object),
        ("batch", "Job") => workload::batch::job(object),
        ("batch", "CronJob") => workload::batch::cron_job(object),
        ("certificates.k8s.io", "CertificateSigningRequest") => certificate::describe(object)?,
        ("discovery.k8s.io", "EndpointSlice") => network::endpoint_slice(object),
        ("networking.k8s.io", "Ingress") => network::ingress::describe(object, &related.backends().await),
        ("networking.k8s.io", "IngressClass") => network::ingress::class(object),
        ("networking.k8s.io", "IPAddress") => network::addresses::ip_address(object),
        ("networking.k8s.io", "ServiceCIDR") => network::addresses::service_cidr(object),
        ("policy", "PodDisruptionBudget") => workload::disruption_budget(object),
        ("scheduling.k8s.io", "PriorityClass") => generic::priority_class(object),
        ("storage.k8s.io", "CSINode") => storage::drivers::csi_node(object),
        ("storage.k8s.io", "StorageClass") => storage::drivers::storage_class(object),
        ("storage.k8s.io", "VolumeAttributesClass") => storage::drivers::attributes_class(object),
        _ => generic::any_kind(object),
    })
}

async fn describe_node(related: &Related<'_>, now: Timestamp) -> String {
    let name = &related.found.name;
    let on_node = format!("spec.nodeName={name}");
    let running = format!("{on_node},status.phase!=Failed,status.phase!=Succeeded");
    let lease_path = format!(
        "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}",
        escape(name)
    );

    let pods = related.list("/api/v1/pods", "", &running).await.ok();
    let lease = related.session.get(&lease_path).await.ok();
    let slices = related
        .list("/apis/resource.k8s.io/v1/resourceslices", "", &on_node)
        .await
        .ok();

    node::describe(
        &related.found.object,
        lease.as_ref(),
        pods.as_ref(),
        slices.as_ref(),
        now,
    )
}
