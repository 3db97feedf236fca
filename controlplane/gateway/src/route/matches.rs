//! Validates the matches of a rule.

use serde_json::Value;
use trierarch_api::json::{has, str_field};

use crate::fields::{Problem, check, check_items, check_text, is_token, text_or};
use crate::model::RouteKind;

/// None of these three limits may exceed the proxy's.
const REGEXES_PER_NAMESPACE_MAX: usize = 1000;
const SOURCE_BYTES_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 64 << 10;
/// An expression of this length is far below the compiled limit, unless it has counted repetitions or flags.
const SHORT_SOURCE_BYTES: usize = 128;

/// Validates the matches of one namespace.
#[derive(Default)]
pub(super) struct MatchValidator {
    regexes: usize,
}

impl MatchValidator {
    pub(super) fn validate(&mut self, spec: &Value, kind: RouteKind) -> Result<(), Problem> {
        let before = self.regexes;
        let outcome = self.validate_fields(spec, kind);
        if self.regexes > before.max(REGEXES_PER_NAMESPACE_MAX) {
            let message =
                format!("the routes of a namespace can have at most {REGEXES_PER_NAMESPACE_MAX} regular expressions");
            return Err(Problem::new("UnsupportedValue", message));
        }
        outcome
    }

    fn validate_fields(&mut self, spec: &Value, kind: RouteKind) -> Result<(), Problem> {
        let known: &[&str] = match kind {
            RouteKind::Http => &["path", "method", "headers", "queryParams"],
            RouteKind::Grpc => &["method", "headers"],
            RouteKind::Tls => &[],
        };
        // Ignoring a criterion of a later API version would match too many requests.
        if !spec
            .as_object()
            .is_some_and(|all| all.keys().all(|key| known.contains(&key.as_str())))
        {
            return Err(Problem::unsupported("a match", spec));
        }
        for key in ["headers", "queryParams"] {
            check_items(spec, key, |item| {
                is_token(str_field(item, "name")) && self.is_text_match(item, "value")
            })?;
        }
        if kind == RouteKind::Grpc {
            return check(spec, "method", |method| {
                method.is_object()
                    && ["service", "method"]
                        .iter()
                        .all(|key| !has(method, key) || self.is_text_match(method, key))
            });
        }
        check_text(spec, "method", is_token)?;
        check(spec, "path", |path| match text_or(path, "type", "PathPrefix") {
            "Exact" | "PathPrefix" => path.is_object() && text_or(path, "value", "/").starts_with('/'),
            _ => self.is_text_match(path, "value"),
        })
    }

    fn is_text_match(&mut self, spec: &Value, key: &str) -> bool {
        match (text_or(spec, "type", "Exact"), spec[key].as_str()) {
            ("Exact", Some(_)) => true,
            ("RegularExpression", Some(source)) => {
                self.regexes += 1;
                self.regexes <= REGEXES_PER_NAMESPACE_MAX && is_regex(source)
            }
            _ => false,
        }
    }
}

fn is_regex(source: &str) -> bool {
    let parses = || {
        regex_syntax::ParserBuilder::new()
            .unicode(false)
            .utf8(false)
            .build()
            .parse(source)
            .is_ok()
    };
    let is_small = source.len() <= SHORT_SOURCE_BYTES && !source.contains('{') && !source.contains("(?");
    let compiles = || {
        let mut builder = regex::bytes::RegexBuilder::new(&format!("^(?:{source})$"));
        builder.unicode(false).size_limit(COMPILED_BYTES_MAX).build().is_ok()
    };
    source.len() <= SOURCE_BYTES_MAX && parses() && (is_small || compiles())
}
