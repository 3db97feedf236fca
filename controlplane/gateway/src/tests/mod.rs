//! A small cluster that the tests modify, and the properties that hold for every input.

mod cases;

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use trierarch_api::json::{items, str_field};

use crate::*;

const GATEWAY: &str = "gateways/infra/main";
const ROUTE: &str = "httproutes/app/site";
const POLICY: &str = "backendtlspolicies/app/web";
const GRANT: &str = "referencegrants/app/cert";
const SERVICE: &str = "services/infra/main-trierarch";

#[derive(Clone, Default)]
struct World {
    /// By `RESOURCE/NAMESPACE/NAME`.
    stored: BTreeMap<String, Value>,
    lookups: Cell<usize>,
}

impl World {
    fn new() -> Self {
        let pair = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let [chain, key] = [pair.cert.pem(), pair.signing_key.serialize_pem()].map(|pem| BASE64_STANDARD.encode(pem));
        let allowed = json!({"namespaces": {"from": "Selector", "selector": {"matchLabels": {"team": "a"}}}});
        let web = json!({"name": "web", "port": 80});
        let objects = json!({
            "gatewayclasses//trierarch": wanted_class(),
            "namespaces//app": {"metadata": {"labels": {"team": "a"}}},
            "services/app/web": {"spec": {"ports": [{"name": "main", "port": 80}]}},
            "secrets/app/cert": {"data": {"tls.crt": chain, "tls.key": key}},
            "configmaps/app/ca": {"data": {"ca.crt": pair.cert.pem()}},
            GATEWAY: {"spec": {"gatewayClassName": "trierarch", "infrastructure": {"labels": {"a": "b"}}, "listeners": [
                {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.test", "allowedRoutes": allowed},
                {"name": "https", "port": 443, "protocol": "HTTPS",
                    "tls": {"certificateRefs": [{"namespace": "app", "name": "cert"}]}},
            ]}},
            GRANT: {"spec": {
                "from": [{"group": GROUP, "kind": "Gateway", "namespace": "infra"}],
                "to": [{"group": "", "kind": "Secret"}],
            }},
            ROUTE: {"spec": {"parentRefs": [{"namespace": "infra", "name": "main"}], "hostnames": ["a.test"], "rules": [
                {"matches": [{"path": {"type": "RegularExpression", "value": "/a.*"}}], "backendRefs": [web]},
                {"backendRefs": [web], "timeouts": {"request": "1m1s"}, "filters": [
                    {"type": "RequestMirror", "requestMirror": {"backendRef": web, "percent": 5}},
                    {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "a", "value": "b"}]}},
                    {"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/"}}},
                ]},
            ]}},
            POLICY: {"spec": {
                "targetRefs": [{"kind": "Service", "name": "web"}],
                "validation": {"hostname": "a.test", "caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]},
            }},
        });
        let mut world = Self::default();
        for (key, object) in objects.as_object().unwrap() {
            world.add(key, object.clone());
        }
        world.add(SERVICE, wanted_service(&world.resolve().gateways[0]).unwrap());
        world.set(SERVICE, "status.loadBalancer.ingress", json!([{"ip": "192.0.2.1"}]));
        world.settle("first");
        world
    }

    fn add(&mut self, key: &str, mut object: Value) {
        for (field, part) in ["namespace", "name"].into_iter().zip(key.split('/').skip(1)) {
            object["metadata"][field] = part.into();
        }
        self.stored.insert(key.to_owned(), object);
    }

    fn set(&mut self, key: &str, path: &str, value: impl Into<Value>) {
        let object = self.stored.get_mut(key).unwrap();
        *path
            .split('.')
            .fold(object, |parent, step| match step.parse::<usize>() {
                Ok(index) => &mut parent[index],
                Err(_) => &mut parent[step],
            }) = value.into();
    }

    fn objects(&self) -> Objects<'_> {
        Objects::collect(|resource| {
            let found = self
                .stored
                .iter()
                .filter(|(key, _)| key.starts_with(&*resource.resource));
            found.map(|(_, object)| object).collect()
        })
    }

    fn resolve(&self) -> Resolution<'_> {
        resolve(&self.objects(), self)
    }

    /// Stores the new statuses, and checks that they are final.
    fn settle(&mut self, now: &str) {
        let updates = status_updates(&self.objects(), &self.resolve(), self, now).into_iter();
        let key = |update: &StatusUpdate<'_>| format!("{}/{}", update.resource.resource, Name::of(update.object));
        for (key, status) in Vec::from_iter(updates.map(|update| (key(&update), update.status))) {
            self.set(&key, "status", status);
        }
        let again = status_updates(&self.objects(), &self.resolve(), self, "later");
        assert!(again.is_empty(), "{again:?}");
    }

    fn find(&self, key: &str) -> Option<Cow<'_, Value>> {
        self.lookups.set(self.lookups.get() + 1);
        self.stored.get(key).map(Cow::Borrowed)
    }
}

impl Lookup for World {
    fn namespace(&self, name: &str) -> Option<Cow<'_, Value>> {
        self.find(&format!("namespaces//{name}"))
    }

    fn service(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        self.find(&format!("services/{name}"))
    }

    fn secret(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        self.find(&format!("secrets/{name}"))
    }

    fn config_map(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        self.find(&format!("configmaps/{name}"))
    }
}

/// Picks a value at a random depth.
fn descend<'a>(value: &'a mut Value, random: &mut impl FnMut(usize) -> usize) -> &'a mut Value {
    let count = value
        .as_array()
        .map_or(value.as_object().map_or(0, |all| all.len()), Vec::len);
    if count == 0 || random(8) == 0 {
        return value;
    }
    match value {
        Value::Object(all) => descend(all.values_mut().nth(random(count)).unwrap(), random),
        array => descend(&mut array[random(count)], random),
    }
}

#[test]
fn mutated_objects_settle_and_nodes_may_read_what_they_serve() {
    let mut base = World::new();
    let keys = [
        GATEWAY,
        ROUTE,
        POLICY,
        GRANT,
        "gatewayclasses//trierarch",
        "grpcroutes/app/b",
        "tlsroutes/app/c",
    ];
    for key in &keys[5..] {
        base.add(key, base.stored[ROUTE].clone());
    }
    let odd = json!([
        null,
        true,
        -1,
        0,
        1.5,
        443,
        u64::MAX,
        "",
        "*",
        "é\n",
        "TLS",
        [],
        {},
        [null],
        [{}, {}],
        [[1]]
    ]);
    for seed in 0..1000_usize {
        let (mut world, mut state) = (base.clone(), seed);
        let mut random = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % limit
        };
        for _ in 0..=random(8) {
            let object = world.stored.get_mut(keys[random(keys.len())]).unwrap();
            let part = &mut object[["spec", "spec", "status"][random(3)]];
            let other = descend(part, &mut random).clone();
            let value = odd.get(random(24)).cloned().unwrap_or(other);
            *descend(part, &mut random) = value;
        }
        world.settle(&format!("seed {seed}"));
        let (objects, resolution) = (world.objects(), world.resolve());
        let (secrets, bundles) = (readable_secrets(&objects), readable_config_maps(&objects));
        for gateway in &resolution.gateways {
            assert_eq!(wanted_service(gateway).is_none(), gateway.listeners.is_empty());
            for listener in &gateway.listeners {
                assert!(
                    listener.certificates.iter().all(|name| secrets.contains(name)),
                    "seed {seed}"
                );
                let rules = listener
                    .attachments
                    .iter()
                    .flat_map(|attached| &resolution.routes[attached.route].rules);
                let policies = rules
                    .flat_map(|rule| &rule.backends)
                    .filter_map(|share| share.backend.as_ref()?.tls.as_ref());
                assert!(
                    policies
                        .flat_map(|tls| &tls.ca_config_maps)
                        .all(|name| bundles.contains(name)),
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn many_routes_share_their_lookups_and_a_namespace_has_limits() {
    let mut world = World::new();
    world.set(
        ROUTE,
        "spec.hostnames",
        Value::from_iter((0..20).map(|index| format!("{index}.test"))),
    );
    for index in 0..5000 {
        world.add(
            &format!("{ROUTE}-{index:04}"),
            json!({"spec": world.stored[ROUTE]["spec"]}),
        );
    }
    world.add("httproutes/infra/other", world.stored[ROUTE].clone());
    world.lookups.set(0);
    let resolution = world.resolve();
    assert_eq!(world.lookups.get(), 4);
    // The first 1,000 routes keep their regular expression, so they take 40 entries instead of 20. Text adds one.
    let listeners = &resolution.gateways[0].listeners;
    assert_eq!(listeners[0].attachments.len(), 1000 + (100_000 - 41_000) / 21);
    assert_eq!(resolution.routes[listeners[1].attachments[0].route].rules.len(), 2);
}

#[test]
fn the_certificates_of_one_namespace_are_limited() {
    let mut world = World::new();
    let listeners = Vec::from_iter((1000..1020).map(|port| {
        let references = Vec::from_iter((0..50).map(|number| json!({"name": format!("{port}-{number}")})));
        json!({"name": port.to_string(), "port": port, "protocol": "HTTPS", "tls": {"certificateRefs": references}})
    }));
    world.add(
        "gateways/busy/many",
        json!({"spec": {"gatewayClassName": "trierarch", "listeners": listeners}}),
    );
    let secrets = readable_secrets(&world.objects());
    let count = |namespace| secrets.iter().filter(|name| name.namespace == namespace).count();
    assert_eq!((count("busy"), count("app")), (500, 1));
}
