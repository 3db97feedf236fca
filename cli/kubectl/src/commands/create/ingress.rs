//! `create ingress`.

use std::collections::{HashMap, HashSet};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use trierarch_api::json::push;

use super::Common;
use super::values::{annotations, non_empty};

/// Arguments of `create ingress`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl create ingress shop --rule='shop.example.com/*=web:80'
  kubectl create ingress shop --rule='shop.example.com/api*=api:http,tls=shop-certificate'")]
pub struct Args {
    /// Name of the Ingress
    name: String,
    /// Name of the IngressClass [default: the cluster's default class]
    #[arg(long)]
    class: Option<String>,
    /// Route, as HOST/PATH=SERVICE:PORT, optionally followed by ,tls or ,tls=SECRET. A path that ends with * is a prefix
    /// (may be repeated)
    #[arg(long)]
    rule: Vec<String>,
    /// Backend for the requests that match no rule, as SERVICE:PORT
    #[arg(long)]
    default_backend: Option<String>,
    /// Annotation for the Ingress, as KEY=VALUE (may be repeated)
    #[arg(long)]
    annotation: Vec<String>,
    #[command(flatten)]
    pub common: Common,
}

/// One value of `--rule`.
struct Rule<'a> {
    host: &'a str,
    /// The entry for `http.paths`.
    path: Value,
    /// The name of the certificate's Secret if the rule asks for TLS. It is empty for the default certificate.
    secret: Option<&'a str>,
}

/// Builds the Ingress.
pub fn object(args: &Args) -> anyhow::Result<Value> {
    let default_backend = non_empty(&args.default_backend);
    ensure!(
        default_backend.is_some() || !args.rule.is_empty(),
        "not enough information provided: pass --rule or --default-backend"
    );

    let mut rules = Vec::new();
    for text in &args.rule {
        rules.push(parse_rule(text).with_context(|| {
            format!("rule {text} is invalid and should be in format host/path=svcname:svcport[,tls[=secret]]")
        })?);
    }

    let mut spec = json!({});
    for (field, list) in [("rules", routes_by_host(&rules)), ("tls", hosts_by_secret(&rules))] {
        if !list.is_empty() {
            spec[field] = json!(list);
        }
    }
    if let Some(class) = non_empty(&args.class) {
        spec["ingressClassName"] = json!(class);
    }
    if let Some(text) = default_backend {
        spec["defaultBackend"] =
            parse_backend(text).context("default-backend should be in format servicename:serviceport")?;
    }

    let mut metadata = json!({"name": args.name});
    if !args.annotation.is_empty() {
        metadata["annotations"] = annotations(&args.annotation)?;
    }
    Ok(json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": metadata, "spec": spec, "status": {"loadBalancer": {}},
    }))
}

fn parse_rule(text: &str) -> Option<Rule<'_>> {
    let (route, secret) = match text.split_once(',') {
        None => (text, None),
        Some((route, "tls")) => (route, Some("")),
        Some((route, option)) => (route, Some(option.strip_prefix("tls=")?)),
    };
    let (address, backend) = route.rsplit_once('=')?;
    let backend = parse_backend(backend)?;
    let (host, path) = address.split_at(address.find('/')?);
    let (path, kind) = path
        .strip_suffix('*')
        .map_or((path, "Exact"), |prefix| (prefix, "Prefix"));

    // A colon means that the user has written a scheme or a port.
    (!host.contains(':')).then(|| Rule {
        host,
        path: json!({"path": path, "pathType": kind, "backend": backend}),
        secret,
    })
}

fn parse_backend(text: &str) -> Option<Value> {
    let (name, port) = text.split_once(':')?;
    if name.is_empty() || port.is_empty() || port.contains(':') {
        return None;
    }

    let port = port
        .parse::<i32>()
        .map_or_else(|_name| json!({"name": port}), |number| json!({"number": number}));
    Some(json!({"service": {"name": name, "port": port}}))
}

/// Groups rules by a key, in the order in which the keys first appear. Each group comes with an object that has the key
/// in `field`, unless the key is empty.
fn grouped<'a>(field: &str, rules: impl Iterator<Item = (&'a str, &'a Rule<'a>)>) -> Vec<(Value, Vec<&'a Rule<'a>>)> {
    let mut positions = HashMap::new();
    let mut groups = Vec::new();
    for (key, rule) in rules {
        let position: usize = *positions.entry(key).or_insert(groups.len());
        if position == groups.len() {
            groups.push((if key.is_empty() { json!({}) } else { json!({field: key}) }, Vec::new()));
        }
        groups[position].1.push(rule);
    }
    groups
}

fn routes_by_host(rules: &[Rule<'_>]) -> Vec<Value> {
    let mut routes = Vec::new();
    for (mut route, rules) in grouped("host", rules.iter().map(|rule| (rule.host, rule))) {
        route["http"]["paths"] = rules.iter().map(|rule| rule.path.clone()).collect();
        routes.push(route);
    }
    routes
}

/// Returns the entries of `spec.tls`. The first rule with TLS decides the certificate of a host.
fn hosts_by_secret(rules: &[Rule<'_>]) -> Vec<Value> {
    let mut seen = HashSet::new();
    let secured = rules
        .iter()
        .filter_map(|rule| Some((rule.secret?, rule)))
        .filter(|&(secret, rule)| seen.insert(rule.host) && !(secret.is_empty() && rule.host.is_empty()));

    let mut entries = Vec::new();
    for (mut entry, rules) in grouped("secretName", secured) {
        for rule in rules.iter().filter(|rule| !rule.host.is_empty()) {
            push(&mut entry, "hosts", rule.host);
        }
        entries.push(entry);
    }
    entries
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};
    use trierarch_api::json::at;

    use super::*;

    /// Writes a rule as a value of `--rule`.
    fn written(rule: &Rule<'_>) -> String {
        let path = at(&rule.path, "/path");
        let star = if rule.path["pathType"] == "Prefix" { "*" } else { "" };
        let service = &rule.path["backend"]["service"];
        let port = match service["port"]["name"].as_str() {
            Some(name) => name.to_owned(),
            None => service["port"]["number"].to_string(),
        };
        let option = rule.secret.map(|name| format!(",tls={name}")).unwrap_or_default();

        format!("{}{path}{star}={}:{port}{option}", rule.host, at(service, "/name"))
    }

    #[test]
    fn a_rule_is_parsed_without_loss_or_refused() {
        let parts = [
            ["", "shop.example", "*.example"],
            ["/", "/a/b*", "/a=b:c"],
            ["=web:81", "=web:http", "=api-2:8443"],
            ["", ",tls=", ",tls=one"],
        ];
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut text = parts.map(|choices| *choices.choose(&mut random).unwrap()).concat();
            assert_eq!(written(&parse_rule(&text).unwrap()), text, "seed {seed}");

            let stray = *['/', '=', ':', ',', '*', ' ', 'é'].choose(&mut random).unwrap();
            text.insert(random.random_range(0..=text.len()), stray);
            if let Some(rule) = parse_rule(&text) {
                assert_eq!(written(&rule), text, "seed {seed}");
                assert!(!rule.host.contains([':', '/']), "seed {seed}");
            }
        }
    }

    #[test]
    fn rules_are_grouped_by_host_and_by_secret() {
        let rules = [
            "b/=web:80,tls=one",
            "a/=web:80,tls=one",
            "b/v1*=api:http,tls=two",
            "/=web:80,tls",
        ]
        .map(|text| parse_rule(text).unwrap());
        let routes = routes_by_host(&rules);
        let backend = json!({"service": {"name": "api", "port": {"name": "http"}}});

        assert_eq!(
            routes[0]["http"]["paths"][1],
            json!({"path": "/v1", "pathType": "Prefix", "backend": backend})
        );
        assert_eq!(routes[2].get("host"), None);
        assert_eq!(
            hosts_by_secret(&rules),
            [json!({"secretName": "one", "hosts": ["b", "a"]})]
        );
    }

    #[test]
    fn malformed_rules_are_refused() {
        for text in [
            "",
            "a=web:80",
            "a/=web",
            "a/=:80",
            "a/=web:",
            "a/=web:80,ssl",
            "http://a/=web:80",
        ] {
            assert!(parse_rule(text).is_none(), "{text}");
        }
    }
}
