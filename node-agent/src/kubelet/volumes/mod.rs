//! A pod's volumes on the node. They are created before its sandbox, refreshed when their sources change, and removed
//! after its last container.

pub mod atomic;
pub(crate) mod nested;
pub mod payload;

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::{Pod, Volume};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, fchmod, fstat, mkdirat};
use trierarch_runtime::resolve::open_below;
use trierarch_runtime::trees;

use self::payload::{Payload, PayloadError, PayloadInput, SharedValues};
use super::certificates::{SourceFiles, SourceId};
use super::spec::huge_pages;
use crate::pod::host_path::HostPathError;
use crate::pod::quantity;
pub use crate::pod::volume_dirs::VolumeDirs;
use crate::storage;

pub use crate::deprecated::kubelet_volumes::*;

/// The maximum total size of one pod's volume files that come from the API. A single ConfigMap or Secret holds at most
/// 1 MiB.
const API_BYTES_MAX: usize = 256 << 20;

impl VolumeDirs {
    /// Returns the host path of one of the pod's volumes.
    pub fn path(&self, volume: &Volume) -> PathBuf {
        if let Some(host) = &volume.host_path {
            return PathBuf::from(&host.path);
        }
        let base = if in_memory(volume) { &self.memory } else { &self.disk };
        base.join(&volume.name)
    }
}

fn in_memory(volume: &Volume) -> bool {
    volume.secret.is_some() || volume.projected.is_some() || volume.downward_api.is_some()
}

/// Returns whether the volume's files come from the API. Such volumes are read-only for containers.
pub fn from_api(volume: &Volume) -> bool {
    volume.config_map.is_some() || in_memory(volume)
}

/// Returns whether every mount of the volume must be read-only.
pub(crate) fn is_read_only(volume: &Volume) -> bool {
    let read_only_flag = volume
        .persistent_volume_claim
        .as_ref()
        .and_then(|claim| claim.read_only)
        .or(volume.csi.as_ref().and_then(|csi| csi.read_only));
    from_api(volume) || volume.image.is_some() || read_only_flag == Some(true)
}

/// A problem with one volume, as reported in the `FailedMount` event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeProblem {
    /// The volume's name.
    pub volume: String,
    pub message: String,
}

/// The reason why a volume cannot be set up.
#[derive(Debug, thiserror::Error)]
enum VolumeError {
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error("the pod's files from ConfigMaps, Secrets and the downward API total more than {} MiB", API_BYTES_MAX >> 20)]
    TooLarge,
    #[error("cannot create {path}: {source}")]
    Create { path: PathBuf, source: io::Error },
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error(transparent)]
    HostPath(#[from] HostPathError),
    #[error(transparent)]
    HugePages(#[from] huge_pages::MediumError),
    #[error("unknown storage medium {medium:?}")]
    UnknownMedium { medium: String },
    #[error("no volume plugin matched: the type {name} needs a CSI driver here")]
    UnsupportedKind { name: String },
}

/// Returns whether all volumes that were created for the pod still exist. Volumes in memory are lost when the node
/// reboots.
pub fn present(dirs: &VolumeDirs, pod: &Pod) -> bool {
    pod.spec
        .iter()
        .flat_map(|s| s.volumes.iter().flatten())
        .filter(|v| v.host_path.is_none() && !storage::handles(v))
        .all(|volume| {
            let path = dirs.path(volume);
            let is_mount = volume
                .empty_dir
                .as_ref()
                .is_some_and(|e| e.medium.as_ref().is_some_and(|medium| !medium.is_empty()));
            path.is_dir() && (!is_mount || is_mount_point(&path).unwrap_or(false))
        })
}

/// Creates or refreshes all volumes. `version` must be new each time. Returns whether the files of any volume changed.
///
/// # Errors
/// Returns one problem for each volume that cannot be set up. It is safe to retry.
pub(crate) fn set_up_with(
    dirs: &VolumeDirs,
    input: &PayloadInput<'_>,
    version: &str,
    memory_limit: Option<i64>,
    mut files: PodFiles,
) -> Result<bool, Vec<VolumeProblem>> {
    let Some(spec) = &input.pod.spec else { return Ok(false) };
    let group = fs_group(input.pod);
    let mut changed = false;
    let mut problems = Vec::new();
    for volume in spec.volumes.iter().flatten().filter(|volume| !storage::handles(volume)) {
        let began = crate::clock::instant_now();
        let outcome = set_up_one(dirs, volume, input, version, (group, memory_limit), &mut files);
        crate::metrics::volumes::set_up_finished(volume, outcome.is_ok(), began.elapsed());
        match outcome {
            Ok(new) => changed |= new,
            Err(error) => problems.push(VolumeProblem {
                volume: volume.name.clone(),
                message: error.to_string(),
            }),
        }
    }
    if problems.is_empty() {
        Ok(changed)
    } else {
        Err(problems)
    }
}

/// Refreshes the volumes whose content comes from the API. A volume whose source was deleted keeps its last content.
pub(crate) fn refresh_with(
    dirs: &VolumeDirs,
    input: &PayloadInput<'_>,
    version: &str,
    mut pod_files: PodFiles,
) -> bool {
    let Some(spec) = &input.pod.spec else { return false };
    let group = fs_group(input.pod);
    let mut changed = false;
    for volume in spec.volumes.iter().flatten() {
        if let Some(Ok(files)) = pod_files.build(volume, input) {
            changed |= write_files(&dirs.path(volume), &files, version, group).unwrap_or_else(|error| {
                tracing::warn!(volume = volume.name, %error, "Could not refresh a volume");
                false
            });
        }
    }
    changed
}

fn write_files(path: &Path, files: &Payload, version: &str, group: Option<u32>) -> io::Result<bool> {
    let _lock = nested::lock(path)?;
    atomic::write(path, files, version, group)
}

fn fs_group(pod: &Pod) -> Option<u32> {
    let group = pod.spec.as_ref()?.security_context.as_ref()?.fs_group?;
    u32::try_from(group).ok()
}

/// Builds the files of one pod's volumes within the pod's size budget. The budget is needed because one ConfigMap can be
/// projected under any number of names.
#[derive(Default)]
pub(crate) struct PodFiles {
    shared: SharedValues,
    charged_bytes: usize,
}

impl PodFiles {
    pub(super) fn with_certificates(certificates: BTreeMap<SourceId, SourceFiles>) -> Self {
        let mut files = Self::default();
        files.shared.certificates = certificates;
        files
    }

    /// Returns `None` if the volume's content does not come from the API.
    fn build(&mut self, volume: &Volume, input: &PayloadInput<'_>) -> Option<Result<Payload, VolumeError>> {
        let files = match payload::shared_payload(volume, input, &mut self.shared)? {
            Ok(files) => files,
            Err(error) => return Some(Err(error.into())),
        };
        let bytes: usize = files.iter().map(|(path, file)| path.len() + file.data.len()).sum();
        if self.charged_bytes + bytes > API_BYTES_MAX {
            return Some(Err(VolumeError::TooLarge));
        }
        self.charged_bytes += bytes;
        Some(Ok(files))
    }
}

fn set_up_one(
    dirs: &VolumeDirs,
    volume: &Volume,
    input: &PayloadInput<'_>,
    version: &str,
    (group, memory_limit): (Option<u32>, Option<i64>),
    pod_files: &mut PodFiles,
) -> Result<bool, VolumeError> {
    let path = dirs.path(volume);
    if let Some(files) = pod_files.build(volume, input) {
        let files = files?;
        make_dir(&path, 0o755, group).map_err(|source| VolumeError::Create {
            path: path.clone(),
            source,
        })?;
        return write_files(&path, &files, version, group).map_err(|source| VolumeError::Write { path, source });
    }
    if let Some(host) = &volume.host_path {
        crate::pod::host_path::prepare(&path, host.type_.as_deref().unwrap_or_default())?;
        return Ok(false);
    }
    if let Some(empty) = &volume.empty_dir {
        let limit = empty.size_limit.as_ref().map(quantity::units).filter(|l| *l > 0);
        let size = |bytes: Option<i64>| bytes.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
        let file_system = match empty.medium.as_deref().unwrap_or_default() {
            "" => None,
            "Memory" => Some((
                "tmpfs",
                format!("mode=777{}", size(limit.into_iter().chain(memory_limit).min())),
            )),
            medium if medium.starts_with("HugePages") => {
                let page_bytes = huge_pages::medium_page_bytes(input.pod, medium)?;
                Some(("hugetlbfs", format!("mode=777,pagesize={page_bytes}{}", size(limit))))
            }
            medium => {
                return Err(VolumeError::UnknownMedium {
                    medium: medium.to_owned(),
                });
            }
        };
        return set_up_empty_dir(&path, file_system, group)
            .map(|()| false)
            .map_err(|source| VolumeError::Create {
                path: path.clone(),
                source,
            });
    }
    let fields = serde_json::json!(volume);
    Err(VolumeError::UnsupportedKind {
        name: fields
            .as_object()
            .into_iter()
            .flat_map(|all| all.keys())
            .filter(|field| *field != "name")
            .cloned()
            .collect(),
    })
}

/// Mounts a tmpfs or a hugetlbfs. The content of a tmpfs is never written to swap, if the kernel has the option for that.
pub(crate) fn mount_in_memory(kind: &str, path: &Path, options: &str) -> nix::Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let mount_with = |options: &str| mount(Some(kind), path, Some(kind), flags, Some(options));
    if kind != "tmpfs" {
        return mount_with(options);
    }
    match mount_with(&format!("{options},noswap")) {
        // The option needs Linux 6.4 and the initial user namespace.
        Err(Errno::EINVAL) => mount_with(options),
        result => result,
    }
}

/// `file_system` is the type and the options of the mount, unless the volume is a plain directory.
fn set_up_empty_dir(path: &Path, file_system: Option<(&str, String)>, group: Option<u32>) -> io::Result<()> {
    if path.is_dir() && (file_system.is_none() || is_mount_point(path)?) {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    if let Some((kind, data)) = &file_system {
        mount_in_memory(kind, path, data)?;
    }
    chown(path, None, group)?;
    // In Kubernetes, the root of a tmpfs keeps the sticky bit that the kernel gives it.
    let mode = if matches!(file_system, Some(("tmpfs", _))) {
        0o1777
    } else {
        0o777
    };
    fs::set_permissions(
        path,
        fs::Permissions::from_mode(if group.is_some() { mode | 0o2000 } else { mode }),
    )
}

/// Returns whether a file system is mounted at exactly this path.
///
/// # Errors
/// Returns an error if the metadata of the path or of its parent cannot be read.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;
    let parent = path.parent().unwrap_or(path);
    Ok(fs::metadata(path)?.dev() != fs::metadata(parent)?.dev())
}

fn make_dir(path: &Path, mode: u32, group: Option<u32>) -> io::Result<()> {
    if !path.is_dir() {
        fs::create_dir_all(path)?;
        chown(path, None, group)?;
        fs::set_permissions(
            path,
            fs::Permissions::from_mode(if group.is_some() { mode | 0o2020 } else { mode }),
        )?;
    }
    Ok(())
}

/// Unmounts and removes all of the pod's volumes.
///
/// # Errors
/// Returns an error if a volume cannot be unmounted or removed. The caller should retry.
pub fn tear_down(dirs: &VolumeDirs) -> io::Result<()> {
    for base in [&dirs.disk, &dirs.memory] {
        let entries = match fs::read_dir(base) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for entry in entries {
            let path = entry?.path();
            if path.is_dir() && is_mount_point(&path)? {
                umount2(&path, MntFlags::MNT_DETACH)?;
            }
        }
        trees::remove(base)?;
    }
    Ok(())
}

/// Creates the directory that a `subPath` names, unless the path exists. Running containers may change the volume
/// concurrently, so each step is resolved from an open directory, and symbolic links cannot escape the volume.
///
/// # Errors
/// Returns an error if a component is a symbolic link that points outside the volume, or if a file system operation
/// fails.
pub fn make_sub_path(volume: &Path, sub_path: &str) -> io::Result<()> {
    let root = open(
        volume,
        OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )?;
    let mode = Mode::from_bits_truncate(fstat(&root)?.st_mode & 0o7777);
    let (mut path, mut current_dir) = (PathBuf::new(), root.try_clone()?);
    for part in sub_path.split('/').filter(|part| !part.is_empty() && *part != ".") {
        path.push(part);
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_BENEATH);
        current_dir = match open_below(&root, &path, how) {
            Err(Errno::ENOENT) => match mkdirat(&current_dir, part, Mode::S_IRWXU) {
                Ok(()) => {
                    let created = openat(
                        &current_dir,
                        part,
                        OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC,
                        Mode::empty(),
                    )?;
                    fchmod(&created, mode)?;
                    created
                }
                // Another starting container has created it in the meantime.
                Err(Errno::EEXIST) => open_below(&root, &path, how)?,
                Err(error) => return Err(error.into()),
            },
            found => found?,
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sub_paths_stay_inside_their_volume() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o2777)).unwrap();
        make_sub_path(dir.path(), "a/./b/").unwrap();
        std::os::unix::fs::symlink("a/b", dir.path().join("inside")).unwrap();
        make_sub_path(dir.path(), "inside/c").unwrap();
        assert_eq!(
            fs::metadata(dir.path().join("a/b/c")).unwrap().permissions().mode() & 0o7777,
            0o2777
        );
        std::os::unix::fs::symlink("/etc", dir.path().join("out")).unwrap();
        assert!(make_sub_path(dir.path(), "out/x").is_err() && make_sub_path(dir.path(), "../x").is_err());
        assert!(!Path::new("/etc/x").exists());
        fs::write(dir.path().join("file"), "x").unwrap();
        make_sub_path(dir.path(), "file").unwrap();
    }

    #[test]
    fn containers_that_start_at_once_share_a_sub_path() {
        const STARTS: usize = 4;
        let dir = tempfile::tempdir().unwrap();
        let barrier = std::sync::Barrier::new(STARTS);
        let container = || -> Vec<io::Error> {
            let start = |number| {
                barrier.wait();
                make_sub_path(dir.path(), &format!("{number}/a/b/c"))
            };
            (0..300).filter_map(|number| start(number).err()).collect()
        };
        std::thread::scope(|scope| {
            let containers = [(); STARTS].map(|()| scope.spawn(container));
            for failures in containers.map(|container| container.join().unwrap()) {
                assert!(failures.is_empty(), "{failures:?}");
            }
        });
    }

    #[test]
    fn volumes_lost_in_a_reboot_are_detected() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = VolumeDirs {
            disk: dir.path().join("disk"),
            memory: dir.path().join("memory"),
        };
        let pod: Pod = serde_json::from_value(serde_json::json!({"spec": {"containers": [], "volumes": [
            {"name": "d", "emptyDir": {}}, {"name": "s", "secret": {"secretName": "x"}}, {"name": "h", "hostPath": {"path": "/none"}}]}}))
        .unwrap();
        assert!(!present(&dirs, &pod));
        fs::create_dir_all(dirs.disk.join("d")).unwrap();
        fs::create_dir_all(dirs.memory.join("s")).unwrap();
        assert!(present(&dirs, &pod));
        fs::remove_dir_all(&dirs.memory).unwrap();
        assert!(!present(&dirs, &pod));
        let memory: Pod = serde_json::from_value(
            serde_json::json!({"spec": {"containers": [], "volumes": [{"name": "d", "emptyDir": {"medium": "Memory"}}]}}),
        )
        .unwrap();
        assert!(
            !present(&dirs, &memory),
            "a directory is there, but nothing is mounted on it"
        );
    }

    #[test]
    fn one_config_map_under_many_names_stops_at_a_limit() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = VolumeDirs {
            disk: dir.path().join("disk"),
            memory: dir.path().join("memory"),
        };
        let items: Vec<_> = (0..300)
            .map(|n| serde_json::json!({"key": "k", "path": format!("f{n}")}))
            .collect();
        let volume = |name: &str, items: &[serde_json::Value]| serde_json::json!({"name": name, "configMap": {"name": "m", "items": items}});
        let pod: Pod = serde_json::from_value(
            serde_json::json!({"spec": {"containers": [], "volumes": [volume("few", &items[..2]), volume("many", &items)]}}),
        )
        .unwrap();
        let map = serde_json::from_value(serde_json::json!({"data": {"k": "x".repeat(1 << 20)}})).unwrap();
        let sources = crate::pod::sources::Sources {
            config_maps: [("m".to_owned(), map)].into(),
            ..Default::default()
        };
        let (facts, tokens) = (
            crate::kubelet::spec::downward::NodeFacts::default(),
            std::collections::BTreeMap::new(),
        );
        let input = PayloadInput {
            pod: &pod,
            sources: &sources,
            facts: &facts,
            tokens: &tokens,
        };
        let problems = set_up_with(&dirs, &input, "v1", None, PodFiles::default()).unwrap_err();
        assert_eq!(problems.len(), 1);
        assert!(
            problems[0].volume == "many" && problems[0].message.contains("more than 256 MiB"),
            "{problems:?}"
        );
        assert!(dirs.disk.join("few/f1").exists() && !dirs.disk.join("many").exists());
    }

    #[test]
    fn an_empty_dir_is_world_writable_and_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("v");
        set_up_empty_dir(&path, None, None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o777);
        fs::write(path.join("kept"), "x").unwrap();
        set_up_empty_dir(&path, None, None).unwrap();
        assert!(path.join("kept").exists());
    }

    #[test]
    fn an_unsupported_medium_does_not_fall_back_to_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = VolumeDirs {
            disk: dir.path().join("disk"),
            memory: dir.path().join("memory"),
        };
        let volumes = ["HugePages", "HugePages-2Mi", "Tape"]
            .map(|medium| serde_json::json!({"name": medium, "emptyDir": {"medium": medium}}));
        let pod: Pod =
            serde_json::from_value(serde_json::json!({"spec": {"containers": [], "volumes": volumes}})).unwrap();
        let input = PayloadInput {
            pod: &pod,
            sources: &Default::default(),
            facts: &Default::default(),
            tokens: &Default::default(),
        };
        let messages: Vec<String> = set_up_with(&dirs, &input, "v1", None, PodFiles::default())
            .unwrap_err()
            .into_iter()
            .map(|problem| problem.message)
            .collect();
        let none = "hugePages storage requested, but there is no resource request for huge pages";
        assert_eq!(
            messages,
            [
                &format!("medium HugePages: {none}"),
                &format!("medium HugePages-2Mi: {none}"),
                "unknown storage medium \"Tape\""
            ]
        );
        assert!(!dirs.disk.exists());
    }
}
