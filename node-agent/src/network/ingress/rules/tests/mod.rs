//! Tests of the table that the agent builds from Ingresses.

mod gateways;

use std::sync::Arc;

use serde_json::json;
use trierarch_api::claims;
use trierarch_api::ingress::{CLASS, SHARE_ANNOTATION, outline};

use super::*;

fn path(path: &str, port: Value) -> Value {
    json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": "web", "port": port}}})
}

/// Returns an Ingress that claimed `host` at `revision`, with one path and one `tls` entry.
fn ingress(namespace: &str, host: &str, revision: u64, tls_host: &str) -> Value {
    let mut ingress = json!({"metadata": {"namespace": namespace}, "spec": {
        "rules": [{"host": host, "http": {"paths": [path(&format!("/{namespace}"), json!({"number": 80}))]}}],
        "tls": [{"secretName": "tls", "hosts": [tls_host]}],
    }});
    claims::write(
        &mut ingress,
        &[host, tls_host].map(|host| (host.to_owned(), revision)).into(),
    );
    ingress
}

/// Compiles Ingresses in a cluster where the Service `a/web` has 200 endpoints, and the namespace `b` has ExternalName
/// Services. Returns the table and, for each key pair, the namespace of its Secret.
fn compiled(ingresses: &[Value]) -> (Table, Vec<String>) {
    let key = ("a".to_owned(), "web".to_owned());
    let ports = json!([{"name": "http", "port": 80}, {"name": "tls", "port": 443, "appProtocol": "https"}]);
    let service = json!({"metadata": {"annotations": {"trierarch.io/share-with": "x, b"}}, "spec": {"ports": ports}});
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080}],
        "endpoints": Vec::from_iter((0..200).map(|host| json!({"addresses": [format!("10.0.0.{host}")]}))),
    });
    let mut services: Reflected<Service> = [(key.clone(), Arc::new(serde_json::from_value(service).unwrap()))].into();
    for (name, target) in [
        ("alias", "web.a.svc.cluster.local."),
        ("outside", "web.a"),
        ("cycle", "cycle.b.svc"),
    ] {
        let service = json!({"spec": {"type": "ExternalName", "externalName": target}});
        services.insert(
            ("b".into(), name.into()),
            Arc::new(serde_json::from_value(service).unwrap()),
        );
    }
    let alias = Arc::clone(&services[&("b".to_owned(), "alias".to_owned())]);
    services.insert(("c".into(), "alias".into()), alias);
    let slices = [(key, Arc::new(serde_json::from_value(slice).unwrap()))].into();
    let (ingresses, snapshot) = (
        Vec::from_iter(ingresses),
        crate::network::services::snapshot_of(&services, &slices, "n1"),
    );
    let gateways = Plan::default();
    let compiled = compile(&Inputs {
        ingresses: &ingresses,
        assignments: &[],
        gateways: &gateways,
        snapshot: &snapshot,
        services: &services,
        cluster_domain: "cluster.local",
        families: &Family::ALL,
    });
    let namespaces = compiled.secrets.iter().map(|(namespace, _)| (*namespace).to_owned());
    (compiled.table, namespaces.collect())
}

/// Returns the paths of a host, and the namespaces of the certificates that are bound to it, both by precedence.
fn served(ingresses: &[Value], host: &str) -> (String, String) {
    let (table, namespaces) = compiled(ingresses);
    let bindings = table
        .bindings
        .iter()
        .filter(|binding| binding.hosts.iter().any(|name| name == host));
    (
        table.hosts[host]
            .routes
            .iter()
            .map(|route| route.path.as_deref().unwrap_or("default"))
            .collect(),
        bindings.map(|binding| namespaces[binding.key_pair].as_str()).collect(),
    )
}

#[test]
fn an_older_ingress_with_a_later_claim_gets_neither_paths_nor_the_certificate_until_the_owner_shares() {
    let mut ingresses = [ingress("b", "x.org", 9, "x.org"), ingress("a", "x.org", 5, "x.org")];
    ingresses[0]["spec"]["defaultBackend"] = json!({});
    assert_eq!(served(&ingresses, "x.org"), ("/a".into(), "a".into()));
    assert_eq!(compiled(&ingresses).0.hosts["x.org"].tenants, [0]);
    ingresses[1]["metadata"]["annotations"][SHARE_ANNOTATION] = "b".into();
    assert_eq!(served(&ingresses, "x.org"), ("/a/bdefault".into(), "ab".into()));
}

#[test]
fn a_host_that_was_shared_before_claims_were_recorded_is_served_as_before() {
    let ingresses = [ingress("b", "x.org", 0, "x.org"), ingress("a", "x.org", 0, "x.org")];
    assert_eq!(served(&ingresses, "x.org"), ("/b/a".into(), "ba".into()));
}

#[test]
fn a_certificate_for_the_host_of_another_namespace_is_kept_only_from_before_the_upgrade() {
    for (revision, certificates) in [(0, "ab"), (9, "a")] {
        let ingresses = [
            ingress("b", "y.org", revision, "x.org"),
            ingress("a", "x.org", 0, "x.org"),
        ];
        assert_eq!(served(&ingresses, "x.org").1, certificates);
    }
}

#[test]
fn of_the_certificates_for_an_unowned_wildcard_the_first_claim_wins() {
    let (table, namespaces) = compiled(&[ingress("b", "b.org", 9, "*.x.org"), ingress("a", "a.org", 5, "*.x.org")]);
    assert_eq!(namespaces[table.bindings[0].key_pair], "a");
}

#[test]
fn each_namespace_keeps_its_own_wildcard_certificate() {
    let ingresses = [
        ingress("b", "b.x.org", 5, "*.x.org"),
        ingress("a", "a.x.org", 9, "*.x.org"),
    ];
    assert_eq!(served(&ingresses, "a.x.org"), ("/a".into(), "a".into()));
    assert_eq!(served(&ingresses, "b.x.org"), ("/b".into(), "b".into()));
}

#[test]
fn a_secret_and_a_list_of_endpoints_appear_once_however_often_they_are_named() {
    let rule = |number| {
        let paths = [path("/", json!({"number": 80})), path("/a", json!({"name": "http"}))];
        json!({"host": format!("h{number}.test"), "http": {"paths": paths}})
    };
    let tls = |number| json!({"secretName": "big", "hosts": [format!("h{number}.test")]});
    let ingress = json!({"metadata": {"namespace": "a"}, "spec": {
        "rules": Vec::from_iter((0..60).map(rule)), "tls": Vec::from_iter((0..60).map(tls)),
    }});
    let (table, secrets) = compiled(&[ingress.clone(), ingress.clone()]);
    assert_eq!((secrets.len(), table.bindings.len(), table.hosts.len()), (1, 120, 60));
    assert_eq!(
        Vec::from_iter(table.backends.iter().map(|backend| backend.endpoints.len())),
        [200]
    );
    assert!(json!(table).to_string().len() < 4 * ingress.to_string().len());
}

/// Returns the outline of an Ingress for a path of `x.org`. `service` has the form `NAMESPACE/NAME`.
fn annotated(prefix: &str, service: &str, port: u16, annotations: &[(&str, &str)]) -> Value {
    let (namespace, name) = service.split_once('/').unwrap();
    let mut path = path(prefix, json!({"number": port}));
    path["backend"]["service"]["name"] = name.into();
    let annotations = annotations
        .iter()
        .map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value));
    let mut outline = outline(&json!({
        "metadata": {"namespace": namespace, "annotations": Value::from_iter(annotations)},
        "spec": {"ingressClassName": CLASS, "rules": [{"host": "x.org", "http": {"paths": [path]}}]},
    }));
    outline["metadata"] = json!({"namespace": namespace, "name": "site"});
    outline
}

#[test]
fn the_owners_oldest_client_certificate_check_covers_the_host() {
    // Returns the verify depth of the host's check. A check that admits no client has none.
    let depth = |ingresses: &[(&str, &str, &str)]| {
        let mut owner = ingress("a", "x.org", 5, "x.org");
        owner["metadata"]["annotations"][SHARE_ANNOTATION] = "b".into();
        let others = ingresses.iter().map(|(service, name, value)| {
            let mut other = annotated("/", service, 80, &[("auth-tls-secret", "ca"), (name, value)]);
            claims::write(&mut other, &[("x.org".to_owned(), 9)].into());
            other
        });
        let (table, _) = compiled(&Vec::from_iter(others.chain([owner])));
        let options = &table.options[*table.host_options.get("x.org")?];
        Some(options.client_certificate.as_ref()?.intermediates_max)
    };
    let deep = |service, depth| (service, "auth-tls-verify-depth", depth);
    let (guest, stranger) = (deep("b/web", "1"), deep("c/web", "1"));
    assert_eq!(depth(&[guest, stranger, ("b/web", "auth-tls-match-cn", "a")]), None);
    assert_eq!(depth(&[guest, deep("a/web", "2"), deep("a/web", "3")]), Some(Some(2)));
    assert_eq!(depth(&[("a/web", "auth-tls-verify-client", "off")]), None);
    assert_eq!(depth(&[("a/web", "auth-tls-match-cn", "a")]), Some(None));
    assert_eq!(depth(&[("a/web", "auth-tls-secret", "other/ca")]), Some(None));
}

#[test]
fn an_external_name_leads_to_endpoints_or_to_a_host() {
    let table = |service| compiled(&[annotated("/", service, 80, &[])]).0;
    assert_eq!(table("b/alias").backends[0].endpoints.len(), 200);
    assert_eq!(
        table("b/outside").backend_options[&0].external,
        Some(("web.a".into(), 80))
    );
    assert!(table("c/alias").backends.is_empty(), "a/web is not shared with c");
    assert_eq!(table("b/cycle").hosts["x.org"].routes[0].backend, None);
}

#[test]
fn the_backend_protocol_overrides_that_of_the_port() {
    for (port, protocol, expected) in [
        (80, "", (false, false)),
        (443, "", (true, false)),
        (443, "HTTP", (false, false)),
        (80, "grpcs", (true, true)),
    ] {
        let (table, _) = compiled(&[annotated("/", "a/web", port, &[("backend-protocol", protocol)])]);
        let is_tls = table.backend_options.values().any(|options| options.tls.is_some());
        assert_eq!((is_tls, table.backends[0].is_h2c), expected, "{port} {protocol}");
    }
}

#[test]
fn a_path_that_equals_the_rewrite_target_is_not_rewritten() {
    for (path, rewrite) in [("/", None), ("/app", Some("/"))] {
        let (table, _) = compiled(&[annotated(path, "a/web", 80, &[("rewrite-target", "/")])]);
        let options = &table.options[table.hosts["x.org"].routes[0].options.unwrap()];
        assert_eq!(options.rewrite.as_deref(), rewrite);
        assert_eq!(options.source, ("a".into(), "site".into()));
    }
}

#[test]
fn an_auth_url_leads_to_a_service_or_an_open_route_and_never_to_the_protected_application() {
    for (url, backend) in [
        ("http://web.a.svc.cluster.local/check", Some(1)),
        ("http://absent.a.svc/check", None),
        ("http://absent/check", None),
        ("http://web.a/check", None),
        ("https://$host/oauth2/auth", Some(1)),
        ("https://$host/app/auth", None),
        ("https://$host/other", None),
    ] {
        let (table, _) = compiled(&[
            annotated("/app", "a/web", 443, &[("auth-url", url)]),
            annotated("/oauth2", "a/web", 80, &[]),
            annotated("/", "a/web", 443, &[]),
        ]);
        assert_eq!(
            table.options[0].external_auth.as_ref().unwrap().backend,
            backend,
            "{url}"
        );
    }
}

#[test]
fn a_restricted_path_without_a_type_refuses_longer_names() {
    let mut outline = annotated("/admin", "a/web", 80, &[("denylist-source-range", "10.0.0.0/8")]);
    outline["configured"]["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "ImplementationSpecific".into();
    let (table, _) = compiled(&[outline]);
    let refusals = table.hosts["x.org"]
        .routes
        .iter()
        .map(|route| Some(route.refusal?.is_string_prefix));
    assert_eq!(Vec::from_iter(refusals), [None, Some(true)]);
}

#[test]
fn a_restricted_path_that_looks_like_an_expression_does_not_fall_through() {
    let (table, _) = compiled(&[annotated("/v[0-9]/admin", "a/web", 80, &[("auth-url", "http://web/")])]);
    assert!(table.hosts["x.org"].routes[1].refusal.is_some());
}

#[test]
fn a_canary_has_no_routes() {
    let ingresses = [
        annotated("/new", "a/web", 80, &[("canary", "true")]),
        annotated("/", "a/web", 80, &[]),
    ];
    assert_eq!(served(&ingresses, "x.org").0, "/");
}

#[test]
fn a_guest_of_a_host_cannot_become_its_authentication_server() {
    let mut owner = annotated("/", "a/web", 80, &[("auth-url", "https://$host/oauth2/auth")]);
    owner["metadata"]["annotations"][SHARE_ANNOTATION] = "b".into();
    let mut guest = annotated("/oauth2", "b/outside", 80, &[]);
    claims::write(&mut guest, &[("x.org".to_owned(), 9)].into());
    let (table, _) = compiled(&[owner, guest]);
    assert!(table.hosts["x.org"].routes[1].backend.is_some());
    assert_eq!(table.options[0].external_auth.as_ref().unwrap().backend, None);
}

#[test]
fn an_auth_url_that_must_be_verified_is_never_reached_without_verification() {
    let tls = |url: &str, secret: &str| {
        let annotations = [
            ("auth-url", url),
            ("auth-ssl-verify", "true"),
            ("auth-ssl-secret", secret),
        ];
        let (table, _) = compiled(&[
            annotated("/", "a/web", 80, &annotations),
            annotated("/auth", "a/web", 80, &[]),
        ]);
        let backend = table.options[0].external_auth.as_ref().unwrap().backend?;
        let tls = table.backend_options[&backend].tls.clone().unwrap();
        Some((tls.server_name.unwrap(), tls.authorities, tls.trusts_system_roots))
    };
    assert_eq!(tls("https://login.test/", ""), Some(("login.test".into(), None, true)));
    assert_eq!(
        tls("https://web.a.svc/", "ca"),
        Some(("web.a.svc".into(), Some(0), false))
    );
    assert_eq!(
        [tls("http://web.a.svc/", "ca"), tls("https://$host/auth", "")],
        [None, None]
    );
}

#[test]
fn a_url_as_the_rewrite_target_is_a_redirect() {
    let (table, _) = compiled(&[annotated(
        "/(.*)",
        "a/web",
        80,
        &[("rewrite-target", "https://y.org/$1")],
    )]);
    let options = &table.options[0];
    assert_eq!(options.redirect, Some((302, "https://y.org/$1$is_args$args".into())));
    assert!(options.has_regex_paths && options.rewrite.is_none());
}

#[test]
fn a_redirect_covers_a_host_without_paths_unless_another_namespace_owns_it() {
    let without_paths = |annotations: &[(&str, &str)]| {
        let mut outline = annotated("/", "a/web", 80, annotations);
        outline["spec"]["rules"] = json!([{"host": "x.org"}, {}]);
        trierarch_api::json::unset(&mut outline["configured"], "spec");
        claims::write(&mut outline, &[("x.org".to_owned(), 9)].into());
        outline
    };
    assert_eq!(served(&[without_paths(&[])], "x.org").0, "");

    let moved = || without_paths(&[("permanent-redirect", "https://y.org")]);
    let (table, _) = compiled(&[moved()]);
    let options = &table.options[table.hosts["x.org"].routes[0].options.unwrap()];
    assert_eq!(options.redirect, Some((301, "https://y.org".to_owned())));
    assert_eq!(table.hosts.values().map(|host| host.routes.len()).sum::<usize>(), 1);

    for (owner, routes) in [("a", "/adefault"), ("b", "/b")] {
        assert_eq!(
            served(&[ingress(owner, "x.org", 5, "x.org"), moved()], "x.org").0,
            routes
        );
    }
}
