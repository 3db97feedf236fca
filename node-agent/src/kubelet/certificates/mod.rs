//! The `clusterTrustBundle` and `podCertificate` sources of projected volumes.
//!
//! A pod's worker owns its [`PodProjections`], which runs one task per certificate. The node watches bundles only while
//! a pod projects one, and requests only while one is pending.

mod anchors;
mod keys;
mod renewal;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection, VolumeProjection};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use trierarch_client::{Client, Reflector};

use self::anchors::Anchors;
use self::renewal::{Credential, Renewal};
use crate::context::NodeContext;
use crate::kubelet::pod_task;
use crate::task::Task;

const API: &str = "/apis/certificates.k8s.io/v1";
/// The maximum number of `podCertificate` sources in one pod. Each costs a key and a request at every renewal.
const CERTIFICATES_MAX: usize = 100;
/// How long a pod's start waits for its signers before it reports `FailedMount`. It continues when they respond.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The file from which the next agent takes a pod's credentials. It is in memory, and no volume can have this name.
const SAVED_FILE: &str = ".certificates";

/// The name of a volume and the position of a source in it.
pub(crate) type SourceId = (String, usize);
/// The files of one source by path, or the reason why there are none.
pub(crate) type SourceFiles = Result<Vec<(String, Bytes)>, String>;
/// The credential of each source, or the reason why it has none. A source has no entry before its first response.
type Credentials = BTreeMap<SourceId, Result<Credential, String>>;

/// The state that all pods of the node share.
#[derive(Default)]
pub(crate) struct NodeProjections {
    pods: Mutex<HashMap<String, Weak<PodProjections>>>,
    bundles: SharedWatch,
    requests: SharedWatch,
    /// Held while an RSA key is generated. That takes seconds, and must not occupy more than one core.
    rsa_turn: Arc<tokio::sync::Mutex<()>>,
}

/// A watch that runs only while somebody holds it.
#[derive(Default)]
struct SharedWatch(Mutex<Weak<Reflector<Value>>>);

/// The bundles and certificates of one pod. Dropping it stops the renewals.
pub(crate) struct PodProjections {
    bundles: Option<Arc<Reflector<Value>>>,
    credentials: watch::Sender<Credentials>,
    renewals: Vec<Task>,
    saved_file: PathBuf,
}

impl SharedWatch {
    fn get_or_start(&self, client: &Client, path: String) -> Arc<Reflector<Value>> {
        let mut slot = self.0.lock();
        let reflector = slot
            .upgrade()
            .unwrap_or_else(|| Arc::new(Reflector::start(client.clone(), path)));
        *slot = Arc::downgrade(&reflector);
        reflector
    }
}

impl NodeProjections {
    /// Starts to obtain what the pod projects. Returns `None` if it projects neither bundles nor certificates.
    pub(crate) fn start(self: &Arc<Self>, node: &Arc<NodeContext>, pod: &Arc<Pod>) -> Option<Arc<PodProjections>> {
        sources(pod).next()?;
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let saved_file = node.volume_dirs(&uid).memory.join(SAVED_FILE);
        let (credentials, pod_turn) = (watch::Sender::new(load(&saved_file)), Arc::default());
        let start_renewal = |(id, source): (SourceId, &VolumeProjection)| {
            let renewal = Renewal {
                source: source.pod_certificate.clone()?,
                id,
                node: Arc::clone(node),
                shared: Arc::clone(self),
                pod: Arc::clone(pod),
                pod_turn: Arc::clone(&pod_turn),
                credentials: credentials.clone(),
            };
            Some(pod_task::spawn(renewal.run()))
        };
        let renewals = if has_too_many_certificates(pod) {
            Vec::new()
        } else {
            sources(pod).filter_map(start_renewal).collect()
        };
        let bundles = sources(pod)
            .any(|(_, source)| source.cluster_trust_bundle.is_some())
            .then(|| {
                self.bundles
                    .get_or_start(node.client(), format!("{API}/clustertrustbundles"))
            });
        let projections = Arc::new(PodProjections {
            bundles,
            credentials,
            renewals,
            saved_file,
        });
        let mut pods = self.pods.lock();
        pods.retain(|_, other| other.strong_count() > 0);
        pods.insert(uid, Arc::downgrade(&projections));
        Some(projections)
    }

    pub(crate) fn of_pod(&self, uid: &str) -> Option<Arc<PodProjections>> {
        self.pods.lock().get(uid)?.upgrade()
    }
}

impl PodProjections {
    /// Calls `notify` whenever the pod's files may have changed, and never returns.
    pub(crate) async fn follow<F: Future>(self: Arc<Self>, notify: impl Fn() -> F) {
        let mut credentials = self.credentials.subscribe();
        let mut bundles = Vec::from_iter(self.bundles.as_deref().map(Reflector::changes));
        loop {
            notify().await;
            tokio::select! {
                _ = credentials.changed() => {}
                () = crate::changes::any(&mut bundles) => {}
            }
        }
    }

    /// Waits briefly until the bundles are known and every signer has responded.
    pub(crate) async fn settle(&self) {
        let settled = async {
            if let Some(bundles) = &self.bundles {
                bundles.ready().await;
            }
            drop(
                self.credentials
                    .subscribe()
                    .wait_for(|all| all.len() >= self.renewals.len())
                    .await,
            );
        };
        let _still_pending = tokio::time::timeout(SETTLE_TIMEOUT, settled).await;
    }

    /// Returns the current files of each source.
    pub(crate) fn files(&self, pod: &Pod) -> BTreeMap<SourceId, SourceFiles> {
        let listed = self
            .bundles
            .as_deref()
            .filter(|bundles| *bundles.changes().borrow() > 0);
        let mut anchors = Anchors::new(listed.map(Reflector::objects));
        let (credentials, has_too_many) = (self.credentials.borrow().clone(), has_too_many_certificates(pod));
        let mut files_of =
            |id: &SourceId, source: &VolumeProjection| match (&source.cluster_trust_bundle, &source.pod_certificate) {
                (Some(bundle), _) => Ok(vec![(bundle.path.clone(), anchors.select(bundle)?)]),
                (_, Some(certificate)) if !has_too_many => certificate_files(certificate, credentials.get(id)),
                _ => Err(format!(
                    "the pod has more than {CERTIFICATES_MAX} podCertificate sources"
                )),
            };
        sources(pod)
            .map(|(id, source)| (id.clone(), files_of(&id, source).and_then(check_paths)))
            .collect()
    }

    /// Saves the issued credentials, so that a restart of the agent causes no new requests.
    pub(crate) fn save(&self) -> io::Result<()> {
        let credentials = self.credentials.borrow().clone();
        let issued = Vec::from_iter(
            credentials
                .into_iter()
                .filter_map(|(id, state)| Some((id, state.ok()?))),
        );
        let Some(directory) = self.saved_file.parent().filter(|_| !issued.is_empty()) else {
            return Ok(());
        };
        fs::create_dir_all(directory)?;
        let mut file = fs::File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&self.saved_file)?;
        file.write_all(&serde_json::to_vec(&issued)?)
    }
}

/// Reads what an earlier agent saved. If the file is missing or incomplete, the certificates are requested again.
fn load(file: &Path) -> Credentials {
    let saved: Vec<(SourceId, Credential)> =
        serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default();
    saved.into_iter().map(|(id, credential)| (id, Ok(credential))).collect()
}

/// Returns the pod's sources of bundles and certificates.
fn sources(pod: &Pod) -> impl Iterator<Item = (SourceId, &VolumeProjection)> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten())
        .flat_map(|volume| {
            let all = volume
                .projected
                .iter()
                .flat_map(|projected| projected.sources.iter().flatten());
            all.enumerate()
                .filter(|(_, source)| source.cluster_trust_bundle.is_some() || source.pod_certificate.is_some())
                .map(|(index, source)| ((volume.name.clone(), index), source))
        })
}

fn has_too_many_certificates(pod: &Pod) -> bool {
    sources(pod)
        .filter(|(_, source)| source.pod_certificate.is_some())
        .count()
        > CERTIFICATES_MAX
}

fn certificate_files(source: &PodCertificateProjection, state: Option<&Result<Credential, String>>) -> SourceFiles {
    let pending = || format!("credential bundle is not issued yet by signer {:?}", source.signer_name);
    let Credential { key, chain, .. } = state.ok_or_else(pending)?.clone()?;
    let files = [
        (&source.credential_bundle_path, format!("{key}{chain}")),
        (&source.key_path, key),
        (&source.certificate_chain_path, chain),
    ];
    Ok(files
        .into_iter()
        .filter_map(|(path, text)| Some((path.clone()?, text.into())))
        .collect())
}

/// Refuses paths that leave the volume. Masters of earlier releases do not validate these sources.
fn check_paths(files: Vec<(String, Bytes)>) -> SourceFiles {
    let is_local = |path: &str| {
        let mut parts = Path::new(path).components();
        !path.is_empty()
            && !path.starts_with("..")
            && parts.all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
    };
    match files.iter().find(|(path, _)| !is_local(path)) {
        Some((path, _)) => Err(format!("invalid path {path:?}: must be a relative path without '..'")),
        None => Ok(files),
    }
}

fn encode_pem(label: &str, der: &[u8]) -> String {
    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(label, der), format)
}

/// Returns each certificate in `text` as a PEM block without headers.
fn certificate_blocks(text: &str) -> impl Iterator<Item = String> {
    let certificates = trierarch_tls::pem::blocks(text.as_bytes()).filter(|block| block.label == "CERTIFICATE");
    certificates.map(|block| encode_pem(&block.label, &block.der))
}
