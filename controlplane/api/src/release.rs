//! The version of the running program. The program sets it at startup, because a library that knew the Git commit at
//! compile time would be recompiled after every commit.

use std::sync::OnceLock;

/// The version of Kubernetes whose API Trierarch implements.
const KUBERNETES: &str = "v1.37.2";

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Sets the program's version, as `NUMBER+COMMIT` or `NUMBER`. Only the first call has an effect.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// Returns the version, such as `0.4.0+82584c5c`. It has no commit if the commit is unknown.
pub fn version() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}

/// Returns the abbreviated Git commit, if it is known.
pub fn commit() -> Option<&'static str> {
    version().split_once('+').map(|(_, commit)| commit)
}

/// Returns the value of `gitVersion` and `kubeletVersion`, such as `v1.37.2+trierarch.0.4.0.82584c5c`.
pub fn kubernetes_version() -> String {
    as_build_metadata(version())
}

/// Appends a version to that of Kubernetes as build metadata, which clients ignore when they compare versions. Build
/// metadata cannot contain a second `+` (`Spec:` Semantic Versioning 2.0.0, item 10).
fn as_build_metadata(version: &str) -> String {
    format!("{KUBERNETES}+trierarch.{}", version.replace('+', "."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_see_the_version_of_kubernetes() {
        let text = as_build_metadata("0.4.0+01234567");
        let parsed = semver::Version::parse(text.trim_start_matches('v')).unwrap();
        assert_eq!((parsed.major, parsed.minor, parsed.patch), (1, 37, 2));
        assert!(
            parsed.pre.is_empty(),
            "a pre-release would fail checks such as >=1.37.2"
        );
        assert_eq!(parsed.build.as_str(), "trierarch.0.4.0.01234567");
    }

    #[test]
    fn without_a_commit_the_version_is_that_of_the_openapi_documents() {
        assert_eq!(as_build_metadata(env!("CARGO_PKG_VERSION")), crate::VERSION);
    }
}
