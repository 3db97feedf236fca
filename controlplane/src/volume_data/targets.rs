//! BackupTargets: which of them a namespace may use, their credentials, and their status.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use trierarch_api::backups::{
    CA_KEY, PASSWORD_KEY, S3_KEYS, SECRET_NAMESPACE, TARGETS, TargetSpec, TargetStatus, read_part,
};
use trierarch_api::json::{at, texts};
use trierarch_api::resources::SECRETS;
use trierarch_api::{ApiError, Object, Reason, Snapshot, Subresource};
use trierarch_apiserver::local::Patch;
use trierarch_backup::restic::{Repository, Restic};

use super::Services;

const OPEN_TIMEOUT: Duration = Duration::from_secs(120);

/// A BackupTarget.
pub(super) struct Target {
    object: Arc<Object>,
    pub(super) spec: TargetSpec,
    status: TargetStatus,
    /// Why the spec or the status cannot be read. Such a target is listed, but each use of it fails.
    unreadable: Option<String>,
}

/// Removes the locations of targets from messages, for users who may not read the targets. The default removes nothing.
#[derive(Clone, Default)]
pub(super) struct Redactor {
    hidden: Vec<String>,
}

impl Target {
    fn parse(object: Arc<Object>) -> Self {
        let value = object.value();
        let spec = read_part::<TargetSpec>(&value, "spec");
        let status = read_part::<TargetStatus>(&value, "status");
        let unreadable = spec.as_ref().err().or(status.as_ref().err()).cloned();

        // The location and the Secret of an unreadable target must stay hidden too.
        let spec = spec.unwrap_or_else(|_reported| {
            let mut known = TargetSpec::default();
            known.location = at(&value, "/spec/location").to_owned();
            known.secret_name = at(&value, "/spec/secretName").to_owned();
            known.namespaces = texts(&value["spec"], "namespaces").map(str::to_owned).collect();
            known
        });
        Self {
            object,
            spec,
            status: status.unwrap_or_default(),
            unreadable,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.object.name
    }

    pub(super) fn created(&self) -> Option<jiff::Timestamp> {
        self.object.creation_timestamp
    }

    /// Returns the ID of the repository, which is empty if the present location has never been opened.
    fn id(&self) -> &str {
        if self.status.location == self.spec.location {
            &self.status.repository_id
        } else {
            ""
        }
    }

    fn repository(&self, view: &dyn Snapshot) -> anyhow::Result<Repository> {
        let name = self.name();
        if let Some(problem) = &self.unreadable {
            bail!("backup target {name} cannot be used, because {problem}");
        }

        let secret = view
            .get(&SECRETS, SECRET_NAMESPACE, &self.spec.secret_name)
            .with_context(|| format!("the Secret of backup target {name} is missing or cannot be decrypted"))?
            .value_without_caching();
        let text = |key: &str| String::from_utf8(STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok();
        let mut repository = Repository::default();
        repository.location.clone_from(&self.spec.location);
        repository.password = text(PASSWORD_KEY)
            .filter(|password| !password.is_empty())
            .with_context(|| format!("the Secret of backup target {name} has no text under the key {PASSWORD_KEY}"))?;
        let variables = S3_KEYS
            .into_iter()
            .filter_map(|key| Some((key.to_owned(), text(key)?.trim().to_owned())));
        repository.environment = variables.collect();
        repository.ca_pem = text(CA_KEY).unwrap_or_default();
        self.id().clone_into(&mut repository.id);
        Ok(repository)
    }

    /// Writes the status, if it has changed.
    async fn record(&self, services: &Services, id: &str, error: String) -> Result<(), ApiError> {
        let mut status = TargetStatus::default();
        (status.repository_id, status.location, status.error) = (id.to_owned(), self.spec.location.clone(), error);
        // An unreadable status may hold the ID of the repository.
        if status == self.status || self.unreadable.is_some() {
            return Ok(());
        }
        let mut patch = json!({"metadata": {"uid": self.object.uid.0}, "status": status});
        if id.is_empty() {
            // Another master may have recorded an ID in the meantime.
            patch["metadata"]["resourceVersion"] = json!(self.object.resource_version.to_string());
        }
        let key = self.object.key();
        services
            .local
            .patch(&key, Patch::Merge, patch, Some(Subresource::Status))
            .await
            .map(drop)
    }
}

impl Redactor {
    pub(super) fn new(view: &dyn Snapshot) -> Self {
        let targets = all(view);
        Self {
            hidden: targets
                .iter()
                .flat_map(|target| revealing_parts(&target.spec.location))
                .collect(),
        }
    }

    /// Replaces each word that contains a part of a location, or that is the address of a server.
    pub(super) fn redact(&self, text: &str) -> String {
        let is_address = |word: &str| word.trim_end_matches([':', ',']).parse::<SocketAddr>().is_ok();
        let is_hidden = |word: &str| {
            self.hidden
                .iter()
                .any(|part| word.contains(part.as_str()) || word.split("->").any(is_address))
        };
        let words: Vec<&str> = text
            .split(' ')
            .map(|word| if is_hidden(word) { "[hidden]" } else { word })
            .collect();
        words.join(" ")
    }

    pub(super) fn redact_all(&self, texts: &mut [String]) {
        for text in texts {
            *text = self.redact(text);
        }
    }
}

/// Returns the parts of a location that messages contain: the path of a directory, or the host and the bucket.
fn revealing_parts(location: &str) -> Vec<String> {
    let mut parts = match location.strip_prefix("s3:") {
        Some(url) => {
            let mut segments = url.split_once("//").map_or(url, |(_, rest)| rest).split('/');
            let (server, bucket) = (segments.next().unwrap_or_default(), segments.next().unwrap_or_default());
            let with_port = server.rsplit_once(':').filter(|_| !server.ends_with(']'));
            let host = trierarch_primitives::ip::without_brackets(with_port.map_or(server, |(host, _)| host));
            vec![host.to_owned(), format!("/{bucket}")]
        }
        None => location.trim_end_matches('/').split(' ').map(str::to_owned).collect(),
    };
    parts.retain(|part| part.len() > 1);
    parts
}

fn all(view: &dyn Snapshot) -> Vec<Target> {
    view.list(&TARGETS, None).into_iter().map(Target::parse).collect()
}

/// Returns the names of the targets' Secrets.
pub(super) fn secret_names(view: &dyn Snapshot) -> Vec<String> {
    all(view).into_iter().map(|target| target.spec.secret_name).collect()
}

fn get(view: &dyn Snapshot, name: &str) -> anyhow::Result<Target> {
    let target = view.get(&TARGETS, "", name).map(Target::parse);
    target.with_context(|| format!("backup target {name} does not exist"))
}

/// Returns the targets that a namespace may use, or all targets for `None`. A `name` that is not empty selects one. The
/// error does not reveal whether other targets exist.
pub(super) fn usable(view: &dyn Snapshot, namespace: Option<&str>, name: &str) -> Result<Vec<Target>, ApiError> {
    let mut targets = all(view);
    targets.retain(|target| {
        let allowed = &target.spec.namespaces;
        let may_use =
            namespace.is_none_or(|namespace| allowed.is_empty() || allowed.iter().any(|each| each == namespace));
        may_use && (name.is_empty() || target.name() == name)
    });
    if targets.is_empty() {
        let named = if name.is_empty() {
            String::new()
        } else {
            format!(" named {name:?}")
        };
        let user = namespace
            .map(|namespace| format!(" for namespace {namespace}"))
            .unwrap_or_default();
        let remedy = "an administrator can add one with trierarch backup target add";
        return Err(ApiError::new(
            Reason::NotFound,
            format!("there is no backup target{named}{user}: {remedy}"),
        ));
    }
    Ok(targets)
}

/// Returns the target for a new backup of a namespace.
pub(super) fn choose(view: &dyn Snapshot, namespace: &str, name: &str) -> anyhow::Result<Target> {
    let mut targets = usable(view, Some(namespace), name)?;
    if targets.len() > 1 {
        let names: Vec<&str> = targets.iter().map(Target::name).collect();
        bail!(
            "namespace {namespace} can use several backup targets: choose one of {} with --target",
            names.join(", ")
        );
    }
    Ok(targets.remove(0))
}

/// Returns the repository of a BackupTarget, with its ID.
pub(super) fn repository(services: &Services, target: &str) -> anyhow::Result<Repository> {
    let view = services.server.snapshot();
    let repository = get(&view, target)?.repository(&view)?;
    ensure!(
        !repository.id.is_empty(),
        "the location of backup target {target} has not been opened yet: run trierarch backup list"
    );
    Ok(repository)
}

/// Returns restic for a BackupTarget that has been opened before.
pub(super) fn restic(services: &Services, target: &str) -> anyhow::Result<Restic> {
    restic_for(services, repository(services, target)?)
}

pub(super) fn restic_for(services: &Services, repository: Repository) -> anyhow::Result<Restic> {
    let directory = &services.files.directory;
    trierarch_images::private::create_dir(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(Restic::new(repository, &directory.join("restic"))?)
}

/// Opens a target's repository, creates it if the target has never had one, and records the result in the status.
pub(super) async fn open(services: &Services, name: &str) -> anyhow::Result<Repository> {
    let target = get(&services.server.snapshot(), name)?;
    let opening = async {
        let mut repository = target.repository(&services.server.snapshot())?;
        let restic = restic_for(services, repository.clone())?;
        let opened = tokio::time::timeout(OPEN_TIMEOUT, Box::pin(restic.open_or_create())).await;
        repository.id = opened.context("the repository does not respond")??;
        anyhow::Ok(repository)
    };
    match opening.await {
        Ok(repository) => {
            let recorded = target.record(services, &repository.id, String::new()).await;
            recorded.with_context(|| format!("cannot write the status of backup target {name}"))?;
            Ok(repository)
        }
        Err(error) => {
            let _the_caller_reports_it_too = target.record(services, target.id(), format!("{error:#}")).await;
            Err(error.context(format!("cannot open backup target {name}")))
        }
    }
}

/// Like [`restic`], but first opens a target that is new or has failed.
pub(super) async fn restic_when_open(services: &Services, target: &Target) -> anyhow::Result<Restic> {
    if target.id().is_empty() || !target.status.error.is_empty() {
        return restic_for(services, Box::pin(open(services, target.name())).await?);
    }
    restic(services, target.name())
}

/// Records in a target's status that its repository could not be read.
pub(super) async fn record_failure(services: &Services, name: &str, error: &anyhow::Error) {
    let target = get(&services.server.snapshot(), name);
    if let Ok(target) = target
        && target.status.error.is_empty()
    {
        let _the_caller_reports_it_too = target.record(services, target.id(), format!("{error:#}")).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_removed_from_messages() {
        let redactor = Redactor {
            hidden: ["/mnt/nas/", "s3:https://s3.example:9000/vault/a"]
                .into_iter()
                .flat_map(revealing_parts)
                .collect(),
        };
        for (text, expected) in [
            ("write /mnt/nas/data/1: no space left", "write [hidden] no space left"),
            ("lookup s3.example: no such host", "lookup [hidden] no such host"),
            ("dial tcp 10.0.0.1:9000: refused", "dial tcp [hidden] refused"),
            ("the password is wrong", "the password is wrong"),
        ] {
            assert_eq!(redactor.redact(text), expected);
            assert_eq!(Redactor::default().redact(text), text);
        }
    }

    #[test]
    fn an_unreadable_target_is_an_error_and_not_a_missing_or_new_one() {
        for (part, field) in [("spec", "backupsPerNamespaceMax"), ("status", "repositoryId")] {
            let cluster = trierarch_controllers::fake::FakeCluster::new();
            cluster.define(trierarch_api::backups::installation().remove(0));
            let mut target = json!({"apiVersion": "backup.trierarch.io/v1", "kind": "BackupTarget"});
            target["metadata"] = json!({"name": "nas"});
            target["spec"] = json!({"location": "/nas", "secretName": "password"});
            target[part][field] = json!(-1);
            cluster.add(target);

            let view = cluster.view();
            let error = choose(&view, "shop", "").unwrap().repository(&view).err().unwrap();
            assert!(
                error.to_string().contains(&format!("its {part} cannot be read")),
                "{error}"
            );
            assert_eq!(secret_names(&view), ["password"]);
        }
    }
}
