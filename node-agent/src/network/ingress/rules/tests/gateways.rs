//! Tests of the Service rules and the table that the agent builds from Gateways, beside an Ingress.

use std::net::Ipv4Addr;

use trierarch_gateway::{GROUP, Name, Objects, resolve, wanted_class, wanted_service};
use trierarch_ingress::KeyPair;
use trierarch_ingress::ports::Filter;
use trierarch_network::ingress_peer::GATEWAY_PORT;
use trierarch_network::services::tracer::{Packet, TraceContext, Verdict, trace_of};
use trierarch_network::{Protocol, ServiceRulesConfig};

use super::*;
use crate::network::gateway::{Cluster, Loaded, redirect_to_proxy};

const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"namespace": "a", "name": name, "uid": name}, "spec": spec})
}

fn cache<T: serde::de::DeserializeOwned>(objects: &[Value]) -> Reflected<T> {
    Reflected::from_iter(objects.iter().map(|object| {
        let Name { namespace, name } = Name::of(object);
        (
            (namespace.into(), name.into()),
            Arc::new(T::deserialize(object).unwrap()),
        )
    }))
}

fn backend_service() -> Value {
    let ports = json!([{"name": "http", "port": 80}, {"name": "tls", "port": 443}]);
    object("web", json!({"clusterIP": "None", "ports": ports}))
}

/// Returns the table, the input of the Service rules and what was looked up. `edit` receives the Gateway's Service.
fn served(edit: impl FnOnce(&mut Vec<Value>)) -> (Table, Arc<ServiceSnapshot>, Cluster) {
    let listener = |name| {
        json!({"name": name, "hostname": name, "port": 443, "protocol": "HTTPS",
        "tls": {"certificateRefs": [{"name": "tls"}]}})
    };
    let listeners = ["x.test", "y.test"].map(listener);
    let gateway = object("edge", json!({"gatewayClassName": "trierarch", "listeners": listeners}));
    let [plain, secure] = [80, 443].map(|port| json!({"name": "web", "port": port}));
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": plain}});
    let rules = json!([
        {"backendRefs": [secure, plain, {"name": "missing", "port": 80}]},
        {"filters": [mirror, {"type": "CORS", "cors": {"allowMethods": ["GET", "PUT"]}}]},
    ]);
    let route = object(
        "route",
        json!({"parentRefs": [{"group": GROUP, "name": "edge"}], "rules": rules}),
    );
    let policy = json!({"targetRefs": [{"group": "", "kind": "Service", "name": "web", "sectionName": "tls"}],
        "validation": {"hostname": "web.test", "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]}});
    let (class, policy) = (wanted_class(), object("policy", policy));
    let objects = Objects {
        classes: vec![&class],
        gateways: vec![&gateway],
        http_routes: vec![&route],
        policies: vec![&policy],
        ..Objects::default()
    };
    let cluster = Cluster {
        services: Arc::new(cache(&[backend_service()])),
        ..Cluster::default()
    };
    let resolution = resolve(&objects, &cluster);
    let mut service = wanted_service(&resolution.gateways[0]).unwrap();
    service["spec"]["clusterIP"] = json!("10.96.0.5");
    service["spec"]["ports"][0]["nodePort"] = json!(30_443);
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}});
    let mut services = vec![service, backend_service()];
    edit(&mut services);
    let slice = json!({"metadata": {"namespace": "a", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": [{"addresses": ["10.244.0.2"]}]});
    let services = cache(&services);
    let mut snapshot = Arc::new(crate::network::services::snapshot_of(&services, &cache(&[slice]), "n1"));
    let node_ips = [NODE.into(), "2001:db8::1".parse().unwrap()];
    let frontends = redirect_to_proxy(&mut snapshot, &services, &node_ips, &node_ips);
    let loaded = Loaded::new(Arc::new(Plan::new(&resolution)), &|_| KeyPair::default(), &|key| {
        key.1.clone()
    });
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let mut ingress = object(
        "site",
        json!({"ingressClassName": "trierarch", "defaultBackend": backend}),
    );
    ingress["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/proxy-ssl-verify": "on"});
    let mut outline = outline(&ingress);
    outline["metadata"] = ingress["metadata"].take();
    let ingresses = [&outline];
    let mut compiled = compile(&Inputs {
        ingresses: &ingresses,
        assignments: &[],
        gateways: &loaded.plan,
        snapshot: &snapshot,
        services: &services,
        cluster_domain: "cluster.local",
        families: &Family::ALL,
    });
    compiled.table.key_pairs = vec![KeyPair::default()];
    compiled.table.files = vec![String::new(); compiled.files.len()];
    loaded.add_to(&mut compiled.table, &compiled.gateway_backends, &frontends);
    (compiled.table, snapshot, cluster)
}

#[test]
fn gateways_share_backends_and_key_pairs_with_ingresses() {
    let (table, ..) = served(|_| {});
    assert_eq!(
        (table.rules.len(), table.backends.len(), table.key_pairs.len()),
        (2, 2, 1)
    );
    let shares = Vec::from_iter(table.rules[0].backends.iter().map(|share| share.backend));
    assert_eq!(shares, [Some(1), Some(0), None]);
    assert_eq!(table.backends[0].endpoints[0].to_string(), "10.244.0.2:8080");
    assert!(matches!(
        table.rules[1].filters[..],
        [Filter::Mirror { backend: 0, .. }]
    ));
    let cors = |rule: usize| Some(table.options[table.rules[rule].options].cors.as_ref()?.methods.as_str());
    assert_eq!([cors(0), cors(1)], [None, Some("GET, PUT")]);
    let tls = table.backend_options[&1].tls.as_ref().unwrap();
    assert_eq!(
        (tls.server_name.as_deref(), tls.authorities),
        (Some("web.test"), Some(1))
    );
    assert_eq!(table.files, ["", "ca\n"]);
}

#[test]
fn a_gateway_has_only_the_destinations_that_the_rules_give_its_own_service() {
    let check = |edit: &dyn Fn(&mut Vec<Value>), expected: &str| {
        let destinations = served(edit).0.ports.into_iter().flat_map(|port| port.destinations);
        assert_eq!(
            Vec::from_iter(destinations.map(|to| to.to_string())).join(" "),
            expected
        );
    };
    let all = "10.96.0.5:443 192.0.2.1:30443 192.0.2.9:443";
    check(&|list| list[0]["spec"]["externalIPs"] = json!(["192.0.2.7"]), all);
    check(
        &|list| list[0]["metadata"]["ownerReferences"][0]["uid"] = json!("old"),
        "",
    );
    let on_nodes = json!([{"type": trierarch_api::node_ports::ASSIGNED_CONDITION, "status": "True",
        "message": "192.0.2.9", "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
    let with_unready_node = "10.96.0.5:443 192.0.2.1:443 192.0.2.1:30443 192.0.2.9:443";
    check(
        &|list| list[0]["status"]["conditions"] = on_nodes.clone(),
        with_unready_node,
    );
    let add_ipv6 = |list: &mut Vec<Value>| {
        list[0]["status"]["conditions"] = on_nodes.clone();
        list[0]["spec"]["clusterIPs"] = json!(["10.96.0.5", "fd01::5"]);
    };
    check(
        &add_ipv6,
        &format!("{with_unready_node} [2001:db8::1]:443 [2001:db8::1]:30443 [fd01::5]:443"),
    );
    let forge = |list: &mut Vec<Value>, status: Value| {
        let spec = json!({"clusterIP": "10.96.0.6", "externalIPs": ["192.0.2.9"], "ports": [{"port": 443}]});
        list.push(json!({"metadata": list[0]["metadata"], "spec": spec, "status": status}));
        list[2]["metadata"]["namespace"] = json!("tenant");
    };
    check(&|list| forge(list, json!({})), all);
    let move_address = |list: &mut Vec<Value>| forge(list, list[0]["status"].clone());
    check(&move_address, "10.96.0.5:443 192.0.2.1:30443");
}

#[test]
fn admitted_clients_reach_the_proxy_with_their_own_address() {
    let (table, snapshot, _) = served(|list| list[0]["spec"]["loadBalancerSourceRanges"] = json!(["192.0.2.0/24"]));
    let node = ServiceRulesConfig {
        node_ips: vec![NODE],
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/12".parse().unwrap(),
        local_ips: Vec::new(),
    };
    let rules = trierarch_network::services::rules::rules_of(&snapshot, &node);
    for source in ["192.0.2.1", "192.0.2.50", "10.244.0.2", "198.51.100.1"] {
        for to in &table.ports[0].destinations {
            let packet = Packet {
                source: source.parse().unwrap(),
                destination: to.ip().to_string().parse().unwrap(),
                protocol: Protocol::Tcp,
                port: to.port(),
            };
            let (draw, remembered) = (&mut |_| 0, &mut BTreeSet::new());
            let expected = match to.to_string().as_str() {
                "192.0.2.9:443" if !source.starts_with("192.") => Verdict::Dropped,
                _ => Verdict::Sent {
                    to: (NODE, GATEWAY_PORT),
                    masqueraded: false,
                },
            };
            let verdict = trace_of(&rules, &node, packet, &mut TraceContext { draw, remembered });
            assert_eq!(verdict, expected, "{source} to {to}");
        }
    }
}

#[test]
fn only_the_services_that_routes_name_cause_another_resolution() {
    let (.., cluster) = served(|_| {});
    for (name, is_outdated) in [("other", false), ("missing", true), ("web", true)] {
        let services = cache(&[backend_service(), object(name, json!({}))]);
        assert_eq!(cluster.is_outdated(&services), is_outdated, "{name}");
    }
}
