//! The tracing span that ties log lines to their request.

use tracing::Span;

/// Every request formats its fields, before it is authenticated, so their size is limited.
const METHOD_BYTES_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 200;

/// Creates the span of a request. It has neither the query nor headers, which may contain secrets.
pub(super) fn of_request(method: &str, path: &str) -> Span {
    // A field of the type `&str` is quoted and escaped in the log.
    tracing::info_span!(parent: None, "request", method = prefix(method, METHOD_BYTES_MAX), path = logged_path(path))
}

/// Omits the part of a path that belongs to a proxied application, which may contain a token.
fn logged_path(path: &str) -> &str {
    const PROXY: &str = "/proxy/";
    let path = prefix(path, PATH_BYTES_MAX);
    path.find(PROXY).map_or(path, |start| &path[..start + PROXY.len()])
}

fn prefix(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_bounded_and_ends_at_a_proxy() {
        assert_eq!(logged_path("/api/v1/nodes/a"), "/api/v1/nodes/a");
        assert_eq!(
            logged_path("/api/v1/nodes/a/proxy/hook/token"),
            "/api/v1/nodes/a/proxy/"
        );
        assert_eq!(logged_path(&format!("/{}", "é".repeat(500))).len(), PATH_BYTES_MAX - 1);
    }

    #[test]
    fn a_log_line_has_the_escaped_path() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(log.finish(), || {
            of_request("GET", "/a\"\n").in_scope(|| tracing::info!("Handled"));
        });

        let line = std::fs::read_to_string(file.path()).unwrap();
        assert!(line.contains(r#"request{method="GET" path="/a\"\n"}"#), "{line}");
    }
}
