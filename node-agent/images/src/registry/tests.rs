use std::sync::Arc;

use futures::{StreamExt, stream};
use http::Request;

use super::*;
use crate::digest::{Algorithm, Digest};
use crate::reference::Reference;
use crate::testing::{StartingProcess, archive, config, file, store};

struct TestResponse {
    status: u16,
    headers: http::HeaderMap,
    body: Vec<u8>,
}

impl TestResponse {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn code(&self) -> String {
        let body: serde_json::Value = serde_json::from_slice(&self.body).unwrap();
        body["errors"][0]["code"].as_str().unwrap().to_owned()
    }

    fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

struct Client {
    _directory: tempfile::TempDir,
    registry: Registry,
}

impl Client {
    fn new() -> Self {
        let (directory, store) = store();
        Self {
            _directory: directory,
            registry: Registry::new(store, RegistryConfig::default()),
        }
    }

    async fn send(&self, method: &str, uri: &str, headers: &[(&str, &str)], body: &[u8]) -> TestResponse {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        // Send the body in chunks, as a network would.
        let chunks: Vec<std::io::Result<Bytes>> = body
            .chunks(1000)
            .map(|chunk| Ok(Bytes::copy_from_slice(chunk)))
            .collect();
        let response = self.registry.handle(request.body(stream::iter(chunks)).unwrap()).await;
        let (parts, body) = response.into_parts();
        let body = match body {
            Body::Full(bytes) => bytes.to_vec(),
            Body::Stream(body_stream) => {
                body_stream
                    .map(|body_chunk| body_chunk.unwrap().to_vec())
                    .concat()
                    .await
            }
        };
        TestResponse {
            status: parts.status.as_u16(),
            headers: parts.headers,
            body,
        }
    }

    async fn get(&self, uri: &str) -> TestResponse {
        self.send("GET", uri, &[], b"").await
    }

    async fn push_blob(&self, repository: &str, blob: &[u8]) -> TestResponse {
        let start = self
            .send("POST", &format!("/v2/{repository}/blobs/uploads/"), &[], b"")
            .await;
        assert_eq!(start.status, 202);
        let location = format!("{}?digest={}", start.header("location"), Digest::of(blob));
        self.send("PUT", &location, &[], blob).await
    }
}

fn manifest(layer: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let config = config(&[layer]);
    let manifest = serde_json::json!({
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": { "mediaType": "application/vnd.oci.image.config.v1+json", "digest": Digest::of(&config), "size": config.len() },
        "layers": [{ "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": Digest::of(layer), "size": layer.len() }],
    });
    (serde_json::to_vec(&manifest).unwrap(), config)
}

const MANIFEST_TYPE: (&str, &str) = ("content-type", "application/vnd.oci.image.manifest.v1+json");

#[tokio::test]
async fn an_image_is_pushed_and_pulled() {
    let client = Client::new();
    let layer = archive(&[file("a", &[3; 5000])]);
    let (manifest, config) = manifest(&layer);
    assert_eq!(client.get("/v2/").await.status, 200);
    let early = client
        .send("PUT", "/v2/app/manifests/v1", &[MANIFEST_TYPE], &manifest)
        .await;
    assert_eq!((early.status, early.code().as_str()), (404, "MANIFEST_BLOB_UNKNOWN"));
    for blob in [&layer, &config] {
        let response = client.push_blob("app", blob).await;
        assert_eq!(
            (response.status, response.header("docker-content-digest")),
            (201, Digest::of(blob).as_str())
        );
    }
    let digest = Digest::of(&manifest);
    let put = client
        .send("PUT", "/v2/app/manifests/v1", &[MANIFEST_TYPE], &manifest)
        .await;
    assert_eq!(
        (put.status, put.header("docker-content-digest")),
        (201, digest.as_str())
    );
    for selector in ["v1", digest.as_str()] {
        let got = client.get(&format!("/v2/app/manifests/{selector}")).await;
        assert_eq!(
            (got.status, got.header("content-type"), &got.body),
            (200, MANIFEST_TYPE.1, &manifest)
        );
        let head = client
            .send("HEAD", &format!("/v2/app/manifests/{selector}"), &[], b"")
            .await;
        assert_eq!(
            (head.header("content-length"), head.body.len()),
            (manifest.len().to_string().as_str(), 0)
        );
    }
    let image = client
        .registry
        .store
        .get(&Reference::parse("registry.cluster.local/app:v1").unwrap())
        .unwrap()
        .unwrap();
    assert_eq!(image.target, digest, "nodes find it under the registry's own name");
    assert_eq!(client.get("/v2/app/blobs/latest").await.code(), "DIGEST_INVALID");
    let part = client
        .send(
            "GET",
            &format!("/v2/app/blobs/{}", Digest::of(&layer)),
            &[("range", "bytes=512-515")],
            b"",
        )
        .await;
    assert_eq!(
        (part.status, part.header("content-range"), &part.body[..]),
        (206, format!("bytes 512-515/{}", layer.len()).as_str(), &[3; 4][..])
    );
    assert_eq!(
        client.get(&format!("/v2/app/blobs/{}", Digest::of(&layer))).await.body,
        layer
    );
}

#[tokio::test]
async fn mirror_requests_use_the_ns_parameter() {
    let client = Client::new();
    let layer = archive(&[file("a", b"1")]);
    let (manifest, config) = manifest(&layer);
    client.push_blob("x", &layer).await;
    client.push_blob("x", &config).await;
    assert_eq!(
        client
            .send(
                "PUT",
                "/v2/registry.k8s.io/pause/manifests/3.10",
                &[MANIFEST_TYPE],
                &manifest
            )
            .await
            .status,
        201
    );
    assert_eq!(
        client.get("/v2/pause/manifests/3.10?ns=registry.k8s.io").await.body,
        manifest
    );
    assert_eq!(client.get("/v2/pause/manifests/3.10").await.code(), "MANIFEST_UNKNOWN");
    assert_eq!(
        client.get("/v2/_catalog").await.json()["repositories"],
        serde_json::json!(["registry.k8s.io/pause"])
    );
    assert_eq!(
        client.get("/v2/_catalog?ns=registry.k8s.io").await.json()["repositories"],
        serde_json::json!(["pause"])
    );
}

#[tokio::test]
async fn chunks_must_arrive_in_order() {
    let client = Client::new();
    let blob: Vec<u8> = (0..9000_u32)
        .map(|number| u8::try_from(number % 251).unwrap())
        .collect();
    let start = client.send("POST", "/v2/app/blobs/uploads/", &[], b"").await;
    let location = start.header("location").to_owned();
    let first = client
        .send("PATCH", &location, &[("content-range", "0-3999")], &blob[..4000])
        .await;
    assert_eq!((first.status, first.header("range")), (202, "0-3999"));
    let wrong = client
        .send("PATCH", &location, &[("content-range", "5000-5999")], &blob[5000..6000])
        .await;
    assert_eq!(wrong.status, 416);
    let status = client.get(&location).await;
    assert_eq!((status.status, status.header("range")), (204, "0-3999"));
    assert_eq!(
        client
            .send("PATCH", &location, &[("content-range", "4000-7999")], &blob[4000..8000])
            .await
            .status,
        202
    );
    let done = client
        .send(
            "PUT",
            &format!("{location}?digest={}", Digest::of(&blob)),
            &[],
            &blob[8000..],
        )
        .await;
    assert_eq!(done.status, 201);
    assert_eq!(
        client.get(&format!("/v2/app/blobs/{}", Digest::of(&blob))).await.body,
        blob
    );
    assert_eq!(client.get(&location).await.code(), "BLOB_UPLOAD_UNKNOWN");
}

#[tokio::test]
async fn a_process_started_during_a_chunk_does_not_block_the_next_chunk() {
    let client = Client::new();
    let location = client
        .send("POST", "/v2/app/blobs/uploads/", &[], b"")
        .await
        .header("location")
        .to_owned();
    let starting = Arc::new(std::sync::OnceLock::new());
    let held = starting.clone();
    let body =
        stream::iter([std::io::Result::Ok(Bytes::from("one"))]).inspect(move |_| _ = held.set(StartingProcess::new()));
    assert_eq!(
        client
            .registry
            .handle(Request::patch(&location).body(body).unwrap())
            .await
            .status(),
        202
    );
    assert!(starting.get().is_some());
    assert_eq!(
        client.send("PATCH", &location, &[], b"two").await.header("range"),
        "0-5"
    );
}

#[tokio::test]
async fn invalid_and_cancelled_uploads_leave_no_files() {
    let client = Client::new();
    let start = client.send("POST", "/v2/app/blobs/uploads/", &[], b"").await;
    let wrong = client
        .send(
            "PUT",
            &format!("{}?digest={}", start.header("location"), Digest::of(b"other")),
            &[],
            b"this",
        )
        .await;
    assert_eq!((wrong.status, wrong.code().as_str()), (400, "DIGEST_INVALID"));
    assert_eq!(
        client
            .send("HEAD", &format!("/v2/app/blobs/{}", Digest::of(b"this")), &[], b"")
            .await
            .status,
        404
    );
    assert_eq!(
        client
            .send("PUT", "/v2/app/blobs/uploads/..%2f..%2fnames?digest=x", &[], b"")
            .await
            .status,
        400
    );
    assert_eq!(
        client
            .send("DELETE", "/v2/app/blobs/uploads/upload-absent", &[], b"")
            .await
            .status,
        404
    );
    let cancelled = client.send("POST", "/v2/app/blobs/uploads/", &[], b"").await;
    assert_eq!(
        client
            .send("DELETE", cancelled.header("location"), &[], b"")
            .await
            .status,
        204
    );
    let names = crate::lease::file_names(&client.registry.store.path("uploads")).unwrap();
    assert_eq!(
        names.iter().filter(|name| name.starts_with("upload-")).count(),
        0,
        "{names:?}"
    );
}

#[tokio::test]
async fn blobs_are_mounted_and_sent_in_one_request() {
    let client = Client::new();
    let digest = Digest::of(b"blob");
    let monolithic = client
        .send("POST", &format!("/v2/a/blobs/uploads/?digest={digest}"), &[], b"blob")
        .await;
    assert_eq!(monolithic.status, 201);
    let mounted = client
        .send("POST", &format!("/v2/b/blobs/uploads/?mount={digest}&from=a"), &[], b"")
        .await;
    assert_eq!(
        (mounted.status, mounted.header("location")),
        (201, format!("/v2/b/blobs/{digest}").as_str())
    );
    let absent = client
        .send(
            "POST",
            &format!("/v2/b/blobs/uploads/?mount={}&from=a", Digest::of(b"x")),
            &[],
            b"",
        )
        .await;
    assert_eq!(absent.status, 202, "mounting a missing blob starts an upload session");
    client.registry.store.gc(crate::clock::now()).unwrap();
    assert_eq!(
        client.get(&format!("/v2/b/blobs/{digest}")).await.body,
        b"blob",
        "a fresh blob is kept until its manifest arrives"
    );
    client
        .registry
        .store
        .gc(crate::clock::now() + 2 * crate::UPLOAD_GRACE)
        .unwrap();
    assert_eq!(
        client.get(&format!("/v2/b/blobs/{digest}")).await.code(),
        "BLOB_UNKNOWN"
    );
}

#[tokio::test]
async fn tags_are_listed_in_pages_and_deleted() {
    let client = Client::new();
    let layer = archive(&[file("a", b"1")]);
    let (manifest, config) = manifest(&layer);
    client.push_blob("app", &layer).await;
    client.push_blob("app", &config).await;
    for tag in ["c", "a", "b"] {
        client
            .send("PUT", &format!("/v2/app/manifests/{tag}"), &[MANIFEST_TYPE], &manifest)
            .await;
    }
    assert_eq!(
        client.get("/v2/app/tags/list").await.json(),
        serde_json::json!({ "name": "app", "tags": ["a", "b", "c"] })
    );
    let page = client.get("/v2/app/tags/list?n=2").await;
    assert_eq!(
        (page.json()["tags"].clone(), page.header("link")),
        (
            serde_json::json!(["a", "b"]),
            "</v2/app/tags/list?n=2&last=b>; rel=\"next\""
        )
    );
    assert_eq!(
        client.get("/v2/app/tags/list?n=2&last=b").await.json()["tags"],
        serde_json::json!(["c"])
    );
    assert_eq!(client.send("DELETE", "/v2/app/manifests/a", &[], b"").await.status, 202);
    assert_eq!(
        client.get("/v2/app/tags/list").await.json()["tags"],
        serde_json::json!(["b", "c"])
    );
    assert_eq!(
        client
            .send(
                "DELETE",
                &format!("/v2/app/manifests/{}", Digest::of(&manifest)),
                &[],
                b""
            )
            .await
            .status,
        202
    );
    assert_eq!(client.get("/v2/app/tags/list").await.code(), "NAME_UNKNOWN");
    assert_eq!(
        client.send("DELETE", "/v2/app/manifests/a", &[], b"").await.code(),
        "MANIFEST_UNKNOWN"
    );
}

#[tokio::test]
async fn a_deleted_digest_is_gone_from_its_repository_only() {
    let client = Client::new();
    let layer = archive(&[file("a", b"1")]);
    let (manifest, config) = manifest(&layer);
    client.push_blob("app", &layer).await;
    client.push_blob("app", &config).await;
    for repository in ["app", "other"] {
        assert_eq!(
            client
                .send(
                    "PUT",
                    &format!("/v2/{repository}/manifests/v1"),
                    &[MANIFEST_TYPE],
                    &manifest
                )
                .await
                .status,
            201
        );
    }
    let by_digest = format!("manifests/{}", Digest::of(&manifest));
    assert_eq!(
        client
            .send("DELETE", &format!("/v2/app/{by_digest}"), &[], b"")
            .await
            .status,
        202
    );
    assert_eq!(
        client.get(&format!("/v2/app/{by_digest}")).await.code(),
        "MANIFEST_UNKNOWN"
    );
    assert_eq!(client.get("/v2/app/manifests/v1").await.code(), "MANIFEST_UNKNOWN");
    assert_eq!(client.get(&format!("/v2/other/{by_digest}")).await.body, manifest);
    // After a tag moves, the previous manifest stays available by digest.
    let layer = archive(&[file("a", b"2")]);
    let (newer, config) = self::manifest(&layer);
    client.push_blob("other", &layer).await;
    client.push_blob("other", &config).await;
    assert_eq!(
        client
            .send("PUT", "/v2/other/manifests/v1", &[MANIFEST_TYPE], &newer)
            .await
            .status,
        201
    );
    client
        .registry
        .store
        .gc(crate::clock::now() + 2 * crate::UPLOAD_GRACE)
        .unwrap();
    assert_eq!(client.get(&format!("/v2/other/{by_digest}")).await.body, manifest);
    // An image for another platform is served as part of its index.
    let index = serde_json::json!({
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [{ "mediaType": MANIFEST_TYPE.1, "digest": Digest::of(&manifest), "size": manifest.len() }],
    });
    let kind = ("content-type", "application/vnd.oci.image.index.v1+json");
    assert_eq!(
        client
            .send("PUT", "/v2/app/manifests/all", &[kind], index.to_string().as_bytes())
            .await
            .status,
        201
    );
    assert_eq!(client.get(&format!("/v2/app/{by_digest}")).await.body, manifest);
    let images = client.registry.store.list().unwrap();
    assert!(
        images.len() == 2 && images.iter().all(|image| !image.names.is_empty()),
        "a member of an index is not a dangling image that prune would remove"
    );
}

#[tokio::test]
async fn referrers_are_listed_by_subject() {
    let client = Client::new();
    client.push_blob("app", b"{}").await;
    let subject = Digest::of(b"an image that may come later");
    let signature = serde_json::to_vec(&serde_json::json!({
        "schemaVersion": 2, "mediaType": MANIFEST_TYPE.1, "artifactType": "text/signature",
        "config": { "mediaType": "application/vnd.oci.empty.v1+json", "digest": Digest::of(b"{}"), "size": 2 }, "layers": [],
        "subject": { "mediaType": MANIFEST_TYPE.1, "digest": subject, "size": 1 }, "annotations": { "by": "me" },
    }))
    .unwrap();
    let digest = Digest::of(&signature);
    let put = client
        .send(
            "PUT",
            &format!("/v2/app/manifests/{digest}"),
            &[MANIFEST_TYPE],
            &signature,
        )
        .await;
    assert_eq!((put.status, put.header("oci-subject")), (201, subject.as_str()));
    assert!(
        matches!(client.registry.store.parse(&digest), Err(StoreError::Unusable { .. })),
        "an artifact is not reported as a broken image"
    );
    let found = client.get(&format!("/v2/app/referrers/{subject}")).await.json();
    assert_eq!(found["manifests"][0]["digest"], digest.as_str());
    assert_eq!(
        (
            &found["manifests"][0]["artifactType"],
            &found["manifests"][0]["annotations"]["by"]
        ),
        (&"text/signature".into(), &"me".into())
    );
    let none = client
        .get(&format!("/v2/app/referrers/{subject}?artifactType=other"))
        .await;
    assert_eq!(
        (
            none.header("oci-filters-applied"),
            none.json()["manifests"].as_array().unwrap().len()
        ),
        ("artifactType", 0)
    );
    let elsewhere = client.get(&format!("/v2/other/referrers/{subject}")).await.json();
    assert_eq!(elsewhere["manifests"].as_array().unwrap().len(), 0);
    assert_eq!(
        client
            .send("DELETE", &format!("/v2/app/manifests/{digest}"), &[], b"")
            .await
            .status,
        202
    );
    let deleted = client.get(&format!("/v2/app/referrers/{subject}")).await.json();
    assert_eq!(deleted["manifests"].as_array().unwrap().len(), 0);
}

#[tokio::test]
async fn errors_use_the_codes_of_the_specification() {
    let client = Client::new();
    for (method, uri, body, status, code) in [
        ("GET", "/v2/App/manifests/v1", &b""[..], 400, "NAME_INVALID"),
        ("GET", "/v2/app/manifests/v1", b"", 404, "MANIFEST_UNKNOWN"),
        ("PUT", "/v2/app/manifests/v1", b"not json", 400, "MANIFEST_INVALID"),
        ("PUT", "/v2/app/manifests/v1", b"{}", 400, "MANIFEST_INVALID"),
        ("PUT", "/v2/app/manifests/-bad", b"{}", 400, "TAG_INVALID"),
        ("DELETE", "/v2/app/blobs/sha256:00", b"", 405, "UNSUPPORTED"),
        ("POST", "/v2/app/manifests/v1", b"", 405, "UNSUPPORTED"),
        ("GET", "/v2/app/what/v1", b"", 404, "UNSUPPORTED"),
        ("GET", "/v2/app/tags/list?n=x", b"", 404, "NAME_UNKNOWN"),
    ] {
        let response = client.send(method, uri, &[], body).await;
        assert_eq!(
            (response.status, response.code().as_str()),
            (status, code),
            "{method} {uri}"
        );
        assert_eq!(response.header("docker-distribution-api-version"), "registry/2.0");
    }
    let large = vec![b' '; usize::try_from(crate::MANIFEST_BYTES_MAX).unwrap() + 1];
    assert_eq!(
        client.send("PUT", "/v2/app/manifests/v1", &[], &large).await.status,
        413
    );
}

#[tokio::test]
async fn sha512_content_is_accepted_verified_and_collected() {
    let client = Client::new();
    let sha512 = |bytes: &[u8]| Algorithm::Sha512.digest(bytes);
    let manifest = serde_json::json!({
        "schemaVersion": 2, "mediaType": MANIFEST_TYPE.1, "layers": [], "config": { "mediaType": "a/b", "digest": sha512(b"{}"), "size": 2 },
    });
    let manifest = manifest.to_string().into_bytes();
    let path = format!("/v2/app/manifests/{}", sha512(&manifest));
    assert_eq!(
        client.send("PUT", &path, &[MANIFEST_TYPE], &manifest).await.code(),
        "MANIFEST_BLOB_UNKNOWN"
    );
    let upload = format!("/v2/app/blobs/uploads/?digest={}", sha512(b"{}"));
    assert_eq!(client.send("POST", &upload, &[], b"[]").await.code(), "DIGEST_INVALID");
    assert_eq!(client.send("POST", &upload, &[], b"{}").await.status, 201);
    assert_eq!(
        client
            .send("PUT", &format!("{path}?tag=-a"), &[MANIFEST_TYPE], &manifest)
            .await
            .code(),
        "TAG_INVALID"
    );
    let put = client
        .send("PUT", &format!("{path}?tag=a&tag=b"), &[MANIFEST_TYPE], &manifest)
        .await;
    assert_eq!((put.status, put.headers.get_all("oci-tag").iter().count()), (201, 2));
    let later = crate::clock::now() + 2 * crate::UPLOAD_GRACE;
    assert_eq!(client.registry.store.gc(later).unwrap().blobs, 0);
    let got = client.get("/v2/app/manifests/b").await;
    assert_eq!(
        (got.header("docker-content-digest"), &got.body),
        (sha512(&manifest).as_str(), &manifest)
    );
    assert_eq!(client.send("DELETE", &path, &[], b"").await.status, 202);
    assert_eq!(client.registry.store.gc(later).unwrap().blobs, 2);
}

#[tokio::test]
async fn a_jump_of_the_clock_collects_only_uploads_without_a_manifest() {
    let client = Client::new();
    let collect = |now| client.registry.store.gc_orphans(now).unwrap().blobs;
    let later = crate::clock::now() + 1000 * crate::UPLOAD_GRACE;
    assert_eq!(collect(later), 0);

    let layer = archive(&[file("a", b"1")]);
    let (manifest, config) = manifest(&layer);
    for blob in [layer, config, b"abandoned".to_vec()] {
        assert_eq!(client.push_blob("app", &blob).await.status, 201);
    }
    let pushed = client
        .send("PUT", "/v2/app/manifests/v1", &[MANIFEST_TYPE], &manifest)
        .await;
    assert_eq!(pushed.status, 201);

    assert_eq!(collect(std::time::UNIX_EPOCH), 0);
    assert_eq!(collect(later), 1);
    assert!(client.registry.store.is_complete(&Digest::of(&manifest)));
}
