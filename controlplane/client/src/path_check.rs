//! Refuses a write whose path would address something other than the object that the caller has named.
//!
//! Callers build paths from names. With an empty name or `.`, `/api/v1/namespaces/shop/secrets/NAME` addresses all
//! Secrets, and with `..` the URL parser turns it into the path of the namespace.

use http::Method;

use crate::error::Error;

/// Checks the path and query of a request.
///
/// # Errors
/// Returns [`Error::Config`] for a write with a dot segment, and for a deletion with an empty segment or a fragment.
pub(crate) fn check(method: &Method, target: &str) -> Result<(), Error> {
    if method.is_safe() {
        return Ok(());
    }

    // Spec: WHATWG URL, "basic URL parser", which has these equivalent spellings.
    let path = target
        .split('?')
        .next()
        .unwrap_or_default()
        .trim_end_matches(|letter| letter <= ' ');
    let path = path
        .replace(['\t', '\n', '\r'], "")
        .to_ascii_lowercase()
        .replace("%2e", ".");
    let segments: Vec<&str> = path.split(['/', '\\']).skip(1).collect();

    let has_dots = segments.iter().any(|segment| matches!(*segment, "." | ".."));
    let is_proxied = matches!(segments[..], ["api", "v1", "namespaces", _, _, _, "proxy", ..]);
    let lacks_name = !is_proxied && (segments.contains(&"") || path.contains('#'));
    if has_dots || (method == Method::DELETE && lacks_name) {
        return Err(Error::Config(format!(
            "{method} {target:?} was not sent, because a name in its path is empty or invalid"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRETS: &str = "/api/v1/namespaces/shop/secrets";

    #[test]
    fn a_name_cannot_address_the_collection_or_the_namespace() {
        for name in [
            "", " ", "\n", ".", "..", "%2E%2e", ".\t.", "a/..", "a\\..", "?x", "#x", "a#x",
        ] {
            assert!(
                check(&Method::DELETE, &format!("{SECRETS}/{name}")).is_err(),
                "{name:?}"
            );
        }
        assert!(check(&Method::DELETE, "/api/v1/namespaces//secrets").is_err());
        assert!(check(&Method::PATCH, &format!("{SECRETS}/..")).is_err());
    }

    #[test]
    fn objects_collections_and_proxied_paths_are_allowed() {
        for rest in ["", "?labelSelector=a//..", "/a..b", "/%20"] {
            assert!(check(&Method::DELETE, &format!("{SECRETS}{rest}")).is_ok(), "{rest:?}");
        }
        assert!(check(&Method::DELETE, "/api/v1/namespaces/shop/services/web/proxy/items/").is_ok());
        assert!(check(&Method::POST, "/v2/shop/blobs/uploads/").is_ok());
    }
}
