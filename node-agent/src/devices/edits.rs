//! Adds what plug-ins and CDI files ask for to a container's specification.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::stat::{major, minor};
use trierarch_runtime::spec::{ContainerSpec, DeviceNode, Hook, Mount, MountFlags, MountKind, Propagation, ReadOnly};

use super::cdi;
use super::messages::Grant;

/// The default and the longest timeout of a hook. A pod cannot be deleted while its hook runs.
const HOOK_SECONDS_MAX: u32 = 120;

/// The responses of the plug-ins for one container.
pub(crate) struct Grants(pub(super) Vec<Grant>);

/// Translates a host path as pods see it to the path on this node.
type OnNode<'a> = &'a dyn Fn(&str) -> PathBuf;

impl Grants {
    /// Edits `spec`. The container's own variables (`own_env`) and mounts override a plug-in's, and CDI overrides both.
    pub(crate) fn apply(
        &self,
        spec: &mut ContainerSpec,
        own_env: &[(String, String)],
        on_node: OnNode<'_>,
    ) -> Result<()> {
        let mut cdi_names = Vec::new();
        for grant in &self.0 {
            for (name, value) in grant
                .env
                .iter()
                .filter(|(name, _)| own_env.iter().all(|(own, _)| own != *name))
            {
                set_variable(spec, name, value);
            }
            for mount in &grant.mounts {
                let (source, path) = (on_node(&mount.host_path), Path::new("/").join(&mount.path));
                if spec.mounts.iter().any(|own| own.destination == path) {
                    continue;
                }
                // containerd creates a missing source too, and plug-ins rely on that.
                if source.is_absolute() && !source.exists() {
                    fs::create_dir_all(&source).with_context(|| format!("cannot create {}", source.display()))?;
                }
                let bind = if mount.is_read_only {
                    Mount::bind_read_only
                } else {
                    Mount::bind
                };
                spec.mounts.push(bind(source, path));
            }
            for node in &grant.nodes {
                let path = if node.path.is_empty() {
                    &node.host_path
                } else {
                    &node.path
                };
                add_host_nodes(spec, on_node(&node.host_path), path.into(), &node.permissions)?;
            }
            let annotated = grant
                .annotations
                .iter()
                .filter(|(key, _)| key.starts_with("cdi.k8s.io/"));
            cdi_names.extend(grant.cdi_devices.iter().map(String::as_str));
            cdi_names.extend(annotated.flat_map(|(_, names)| names.split(',')));
        }
        if !cdi_names.is_empty() {
            for edits in cdi::resolve(&cdi_names, &cdi::DIRECTORIES.map(cdi::read_directory))? {
                apply_cdi(spec, edits, on_node).with_context(|| format!("CDI device {}", cdi_names.join(", ")))?;
            }
        }
        Ok(())
    }
}

pub(super) fn apply_cdi(spec: &mut ContainerSpec, edits: cdi::Edits, on_node: OnNode<'_>) -> Result<()> {
    for entry in edits.env {
        let (name, value) = entry
            .split_once('=')
            .with_context(|| format!("{entry:?} is not NAME=VALUE"))?;
        set_variable(spec, name, value);
    }
    for mut node in edits.device_nodes {
        (node.uid, node.gid) = (node.uid.or(Some(spec.user.uid)), node.gid.or(Some(spec.user.gid)));
        add_node(spec, node)?;
    }
    for mount in edits.mounts {
        spec.mounts.retain(|old| old.destination != mount.container_path);
        spec.mounts.push(Mount {
            kind: mount_kind(&mount, on_node)?,
            destination: mount.container_path,
        });
    }
    for cdi::Hook {
        hook_name,
        path,
        args,
        env,
        timeout,
    } in edits.hooks
    {
        ensure!(
            hook_name == "createContainer",
            "the hook {hook_name:?} is not supported, only createContainer is"
        );
        let timeout_seconds = timeout.unwrap_or(HOOK_SECONDS_MAX).clamp(1, HOOK_SECONDS_MAX);
        spec.hooks.push(Hook {
            path,
            args,
            env,
            timeout_seconds,
        });
    }
    for gid in edits.additional_gids {
        if gid != 0 && !spec.user.additional_gids.contains(&gid) {
            spec.user.additional_gids.push(gid);
        }
    }
    Ok(())
}

fn set_variable(spec: &mut ContainerSpec, name: &str, value: &str) {
    let prefix = format!("{name}=");
    spec.env.retain(|old| !old.starts_with(&prefix));
    spec.env.push(prefix + value);
}

/// Adds a device node of the host, or all nodes below a directory such as `/dev/snd`.
fn add_host_nodes(spec: &mut ContainerSpec, host_path: PathBuf, path: PathBuf, permissions: &str) -> Result<()> {
    let Ok(entries) = fs::read_dir(&host_path) else {
        return add_node(
            spec,
            cdi::Node {
                path,
                host_path,
                permissions: permissions.to_owned(),
                ..cdi::Node::default()
            },
        );
    };
    for entry in entries.flatten() {
        if entry
            .file_type()
            .is_ok_and(|kind| kind.is_dir() || kind.is_char_device() || kind.is_block_device())
        {
            add_host_nodes(spec, entry.path(), path.join(entry.file_name()), permissions)?;
        }
    }
    Ok(())
}

/// Adds a device node. What `node` leaves open is taken from the host's node.
fn add_node(spec: &mut ContainerSpec, mut node: cdi::Node) -> Result<()> {
    let host_path = if node.host_path.as_os_str().is_empty() {
        node.path.clone()
    } else {
        node.host_path
    };
    let name = host_path.display();
    let mut kind = match node.r#type.as_str() {
        "" => None,
        "u" => Some('c'),
        "b" | "c" | "p" => node.r#type.chars().next(),
        other => bail!("the device {name} has the unknown type {other:?}"),
    };
    if kind.is_none() || node.major == 0 && kind != Some('p') {
        let found = fs::metadata(&host_path).with_context(|| format!("cannot find the device {name}"))?;
        let actual = match found.file_type() {
            kind if kind.is_char_device() => 'c',
            kind if kind.is_block_device() => 'b',
            kind if kind.is_fifo() => 'p',
            _ => bail!("{name} is not a device"),
        };
        ensure!(
            *kind.get_or_insert(actual) == actual,
            "the device {name} has the type {actual} on the host"
        );
        if node.major == 0 {
            (node.major, node.minor) = (major(found.rdev()).try_into()?, minor(found.rdev()).try_into()?);
        }
        node.file_mode.get_or_insert(found.mode());
        node.uid.get_or_insert(found.uid());
        node.gid.get_or_insert(found.gid());
    }
    let access = match node.permissions.as_str() {
        "" => "rwm",
        "none" => "",
        other => other,
    };
    ensure!(
        access.chars().all(|c| "rwm".contains(c)),
        "the device {name} has the unknown permissions {access:?}"
    );
    spec.device_nodes.retain(|old| old.path != node.path);
    spec.device_nodes.push(DeviceNode {
        path: node.path,
        kind: kind.unwrap_or('c'),
        major: node.major,
        minor: node.minor,
        mode: node.file_mode.unwrap_or(0o666) & 0o777,
        uid: node.uid.unwrap_or(0),
        gid: node.gid.unwrap_or(0),
        access: access.to_owned(),
        host_path,
    });
    Ok(())
}

fn mount_kind(mount: &cdi::Mount, on_node: OnNode<'_>) -> Result<MountKind> {
    let (mut flags, mut read_only, mut propagation) = (MountFlags::default(), ReadOnly::No, Propagation::Private);
    let (mut recursive, mut size_bytes, mut mode, is_tmpfs) = (false, None, None, mount.r#type == "tmpfs");
    ensure!(
        matches!(mount.r#type.as_str(), "" | "none" | "bind" | "tmpfs"),
        "the mount type {:?} is not supported",
        mount.r#type
    );
    for option in &mount.options {
        let unsupported = || format!("the mount option {option:?} is not supported");
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        match name {
            "bind" | "private" | "rprivate" | "relatime" | "strictatime" | "noatime" | "defaults" => {}
            "rbind" => recursive = true,
            "rw" => read_only = ReadOnly::No,
            "ro" => read_only = ReadOnly::Yes,
            "rro" => read_only = ReadOnly::Recursive,
            "nosuid" | "suid" => flags.nosuid = name == "nosuid",
            "nodev" | "dev" => flags.nodev = name == "nodev",
            "noexec" | "exec" => flags.noexec = name == "noexec",
            "slave" | "rslave" => propagation = Propagation::HostToContainer,
            "shared" | "rshared" => propagation = Propagation::Bidirectional,
            "mode" if is_tmpfs => mode = Some(u32::from_str_radix(value, 8).with_context(unsupported)?),
            "size" if is_tmpfs => size_bytes = Some(parse_size(value).with_context(unsupported)?),
            _ => bail!(unsupported()),
        }
    }
    Ok(if is_tmpfs {
        MountKind::Tmpfs {
            size_bytes,
            mode,
            read_only: read_only != ReadOnly::No,
            flags,
        }
    } else {
        MountKind::Bind {
            source: on_node(&mount.host_path),
            subpath: None,
            recursive,
            read_only,
            propagation,
            flags,
        }
    })
}

fn parse_size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let power = ["", "k", "m", "g"]
        .iter()
        .position(|unit| unit.eq_ignore_ascii_case(&text[digits.len()..]))?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}
