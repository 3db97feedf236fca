//! Creates and starts a container.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use futures::FutureExt as _;
use futures::future::Fuse;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use nix::errno::Errno;
use trierarch_api::failures::OTHER_PLATFORM;
use trierarch_runtime::privileges::in_user_namespace;
use trierarch_runtime::spec::RootfsSpec;
use trierarch_runtime::{ContainerSpec, ContainerState, ContainerStatus, trees};

use super::cleanup::{remove_files, remove_run};
use super::sandbox::POD_PIDS_MAX;
use super::stop::{kill, run_hook};
use super::{EffectError, blocking, uid};
use crate::devices::{Grants, Unavailable};
use crate::fence::admission;
use crate::kubelet::context::{Context, PodSources};
use crate::kubelet::decide::{isolation, pod_actions, resize};
use crate::kubelet::spec::container_spec::{self, ImageDefaults};
use crate::kubelet::spec::env::{EnvFileError, EnvInput, Variables, environment};
use crate::kubelet::spec::{huge_pages, resources};
use crate::kubelet::volumes;
use crate::metrics::runtime::measure;
use crate::pod::containers::find_container;
use crate::pod::observed::{Attempt, Finished, SandboxRecord, Waiting};
use crate::pod::volume_dirs::VolumeDirs;
use crate::pod::{log_links, rootless, runs};
use crate::{clock, storage};

/// The maximum size of an environment file in a volume.
const ENV_FILE_BYTES_MAX: usize = 1 << 20;

/// The delay before retrying a container start, for example after a missing reference.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(2);

/// The result of starting a container.
pub enum Started {
    /// The container started. It may have exited already.
    Yes(Box<Attempt>),
    /// The container was created but could not start. The attempt counts as a run.
    Failed(Box<Attempt>, Waiting),
    /// The container was not created.
    No(Waiting),
}

fn waiting(reason: &str, message: impl Into<String>, after: SignedDuration) -> Waiting {
    Waiting {
        reason: reason.to_owned(),
        message: message.into(),
        retry_at: Some(clock::now() + after),
    }
}

fn config_error(message: String) -> Waiting {
    waiting("CreateContainerConfigError", message, RETRY_DELAY)
}

fn create_error(message: String) -> Waiting {
    waiting("CreateContainerError", message, RETRY_DELAY)
}

/// Pulls the image if needed, creates the container, starts it and runs its postStart hook.
pub async fn start_container(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    name: &str,
    attempt: i32,
    sandbox: &SandboxRecord,
    sources: &Arc<PodSources>,
    cancelled: tokio::sync::oneshot::Receiver<()>,
) -> Started {
    let Some(container) = pod.spec.as_ref().and_then(|s| find_container(s, name)) else {
        return Started::No(waiting(
            "CreateContainerConfigError",
            "the container is not in the spec",
            RETRY_DELAY,
        ));
    };
    let Some(_starting) = context.shutdown.enter().await else {
        return Started::No(waiting("ContainerCreating", "the node is shutting down", RETRY_DELAY));
    };
    let values = sources.sources(context, pod);
    let pull_secrets = values.pull_secrets(pod);
    // The pull, the calls to device plug-ins and the hook can be cancelled, because they may take long and must not
    // delay a deletion. The steps between them are quick and always complete.
    let mut cancelled = cancelled.fuse();
    let image = tokio::select! {
        image = context.images.ensure(pod, &container, &pull_secrets) => image,
        Ok(()) = &mut cancelled => Err(waiting("ContainerCreating", "", RETRY_DELAY)),
    };
    let image = match image {
        Ok(image) => image,
        Err(waiting) => return Started::No(waiting),
    };
    let grants = tokio::select! {
        biased;
        grants = context.devices.prepare(pod, &container) => grants,
        Ok(()) = &mut cancelled => return Started::No(waiting("ContainerCreating", "", RETRY_DELAY)),
    };
    let grants = match grants {
        Ok(grants) => grants,
        Err(error) => return Started::No(report_device_error(context, pod, name, &error)),
    };
    let platform_note = platform_note(&image);
    let guard = match admission::admit(context, pod).await {
        Ok(guard) => guard,
        Err(error) => {
            return Started::No(waiting(
                "ContainerCreating",
                format!("cannot set up automatic failover: {error:#}"),
                RETRY_DELAY,
            ));
        }
    };
    // The watchdog unmounts the volumes of a pod that it fences.
    if guard.is_some()
        && !storage::present(&context.storage, pod)
        && let Some(mount_error) = storage::set_up(&context.storage, pod, &|| pull_secrets.clone())
            .await
            .pop()
    {
        return Started::No(waiting("ContainerCreating", mount_error, RETRY_DELAY));
    }
    let permit = context.turns.acquire().await;
    let create_result = {
        let (context, pod, container, sandbox) =
            (Arc::clone(context), Arc::clone(pod), container.clone(), sandbox.clone());
        blocking(move || {
            let id = format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple());
            create(
                &context,
                &pod,
                &container,
                &CreateParams {
                    id,
                    attempt,
                    sandbox: &sandbox,
                    sources: &values,
                    image: &image,
                    grants: &grants,
                },
            )
        })
        .await
    };
    let created = match create_result.unwrap_or_else(|error| Err(create_error(error.to_string()))) {
        Ok(new_run) => new_run,
        Err(failure) => {
            context
                .events
                .pod(pod, Some(name), true, "Failed", format!("Error: {}", failure.message));
            return Started::No(failure);
        }
    };
    context
        .events
        .pod(pod, Some(name), false, "Created", "Container created");
    let start_result = start_run(context, created.id.clone(), platform_note).await;
    drop((permit, guard));
    let started = report_start(context, pod, name, created, start_result);
    if let Started::Yes(run) = &started {
        run_post_start_hook(context, pod, &container, &run.id, sandbox, &mut cancelled).await;
    }
    started
}

/// Records an event for devices that could not be prepared, and returns the container's waiting state.
fn report_device_error(context: &Context, pod: &Pod, name: &str, error: &anyhow::Error) -> Waiting {
    // Only the second reason makes the retries back off.
    let reason = if error.is::<Unavailable>() {
        "ContainerCreating"
    } else {
        "CreateContainerError"
    };
    context
        .events
        .pod(pod, Some(name), true, "Failed", format!("Error: {error:#}"));
    waiting(reason, format!("{error:#}"), RETRY_DELAY)
}

/// Starts a created container. The inner error is the message for a program that could not be executed.
async fn start_run(
    context: &Context,
    id: String,
    platform_note: Option<String>,
) -> Result<Result<ContainerStatus, String>, EffectError> {
    let runtime = Arc::clone(&context.runtime);
    blocking(move || {
        measure("start_container", || runtime.start_container(&id)).map_err(|error| {
            match (error.start_error(), platform_note) {
                (Some(start), Some(note)) if Errno::from_raw(start.errno) == Errno::ENOEXEC => {
                    format!("{error} ({note})")
                }
                (Some(start), _) if Errno::from_raw(start.errno) == Errno::EPERM && in_user_namespace() => {
                    format!("{error} ({})", rootless::CAUSE)
                }
                _ => error.to_string(),
            }
        })
    })
    .await
}

/// Adds the result of [`start_run`] to the run, and records an event for it.
fn report_start(
    context: &Context,
    pod: &Pod,
    name: &str,
    mut created: Attempt,
    start_result: Result<Result<ContainerStatus, String>, EffectError>,
) -> Started {
    match start_result {
        Ok(Ok(status)) => {
            created.started_at = status.started_at.map(clock::timestamp).or_else(|| Some(clock::now()));
            context
                .events
                .pod(pod, Some(name), false, "Started", "Container started");
            Started::Yes(Box::new(created))
        }
        Ok(Err(message)) => {
            context
                .events
                .pod(pod, Some(name), true, "Failed", format!("Error: {message}"));
            let now = clock::now();
            created.finished = Some(Finished {
                id: created.id.clone(),
                exit_code: 128,
                reason: "StartError".to_owned(),
                message: message.clone(),
                started_at: Some(Timestamp::UNIX_EPOCH),
                finished_at: Some(now),
                signal: None,
            });
            Started::Failed(
                Box::new(created),
                Waiting {
                    reason: "RunContainerError".to_owned(),
                    message,
                    retry_at: None,
                },
            )
        }
        Err(error) => Started::No(waiting("RunContainerError", error.to_string(), RETRY_DELAY)),
    }
}

/// Runs the container's postStart hook, and stops the container if the hook fails.
async fn run_post_start_hook(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    container: &Container,
    id: &str,
    sandbox: &SandboxRecord,
    cancelled: &mut Fuse<tokio::sync::oneshot::Receiver<()>>,
) {
    let name = container.name.as_str();
    let hook_result = match container.lifecycle.as_ref().and_then(|l| l.post_start.as_ref()) {
        None => Ok(()),
        Some(hook) => tokio::select! {
            hooked = run_hook(context, pod, container, id, hook, sandbox, None) => hooked,
            Ok(()) = cancelled => Ok(()),
        },
    };
    if let Err(error) = hook_result {
        context
            .events
            .pod(pod, Some(name), true, "FailedPostStartHook", "PostStartHook failed");
        tracing::info!(container = name, %error, "Stopping a container because its postStart hook failed");
        kill(
            context,
            pod,
            name,
            id,
            pod_actions::spec_grace_seconds(pod),
            "FailedPostStartHook",
            sandbox,
        )
        .await;
    }
}

/// Describes an image that was built for another platform. It is started anyway, because the node may have an emulator.
fn platform_note(image: &trierarch_images::Image) -> Option<String> {
    let built_for = format!("{}/{}", image.config.os(), image.config.architecture());
    let node = trierarch_images::Platform::of_this_machine().to_string();
    (built_for != node).then(|| format!("{OTHER_PLATFORM} {built_for}, but the node is {node}"))
}

/// The parameters for creating a new run of a container.
struct CreateParams<'a> {
    id: String,
    attempt: i32,
    sandbox: &'a SandboxRecord,
    sources: &'a crate::pod::sources::Sources,
    image: &'a trierarch_images::Image,
    grants: &'a Grants,
}

/// Creates a container. On failure, removes the files that were prepared for it.
fn create(context: &Context, pod: &Pod, container: &Container, params: &CreateParams<'_>) -> Result<Attempt, Waiting> {
    prepare_and_create(context, pod, container, params).inspect_err(|_problem| {
        if let Err(error) = remove_files(context, pod, &container.name, &params.id) {
            tracing::warn!(container = container.name, %error, "Could not remove the files of a container that failed to be created");
        }
    })
}

fn prepare_and_create(
    context: &Context,
    pod: &Pod,
    container: &Container,
    params: &CreateParams<'_>,
) -> Result<Attempt, Waiting> {
    let CreateParams {
        id,
        attempt,
        sandbox,
        image,
        grants,
        ..
    } = params;
    let app_armor_profile = check_isolation(context, pod, container, sandbox)?;
    let pod_uid = uid(pod);
    let dirs = context.volume_dirs(&pod_uid);
    let mount_records = storage::MountRecords::for_pod(&context.storage, pod);
    let paths = volume_paths(pod, &dirs, &mount_records);
    let devices = storage::block::devices(&mount_records, container).map_err(|e| config_error(e.to_string()))?;
    let env = resolve_environment(context, pod, container, params, &paths)?;
    make_sub_paths(container, &env, &paths)?;
    remove_old_runs(context, pod, &container.name);
    if *attempt > 0 || pod.metadata.generation > Some(1) {
        update_pod_limits(context, pod, container, sandbox);
    }
    let layers = context
        .images
        .store()
        .prepare(image)
        .map_err(|e| create_error(trierarch_images::chain(&e)))?;
    let writable = context.config.data_dir.join("containers").join(id);
    let rootfs = RootfsSpec::overlay(layers.lowerdirs(), writable.join("upper"), writable.join("work"));
    let pod_dir = context.pod_dir(&pod_uid);
    let files = prepare_files(&pod_dir, &writable, container, id)?;
    let user_rootfs = rootfs.clone();
    let processes_of = target_run(context, pod, &container.name)?;
    let mut spec = container_spec::build(&container_spec::Input {
        pod,
        container,
        id: id.clone(),
        attempt: *attempt,
        image: &image_defaults(image),
        rootfs,
        env: &env,
        volumes: &paths,
        files: &files,
        processes_of,
        node_memory_bytes: context.memory_bytes(),
        seccomp_dir: &context.config.data_dir.join("seccomp"),
        resolve_user: &|user| trierarch_runtime::users::resolve(&user_rootfs, user).map(|found| found.user),
    })
    .map_err(|e| config_error(e.0))?;
    // The runtime sets HOSTNAME only if the sandbox has a name of its own. Later values win.
    if let Some(name) = super::sandbox::hostname_of_node(pod) {
        spec.env.insert(0, format!("HOSTNAME={name}"));
    }
    let image_volumes = image
        .config
        .config()
        .as_ref()
        .and_then(|config| config.volumes().as_deref());
    spec.set_image_volumes(image_volumes.unwrap_or_default());
    spec.resources.hugepage_limits = huge_pages::container_limits(pod, container, &context.allocatable);
    if pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false)) {
        spec.overlay_sources = crate::pod::image_layers::load(&pod_dir)
            .map_err(|error| create_error(format!("{error}: delete the pod to mount its image volumes again")))?;
    }
    log_links::add_mounts(&context.config.data_dir, &mut spec.mounts)
        .map_err(|e| create_error(format!("cannot mount the pod logs in /var/log: {e}")))?;
    grants
        .apply(&mut spec, &env, &|path| storage::path_on_node(&context.storage, path))
        .map_err(|e| create_error(format!("{e:#}")))?;
    volumes::nested::prepare(&dirs, pod, &mut spec).map_err(|e| create_error(e.to_string()))?;
    spec.devices = devices;
    if let Some(profile) = app_armor_profile {
        trierarch_runtime::app_armor::confine(&mut spec, &profile);
    }
    mount_records.add_groups(&mut spec.user.additional_gids);
    let log_dir = context.log_dir(pod).join(&container.name);
    fs::create_dir_all(&log_dir).map_err(|e| create_error(format!("cannot create {}: {e}", log_dir.display())))?;
    let user = status_user(&spec);
    pin_image(context, image, id)?;
    let run = measure("create_container", || {
        context.runtime.create_container(&sandbox.id, spec)
    })
    .map_err(|e| create_error(e.to_string()))?;
    log_links::add(context, pod, &run.spec);
    Ok(Attempt {
        id: id.clone(),
        image_id: image.image_id(),
        asked_image: container.image.clone(),
        image: status_image_name(container, image),
        sandbox_id: sandbox.id.clone(),
        user: Some(user),
        resources: pod.spec.as_ref().map(|spec| resize::applied(spec, container)),
        stop_signal: container.lifecycle.as_ref().and_then(|l| l.stop_signal.clone()),
        ..Attempt::default()
    })
}

/// Checks that the node can isolate the container, and records a warning for each setting that is not enforced.
/// Returns the name of its AppArmor profile.
fn check_isolation(
    context: &Context,
    pod: &Pod,
    container: &Container,
    sandbox: &SandboxRecord,
) -> Result<Option<String>, Waiting> {
    let sandbox_status = context
        .runtime
        .sandbox(&sandbox.id)
        .map_err(|e| create_error(e.to_string()))?;
    let warnings = isolation::check_container(pod, container, &sandbox_status.spec, context.runtime.features().seccomp)
        .map_err(|e| create_error(e.to_string()))?;
    let profile =
        super::app_armor::prepare(pod, container, &sandbox_status.spec).map_err(|e| create_error(format!("{e:#}")))?;
    for warning in warnings {
        context
            .events
            .pod(pod, Some(&container.name), true, "IsolationNotEnforced", warning);
    }
    Ok(profile)
}

/// Returns the path on the node of each of the pod's volumes.
fn volume_paths(pod: &Pod, dirs: &VolumeDirs, mount_records: &storage::MountRecords) -> BTreeMap<String, PathBuf> {
    let mut paths: BTreeMap<String, PathBuf> = pod
        .spec
        .iter()
        .flat_map(|s| s.volumes.iter().flatten())
        .map(|v| (v.name.clone(), dirs.path(v)))
        .collect();
    paths.extend(
        mount_records
            .volumes
            .iter()
            .map(|(name, record)| (name.clone(), record.path.clone())),
    );
    paths
}

/// Returns the container's environment variables, including those from files in the volumes at `paths`.
fn resolve_environment(
    context: &Context,
    pod: &Pod,
    container: &Container,
    params: &CreateParams<'_>,
    paths: &BTreeMap<String, PathBuf>,
) -> Result<Vec<(String, String)>, Waiting> {
    let node_facts = context.facts(params.sandbox.ips.clone());
    let read_file = |volume: &str, path: &str| {
        let base = paths.get(volume).ok_or_else(|| EnvFileError::FindVolume {
            volume: volume.to_owned(),
        })?;
        // A container may have put anything there: a symlink out of the volume, a pipe, or an endless file.
        let bytes =
            trees::read_file(base, Path::new(path), ENV_FILE_BYTES_MAX + 1).map_err(|source| EnvFileError::Read {
                path: path.to_owned(),
                source,
            })?;
        match bytes.len() > ENV_FILE_BYTES_MAX {
            true => Err(EnvFileError::TooLarge {
                path: path.to_owned(),
                bytes_max: ENV_FILE_BYTES_MAX,
            }),
            false => Ok(bytes),
        }
    };
    environment(
        container,
        &EnvInput {
            pod,
            sources: params.sources,
            facts: &node_facts,
            read_volume_file: &read_file,
        },
    )
    .map_err(|e| config_error(e.0))
}

/// Creates the directories that the container mounts with `subPath` or `subPathExpr`.
fn make_sub_paths(
    container: &Container,
    env: &[(String, String)],
    paths: &BTreeMap<String, PathBuf>,
) -> Result<(), Waiting> {
    let variables: Variables<'_> = env
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    for mount in container.volume_mounts.iter().flatten() {
        if let (Some(path), Some(base)) = (
            container_spec::sub_path(mount, &variables).map_err(|e| config_error(e.0))?,
            paths.get(&mount.name),
        ) {
            volumes::make_sub_path(base, &path).map_err(|e| {
                tracing::debug!(error = %e, "Could not prepare a subPath");
                config_error(format!(
                    "failed to prepare subPath for volumeMount {:?} of container {:?}",
                    mount.name, container.name
                ))
            })?;
        }
    }
    Ok(())
}

/// Applies the pod's resource limits again, because the pod may have been resized since its sandbox was created.
fn update_pod_limits(context: &Context, pod: &Pod, container: &Container, sandbox: &SandboxRecord) {
    let limits = resources::of_pod(pod, *POD_PIDS_MAX);
    if let Err(error) = super::resizing::set_pod_limits(&context.runtime, &sandbox.id, &limits) {
        tracing::debug!(container = container.name, %error, "Could not update a pod's resource limits");
    }
}

fn image_defaults(image: &trierarch_images::Image) -> ImageDefaults {
    let image_config = image.config.config().clone().unwrap_or_default();
    ImageDefaults {
        entrypoint: image_config.entrypoint().clone().unwrap_or_default(),
        cmd: image_config.cmd().clone().unwrap_or_default(),
        env: image_config.env().clone().unwrap_or_default(),
        working_dir: image_config.working_dir().clone().unwrap_or_default(),
        user: image_config.user().clone().unwrap_or_default(),
        stop_signal: image_config.stop_signal().clone(),
    }
}

/// Creates the run's writable directory and its file for the termination message. Returns the files to mount in the
/// container, each with its destination.
fn prepare_files(
    pod_dir: &Path,
    writable: &Path,
    container: &Container,
    id: &str,
) -> Result<Vec<(PathBuf, String)>, Waiting> {
    let container_dir = pod_dir.join("containers").join(&container.name);
    let message_file = container_dir.join(id);
    let prepare = || -> io::Result<()> {
        fs::create_dir_all(&container_dir)?;
        fs::create_dir_all(writable)?;
        fs::write(&message_file, b"")?;
        fs::set_permissions(&message_file, fs::Permissions::from_mode(0o666))
    };
    prepare().map_err(|e| create_error(format!("cannot prepare {}: {e}", container_dir.display())))?;
    let mut files: Vec<(PathBuf, String)> = [
        ("etc-hosts", "/etc/hosts"),
        ("resolv.conf", "/etc/resolv.conf"),
        ("hostname", "/etc/hostname"),
    ]
    .into_iter()
    .map(|(file, destination)| (pod_dir.join(file), destination.to_owned()))
    .collect();
    files.push((
        message_file,
        container
            .termination_message_path
            .clone()
            .unwrap_or_else(|| "/dev/termination-log".to_owned()),
    ));
    Ok(files)
}

/// Returns the ID of the run whose PID namespace the container joins, if it has a [`target_container`].
fn target_run(context: &Context, pod: &Pod, name: &str) -> Result<Option<String>, Waiting> {
    let Some(target) = target_container(pod, name) else {
        return Ok(None);
    };
    let runs = runs::of_container(context.runtime.list_containers(), &uid(pod), target);
    let running = runs.into_iter().find(|run| run.state == ContainerState::Running);
    let running = running.ok_or_else(|| create_error(format!("target container {target:?} is not running")))?;
    Ok(Some(running.id))
}

/// Returns the user, the group and the supplementary groups for the container's status.
fn status_user(spec: &ContainerSpec) -> (i64, i64, Vec<i64>) {
    let groups = spec.user.additional_gids.iter().map(|gid| i64::from(*gid)).collect();
    (i64::from(spec.user.uid), i64::from(spec.user.gid), groups)
}

/// Protects the image from garbage collection while the run `id` exists, and records its use.
fn pin_image(context: &Context, image: &trierarch_images::Image, id: &str) -> Result<(), Waiting> {
    let pin = trierarch_images::Pin {
        owner: context.config.node_name.clone(),
        id: id.to_owned(),
        manifest: image.manifest.clone(),
    };
    context
        .images
        .store()
        .pin(&pin)
        .map_err(|e| create_error(trierarch_images::chain(&e)))?;
    if let Err(error) = context.images.store().mark_used(image, clock::system_now()) {
        tracing::debug!(%error, "Could not record the use of an image");
    }
    Ok(())
}

/// Returns the container whose PID namespace an ephemeral container joins. Returns `None` if the pod's containers share
/// one anyway.
fn target_container<'p>(pod: &'p Pod, name: &str) -> Option<&'p str> {
    let spec = pod.spec.as_ref()?;
    if spec.share_process_namespace == Some(true) || spec.host_pid == Some(true) {
        return None;
    }
    let ephemeral = spec.ephemeral_containers.iter().flatten().find(|c| c.name == name)?;
    ephemeral
        .target_container_name
        .as_deref()
        .filter(|target| !target.is_empty())
}

/// Removes the runs of a container that are no longer needed. A run that cannot be removed now is removed with the pod.
fn remove_old_runs(context: &Context, pod: &Pod, name: &str) {
    let runs = runs::of_container(context.runtime.list_containers(), &uid(pod), name);
    for run in runs::superseded(&runs) {
        if let Err(error) = remove_run(context, pod, name, run) {
            tracing::debug!(container = run.id, %error, "Could not remove an old run of a container");
        }
    }
}

fn status_image_name(container: &Container, image: &trierarch_images::Image) -> String {
    let requested = container.image.clone().unwrap_or_default();
    let parsed = trierarch_images::Reference::parse(&requested)
        .map(|r| r.to_string())
        .unwrap_or_else(|_| requested.clone());
    let names: Vec<String> = image.names.iter().map(ToString::to_string).collect();
    if names.contains(&parsed) {
        parsed
    } else {
        names.into_iter().next().unwrap_or(parsed)
    }
}
