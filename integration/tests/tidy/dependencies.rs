//! Checks that each crate uses the dependencies that it declares. An unused one lengthens the build.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{root, sources, text};

/// The packages whose library has another name than the package.
const LIBRARY_NAMES: [(&str, &str); 2] = [("md-5", "md5"), ("rustls-webpki", "webpki")];

/// Returns the keys of a manifest's tables of dependencies.
fn declared(manifest: &str) -> Vec<&str> {
    let mut is_in_table = false;
    let mut names = Vec::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            is_in_table = line.ends_with("dependencies]");
        } else if is_in_table && line.starts_with(char::is_alphabetic) {
            names.extend(line.split(['.', ' ']).next());
        }
    }
    names
}

fn is_used(package: &str, code: &str) -> bool {
    let renamed = LIBRARY_NAMES.iter().find(|(name, _)| *name == package);
    let library = renamed.map_or_else(|| package.replace('-', "_"), |(_, library)| (*library).to_owned());
    code.match_indices(&library).any(|(at, _)| {
        let (before, after) = (&code[..at], &code[at + library.len()..]);
        !before.ends_with(|letter: char| letter.is_alphanumeric() || letter == '_')
            && (after.starts_with("::") || before.ends_with("use ") && after.starts_with([' ', ';']))
    })
}

fn package_of(file: &Path) -> &Path {
    let has_manifest = |directory: &&Path| directory.join("Cargo.toml").exists();
    file.ancestors().find(has_manifest).expect("the workspace has one")
}

#[test]
fn every_dependency_is_used() {
    let sources = sources();
    let mut unused = Vec::new();
    let mut wanted = BTreeSet::new();
    for package in BTreeSet::from_iter(sources.iter().map(|file| package_of(file))) {
        let files = sources.iter().filter(|file| package_of(file) == package);
        let code = String::from_iter(files.map(|file| text(file)));
        for name in declared(&text(&package.join("Cargo.toml"))) {
            wanted.insert(name.to_owned());
            if !is_used(name, &code) {
                unused.push(format!("{name} in {}", package.display()));
            }
        }
    }
    let workspace = text(&root().join("Cargo.toml"));
    let unwanted = declared(&workspace).into_iter().filter(|name| !wanted.contains(*name));
    unused.extend(unwanted.map(|name| format!("{name} in the workspace")));
    assert!(wanted.len() > 100, "the manifests were read");
    assert!(unused.is_empty(), "remove these dependencies: {unused:#?}");
}

#[test]
fn a_name_that_is_only_part_of_another_does_not_count() {
    let manifest =
        "[package]\nname = \"a\"\n[dependencies]\nserde.workspace = true\n# b\nserde_json = \"1\"\ntime = \"1\"\n";
    let code = "use serde_json::Value; use jiff::civil_time::Time;";
    let used = declared(manifest).into_iter().map(|name| (name, is_used(name, code)));
    assert_eq!(
        Vec::from_iter(used),
        [("serde", false), ("serde_json", true), ("time", false)]
    );
}
