//! `expose`: creates a Service for the pods of a workload.

use std::collections::HashMap;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use trierarch_api::json::{at, items, members, number};
use trierarch_session::{Session, escape};

use super::generated::{self, OverrideArgs};
use crate::commands::create::values::non_empty;
use crate::commands::create::{Common, Creation};
use crate::errors;
use crate::mutate::RecordArgs;
use crate::select::FetchedObject;

/// The name of a Service is a DNS label, which is shorter than the name of a workload may be.
const NAME_LENGTH_MAX: usize = 63;
const NO_SELECTOR: &str = "couldn't retrieve selectors via --selector flag or introspection";

/// Arguments of `expose`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl expose deploy/web --port=80 --target-port=8080
  kubectl expose pod web-1 --name=front --port=80
  kubectl expose rc/store --port=6379 --type=NodePort")]
#[command(mut_arg("field_manager", |flag| flag.default_value("kubectl-expose")))]
pub struct Args {
    /// Object to expose: TYPE NAME or TYPE/NAME
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: trierarch_session::manifest::FileArgs,
    /// Name of the Service [default: the name of the exposed object]
    #[arg(long)]
    pub name: Option<String>,
    /// Comma-separated ports of the Service [default: the containers' ports]
    #[arg(long)]
    pub port: Option<String>,
    /// Number or name of the container port that the Service forwards to [default: the Service's port]
    #[arg(long)]
    pub target_port: Option<String>,
    /// Protocol of the Service: TCP, UDP or SCTP
    #[arg(long)]
    pub protocol: Option<String>,
    /// Type of the Service: ClusterIP, NodePort, LoadBalancer or ExternalName
    #[arg(long = "type")]
    pub kind: Option<String>,
    /// Cluster IP of the Service; None creates a headless Service
    #[arg(long)]
    pub cluster_ip: Option<String>,
    /// Additional external IP address for the Service
    #[arg(long)]
    pub external_ip: Option<String>,
    /// IP address to request from the load balancer
    #[arg(long)]
    pub load_balancer_ip: Option<String>,
    /// Session affinity of the Service: None or ClientIP
    #[arg(long)]
    pub session_affinity: Option<String>,
    /// Label selector for the Service's pods [default: the selector of the exposed object]
    #[arg(long)]
    pub selector: Option<String>,
    /// Comma-separated labels for the Service [default: the labels of the exposed object]
    #[arg(short = 'l', long)]
    pub labels: Option<String>,
    #[command(flatten)]
    overrides: OverrideArgs,
    #[command(flatten)]
    record: RecordArgs,
    #[command(flatten)]
    pub common: Common,
}

/// Creates a Service for the pods of each selected object.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let creation = Creation::new(&args.common)?;
    let (found, mut failures) = generated::sources(session, &args.what, &args.files).await?;

    for exposed in found {
        match expose(session, &args, &creation, &exposed).await {
            Ok(service) => creation.report.show(&service, "exposed")?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

async fn expose(session: &Session, args: &Args, creation: &Creation, exposed: &FetchedObject) -> anyhow::Result<Value> {
    let mut service = build_service(args, &exposed.object);
    // A file may lack what the live object has, such as a selector that the server has filled in.
    if service.is_err()
        && exposed.source.is_some()
        && let Ok(live) = session.get(&exposed.path()).await
    {
        service = build_service(args, &live);
    }

    let service = generated::complete(session, &args.record, service?);
    let namespace = exposed.namespace.as_deref().unwrap_or(&session.namespace);
    creation
        .send(
            session,
            &format!("/api/v1/namespaces/{}/services", escape(namespace)),
            service,
        )
        .await
}

fn build_service(args: &Args, object: &Value) -> anyhow::Result<Value> {
    let selector = service_selector(args, object)?;
    let ports = service_ports(args, &declared_ports(object))?;
    let name: String = match non_empty(&args.name) {
        Some(name) => name.to_owned(),
        None => at(object, "/metadata/name").chars().take(NAME_LENGTH_MAX).collect(),
    };

    let mut spec = json!({"selector": selector});
    if !ports.is_empty() {
        spec["ports"] = json!(ports);
    }
    for (field, value) in [
        ("type", &args.kind),
        ("clusterIP", &args.cluster_ip),
        ("loadBalancerIP", &args.load_balancer_ip),
        ("sessionAffinity", &args.session_affinity),
    ] {
        if let Some(value) = non_empty(value) {
            spec[field] = json!(value);
        }
    }
    if let Some(address) = non_empty(&args.external_ip) {
        spec["externalIPs"] = json!([address]);
    }
    let labels = match non_empty(&args.labels) {
        Some(labels) => crate::commands::label::parse_pairs(labels)?,
        None => object["metadata"]["labels"].clone(),
    };
    let mut service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec, "status": {"loadBalancer": {}}});
    if labels.as_object().is_some_and(|labels| !labels.is_empty()) {
        service["metadata"]["labels"] = labels;
    }
    args.overrides.apply(service)
}

/// Returns the selector from `--selector`, or else the one that matches the pods of `object`.
fn service_selector(args: &Args, object: &Value) -> anyhow::Result<Value> {
    let kind = object["kind"].as_str().unwrap_or_default();
    let selector = match (non_empty(&args.selector), kind) {
        (Some(text), _) => crate::commands::label::parse_pairs(text)?,
        (None, "Pod") => match &object["metadata"]["labels"] {
            Value::Object(labels) if !labels.is_empty() => Value::Object(labels.clone()),
            _ => bail!("{NO_SELECTOR}: the pod has no labels and cannot be exposed"),
        },
        (None, "Service" | "ReplicationController") => match &object["spec"]["selector"] {
            Value::Object(selector) if !selector.is_empty() => Value::Object(selector.clone()),
            _ => bail!("{NO_SELECTOR}: the {kind} has no pod selector set"),
        },
        (None, "Deployment" | "ReplicaSet") => {
            if object["spec"]["selector"]["matchExpressions"]
                .as_array()
                .is_some_and(|terms| !terms.is_empty())
            {
                bail!(
                    "{NO_SELECTOR}: couldn't convert expressions - \"{}\" to map-based selector format",
                    object["spec"]["selector"]["matchExpressions"]
                );
            }
            if members(&object["spec"]["selector"], "matchLabels").next().is_none() {
                bail!(
                    "{NO_SELECTOR}: invalid {}: no selectors, therefore cannot be exposed",
                    kind.to_lowercase()
                );
            }
            object["spec"]["selector"]["matchLabels"].clone()
        }
        (None, other) => bail!("cannot expose a {other}"),
    };
    Ok(selector)
}

/// Returns the number and protocol of each port that a Service, a pod or a pod template declares.
fn declared_ports(object: &Value) -> Vec<(i64, &str)> {
    let spec = object.pointer("/spec/template/spec").unwrap_or(&object["spec"]);
    let of_service = items(spec, "ports").map(|port| (port, "port"));
    let of_containers = items(spec, "containers")
        .flat_map(|container| items(container, "ports"))
        .map(|port| (port, "containerPort"));

    of_service
        .chain(of_containers)
        .map(|(port, field)| (number(port, field), port["protocol"].as_str().unwrap_or("TCP")))
        .collect()
}

/// Returns the Service's ports: those in `--port`, or else all that are `declared`.
fn service_ports(args: &Args, declared: &[(i64, &str)]) -> anyhow::Result<Vec<Value>> {
    let mut numbers = Vec::new();
    let mut declared_protocols: HashMap<i64, Vec<&str>> = HashMap::new();
    for &(number, protocol) in declared {
        let known = declared_protocols.entry(number).or_default();
        if known.is_empty() {
            numbers.push(number);
        }
        if !known.contains(&protocol) {
            known.push(protocol);
        }
    }

    if let Some(text) = non_empty(&args.port) {
        numbers = text
            .split(',')
            .map(|port| port.parse::<i64>().with_context(|| format!("invalid port {port:?}")))
            .collect::<anyhow::Result<_>>()?;
    }
    if numbers.is_empty() && args.cluster_ip.as_deref() != Some("None") {
        bail!("couldn't find port via --port flag or introspection");
    }

    let mut ports = Vec::new();
    for (index, number) in numbers.iter().enumerate() {
        let protocols = match (non_empty(&args.protocol), declared_protocols.get(number)) {
            (None, Some(declared)) => declared.clone(),
            (given, _) => vec![given.unwrap_or("TCP")],
        };
        let target = match non_empty(&args.target_port) {
            Some(text) => text.parse::<u64>().map_or_else(|_name| json!(text), |port| json!(port)),
            None => json!(number),
        };

        for protocol in &protocols {
            let mut port = json!({"port": number, "protocol": protocol, "targetPort": target});
            if protocols.len() > 1 {
                port["name"] = json!(format!("port-{}-{}", index + 1, protocol.to_lowercase()));
            } else if numbers.len() > 1 {
                port["name"] = json!(format!("port-{}", index + 1));
            }
            ports.push(port);
        }
    }
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn service_defaults_come_from_the_workload() {
        let deployment = json!({"kind": "Deployment", "metadata": {"name": "web", "labels": {"app": "web"}},
            "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {"spec": {"containers": [{"ports": [{"containerPort": 53, "protocol": "UDP"}]}]}}}});
        let make = |words: &str| {
            build_service(
                &Line::try_parse_from(words.split(' ')).expect("flags").args,
                &deployment,
            )
        };
        let plain = make("expose deploy/web").expect("a service");
        assert_eq!(
            plain["spec"],
            json!({"ports": [{"port": 53, "protocol": "UDP", "targetPort": 53}], "selector": {"app": "web"}})
        );
        let customized =
            make("expose deploy/web --port=80 --target-port=http --type=NodePort --name=front").expect("a service");
        assert_eq!(
            (
                &customized["metadata"]["name"],
                &customized["spec"]["ports"][0]["targetPort"],
                &customized["spec"]["type"]
            ),
            (&json!("front"), &json!("http"), &json!("NodePort"))
        );
        let two = make("expose deploy/web --port=80,81").expect("a service");
        assert_eq!(two["spec"]["ports"][1]["name"], "port-2");
    }

    #[test]
    fn a_port_is_exposed_once_per_protocol_and_a_headless_service_needs_none() {
        let args = Line::parse_from(["expose", "--cluster-ip=None"]).args;
        let ports = service_ports(&args, &[(53, "UDP"), (80, "TCP"), (53, "TCP")]).unwrap();
        let names: Vec<&str> = ports.iter().map(|port| at(port, "/name")).collect();

        assert_eq!(names, ["port-1-udp", "port-1-tcp", "port-2"]);
        assert!(service_ports(&args, &[]).unwrap().is_empty());
    }
}
