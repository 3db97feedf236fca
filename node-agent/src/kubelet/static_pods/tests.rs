use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_supervision::{Child, Components};

use super::mirror::{Write, writes};
use super::*;

const WEB: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers: [{name: c, image: one}]\n";

/// Plans with these files. A new pod gets the UID `uid`.
fn planned(current: &Reflected<Pod>, files: &[(&str, &str)], uid: &str) -> plan::Plan {
    let files = files
        .iter()
        .map(|(name, text)| ((*name).to_owned(), manifest::parse(text, "n1")));
    plan::plan(current, files.collect(), || uid.to_owned())
}

fn uids(pods: &Reflected<Pod>) -> String {
    Vec::from_iter(pods.values().filter_map(|pod| pod.metadata.uid.as_deref())).join(" ")
}

fn listed(pod: &Value) -> Reflected<Pod> {
    let pod = serde_json::from_value(pod.clone()).unwrap();
    [(plan::key(&pod), Arc::new(pod))].into()
}

#[test]
fn only_a_valid_change_replaces_a_pod() {
    let current = planned(&Reflected::new(), &[("a", WEB)], "old").pods;
    let (changed, commented) = (WEB.replace("one", "two"), format!("# a comment\n---\n{WEB}---\n"));
    let two_pods = format!("{WEB}---\n{}", WEB.replace("web", "zoo"));
    for (files, expected, problems) in [
        (&[("a", &*commented)][..], "old", 0),
        (&[("renamed", WEB)], "old", 0),
        (&[("a", "")], "old", 1),
        (&[("a", "spec: [")], "old", 1),
        (&[("a", WEB), ("b", &changed)], "old", 1),
        (&[("a", &changed)], "new", 0),
        (&[("a", &two_pods)], "old new", 0),
        (&[], "", 0),
    ] {
        let plan = planned(&current, files, "new");
        assert_eq!(
            (&*uids(&plan.pods), plan.problems.len()),
            (expected, problems),
            "{files:?}"
        );
    }
}

#[test]
fn problems_name_their_file_and_cause() {
    for (text, expected) in [
        (WEB.replace("Pod", "Service"), "kind Pod"),
        (WEB.replace("web", "../web"), "metadata.name"),
        (WEB.replace("name: c, ", ""), "spec.containers[0].name"),
        (format!("{WEB}  hostNetwrok: true"), "unknown field"),
        (format!("{WEB}  serviceAccountName: a"), "serviceAccountName"),
        (
            format!("{WEB}  volumes: [{{name: v, secret: {{secretName: s}}}}]"),
            "Secrets",
        ),
    ] {
        let problems = String::from_iter(planned(&Reflected::new(), &[("a", &text)], "u").problems);
        assert!(problems.starts_with("a: ") && problems.contains(expected), "{problems}");
    }
}

#[tokio::test]
async fn files_are_read_as_editors_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut directory = Directory::new(dir.path().to_owned());
    assert!(directory.read("n1").await.unwrap().is_empty());
    let windows = format!("\u{feff}{}", WEB.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    let json = format!("{:#}", trierarch_api::decode::parse_yaml_documents(WEB).unwrap()[0]).replace("  ", "\t");
    for (name, bytes) in [
        ("a.yaml", windows.as_bytes()),
        ("b", &utf16),
        ("c.json", json.as_bytes()),
    ] {
        fs::write(dir.path().join(name), bytes).unwrap();
    }
    for name in [".a.yaml.swp", "a.yaml~", "#a.yaml#", "a.yaml.bak"] {
        fs::write(dir.path().join(name), "ignored").unwrap();
    }
    fs::create_dir(dir.path().join("disabled")).unwrap();
    std::os::unix::fs::symlink("a.yaml", dir.path().join("d")).unwrap();
    nix::unistd::mkfifo(&dir.path().join("e"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    tokio::time::timeout(Duration::from_secs(60), directory.changed())
        .await
        .unwrap();
    let files = directory.read("n1").await.unwrap();
    assert_eq!(
        Vec::from_iter(files.values().map(Result::is_ok)),
        [true, true, true, true, false]
    );
    assert_eq!(Directory::new(dir.path().join("b")).read("n1").await.unwrap().len(), 1);
}

#[test]
fn a_mirror_pod_follows_its_static_pod_and_never_runs() {
    let pods = planned(&Reflected::new(), &[("a", WEB)], "static").pods;
    let Some((_, Write::Create(mut mirror))) = writes(&pods, &Reflected::new(), Some("n")).pop() else {
        panic!("no mirror pod is created");
    };
    (mirror["metadata"]["uid"], mirror["metadata"]["resourceVersion"]) = ("api".into(), "1".into());
    let next =
        |pods: &Reflected<Pod>, mirror: &Value| writes(pods, &listed(mirror), Some("n")).pop().map(|(_, write)| write);
    assert_eq!(next(&pods, &mirror), None);
    assert_eq!(uids(&plan::merge(&listed(&mirror), &pods)), "static");
    let replaced = planned(&Reflected::new(), &[("a", WEB)], "other").pods;
    assert!(matches!(next(&replaced, &mirror), Some(Write::Delete(_))));
    assert!(matches!(next(&Reflected::new(), &mirror), Some(Write::Delete(_))));

    // An ordinary pod with the same name and hash is neither deleted nor taken for a static pod.
    mirror["metadata"]["annotations"] = json!({crate::pod::origin::HASH: "static"});
    assert!(matches!(next(&pods, &mirror), Some(Write::Create(_))));
    let merged = plan::merge(&listed(&mirror), &pods);
    assert_eq!(Vec::from_iter(merged.values().map(|pod| is_static(pod))), [false, true]);
}

#[test]
fn without_masters_static_pods_are_handled_and_other_pods_are_left_alone() {
    use actix::Actor as _;

    use crate::kubelet::actor::Kubelet;
    use crate::kubelet::tests::{context, fake_api, wait_until};

    actix::System::new().block_on(async {
        let (client, dir) = (fake_api(|_| std::future::pending()).await, tempfile::tempdir().unwrap());
        let serving = Arc::new(crate::node::bootstrap::ServingIdentity::default());
        let mut config = crate::AgentConfig::new("n1", [127, 0, 0, 1].into(), client.clone(), serving, Vec::new());
        let manifest = dir.path().join("web.yaml");
        (config.data_dir, config.pod_manifest_path) = (dir.path().to_owned(), Some(manifest.clone()));
        fs::write(&manifest, WEB).unwrap();
        fs::create_dir_all(dir.path().join("pods/ordinary")).unwrap();
        let context = context(config);
        let (pods, feed) = open(Arc::clone(&context), Reflector::start(client, "/pods")).await;
        let _tree = Components::default().start(vec![
            Child::new::<PodList>("pod-list", feed.clone()),
            Child::new::<Manifests>("static-pods", feed),
        ]);
        let pod_dir = context.pod_dir(&uids(&pods.objects()));
        let _kubelet = Kubelet::new(context, pods.clone()).start();
        // This node has no capacity, so the pod is rejected and the test needs no sandbox.
        wait_until(|| pods.objects().values().all(|pod| pod.status.is_some()) && pod_dir.exists()).await;
        fs::remove_file(manifest).unwrap();
        wait_until(|| !pod_dir.exists()).await;
        assert!(dir.path().join("pods/ordinary").exists());
    });
}

#[test]
fn a_failed_read_keeps_a_pod_and_an_empty_directory_removes_it() {
    use crate::kubelet::tests::{context_in, fake_api};

    actix::System::new().block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let context = context_in(dir.path(), fake_api(|_| std::future::pending()).await);
        let folder = dir.path().join("static");
        let file = folder.join("web.yaml");
        let reload = async || {
            let problems = load(&context, &mut Directory::new(folder.clone()), &BTreeSet::new()).await;
            (uids(&context.static_pods.borrow()), problems.len())
        };

        fs::create_dir(&folder).unwrap();
        fs::write(&file, WEB).unwrap();
        let uid = reload().await.0;
        assert!(!uid.is_empty());

        let aside = dir.path().join("aside");
        for path in [&file, &folder] {
            fs::rename(path, &aside).unwrap();
            std::os::unix::fs::symlink(path, path).unwrap();
            assert_eq!(reload().await, (uid.clone(), 1));

            fs::remove_file(path).unwrap();
            fs::rename(&aside, path).unwrap();
        }

        fs::remove_file(&file).unwrap();
        assert_eq!(reload().await, (String::new(), 0));
    });
}

#[test]
fn a_mirror_pod_from_a_restored_store_does_not_replace_the_static_pod() {
    let pods = planned(&Reflected::new(), &[("a", WEB)], "current").pods;
    let annotations = json!({crate::pod::origin::MIRROR: "earlier"});
    let metadata = json!({"namespace": "default", "name": "web-n1", "uid": "api", "annotations": annotations});
    let restored = listed(&json!({"metadata": metadata}));
    assert_eq!(uids(&plan::merge(&restored, &pods)), "current");

    let Some((_, Write::Delete(options))) = writes(&pods, &restored, Some("n")).pop() else {
        panic!("the outdated mirror pod is not deleted");
    };
    assert_eq!(options["preconditions"]["uid"], "api");
}
