//! Checks that each key under `trierarch.io` in the product's code is declared in the table of annotations.

use crate::{files, product_code, root};

const TABLE: &str = "controlplane/api/src/contracts/annotations/table.rs";
const DOMAIN: &str = "trierarch.io/";
const SKIPPED_FOLDERS: &[&str] = &["target", "docs", "integration", "tests", "examples", "benches", "fuzz"];

/// The names that are not annotations, labels or conditions of API objects.
const OTHER_NAMES: &[&str] = &[
    // API versions
    "trierarch.io/v1",
    "backup.trierarch.io/v1",
    // controller names
    "trierarch.io/gateway",
    "trierarch.io/ingress",
    // a token's audience, and a key in the `extra` of a SubjectAccessReview
    "trierarch.io/registry",
    "trierarch.io/certificate-not-before",
    // a field that marks an unreadable object
    "trierarch.io/unreadable",
    // keys in the container runtime's own records
    "trierarch.io/apparmor-profile",
    "trierarch.io/image-volumes",
];

fn names(code: &str) -> impl Iterator<Item = &str> {
    code.split(|next: char| !next.is_ascii_alphanumeric() && !"./-_".contains(next))
        .filter(|word| word.contains(DOMAIN) && !word.starts_with('/'))
        .map(|word| word.trim_end_matches('.'))
}

#[test]
fn every_key_is_in_the_table_of_annotations() {
    let table = product_code(&root().join(TABLE));
    let declared: Vec<_> = names(&table).collect();
    assert!(declared.contains(&"trierarch.io/failover"), "{TABLE} has the keys");

    let mut missing = Vec::new();
    for path in files(".rs", SKIPPED_FOLDERS)
        .iter()
        .filter(|path| !path.ends_with("tests.rs"))
    {
        let code = product_code(path);
        for name in names(&code) {
            let is_known_domain = name.ends_with('/') && declared.iter().any(|key| key.starts_with(name));
            if !is_known_domain && !declared.contains(&name) && !OTHER_NAMES.contains(&name) {
                missing.push(format!("{name} in {}", path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "declare these in {TABLE}: {missing:#?}");
}
