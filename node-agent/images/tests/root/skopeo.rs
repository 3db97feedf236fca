//! Tests the registry and the archive formats against skopeo, as a representative of other tools. Needs the Debian
//! package `skopeo`.

use std::path::Path;
use std::process::Command;

use trierarch_images::registry::{Registry, RegistryConfig};
use trierarch_images::{Digest, ExportFormat, ImportOptions, Progress, Reference, Store, export, import};

fn name(text: &str) -> Reference {
    Reference::parse(text).unwrap()
}

fn open(directory: &Path, name: &str) -> Store {
    Store::open(directory.join(name)).unwrap()
}

async fn skopeo(arguments: Vec<String>) -> String {
    let outcome = tokio::task::spawn_blocking(move || {
        Command::new("skopeo")
            .arg("--insecure-policy")
            .args(&arguments)
            .output()
            .map(|output| (arguments, output))
    });
    let (arguments, output) = outcome
        .await
        .unwrap()
        .expect("cannot run skopeo: install the Debian package skopeo");
    assert!(
        output.status.success(),
        "skopeo {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

async fn copy(from: &str, to: &str) {
    skopeo(
        ["copy", "--src-tls-verify=false", "--dest-tls-verify=false", from, to]
            .map(str::to_owned)
            .to_vec(),
    )
    .await;
}

fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, data) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(data.len() as u64);
        header.set_mode(0o644);
        builder.append_data(&mut header, path, *data).unwrap();
    }
    builder.into_inner().unwrap()
}

fn add_image(store: &Store, image: &str) -> Digest {
    let layers = [tar(&[("one", &[1; 100_000])]), tar(&[("two", b"2")])];
    let config = serde_json::json!({
        "architecture": if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" }, "os": "linux",
        "config": { "Cmd": ["/one"] }, "created": "2026-01-01T00:00:00Z",
        "rootfs": { "type": "layers", "diff_ids": layers.iter().map(|layer| Digest::of(layer)).collect::<Vec<_>>() },
        "history": [{ "created_by": "one" }, { "created_by": "two" }],
    })
    .to_string();
    let manifest =
        serde_json::json!([{ "Config": "c.json", "RepoTags": [image], "Layers": ["a.tar", "b.tar"] }]).to_string();
    let archive = tar(&[
        ("c.json", config.as_bytes()),
        ("a.tar", &layers[0]),
        ("b.tar", &layers[1]),
        ("manifest.json", manifest.as_bytes()),
    ]);
    import(store, &archive[..], &ImportOptions::default(), &Progress::none()).unwrap();
    store.get(&name(image)).unwrap().unwrap().id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skopeo_copies_in_every_direction() {
    let directory = tempfile::Builder::new().prefix("tritest-skopeo-").tempdir().unwrap();
    let path = |file: &str| directory.path().join(file).display().to_string();
    let served = open(directory.path(), "served");
    let id = add_image(&served, "registry.cluster.local/app:v1");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap();
    tokio::spawn(crate::server::serve(
        listener,
        Registry::new(served.clone(), RegistryConfig::default()),
        crate::server::pass_everything,
    ));

    // Copy from the registry into three formats.
    copy(
        &format!("docker://{host}/app:v1"),
        &format!("oci:{}:v1", path("layout")),
    )
    .await;
    copy(
        &format!("docker://{host}/app:v1"),
        &format!("docker-archive:{}:k.io/app:docker", path("docker.tar")),
    )
    .await;
    copy(
        &format!("docker://{host}/app:v1"),
        &format!("oci-archive:{}:k.io/app:oci", path("oci.tar")),
    )
    .await;

    // Import the archives that skopeo wrote.
    let imported = open(directory.path(), "imported");
    for file in ["docker.tar", "oci.tar"] {
        import(
            &imported,
            std::fs::File::open(path(file)).unwrap(),
            &ImportOptions::default(),
            &Progress::none(),
        )
        .unwrap();
    }
    for image in ["k.io/app:docker", "k.io/app:oci"] {
        let image = imported
            .get(&name(image))
            .unwrap()
            .unwrap_or_else(|| panic!("{image} is missing from the store"));
        assert_eq!(image.id, id);
        assert_eq!(imported.prepare(&image).unwrap().ids.len(), 2);
    }

    // Copy into the registry from those formats and from the registry itself, once under a full name.
    copy(
        &format!("oci:{}:v1", path("layout")),
        &format!("docker://{host}/from/layout:v2"),
    )
    .await;
    copy(
        &format!("docker-archive:{}", path("docker.tar")),
        &format!("docker://{host}/registry.k8s.io/from-archive:v3"),
    )
    .await;
    copy(
        &format!("docker://{host}/from/layout:v2"),
        &format!("docker://{host}/again:v4"),
    )
    .await;
    for image in [
        "registry.cluster.local/from/layout:v2",
        "registry.k8s.io/from-archive:v3",
        "registry.cluster.local/again:v4",
    ] {
        let image = served
            .get(&name(image))
            .unwrap()
            .unwrap_or_else(|| panic!("{image} is missing from the store"));
        assert_eq!(image.id, id);
        served.prepare(&image).unwrap();
    }
    list_inspect_and_delete(host).await;
    assert!(served.get(&name("registry.cluster.local/again:v4")).unwrap().is_none());

    // Check that skopeo can read the exported archives.
    for (format, transport, file) in [
        (ExportFormat::Oci, "oci-archive", "ours-oci.tar"),
        (ExportFormat::Docker, "docker-archive", "ours-docker.tar"),
    ] {
        let out = std::fs::File::create(path(file)).unwrap();
        export(&imported, &[name("k.io/app:docker")], format, out, &Progress::none()).unwrap();
        copy(
            &format!("{transport}:{}", path(file)),
            &format!("docker://{host}/exported:{transport}"),
        )
        .await;
        assert_eq!(
            served
                .get(&name(&format!("registry.cluster.local/exported:{transport}")))
                .unwrap()
                .unwrap()
                .id,
            id,
            "{transport}"
        );
    }
}

/// Lists the tags of `from/layout`, and inspects and deletes `again:v4`.
async fn list_inspect_and_delete(host: std::net::SocketAddr) {
    let tags = skopeo(vec![
        "list-tags".into(),
        "--tls-verify=false".into(),
        format!("docker://{host}/from/layout"),
    ])
    .await;
    assert!(tags.contains("\"v2\""), "{tags}");
    let inspect_output = skopeo(vec![
        "inspect".into(),
        "--tls-verify=false".into(),
        format!("docker://{host}/again:v4"),
    ])
    .await;
    assert!(inspect_output.contains("\"Architecture\""), "{inspect_output}");
    skopeo(vec![
        "delete".into(),
        "--tls-verify=false".into(),
        format!("docker://{host}/again:v4"),
    ])
    .await;
}
