//! Checks that product code does not copy what `trierarch-api` defines.

use std::path::PathBuf;

use crate::{product_code, root, sources};

/// Returns the product's files in which a line matches.
fn files_with(matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for file in sources() {
        let relative = file.strip_prefix(root()).expect("below the root");
        let is_test = ["integration", "tests", "tests.rs", "examples"]
            .iter()
            .any(|name| relative.iter().any(|part| part == *name));

        if !is_test && product_code(&file).lines().any(&matches) {
            found.push(relative.to_owned());
        }
    }
    found
}

#[test]
fn resource_constants_are_defined_in_the_api_crate() {
    let mut copies = files_with(|line| line.contains("const ") && line.contains(": GroupResource ="));
    // The resources of the Gateway API are not built in.
    copies.retain(|file| !file.starts_with("controlplane/api") && !file.ends_with("gateway/src/input.rs"));

    assert!(copies.is_empty(), "use trierarch_api::resources in {copies:#?}");
}

#[test]
fn readiness_is_read_with_the_accessor() {
    let copies = files_with(|line| line.contains(r#"["type"] == "Ready" &&"#) && line.contains(r#"== "True""#));

    assert!(copies.is_empty(), "use HasConditions::is_ready in {copies:#?}");
}
