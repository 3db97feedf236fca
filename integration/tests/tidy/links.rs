//! Checks that the relative links in the Markdown pages lead to files, and their anchors to headings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{files, text};

/// Returns the lines outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the anchors that GitHub and mdBook give to the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ')) {
        let plain = heading
            .to_lowercase()
            .replace(' ', "-")
            .replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "");
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    anchors
}

/// Returns the file and the anchor of each relative link. Either may be empty.
fn links(page: &str) -> impl Iterator<Item = (&str, &str)> {
    prose(page)
        .flat_map(|line| line.split("](").skip(1))
        .filter_map(|rest| rest.split(')').next())
        .filter(|target| !target.contains("://"))
        .map(|target| target.split_once('#').unwrap_or((target, "")))
}

#[test]
fn headings_and_links_are_found_outside_code() {
    let page = "# The `why` command\n[a](b.md#c) [d](#e)\n```sh\n# comment [f](g)\n```\n\
        ## Step 1: it's up\n## Step 1: it's up";
    let expected = ["step-1-its-up", "step-1-its-up-1", "the-why-command"];
    assert_eq!(Vec::from_iter(anchors(page)), expected);
    assert_eq!(Vec::from_iter(links(page)), [("b.md", "c"), ("", "e")]);
}

#[test]
fn relative_links_lead_to_files_and_headings() {
    let canonical = |path: &Path| path.canonicalize().ok();
    let pages: BTreeMap<_, _> = files(".md", &["target", "node_modules"])
        .iter()
        .filter_map(|page| Some((canonical(page)?, anchors(&text(page)))))
        .collect();
    let mut broken = Vec::new();
    for page in pages.keys() {
        for (file, anchor) in links(&text(page)) {
            let target = if file.is_empty() {
                Some(page.clone())
            } else {
                canonical(&page.with_file_name(file))
            };
            let has_anchor = |target| pages.get(&target).is_some_and(|anchors| anchors.contains(anchor));
            if !target.is_some_and(|target| anchor.is_empty() || has_anchor(target)) {
                broken.push(format!("{}: {file}#{anchor}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}
