//! Wildcard host names, which routes and certificates both match.

/// Returns the wildcard that covers a host.
pub(crate) fn wildcard_of(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.')?.1))
}
