use super::*;
use crate::fixtures::sample_discovery;

fn resolved_paths(args: &[&str], filter: &ListFilter) -> anyhow::Result<Vec<String>> {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    Ok(arguments::resolve(&sample_discovery(), &args, "shop", filter, true)?
        .into_iter()
        .map(|wanted| match wanted {
            ObjectSelection::One {
                resource,
                namespace,
                name,
                ..
            } => resource.object_path(namespace.as_deref(), &name),
            ObjectSelection::All { resource, namespace } => resource.collection_path(namespace.as_deref()),
        })
        .collect())
}

#[test]
fn arguments_resolve_to_paths() {
    let none = ListFilter::default();
    assert_eq!(
        resolved_paths(&["po", "a", "b"], &none).expect("fine"),
        ["/api/v1/namespaces/shop/pods/a", "/api/v1/namespaces/shop/pods/b"]
    );
    assert_eq!(
        resolved_paths(&["po/a", "deploy/b"], &none).expect("fine"),
        [
            "/api/v1/namespaces/shop/pods/a",
            "/apis/apps/v1/namespaces/shop/deployments/b"
        ]
    );
    assert_eq!(
        resolved_paths(&["po,svc"], &none).expect("fine"),
        ["/api/v1/namespaces/shop/pods", "/api/v1/namespaces/shop/services"]
    );
    assert_eq!(
        resolved_paths(
            &["all"],
            &ListFilter {
                all_namespaces: true,
                ..none.clone()
            }
        )
        .expect("fine"),
        ["/api/v1/pods", "/api/v1/services", "/apis/apps/v1/deployments"]
    );
    assert_eq!(
        resolved_paths(&["ns", "x"], &none).expect("fine"),
        ["/api/v1/namespaces/x"]
    );
}

#[test]
fn conflicting_arguments_are_errors() {
    let labels = ListFilter {
        labels: Selector::labels("a=b"),
        ..ListFilter::default()
    };
    assert!(
        resolved_paths(&["po", "a"], &labels)
            .expect_err("both")
            .to_string()
            .contains("name cannot be provided when a selector is specified")
    );
    assert!(
        resolved_paths(&["po", "po/a"], &ListFilter::default()).is_err()
            && resolved_paths(&["po/"], &ListFilter::default()).is_err()
    );
    let all_namespaces_filter = ListFilter {
        all_namespaces: true,
        ..ListFilter::default()
    };
    assert!(
        resolved_paths(&["po", "a"], &all_namespaces_filter)
            .expect_err("where")
            .to_string()
            .contains("across all namespaces")
    );
    assert!(
        resolved_paths(&[], &ListFilter::default())
            .expect_err("nothing")
            .to_string()
            .starts_with("You must provide one or more resources")
    );
}

#[test]
fn queries_are_escaped() {
    let filter = ListFilter {
        labels: Selector::labels("a in (b,c)"),
        fields: Selector::fields("x=y"),
        ..ListFilter::default()
    };
    assert_eq!(
        query(&filter, 5, "t=="),
        "?continue=t%3D%3D&fieldSelector=x%3Dy&labelSelector=a%20in%20%28b%2Cc%29&limit=5"
    );
    assert_eq!(query(&ListFilter::default(), 0, ""), "");
}

#[test]
fn only_a_selector_with_terms_or_all_selects_a_collection() {
    let select =
        |filter: ListFilter| arguments::resolve(&sample_discovery(), &["po".to_owned()], "shop", &filter, false);
    let labels = |text| {
        select(ListFilter {
            labels: Selector::labels(text),
            ..ListFilter::default()
        })
    };
    let fields = |text| {
        select(ListFilter {
            fields: Selector::fields(text),
            ..ListFilter::default()
        })
    };

    assert!(labels("").is_err() && labels(" \t").is_err());
    for text in ["", " ", ",", "=", "!=,=="] {
        assert!(fields(text).is_err(), "{text:?}");
    }
    assert!(labels("a").is_ok() && fields("a=").is_ok());
    assert!(
        select(ListFilter {
            all: true,
            ..ListFilter::default()
        })
        .is_ok()
    );
}

#[test]
fn a_name_addresses_one_object_or_is_refused() {
    let none = ListFilter::default();
    for words in [
        &["po", ""][..],
        &["po", "a", "."],
        &["po/.."],
        &["po/a/b"],
        &["", "a"],
        &["po,", "a"],
        &["all", "a"],
    ] {
        assert!(resolved_paths(words, &none).is_err(), "{words:?}");
    }
    assert_eq!(
        resolved_paths(&["po,pods", "x?y"], &none).unwrap(),
        ["/api/v1/namespaces/shop/pods/x%3Fy"]
    );
}

#[test]
fn local_targets_come_from_the_files_alone() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        (
            "a.yml",
            "{apiVersion: x/v1, kind: Toy, metadata: {name: a, labels: {k: v}}}",
        ),
        ("b.yml", "kind: ["),
        ("c.yml", "{apiVersion: v1, kind: Pod, metadata: {name: c}}"),
    ] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let files = FileArgs {
        filename: vec![folder.path().display().to_string()],
        ..FileArgs::default()
    };
    let filter = ListFilter {
        labels: Selector::labels("k=v"),
        ..ListFilter::default()
    };

    let (found, failures) = Targets::new(&[], &files, &filter).find_offline().unwrap();
    assert_eq!((found.len(), failures.len()), (1, 1));
    assert_eq!(found[0].resource.kind_name(), "toy.x");
    assert_eq!(found[0].namespace, None);

    assert!(
        Targets::new(&["pod/c".to_owned()], &files, &filter)
            .find_offline()
            .is_err()
    );
    assert!(Targets::new(&[], &FileArgs::default(), &filter).find_offline().is_err());
}
