//! Converts the validated matches and filters of routes to those of the proxy, with the defaults of Gateway API.

use std::collections::HashSet;

use serde_json::Value;
use trierarch_api::json::{items, or, str_field, texts};
use trierarch_ingress::options::Cors;
use trierarch_ingress::ports::{Filter, HeaderChanges, Match, PathChange, PathMatch, Redirect, TextMatch};

const CORS_MAX_AGE_SECONDS: u64 = 5;

pub(super) fn request_match(wanted: &Value, is_grpc: bool) -> Match {
    let (path, method) = (&wanted["path"], &wanted["method"]);
    let value = or(str_field(path, "value"), "/").to_owned();
    let grpc_part = |field| text(method, field).map(|value| text_match(method, value));
    Match {
        path: match str_field(path, "type") {
            _ if is_grpc => PathMatch::Grpc {
                service: grpc_part("service"),
                method: grpc_part("method"),
            },
            "" | "PathPrefix" => PathMatch::Prefix(value),
            _ => PathMatch::Whole(text_match(path, value)),
        },
        method: text(wanted, "method"),
        headers: named_matches(wanted, "headers", str::to_ascii_lowercase),
        query: named_matches(wanted, "queryParams", str::to_owned),
    }
}

/// Only the first of several entries with equivalent names counts.
fn named_matches(wanted: &Value, list: &str, normalize: fn(&str) -> String) -> Vec<(String, TextMatch)> {
    let mut seen = HashSet::new();
    let entries = items(wanted, list).map(|entry| {
        let value = text_match(entry, str_field(entry, "value").to_owned());
        (normalize(str_field(entry, "name")), value)
    });
    entries.filter(|(name, _)| seen.insert(name.clone())).collect()
}

fn text_match(entry: &Value, value: String) -> TextMatch {
    match str_field(entry, "type") {
        "RegularExpression" => TextMatch::Regex(value),
        _ => TextMatch::Exact(value),
    }
}

pub(super) fn header_changes(filter: &Value) -> HeaderChanges {
    let pair = |header| (str_field(header, "name").into(), str_field(header, "value").into());
    HeaderChanges {
        set: items(filter, "set").map(pair).collect(),
        add: items(filter, "add").map(pair).collect(),
        remove: texts(filter, "remove").map(str::to_owned).collect(),
    }
}

pub(super) fn redirect(filter: &Value) -> Filter {
    let number = |field: &str| u16::try_from(filter[field].as_u64()?).ok();
    Filter::Redirect(Redirect {
        status: number("statusCode").unwrap_or(302),
        scheme: text(filter, "scheme"),
        hostname: text(filter, "hostname"),
        port: number("port"),
        path: path_change(&filter["path"]),
    })
}

pub(super) fn rewrite(filter: &Value) -> Filter {
    Filter::Rewrite {
        hostname: text(filter, "hostname"),
        path: path_change(&filter["path"]),
    }
}

fn path_change(path: &Value) -> Option<PathChange> {
    match str_field(path, "type") {
        "ReplaceFullPath" => Some(PathChange::Whole(str_field(path, "replaceFullPath").to_owned())),
        "ReplacePrefixMatch" => Some(PathChange::Prefix(str_field(path, "replacePrefixMatch").to_owned())),
        _ => None,
    }
}

pub(super) fn cors(filter: &Value) -> Cors {
    let joined = |list| Vec::from_iter(texts(filter, list)).join(", ");
    Cors {
        origins: texts(filter, "allowOrigins").map(str::to_owned).collect(),
        methods: joined("allowMethods"),
        headers: joined("allowHeaders"),
        exposed_headers: joined("exposeHeaders"),
        allows_credentials: filter["allowCredentials"] == true,
        max_age_seconds: filter["maxAge"].as_u64().unwrap_or(CORS_MAX_AGE_SECONDS),
    }
}

fn text(object: &Value, field: &str) -> Option<String> {
    Some(str_field(object, field).to_owned()).filter(|text| !text.is_empty())
}
