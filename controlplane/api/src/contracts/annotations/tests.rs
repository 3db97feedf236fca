use std::collections::BTreeSet;
use std::path::Path;

use super::*;

const INTRODUCTION: &str = "\
# Labels and annotations

<!-- Generated from controlplane/api/src/contracts/annotations. Do not edit. -->

These are the keys under `trierarch.io` and its subdomains. A key is an annotation unless it is marked as a label.
Trierarch defines no taints or finalizers of its own. The annotations of ingress-nginx are in
[the migration guide](../guides/migrate-from-ingress-nginx.md). *PV* stands for PersistentVolume.

The API server warns about an unknown annotation under these domains, and about a value that it cannot read. Where the
column *Value* says *enforced*, it rejects such a value. A value that is already stored never blocks an update.

When `trierarch undo` or `trierarch backup restore` writes an object, it treats an annotation like any other field,
unless the column *Undo and restore* says otherwise. A *copy* is a namespace that is restored under another name.
";

const HEADINGS: [(Section, &str); 5] = [
    (Section::Settings, "## Keys that you can set"),
    (
        Section::Workloads,
        "## Keys that Trierarch sets\n\n\
         Change these only if a guide or an error message tells you to.\n\n\
         ### Workloads and traffic",
    ),
    (Section::Nodes, "### Nodes and users"),
    (Section::Volumes, "### Volumes and backups"),
    (Section::Conditions, "## Status conditions"),
];

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (section, heading) in HEADINGS {
        let header = match section {
            Section::Conditions => "| Type | Object | Set by | Meaning |\n|---|---|---|---|",
            _ => "| Key | Object | Set by | Meaning | Value | Undo and restore |\n|---|---|---|---|---|---|",
        };
        page.extend(["\n", heading, "\n\n", header, "\n"]);
        page.extend(KEYS.iter().filter(|key| key.section == section).map(row));
    }
    page
}

fn row(key: &Key) -> String {
    let name = match key.usage {
        Usage::Annotation | Usage::Condition => format!("`{}`", key.name),
        Usage::AnnotationPrefix => format!("`{}ID`", key.name),
        Usage::AnnotationOrLabel => format!("`{}` (also as a label)", key.name),
        Usage::Label => format!("`{}` (label)", key.name),
    };
    let kinds = key.kinds.join(", ").replace("PersistentVolume", "PV");
    let objects = key.objects.unwrap_or(crate::json::or(&kinds, "Any"));
    let value = value(key);

    let mut cells = vec![name.as_str(), objects, key.writer, key.meaning];
    if key.section != Section::Conditions {
        cells.extend([value.as_str(), treatment(key)]);
    }
    format!("| {} |\n", cells.join(" | "))
}

fn value(key: &Key) -> String {
    let format = match key.format {
        Format::Text => "Text",
        Format::List => "List",
        Format::Marker => "Any",
        Format::Boolean => "`true` or `false`",
        Format::Timeout | Format::IdleTime | Format::KeepTime => "Duration",
        Format::Expiry => "Time",
        Format::Failover => "`automatic`",
        Format::OnError => "`Continue` or `Fail`",
        Format::DirectoryState => "`Created`, `Pending` or `Restoring`",
        Format::AddressRange => "Address ranges",
        Format::Json
        | Format::NetworkSettings
        | Format::NetworkSupport
        | Format::ServiceUse
        | Format::Transfer
        | Format::LastBackup => "JSON",
    };
    let rejection = match key.rejection {
        Rejection::Never => "",
        Rejection::Always => " (enforced)",
        Rejection::OnUpdate => " (enforced in updates)",
        Rejection::InBuiltInClass => " (enforced in a class of the built-in provisioner)",
    };
    format!("{format}{rejection}")
}

fn treatment(key: &Key) -> &'static str {
    match key.treatment {
        Treatment::Content => "",
        Treatment::Bookkeeping => "Neither reverted nor restored",
        Treatment::VolumeState => "An undo keeps the latest value.",
        Treatment::OriginalNamespaceOnly => "Left out of a copy",
        Treatment::StartsPods => "Removed if the workload must stay stopped in a copy",
        Treatment::RestoreMarker => "A restore discards the saved value.",
    }
}

#[test]
fn the_annotation_reference_is_up_to_date() {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap();
    let path = Path::new(&package).join("../../docs/manual/reference/annotations.md");
    if std::env::var_os("TRIERARCH_UPDATE_DOCS").is_some() {
        std::fs::write(&path, page()).unwrap();
    }

    assert!(
        std::fs::read_to_string(&path).unwrap() == page(),
        "{} is out of date: run this test with TRIERARCH_UPDATE_DOCS=1",
        path.display()
    );
}

#[test]
fn each_key_is_ours_and_is_declared_once() {
    let mut seen = BTreeSet::new();
    for key in KEYS {
        assert!(is_ours(key.name) && !key.meaning.is_empty(), "{key:?}");
        assert!(seen.insert((key.name, key.is_annotation())), "{key:?}");
    }
}
