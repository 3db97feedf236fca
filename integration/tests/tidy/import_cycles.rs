//! Checks that the files of a crate do not import each other in a cycle.
//!
//! A file depends on its submodules, and on the modules that it names with a path from `crate` or `super`. Tests may
//! use everything.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{product_code, root, sources};

/// The source directories that must stay free of cycles.
const CHECKED: &[&str] = &["cli/data-commands/src", "cli/history/src", "cli/session/src"];

/// The dependencies of each module, by paths such as `crate::batch::plan`.
type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

#[test]
fn files_do_not_import_each_other_in_a_cycle() {
    for source in CHECKED {
        let modules = modules(source);
        assert!(modules.contains_key("crate"), "{source} no longer exists");

        if let Some(cycle) = shortest_cycle(&graph(&modules)) {
            panic!("{source} has the import cycle {cycle}: move the shared items into a lower-level file");
        }
    }
}

/// Returns the code of each module in a source directory, by the module's path.
fn modules(source: &str) -> BTreeMap<String, String> {
    let source = root().join(source);
    let mut modules = BTreeMap::new();
    for file in sources() {
        if let Ok(relative) = file.with_extension("").strip_prefix(&source)
            && !relative.iter().any(|part| part == "tests")
        {
            let path = format!("crate::{}", relative.display()).replace('/', "::");
            let module = path.trim_end_matches("::mod").trim_end_matches("::lib");
            modules.insert(module.to_owned(), product_code(&file));
        }
    }
    modules
}

fn graph(modules: &BTreeMap<String, String>) -> Graph<'_> {
    let mut graph = Graph::new();
    for (module, code) in modules {
        let names = modules.keys().map(String::as_str);
        let mut used = BTreeSet::from_iter(names.filter(|name| parent(name) == module.as_str()));

        for path in paths(code) {
            used.extend(resolve(modules, module, &path));
        }

        used.remove(module.as_str());
        graph.insert(module.as_str(), used);
    }
    graph
}

fn parent(module: &str) -> &str {
    module.rsplit_once("::").map_or("", |(parent, _)| parent)
}

/// Returns the words and paths in `code`. Each entry of a list such as `a::{b, c::d}` gets the list's prefix.
fn paths(code: &str) -> Vec<String> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !matches!(letter, '_' | ':');
    let mut prefixes: Vec<String> = Vec::new();
    let mut paths = Vec::new();
    let mut previous = "";
    for piece in code.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let path = format!("{}{word}", prefixes.last().map_or("", String::as_str));
        if piece.ends_with("::{") {
            prefixes.push(path);
        } else if !matches!(word, "" | "as") && previous != "as" {
            paths.push(path);
        }

        if piece.ends_with('}') {
            prefixes.pop();
        }
        previous = word;
    }
    paths
}

/// Returns the innermost module of a path that the module `from` uses, if the path starts with `crate` or `super`.
fn resolve<'a>(modules: &'a BTreeMap<String, String>, from: &'a str, path: &str) -> Option<&'a str> {
    let (first, rest) = path.split_once("::")?;
    let mut module = match first {
        "crate" => "crate",
        "super" => parent(from),
        _ => return None,
    };

    for name in rest.split("::") {
        module = match modules.get_key_value(&format!("{module}::{name}")) {
            Some((child, _)) => child.as_str(),
            None if name == "super" => parent(module),
            None => break,
        };
    }
    Some(module)
}

/// Describes the shortest cycle, in which the wrong import is the easiest to find.
fn shortest_cycle(graph: &Graph<'_>) -> Option<String> {
    let mut routes = VecDeque::from_iter(graph.keys().map(|start| vec![*start]));
    let mut seen = BTreeSet::new();
    while let Some(route) = routes.pop_front() {
        let start = route[0];
        let end = route[route.len() - 1];
        for &next in &graph[end] {
            if next == start {
                return Some(format!("{} -> {start}", route.join(" -> ")));
            }
            if seen.insert((start, next)) {
                let mut longer = route.clone();
                longer.push(next);
                routes.push_back(longer);
            }
        }
    }
    None
}

#[test]
fn a_cycle_is_found_through_every_form_of_import() {
    let through_a = Some("crate::a -> crate::b::c -> crate::a");
    for (code, expected) in [
        ("use crate::d::D; pub(crate) fn a() {}", None),
        ("use crate::{d as a}; use other_crate::a;", None),
        ("use crate::a::A;", through_a),
        ("use crate::{\n    d::{self, D},\n    a,\n};", through_a),
        ("fn c() { super::super::a::run() }", through_a),
        ("use super::*;", Some("crate::b -> crate::b::c -> crate::b")),
        ("use crate::A;", Some("crate -> crate::a -> crate::b::c -> crate")),
    ] {
        let files = [
            ("crate", ""),
            ("crate::a", "use crate::b::c::C;"),
            ("crate::b", ""),
            ("crate::b::c", code),
            ("crate::d", ""),
        ];
        let modules = BTreeMap::from(files.map(|(module, code)| (module.to_owned(), code.to_owned())));

        assert_eq!(shortest_cycle(&graph(&modules)).as_deref(), expected, "{code}");
    }
}
