use serde_json::json;

use super::*;
use crate::contracts::ingress::CLASS;
use crate::model::kind::{GroupResource, Kind};

struct Stored(Vec<(GroupResource, Arc<Object>)>);

impl Snapshot for Stored {
    fn revision(&self) -> u64 {
        1
    }

    fn get(&self, resource: &GroupResource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let mut all = self.list(resource, Some(namespace)).into_iter();
        all.find(|object| object.name == name)
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Object>> {
        let of_resource = self.0.iter().filter(|(own, _)| own == resource);
        let objects = of_resource.map(|(_, object)| Arc::clone(object));
        objects
            .filter(|object| namespace.is_none_or(|namespace| object.namespace == namespace))
            .collect()
    }

    fn by_term(&self, resource: &GroupResource, namespace: Option<&str>, term: &IndexTerm) -> Vec<Arc<Object>> {
        let mut all = self.list(resource, namespace);
        all.retain(|object| IndexTerm::of(&object.value()).contains(&term.to_bytes()));
        all
    }
}

fn ingress(path: &str, service: &str, annotation: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let annotations = annotation.split(' ').filter_map(|pair| pair.split_once('='));
    let annotations = annotations.map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), value));
    json!({
        "metadata": {"namespace": "a", "name": "site", "annotations": Value::from_iter(annotations)},
        "spec": {"ingressClassName": CLASS, "rules": [{"host": "a.test", "http": {"paths": [
            {"path": path, "pathType": "Prefix", "backend": backend},
        ]}}]},
    })
}

fn cluster() -> Stored {
    let service = |port: u16| json!({"spec": {"ports": [{"port": port}]}});
    let alias = |host: &str| json!({"spec": {"type": "ExternalName", "externalName": host}});
    let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "named"}}, "addressType": "FQDN"});
    let mut many = ingress("/0", "web", "use-regex=true");
    let paths = (1..PATTERNS_PER_NAMESPACE_MAX).map(|number| json!({"path": format!("/{number}")}));
    many["spec"]["rules"][0]["http"]["paths"] = paths.collect();
    let objects = [
        (SERVICES, "a/web", service(80)),
        (SERVICES, "a/other-port", service(81)),
        (SERVICES, "a/named", service(80)),
        (SERVICES, "b/sso", service(80)),
        (SERVICES, "a/foreign", alias("sso.b.svc.cluster.local")),
        (SERVICES, "a/outside", alias("example.org")),
        (SERVICES, "a/cycle", alias("cycle.a.svc")),
        (ENDPOINT_SLICES, "a/named", slice),
        (SECRETS, "a/users", json!({"data": {"auth": "eA=="}})),
        (
            SECRETS,
            "a/revoked",
            json!({"data": {"ca.crt": "eA==", "ca.crl": "eA=="}}),
        ),
        (INGRESSES, "a/login", ingress("/oauth2", "web", "")),
        (INGRESSES, "a/many", many),
    ];
    let kind = Arc::new(Kind::namespaced("example.org", "v1", "Thing", "things", "thing"));
    Stored(Vec::from_iter(objects.map(|(resource, key, mut value)| {
        let (namespace, name) = key.split_once('/').unwrap();
        value["metadata"]["namespace"] = namespace.into();
        value["metadata"]["name"] = name.into();
        (
            resource,
            Arc::new(Object::from_value(Arc::clone(&kind), &value, 1).unwrap()),
        )
    })))
}

#[test]
fn an_ingress_gets_one_warning_for_what_will_not_be_served() {
    let cluster = cluster();
    for (path, service, annotation, expected) in [
        ("/", "web", "", ""),
        ("/", "outside", "", ""),
        ("/((?!private).*)", "web", "use-regex=true", ""),
        ("/(?<!a)b", "web", "rewrite-target=/", "look-behind"),
        ("/a(.*)", "web", "", "matched literally"),
        ("/a(/|$)(.*)", "web", "rewrite-target=/$2", ""),
        ("/a(?:/|$)(.*)", "web", "rewrite-target=/$1$2", "$2 in the annotation"),
        ("/(?!a)(.*)", "web", "rewrite-target=/$1", ""),
        ("/(?!a)(.*)", "web", "rewrite-target=/$2", "no such group"),
        ("/", "web", "rewrite-target=https://b.test/$1", "no such group"),
        ("/(.*)", "web", "use-regex=true temporal-redirect=/$3", "no such group"),
        ("/", "web", "permanent-redirect=/${1}", "not read as a regular"),
        ("/", "web", "canary=true", "canaries"),
        ("/", "absent", "", "does not exist yet"),
        ("/", "other-port", "", "no TCP port 80"),
        ("/", "named", "", "type IPv4"),
        ("/", "foreign", "", "b/sso is not shared"),
        ("/", "cycle", "", "ExternalName Services"),
        ("/", "web", "auth-url=http://sso.b.svc/", ""),
        ("/", "web", "auth-url=https://sso.example.org/", ""),
        ("/", "web", "auth-url=http://sso.b/", "SERVICE.NAMESPACE.svc"),
        ("/", "web", "auth-url=http://sso.b.svc:81/", "port does not exist"),
        ("/", "web", "auth-url=https://$host/oauth2/auth", ""),
        ("/", "web", "auth-url=https://$host/auth", "its path must lead"),
        ("/", "web", "auth-type=basic auth-secret=users", ""),
        ("/", "web", "auth-type=basic auth-secret=revoked", "no key auth"),
        ("/", "web", "auth-tls-secret=revoked", "without ca.crl"),
    ] {
        let mut object = ingress(path, service, annotation);
        let found = warnings(&cluster, "cluster.local", &object);
        assert_eq!(
            found.len(),
            usize::from(!expected.is_empty()),
            "{annotation}: {found:?}"
        );
        assert!(found.concat().contains(expected), "{found:?}");
        object["spec"]["ingressClassName"] = "other".into();
        assert!(warnings(&cluster, "cluster.local", &object).is_empty());
    }
}

#[test]
fn a_certificate_must_exist_unless_it_will_be_issued() {
    let mut object = ingress("/", "web", "");
    object["spec"]["tls"] = json!([{"secretName": "absent"}]);
    assert!(warnings(&cluster(), "", &object).concat().contains("no certificate"));
    object["metadata"]["annotations"]["cert-manager.io/issuer"] = "acme".into();
    assert!(warnings(&cluster(), "", &object).is_empty());
}

#[test]
fn the_patterns_of_a_namespace_are_counted_together() {
    let mut object = ingress("/a", "web", "use-regex=true");
    object["spec"]["rules"][0]["http"]["paths"] = json!([{"path": "/a"}, {"path": "/b"}]);
    assert!(warnings(&cluster(), "", &object).concat().contains("more than 1000"));
}
