//! Decides where a request goes. The filters see the decoded and cleaned path, and the server receives that same path.

use std::path::PathBuf;

use anyhow::Context as _;
use http::header::HOST;
use http::{Request, StatusCode};
use percent_encoding::percent_decode_str;
use regex::RegexSet;
use trierarch_primitives::go_regex;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::escape;

/// The flags for prefixes and filters.
#[derive(clap::Args, Debug)]
pub(super) struct RoutingArgs {
    /// Path below which the API is served
    #[arg(long, default_value = "/")]
    api_prefix: String,
    /// Directory of static files to serve; symbolic links that lead out of it are not followed
    #[arg(short, long, value_name = "DIR")]
    pub(super) www: Option<PathBuf>,
    /// Path below which the static files are served
    #[arg(short = 'P', long, default_value = "/static/")]
    www_prefix: String,
    /// Comma-separated regular expressions, one of which must match the Host header
    #[arg(long, default_value = r"^localhost$,^127\.0\.0\.1$,^\[::1\]$")]
    accept_hosts: String,
    /// Comma-separated regular expressions, one of which must match the API path
    #[arg(long, default_value = "^.*")]
    accept_paths: String,
    /// Comma-separated regular expressions, none of which may match the API path
    #[arg(long, default_value = "^/api/.*/pods/.*/exec,^/api/.*/pods/.*/attach")]
    reject_paths: String,
    /// Comma-separated regular expressions, none of which may match the method, such as POST,DELETE
    #[arg(long, default_value = "^$")]
    reject_methods: String,
    /// Accept all hosts, paths and methods (insecure on a TCP port)
    #[arg(long, bool_flag(false))]
    disable_filter: bool,
}

impl RoutingArgs {
    pub(super) fn is_relaxed(&self) -> bool {
        self.disable_filter || self.reject_paths.is_empty()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The encoded path and query for the API server.
    Api(String),
    /// A decoded path below a directory.
    File {
        root: PathBuf,
        path: String,
    },
    Redirect(String),
    Refused(StatusCode),
}

pub(super) struct Router {
    /// Neither prefix ends with a slash.
    api_prefix: String,
    www_prefix: String,
    www: Option<PathBuf>,
    is_filtered: bool,
    accepted_hosts: RegexSet,
    accepted_paths: RegexSet,
    rejected_paths: RegexSet,
    rejected_methods: RegexSet,
}

impl Router {
    pub(super) fn new(args: &RoutingArgs) -> anyhow::Result<Self> {
        let prefix = |text: &str| clean(text).trim_end_matches('/').to_owned();
        let compile = |list: &str| {
            let patterns = list.split(',').filter(|pattern| !pattern.is_empty());
            RegexSet::new(patterns.map(go_regex::translate)).with_context(|| format!("invalid filter {list:?}"))
        };

        Ok(Self {
            api_prefix: prefix(&args.api_prefix),
            www_prefix: prefix(&args.www_prefix),
            www: args.www.clone(),
            is_filtered: !args.disable_filter,
            accepted_hosts: compile(&args.accept_hosts)?,
            accepted_paths: compile(&args.accept_paths)?,
            rejected_paths: compile(&args.reject_paths)?,
            rejected_methods: compile(&args.reject_methods)?,
        })
    }

    pub(super) fn route<B>(&self, request: &Request<B>) -> Destination {
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        if self.is_filtered && !self.accepts_host(host.unwrap_or_default()) {
            return Destination::Refused(StatusCode::FORBIDDEN);
        }
        let Some(path) = decode(request.uri().path()).as_deref().map(clean) else {
            return Destination::Refused(StatusCode::BAD_REQUEST);
        };

        let query = request
            .uri()
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        if path == self.api_prefix || (self.www.is_some() && path == self.www_prefix) {
            return Destination::Redirect(format!("{}/{query}", encode(&path)));
        }

        let api_path = below(&path, &self.api_prefix);
        if let Some(root) = &self.www
            && let Some(file) = below(&path, &self.www_prefix)
            && (api_path.is_none() || self.www_prefix.len() > self.api_prefix.len())
        {
            return Destination::File {
                root: root.clone(),
                path: file.to_owned(),
            };
        }

        // A prefix that starts with /api selects a part of the API, and so remains in the path.
        let (removed, api_path) = match api_path {
            None => return Destination::Refused(StatusCode::NOT_FOUND),
            Some(_) if self.api_prefix.starts_with("/api") => ("", path.as_str()),
            Some(rest) => (self.api_prefix.as_str(), rest),
        };
        if self.is_filtered && !self.accepts(request.method().as_str(), api_path) {
            return Destination::Refused(StatusCode::FORBIDDEN);
        }

        // An application behind a Service may distinguish %2F from a slash, so a clean path keeps its spelling.
        let original = below(request.uri().path(), removed).filter(|text| decode(text).as_deref() == Some(api_path));
        let encoded = original.map_or_else(|| encode(api_path), str::to_owned);
        Destination::Api(format!("{encoded}{query}"))
    }

    fn accepts_host(&self, header: &str) -> bool {
        let host = match header.rsplit_once(':') {
            Some((host, port)) if port.parse::<u16>().is_ok() => host,
            _ => header,
        };
        let unbracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        self.accepted_hosts.is_match(host) || unbracketed.is_some_and(|address| self.accepted_hosts.is_match(address))
    }

    fn accepts(&self, method: &str, path: &str) -> bool {
        self.accepted_paths.is_match(path)
            && !self.rejected_paths.is_match(path)
            && !self.rejected_methods.is_match(method)
    }
}

fn below<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.starts_with('/'))
}

/// Decodes a path. Control characters are refused, because `.` in a filter does not match a line break.
fn decode(path: &str) -> Option<String> {
    let decoded = percent_decode_str(path).decode_utf8().ok()?.into_owned();
    (path.starts_with('/') && !decoded.contains(char::is_control)).then_some(decoded)
}

fn encode(path: &str) -> String {
    path.split('/').map(escape).collect::<Vec<_>>().join("/")
}

/// Resolves dot segments and repeated slashes. A final slash is kept.
fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }

    if path.ends_with('/') {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}
