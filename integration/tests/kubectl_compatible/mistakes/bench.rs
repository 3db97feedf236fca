//! Runs one command line at a time against an API server without controllers, and restores the objects afterwards.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tempfile::TempDir;
use trierarch_client::{Client, PatchKind, kubeconfig};

use super::changes::{self, Objects};
use super::fixture;
use crate::shell_words;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of polls after which a command counts as hanging.
const POLLS_MAX: u32 = 240;

/// The collections that the command lines can change, by the prefix of their paths.
const COLLECTIONS: [(&str, &str); 9] = [
    (
        "/api/v1",
        "namespaces nodes secrets configmaps services serviceaccounts pods resourcequotas",
    ),
    ("/apis/apps/v1", "deployments replicasets"),
    ("/apis/batch/v1", "jobs cronjobs"),
    ("/apis/autoscaling/v2", "horizontalpodautoscalers"),
    ("/apis/certificates.k8s.io/v1", "certificatesigningrequests"),
    ("/apis/networking.k8s.io/v1", "ingresses"),
    ("/apis/policy/v1", "poddisruptionbudgets"),
    ("/apis/scheduling.k8s.io/v1", "priorityclasses"),
    (
        "/apis/rbac.authorization.k8s.io/v1",
        "roles rolebindings clusterroles clusterrolebindings",
    ),
];

/// An API server that holds the fixture, and a working directory with the files of the command lines.
pub(super) struct Bench {
    pub(super) client: Client,
    folder: TempDir,
    kubeconfig: Value,
    /// The objects as they are before each command.
    objects: Objects,
}

impl Bench {
    /// Waits for the server and creates the fixture. `files` is the content of `files.txt`.
    pub(super) async fn new(server: &str, token: &str, files: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        for (name, content) in files.split("== ").filter_map(|file| file.split_once('\n')) {
            let path = folder.path().join(name);
            fs::create_dir_all(path.with_file_name(""))?;
            fs::write(path, content)?;
        }

        let kubeconfig = fixture::kubeconfig(server, token);
        let path = folder.path().join("kubeconfig");
        fs::write(&path, kubeconfig.to_string())?;
        let (client, _) = kubeconfig::client(&[path], None, "fixture")?;
        for _ in 0..POLLS_MAX {
            if client
                .get::<Value>("/api/v1/namespaces/default/services/kubernetes")
                .await
                .is_ok()
            {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let mut bench = Self {
            client,
            folder,
            kubeconfig,
            objects: Objects::new(),
        };
        bench.objects = bench.read().await?;
        bench.create_missing().await?;
        Ok(bench)
    }

    /// Runs a command line. Returns its record, with the exit code and the changes, and its standard error.
    pub(super) async fn run(&mut self, program: &Path, line: &str) -> Result<(Value, String)> {
        let folder = self.folder.path().to_owned();
        let kubeconfig_path = folder.join("kubeconfig");
        fs::write(&kubeconfig_path, self.kubeconfig.to_string())?;
        let mut revision = self.revision().await?;
        let mut child = tokio::process::Command::new(program)
            .arg0("kubectl")
            .args(shell_words(line))
            .current_dir(&folder)
            .envs([("KUBECONFIG", &kubeconfig_path), ("HOME", &folder), ("TMPDIR", &folder)])
            .envs([
                ("TRIERARCH_KUBECTL_FALLBACK", "off"),
                ("KUBE_EDITOR", "sed -i s/blue/green/"),
            ])
            .stdin(File::open(folder.join("secrets.yaml"))?)
            .stdout(std::process::Stdio::null())
            .stderr(File::create(folder.join("stderr"))?)
            .kill_on_drop(true)
            .spawn()?;

        let mut after = self.objects.clone();
        let mut deletions = Objects::new();
        for _ in 0..POLLS_MAX {
            let status = tokio::time::timeout(POLL_INTERVAL, child.wait()).await;
            let latest = self.revision().await?;
            if latest != revision {
                revision = latest;
                after = self.read().await?;
                deletions.extend(self.finish_deletions(&mut after).await?);
            }
            let Ok(status) = status else { continue };

            let mut changes = changes::between(&self.objects, &after);
            for (path, options) in deletions {
                changes.entry(path).or_default()["deletion"] = options;
            }
            let file = kubeconfig::document(&fs::read_to_string(&kubeconfig_path)?).map_err(anyhow::Error::msg)?;
            changes.extend(
                changes::of_kubeconfig(&self.kubeconfig, &file).map(|change| ("kubeconfig".to_owned(), change)),
            );

            self.restore(after)
                .await
                .with_context(|| format!("cannot undo kubectl {line}"))?;
            let record = json!({"arguments": line, "code": status?.code(), "objects": changes});
            return Ok((record, fs::read_to_string(folder.join("stderr"))?));
        }
        bail!("{} {line} does not end", program.display())
    }

    /// Returns the revision of the whole store, which costs much less to read than all objects.
    async fn revision(&self) -> Result<Value> {
        let mut list: Value = self.client.get("/api/v1/podtemplates").await?;
        Ok(list["metadata"]["resourceVersion"].take())
    }

    /// Lists all objects but those that the server maintains.
    async fn read(&self) -> Result<Objects> {
        let collections = COLLECTIONS
            .iter()
            .flat_map(|(prefix, plurals)| plurals.split(' ').map(move |plural| (prefix, plural)));
        let lists = collections.map(|(prefix, plural)| async move {
            let path = format!("{prefix}/{plural}?labelSelector=!kubernetes.io/bootstrapping");
            anyhow::Ok((prefix, plural, self.client.get::<Value>(&path).await?))
        });

        let mut objects = Objects::new();
        for (prefix, plural, list) in try_join_all(lists).await? {
            for object in list["items"].as_array().into_iter().flatten() {
                let name = object["metadata"]["name"].as_str().context("an object has no name")?;
                let name = name.replace('?', "%3F").replace('#', "%23").replace(' ', "%20");
                let scope = object["metadata"]["namespace"]
                    .as_str()
                    .map(|name| format!("/namespaces/{name}"));
                let path = format!("{prefix}{}/{plural}/{name}", scope.unwrap_or_default());
                if !path.contains("/kube") && !name.starts_with("system") {
                    objects.insert(path, without_type(object.clone()));
                }
            }
        }
        Ok(objects)
    }

    /// Removes terminating objects, as the kubelet and the garbage collector would. Returns the grace period and the
    /// finalizers of each, which show the options of its deletion.
    async fn finish_deletions(&self, objects: &mut Objects) -> Result<Objects> {
        let mut deletions = Objects::new();
        for (path, object) in objects.extract_if(.., |_, object| object["metadata"]["deletionTimestamp"].is_string()) {
            self.remove(&path, &object).await?;

            // The server itself removes a pod with neither, so a poll sees such a pod only by chance.
            let options = json!([
                object["metadata"]["deletionGracePeriodSeconds"],
                object["metadata"]["finalizers"]
            ]);
            if options != json!([0, null]) {
                deletions.insert(path, options);
            }
        }
        Ok(deletions)
    }

    async fn remove(&self, path: &str, object: &Value) -> Result<()> {
        let metadata = &object["metadata"];
        let removal = async {
            if metadata["finalizers"].is_array() {
                let patch = json!({"metadata": {"finalizers": null}});
                self.client.patch::<Value>(path, PatchKind::Merge, &patch).await?;
            }
            let options = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background", "preconditions": {"uid": metadata["uid"]}});
            self.client.delete(path, Some(&options)).await?;
            if object["spec"]["finalizers"].is_array() {
                let mut namespace: Value = self.client.get(path).await?;
                namespace["spec"] = json!({});
                self.client
                    .replace::<Value>(&format!("{path}/finalize"), &namespace)
                    .await?;
            }
            Ok::<_, trierarch_client::Error>(())
        };
        match removal.await {
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            outcome => Ok(outcome?),
        }
    }

    async fn restore(&mut self, after: Objects) -> Result<()> {
        if after == self.objects {
            return Ok(());
        }

        self.objects.retain(|path, object| after.get(path) == Some(object));
        let uids: Vec<Value> = self
            .objects
            .values()
            .map(|object| object["metadata"]["uid"].clone())
            .collect();
        self.objects.retain(|_, object| {
            object
                .pointer("/metadata/ownerReferences/0/uid")
                .is_none_or(|uid| uids.contains(uid))
        });
        for (path, object) in after.iter().filter(|(path, _)| !self.objects.contains_key(*path)) {
            self.remove(path, object).await?;
        }
        self.create_missing().await
    }

    async fn create_missing(&mut self) -> Result<()> {
        for (path, mut object) in fixture::objects() {
            if self.objects.contains_key(&path) {
                continue;
            }
            if let Some(uid) = object.pointer_mut("/metadata/ownerReferences/0/uid") {
                *uid = self.objects[uid.as_str().context("an owner has no path")?]["metadata"]["uid"].clone();
            }
            let (collection, _) = path.rsplit_once('/').context("a path has no name")?;
            let created = self
                .client
                .create(collection, &object)
                .await
                .with_context(|| format!("cannot create {path}"))?;
            self.objects.insert(path, without_type(created));
        }
        Ok(())
    }
}

/// Removes the fields that kube-apiserver leaves out of a list's items.
fn without_type(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|key, _| key != "apiVersion" && key != "kind");
    }
    object
}
