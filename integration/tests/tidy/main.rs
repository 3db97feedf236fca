//! Structural checks that clippy cannot make: file layout, allowed dependencies, the keys with which code reads JSON,
//! the links between documents, and that docs/ARCHITECTURE.md lists every crate.

mod annotations;
mod dependencies;
mod import_cycles;
mod json_keys;
mod launcher;
mod links;
mod regressions;
mod repeats;

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    // read at run time, because the target directory may be shared with another checkout
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs this test");
    Path::new(&package).join("..")
}

/// Returns the files whose names have this ending, outside hidden folders and those that are named in `skipped`.
fn files(ending: &str, skipped: &[&str]) -> Vec<PathBuf> {
    let (mut folders, mut found) = (vec![root()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("readable").flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            // docs/demo/shop/prepare makes several root file systems.
            let is_skipped = name.starts_with('.') || name.starts_with("rootfs") || skipped.contains(&name.as_str());
            if path.is_dir() && !is_skipped {
                folders.push(path);
            } else if name.ends_with(ending) {
                found.push(path);
            }
        }
    }
    assert!(found.len() > 100, "the walk sees the workspace");
    found
}

/// Returns all of the workspace's own Rust files.
fn sources() -> Vec<PathBuf> {
    files(".rs", &["target", "docs"])
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).expect("readable")
}

#[test]
fn every_file_has_a_module_comment() {
    // a `tests.rs` is covered by the comment of the module that it tests
    let undocumented: Vec<_> = sources()
        .into_iter()
        .filter(|path| !path.ends_with("tests.rs") && !text(path).starts_with("//!"))
        .collect();
    assert!(
        undocumented.is_empty(),
        "files that do not open with //!: {undocumented:#?}"
    );
}

/// A module with submodules is a directory with `mod.rs`. Tests are inline, or in `NAME/tests.rs` next to the file.
#[test]
fn modules_and_tests_follow_the_file_layout() {
    let sources = sources();
    let is_part_of =
        |part: &PathBuf, file: &Path| part.parent() == Some(&file.with_extension("")) && !part.ends_with("tests.rs");
    let misplaced = |file: &&PathBuf| {
        file.to_string_lossy().ends_with("_tests.rs") || sources.iter().any(|part| is_part_of(part, file))
    };
    let misplaced: Vec<_> = sources.iter().filter(misplaced).collect();
    assert!(
        misplaced.is_empty(),
        "these belong into their folder, as mod.rs or tests.rs: {misplaced:#?}"
    );
}

/// Returns whether a file holds pure decision logic, going by the file names in the house style.
fn is_decision(path: &Path) -> bool {
    let path = path.to_string_lossy();
    let suffixes = [
        "/plan.rs",
        "/pod_actions.rs",
        "/pod_status.rs",
        "/apply.rs",
        "/to_remove.rs",
        "/rules.rs",
        "/diff.rs",
        "/place.rs",
        "/preempt.rs",
        "/topology.rs",
        "devices/ledger.rs",
        "experiment/table.rs",
        "experiment/validate.rs",
        "raft/src/election/majority.rs",
        "raft/src/election/successor.rs",
        "raft/src/election/vote_refusal.rs",
        "raft/src/replication/announced.rs",
        "raft/src/replication/leadership_check.rs",
    ];
    // these have the name of a decision file but do I/O: a netlink wrapper and two kubectl commands
    let exceptions = [
        "network/src/apply.rs",
        "kubectl/src/commands/modify/apply.rs",
        "kubectl/src/commands/modify/diff.rs",
    ];
    (suffixes.iter().any(|end| path.ends_with(end))
        || path.contains("scheduler/src/filters/")
        || path.contains("/scores/"))
        && !exceptions.iter().any(|end| path.ends_with(end))
}

#[test]
fn decision_files_use_no_async_or_io_crates() {
    let mut problems = Vec::new();
    let mut decisions = 0;
    for path in sources().into_iter().filter(|path| is_decision(path)) {
        decisions += 1;
        let content = text(&path);
        let body = content.split("#[cfg(test)]").next().unwrap_or_default();
        for name in ["actix", "openraft", "rocksdb", "tokio"] {
            if body
                .lines()
                .any(|line| line.trim_start().starts_with("use ") && line.contains(&format!("{name}::")))
            {
                problems.push(format!("{} uses {name}", path.display()));
            }
        }
        if body.contains("async fn") {
            problems.push(format!("{} is asynchronous", path.display()));
        }
    }
    assert!(decisions > 10, "the names of decision files have changed");
    assert!(problems.is_empty(), "{problems:#?}");
}

/// Returns whether `code` refers to one of these `crate::` paths, directly or in an import list.
fn references_any(code: &str, paths: &[&str]) -> bool {
    let is_end = |rest: &str| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
    let is_one = |path: &str| {
        paths
            .iter()
            .any(|wanted| path.trim_start().strip_prefix(wanted).is_some_and(is_end))
    };
    code.split("crate::").skip(1).any(|path| match path.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap_or_default().split(',').any(is_one),
        None => is_one(path),
    })
}

#[test]
fn a_path_is_found_alone_and_in_a_list() {
    for code in [
        "use crate::store::Store;",
        "use crate::store;",
        "use crate::{\n    disk, store::{Store, StoreError},\n};",
        "crate::Store::open(config)",
    ] {
        assert!(references_any(code, &["store", "Store"]), "{code}");
    }
    for code in [
        "use crate::storage;",
        "use crate::{disk, store_size};",
        "use crate::StoreConfig;",
        "use crate::disk;\nlet (disk, store) = it;",
    ] {
        assert!(!references_any(code, &["store", "Store"]), "{code}");
    }
}

/// For each crate: its source directory, its top-level file, the paths that import that file, and the files allowed to
/// import it.
const TOPS: &[(&str, &str, &[&str], &[&str])] = &[
    ("raft/src", "store", &["store", "Store"], &["lib", "deprecated"]),
    (
        "controlplane/apiserver/src",
        "dispatch",
        &["dispatch"],
        &["lib", "deprecated", "server/connection/mod"],
    ),
];

/// A crate's top-level file depends on all other files, so importing it creates a dependency cycle. Shared items belong
/// in a lower-level file.
#[test]
fn lower_modules_do_not_import_the_top_module() {
    for &(source, top, paths, allowed_importers) in TOPS {
        let source = root().join(source);
        let files: Vec<_> = sources().into_iter().filter(|path| path.starts_with(&source)).collect();
        assert!(
            files.contains(&source.join(top).with_extension("rs")),
            "{top} no longer exists"
        );
        // tests may use everything
        let is_below = |path: &&PathBuf| {
            let relative = path.strip_prefix(&source).expect("it is there").with_extension("");
            !relative.iter().any(|part| part == "tests")
                && !allowed_importers.iter().any(|file| relative == Path::new(file))
                && relative != Path::new(top)
        };
        let imports_it = |path: &&PathBuf| references_any(&product_code(path), paths);
        let offenders: Vec<_> = files.iter().filter(is_below).filter(imports_it).collect();
        assert!(offenders.is_empty(), "import {top} from below: {offenders:#?}");
    }
}

/// For each crate: a module, and the top-level modules that alone may import it.
const IMPORTERS: &[(&str, &str, &[&str])] = &[
    ("controlplane/api/src", "kinds", &["lib", "deprecated", "admission"]),
    (
        "controlplane/api/src",
        "cel",
        &["lib", "deprecated", "admission", "constraints", "custom", "kinds"],
    ),
    (
        "node-agent/src",
        "kubelet",
        &["lib", "deprecated", "run", "tree", "fence", "shutdown"],
    ),
    ("node-agent/src", "run", &["lib", "deprecated"]),
    ("node-agent/src", "tree", &["run"]),
    (
        "node-agent/src",
        "shutdown",
        &["lib", "deprecated", "run", "tree", "kubelet", "network"],
    ),
    ("node-agent/ingress/src", "listen", &["lib", "control"]),
    ("cli/src", "commands", &["main"]),
];

#[test]
fn upper_layers_are_not_imported_from_below() {
    for &(source, module, importers) in IMPORTERS {
        let source = root().join(source);
        assert!(
            source.join(module).is_dir() || source.join(module).with_extension("rs").is_file(),
            "{module} no longer exists"
        );
        let is_restricted = |path: &PathBuf| {
            let Ok(within) = path.strip_prefix(&source).map(|within| within.with_extension("")) else {
                return false;
            };
            !within.iter().any(|part| part == "tests")
                && !importers
                    .iter()
                    .chain([&module])
                    .any(|allowed| within.starts_with(allowed))
        };
        let offenders: Vec<_> = sources()
            .into_iter()
            .filter(is_restricted)
            .filter(|path| references_any(&product_code(path), &[module]))
            .collect();
        assert!(
            offenders.is_empty(),
            "these files must not import {module}: {offenders:#?}"
        );
    }
}

/// The simulator's crate replaces `getrandom` in every program that refers to it.
#[test]
fn only_the_simulator_program_links_the_simulator() {
    let users: Vec<_> = sources()
        .into_iter()
        .filter(|path| !path.starts_with(root().join("integration")) && product_code(path).contains("trierarch_sim"))
        .collect();
    assert_eq!(users, [root().join("cli/src/bin/trierarch-simulator.rs")]);
}

/// kubectl depends on the data commands only to keep their released paths.
#[test]
fn kubectl_only_re_exports_the_data_commands() {
    let source = root().join("cli/kubectl/src");
    let users: Vec<_> = sources()
        .into_iter()
        .filter(|path| path.starts_with(&source) && product_code(path).contains("trierarch_data_commands"))
        .collect();
    assert_eq!(users, [source.join("deprecated.rs")]);
}

/// Returns a file's code without its comments and tests.
fn product_code(path: &Path) -> String {
    let content = text(path);
    let code = content.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    code.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect::<Vec<_>>()
        .join("\n")
}

/// The symbolic links keep commands working at their former paths.
#[test]
fn the_integration_readme_lists_every_entry_and_no_link_dangles() {
    let folder = root().join("integration");
    let index = text(&folder.join("README.md"));
    for entry in std::fs::read_dir(&folder).expect("readable").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        assert!(entry.path().exists(), "the link integration/{name} dangles");
        let slash = if entry.path().is_dir() { "/" } else { "" };
        assert!(
            name == "README.md" || name.starts_with('.') || index.contains(&format!("`{name}{slash}`")),
            "integration/README.md does not name {name}"
        );
    }
}

#[test]
fn the_architecture_doc_draws_every_component() {
    let map = text(&root().join("docs/ARCHITECTURE.md"));
    let drawings = map.lines().filter(|line| line.contains("─ "));
    let drawn = Vec::from_iter(drawings.flat_map(|line| line.split([' ', ',', '*'])));

    for tree in ["controlplane/src/tree.rs", "node-agent/src/tree.rs"] {
        for name in product_code(&root().join(tree)).split('"').skip(1).step_by(2) {
            assert!(drawn.contains(&name), "docs/ARCHITECTURE.md does not draw {name}");
        }
    }
}

#[test]
fn the_architecture_doc_lists_every_crate() {
    let map = text(&root().join("docs/ARCHITECTURE.md"));
    let manifest = text(&root().join("Cargo.toml"));
    let members = manifest
        .split("members = [")
        .nth(1)
        .and_then(|rest| rest.split(']').next())
        .expect("the workspace has members");
    for member in members
        .lines()
        .filter_map(|line| line.trim().strip_prefix('"')?.split('"').next())
    {
        assert!(
            map.contains(&format!("`{member}/`")),
            "docs/ARCHITECTURE.md does not name {member}/"
        );
    }
}

/// The workspace crates on which each of these manifests may depend.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("controlplane/tls/Cargo.toml", &[]),
    ("controlplane/primitives/Cargo.toml", &[]),
    ("controlplane/routing/Cargo.toml", &[]),
    ("controlplane/transport/Cargo.toml", &[]),
    (
        "controlplane/api/Cargo.toml",
        &["trierarch-primitives", "trierarch-routing", "trierarch-tls"],
    ),
    ("raft/Cargo.toml", &[]),
    ("cli/console/Cargo.toml", &["trierarch-api", "trierarch-primitives"]),
    (
        "cli/history/Cargo.toml",
        &["trierarch-api", "trierarch-client", "trierarch-console"],
    ),
    (
        "cli/session/Cargo.toml",
        &[
            "trierarch-api",
            "trierarch-client",
            "trierarch-console",
            "trierarch-history",
            "trierarch-primitives",
            "trierarch-tls",
            "trierarch-transport",
        ],
    ),
    (
        "cli/data-commands/Cargo.toml",
        &[
            "trierarch-api",
            "trierarch-client",
            "trierarch-console",
            "trierarch-history",
            "trierarch-session",
        ],
    ),
    (
        "cli/kubectl/Cargo.toml",
        &[
            "trierarch-api",
            "trierarch-client",
            "trierarch-console",
            "trierarch-data-commands",
            "trierarch-history",
            "trierarch-primitives",
            "trierarch-session",
            "trierarch-transport",
        ],
    ),
    ("node-agent/runtime/Cargo.toml", &["trierarch-primitives"]),
    ("node-agent/network/Cargo.toml", &["trierarch-primitives"]),
    (
        "node-agent/images/Cargo.toml",
        &[
            "trierarch-primitives",
            "trierarch-runtime",
            "trierarch-tls",
            "trierarch-transport",
        ],
    ),
    (
        "controlplane/client/Cargo.toml",
        &[
            "trierarch-api",
            "trierarch-primitives",
            "trierarch-tls",
            "trierarch-transport",
        ],
    ),
    (
        "controlplane/scheduler/Cargo.toml",
        &[
            "trierarch-api",
            "trierarch-controllers",
            "trierarch-metrics",
            "trierarch-primitives",
            "trierarch-supervision",
        ],
    ),
    (
        "controlplane/controllers/Cargo.toml",
        &[
            "trierarch-api",
            "trierarch-gateway",
            "trierarch-metrics",
            "trierarch-primitives",
            "trierarch-supervision",
        ],
    ),
    ("controlplane/metrics/Cargo.toml", &[]),
    (
        "controlplane/supervision/Cargo.toml",
        &["trierarch-metrics", "trierarch-primitives"],
    ),
    (
        "controlplane/apiserver/Cargo.toml",
        &[
            "trierarch-api",
            "trierarch-gateway",
            "trierarch-metrics",
            "trierarch-primitives",
            "trierarch-raft",
            "trierarch-tls",
            "trierarch-transport",
            "trierarch-supervision",
        ],
    ),
];

#[test]
fn crates_depend_only_on_allowed_workspace_crates() {
    for (manifest, allowed) in ALLOWED_DEPENDENCIES {
        let content = text(&root().join(manifest));
        let dependencies = content
            .split("[dependencies]")
            .nth(1)
            .and_then(|rest| rest.split("\n[").next())
            .unwrap_or_default();
        let ours: Vec<&str> = dependencies
            .lines()
            .filter_map(|line| line.split(['.', ' ']).next())
            .filter(|name| name.starts_with("trierarch"))
            .collect();
        assert!(
            ours.iter().all(|name| allowed.contains(name)),
            "{manifest} depends on {ours:?}"
        );
    }
}
