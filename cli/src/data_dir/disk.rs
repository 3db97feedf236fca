//! A loop-mounted ext4 image for a data directory whose underlying file system cannot store containers.
//!
//! In a container without a volume, the data directory is on overlayfs. The kernel allows neither an overlay's upper
//! layer nor whiteouts there, so it can store neither containers nor unpacked images. NFS, 9p, FUSE, vfat and eCryptfs
//! also lack one or the other. A [probe] detects this, and then the following is created:
//!
//! ```text
//! disk/ext4                   a sparse ext4 image, created atomically by rename
//! disk/root                   the mount point of the image
//! images nodes local builds   directories of the image, bind-mounted at their usual paths
//! ```
//!
//! Master data, keys, logs and the kubeconfig stay outside the image: they work on any file system and are read without
//! the mounts.
//!
//! * **Mounted on demand, until `stop` or `down`.** A reboot or the exit of the enclosing container removes the mounts
//!   but not the image, and the next command mounts it again. `stop` and `down` unmount it unless it is in use, and
//!   `down` deletes it if it is empty.
//! * **One file system, even with concurrent commands.** The `disk` directory is locked while the image is created,
//!   mounted or unmounted. An existing loop device for the image, possibly from another mount namespace, is reused,
//!   because a second one would corrupt it. A process that uses the mounts holds a shared lock on the image until it
//!   exits, which prevents unmounting.
//! * **No data loss.** ext4 has a journal, and a sync on it also syncs the underlying file. Files that already exist at
//!   a mount point are copied into the image before they are removed.
//! * **Disk space.** The image can grow to the space that was free at its creation, minus a reserve, and shrinks when
//!   files are removed. If other programs later fill the underlying disk, containers get I/O errors and then a
//!   read-only file system, which is remounted once nothing uses it.
//! * A data directory on a network file system must be used by only one host, because two hosts would not see each
//!   other's mounts.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{major, minor};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use trierarch_primitives::stored;
use trierarch_runtime::{private, trees};

use super::loop_device;
use super::probe::{self, Verdict};

/// The name of the directory that contains the image.
pub(super) const DISK_DIR: &str = "disk";
/// The minimum space left free on the underlying disk, for masters, logs and the free space that `up` requires at
/// startup.
const RESERVE_MIN_BYTES: u64 = 1 << 30;
/// The smallest useful size of the file system.
const SIZE_MIN_BYTES: u64 = 256 << 20;
/// The ext4 features that every kernel of the last ten years supports. A newer `mkfs.ext4` would enable features that
/// an older kernel may lack.
const FEATURES: &str = "none,has_journal,ext_attr,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,\
                        extra_isize,metadata_csum";
/// The number of times to poll whether other processes have released the image, with [`POLL_INTERVAL`] between polls.
const POLL_ATTEMPTS: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The images on which this process holds a shared lock, by data directory.
static LOCKED_IMAGES: Mutex<Vec<(PathBuf, File)>> = Mutex::new(Vec::new());

/// The paths of one data directory's image.
struct Disk {
    data_dir: PathBuf,
    disk_dir: PathBuf,
    file: PathBuf,
    root: PathBuf,
}

/// Mounts the data directory's image, if it has one, with the subdirectories `parts`, and returns whether it has one.
/// Does nothing for users other than root, who see only what is already mounted.
///
/// # Errors
/// Fails if the image exists but cannot be mounted.
pub fn mount_existing(directory: &Path, parts: &[&str]) -> anyhow::Result<bool> {
    let disk = Disk::new(directory);
    if !nix::unistd::geteuid().is_root() || !disk.file.exists() {
        return Ok(false);
    }
    if disk.lock_shared_if_mounted(parts)? {
        return Ok(true);
    }
    let Some(_lock) = disk.lock()? else { return Ok(false) };
    // the image may have been removed while this process waited for the lock
    let mounted = if disk.file.exists() {
        disk.mount(parts)
    } else {
        Ok(false)
    };
    mounted.with_context(|| format!("cannot mount the containers and images of {}", directory.display()))
}

/// Ensures that the subdirectories `parts` of a data directory can store containers, creating and mounting an image if
/// necessary.
///
/// # Errors
/// Fails with the cause and a fix if they cannot. A newly created image is removed again.
pub fn ensure_container_storage(directory: &Path, parts: &[&str]) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() || mount_existing(directory, parts)? {
        return Ok(());
    }
    // no image is needed if the user has put every directory on another file system
    if parts.iter().all(|part| is_mount_or_symlink(&directory.join(part))) {
        return Ok(());
    }
    match probe::run(directory) {
        // continue if the probe fails: on a full disk, the agent must still start and report that the disk is full
        Ok(Verdict::Supported) | Err(_) => return Ok(()),
        Ok(Verdict::Impossible(why)) => bail!(why),
        // only the host's root can mount an image
        Ok(Verdict::NeedsOtherFileSystem) if crate::rootless::is_inside() => bail!(
            "{} is on {}, which cannot hold containers without root: set TRIERARCH_DATA_DIR to a directory on ext4, XFS or Btrfs",
            directory.display(),
            file_system_type(directory).unwrap_or_else(|| "a file system".to_owned()),
        ),
        Ok(Verdict::NeedsOtherFileSystem) => {}
    }
    let disk = Disk::new(directory);
    let lock = loop {
        private::create_dir(&disk.disk_dir).with_context(|| format!("cannot create {}", disk.disk_dir.display()))?;
        if let Some(lock) = disk.lock()? {
            break lock;
        }
    };
    let is_new = !stored::exists(&disk.file)?;
    let created = if is_new { disk.create_image() } else { Ok(()) };
    let outcome = created.and_then(|()| disk.mount(parts).map(drop));
    if outcome.is_err() && is_new {
        disk.undo();
    }
    drop(lock);
    outcome.map_err(|error| {
        anyhow::anyhow!(
            "{directory} is on {kind}, which cannot hold containers, and setting up an ext4 image there failed: {error:#}\n\
             Use a volume instead: docker run --privileged -v trierarch:{directory} ...",
            directory = directory.display(),
            kind = file_system_type(directory).unwrap_or_else(|| "a file system".to_owned()),
        )
    })
}

/// Releases this process's shared lock on the image, so that other commands can unmount it while this process keeps
/// running.
pub fn unlock_image(directory: &Path) {
    LOCKED_IMAGES.lock().retain(|(locked_dir, _)| locked_dir != directory);
}

/// Unmounts the image and releases its loop device, unless a container or another command uses it. Deletes the image if
/// it is empty.
///
/// # Errors
/// Fails if the image cannot be unmounted or deleted.
pub fn release(directory: &Path) -> anyhow::Result<()> {
    let disk = Disk::new(directory);
    if !nix::unistd::geteuid().is_root() || !disk.file.exists() {
        return Ok(());
    }
    unlock_image(directory);
    let Some(_lock) = disk.lock()? else { return Ok(()) };
    let error_context = || format!("cannot release {}", disk.file.display());
    let file = File::open(&disk.file).with_context(error_context)?;
    // retry briefly: a command that has just stopped a container may not have exited yet
    if !is_mounted(&disk.root) || !poll_until(|| Ok(file.try_lock().is_ok()))? {
        return Ok(());
    }
    let is_empty = !contains_data(&disk.root).with_context(error_context)?;
    if !disk.unmount().with_context(error_context)? {
        return Ok(());
    }
    // the underlying file system cannot be unmounted while a loop device is attached to the image
    poll_until(|| Ok(!loop_device::is_attached(&file, disk.disk_dir.join("dev"))?)).with_context(error_context)?;
    if is_empty {
        // close first: NFS and FUSE keep a deleted file under another name while it is open
        drop(file);
        fs::remove_file(&disk.file).with_context(error_context)?;
        let _best_effort = fs::remove_dir(&disk.disk_dir);
    }
    Ok(())
}

/// Renames a directory of the image and mounts it under the new name, so that the old name starts empty. Returns
/// `false` and does nothing if the directory is not in an image; the caller can then rename it directly.
///
/// # Errors
/// Fails if the directory is in use or the new name already exists.
pub fn rename(directory: &Path, name: &str, new_name: &str) -> anyhow::Result<bool> {
    let disk = Disk::new(directory);
    if !mount_existing(directory, &[])? || !disk.root.join(name).exists() {
        return Ok(false);
    }
    let Some(_lock) = disk.lock()? else { return Ok(false) };
    let mount_point = directory.join(name);
    let error_context = || format!("cannot rename {}", mount_point.display());
    if is_mounted(&mount_point) {
        umount2(&mount_point, MntFlags::empty()).with_context(error_context)?;
    }
    fs::rename(disk.root.join(name), disk.root.join(new_name)).with_context(error_context)?;
    disk.mount(&[new_name])
}

impl Disk {
    fn new(directory: &Path) -> Self {
        let folder = directory.join(DISK_DIR);
        Self {
            data_dir: directory.to_owned(),
            file: folder.join("ext4"),
            root: folder.join("root"),
            disk_dir: folder,
        }
    }

    /// Takes the lock that is held while the image is created, mounted or unmounted. Returns `None` if the `disk`
    /// directory no longer exists.
    fn lock(&self) -> anyhow::Result<Option<File>> {
        let acquire = || -> io::Result<Option<File>> {
            let folder = File::open(&self.disk_dir)?;
            folder.lock()?;
            // the previous holder of the lock may have removed the directory
            Ok(
                (device_and_inode(&folder.metadata()?) == device_and_inode(&fs::metadata(&self.disk_dir)?))
                    .then_some(folder),
            )
        };
        match acquire() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            outcome => outcome.with_context(|| format!("cannot lock {}", self.disk_dir.display())),
        }
    }

    /// Returns whether everything is mounted and writable. If so, keeps a shared lock that stops other processes from
    /// unmounting the image until this process exits.
    fn lock_shared_if_mounted(&self, parts: &[&str]) -> anyhow::Result<bool> {
        let acquire = || -> io::Result<bool> {
            let mut files = LOCKED_IMAGES.lock();
            if !files.iter().any(|(locked_dir, _)| *locked_dir == self.data_dir) {
                let file = File::open(&self.file)?;
                file.lock_shared()?;
                files.push((self.data_dir.clone(), file));
            }
            let all_mounted = is_mounted(&self.root)
                && !self.is_broken()
                && parts.iter().all(|part| is_mounted(&self.data_dir.join(part)));
            if !all_mounted {
                files.retain(|(locked_dir, _)| *locked_dir != self.data_dir);
            }
            Ok(all_mounted)
        };
        match acquire() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            outcome => outcome.with_context(|| format!("cannot lock {}", self.file.display())),
        }
    }

    /// Creates the image. The caller must hold the lock.
    fn create_image(&self) -> anyhow::Result<()> {
        let free = statvfs(&self.disk_dir).context("cannot query the free disk space")?;
        let size = image_size(free.blocks_available().saturating_mul(free.fragment_size()))?;
        let new = self.file.with_extension("new");
        let created = self
            .format_image(&new, size)
            .and_then(|()| fs::rename(&new, &self.file).context("cannot rename the new image"));
        if created.is_err() {
            let _best_effort = fs::remove_file(&new);
        }
        created
    }

    fn format_image(&self, new: &Path, size: u64) -> anyhow::Result<()> {
        let file = private::open(new, true).and_then(|file| file.set_len(size).map(|()| file));
        let file = file.with_context(|| format!("cannot create a file of {} MiB", size >> 20))?;
        // a sparse file reads as zeros, so the journal needs no initialisation
        let options = [
            "-q",
            "-F",
            "-b",
            "4096",
            "-m",
            "0",
            "-O",
            FEATURES,
            "-J",
            "size=64",
            "-E",
            "lazy_journal_init=1",
        ];
        match e2fsprogs_command("mkfs.ext4").args(options).arg(new).output() {
            Ok(output) if output.status.success() => file.sync_all().context("cannot sync the new image"),
            Ok(output) => bail!("mkfs.ext4: {}", String::from_utf8_lossy(&output.stderr).trim()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => bail!("mkfs.ext4 is missing (install e2fsprogs)"),
            Err(error) => Err(error).context("cannot start mkfs.ext4"),
        }
    }

    /// Mounts whatever is not mounted yet: the image, `parts`, and every other directory in the image. The caller must
    /// hold the lock.
    fn mount(&self, parts: &[&str]) -> anyhow::Result<bool> {
        // remounting repairs a file system that became read-only
        if !is_mounted(&self.root) || (self.is_broken() && self.unmount()?) {
            self.mount_root()?;
        }
        if self.is_broken() {
            let advice = "stop everything that uses it (trierarch stop), then try again";
            bail!(
                "{} is read-only after an error, possibly because the underlying disk was full: {advice}",
                self.file.display()
            );
        }
        let mut names = self
            .directories()
            .with_context(|| format!("cannot read {}", self.root.display()))?;
        names.extend(parts.iter().map(|part| (*part).to_owned()));
        for name in names {
            let (mount_point, image_path) = (self.data_dir.join(&name), self.root.join(&name));
            if is_mount_or_symlink(&mount_point) {
                continue;
            }
            let migrate_and_bind = || -> anyhow::Result<()> {
                self.migrate(&name)?;
                private::create_dir(&image_path)?;
                Ok(self.bind(&name)?)
            };
            migrate_and_bind().with_context(|| format!("cannot mount {}", mount_point.display()))?;
        }
        self.lock_shared_if_mounted(parts)
    }

    /// Bind-mounts a directory of the image at its usual path in the data directory.
    fn bind(&self, name: &str) -> io::Result<()> {
        let mount_point = self.data_dir.join(name);
        private::create_dir(&mount_point)?;
        Ok(mount(
            Some(&self.root.join(name)),
            &mount_point,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?)
    }

    /// Unmounts everything and returns `true`. If a mount is busy, leaves everything mounted and returns `false`.
    fn unmount(&self) -> io::Result<bool> {
        // the user may have mounted their own disk on one of these directories
        let is_ours = |mount_point: &Path| is_mounted(mount_point) && device(mount_point) == device(&self.root);
        let names: Vec<String> = self
            .directories()?
            .into_iter()
            .filter(|name| is_ours(&self.data_dir.join(name)))
            .collect();
        let mount_points = names
            .iter()
            .map(|name| self.data_dir.join(name))
            .chain([self.root.clone()]);
        for (done, mount_point) in mount_points.enumerate() {
            match umount2(&mount_point, MntFlags::empty()) {
                Ok(()) => {
                    // the next mount recreates the mount point
                    let _best_effort = fs::remove_dir(&mount_point);
                }
                Err(Errno::EBUSY) => {
                    names[..done].iter().try_for_each(|name| self.bind(name))?;
                    return Ok(false);
                }
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(true)
    }

    /// Returns whether the kernel has made the file system read-only, as it does after an I/O error. This attempts a
    /// write, because not every kernel shows that state in the mount options.
    fn is_broken(&self) -> bool {
        let written = fs::set_permissions(&self.root, Permissions::from_mode(0o700));
        written.is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem)
    }

    /// Removes a newly created image that turned out to be unusable, unless data has already been moved into it.
    fn undo(&self) {
        if is_mounted(&self.root) {
            if contains_data(&self.root).unwrap_or(true) {
                return;
            }
            let mount_points = self
                .directories()
                .unwrap_or_default()
                .into_iter()
                .map(|name| self.data_dir.join(name));
            for mount_point in mount_points
                .filter(|mount_point| device(mount_point) == device(&self.root))
                .chain([self.root.clone()])
            {
                let _best_effort = umount2(&mount_point, MntFlags::MNT_DETACH);
                let _something_is_below = fs::remove_dir(&mount_point);
            }
        }
        let _none_was_made = fs::remove_file(&self.file);
        for folder in [&self.root, &self.disk_dir] {
            let _none_was_made = fs::remove_dir(folder);
        }
    }

    fn mount_root(&self) -> anyhow::Result<()> {
        private::create_dir(&self.root).with_context(|| format!("cannot create {}", self.root.display()))?;
        let devices = self.disk_dir.join("dev");
        if File::open(&self.file)
            .and_then(|file| loop_device::is_attached(&file, devices.clone()))
            .is_ok_and(|is_attached| !is_attached)
        {
            // check the file system as at boot; if errors remain, the kernel decides whether to mount it
            let _best_effort = e2fsprogs_command("e2fsck").arg("-p").arg(&self.file).output();
        }
        let device = loop_device::attach(&self.file, devices).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => {
                anyhow::anyhow!("loop devices are forbidden here (docker run --privileged allows them)")
            }
            _ => anyhow::Error::new(error).context("cannot get a loop device for the image (try modprobe loop)"),
        })?;
        // `discard` frees the space of deleted files, if the underlying file system supports that
        mount(
            Some(&device.path),
            &self.root,
            Some("ext4"),
            MsFlags::empty(),
            Some("discard"),
        )
        .with_context(|| format!("cannot mount {} (e2fsck -f may repair it)", self.file.display()))
    }

    /// Returns the names of the image's directories that are bind-mounted into the data directory.
    fn directories(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(&self.root)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let names: Vec<String> = names.collect::<io::Result<_>>()?;
        Ok(names
            .into_iter()
            .filter(|name| !name.starts_with('.') && name != "lost+found")
            .collect())
    }

    /// Moves existing files from a future mount point into the image. The copy is named `.NAME.begun` while it is
    /// incomplete, and `.NAME.whole` until the originals have been removed, so that an interrupted move can resume.
    fn migrate(&self, name: &str) -> anyhow::Result<()> {
        let (original, image_path) = (self.data_dir.join(name), self.root.join(name));
        let [partial_copy, complete_copy] = ["begun", "whole"].map(|state| self.root.join(format!(".{name}.{state}")));
        if !stored::exists(&complete_copy)? {
            if stored::entries(&original)?.is_empty() || !contains_data(&original)? {
                return Ok(trees::remove(&original)?);
            }
            if !stored::entries(&image_path)?.is_empty() {
                let backup =
                    super::entries::unused_backup_name(&self.data_dir, jiff::Timestamp::now(), &format!("-{name}"));
                let backup = self.data_dir.join(backup);
                eprintln!(
                    "{} was written to while its own file system was not mounted: see {}",
                    original.display(),
                    backup.display()
                );
                return fs::rename(&original, &backup).with_context(|| format!("cannot create {}", backup.display()));
            }
            self.refuse_while_running()?;
            eprintln!(
                "Moving {} to a file system that can hold containers ...",
                original.display()
            );
            trees::remove(&partial_copy)?;
            copy(&original, &partial_copy).inspect_err(|_| drop(trees::remove(&partial_copy)))?;
            rustix::fs::syncfs(File::open(&self.root)?)?;
            fs::rename(&partial_copy, &complete_copy)?;
        }
        trees::remove(&original)?;
        // the rename replaces an empty directory
        fs::rename(&complete_copy, &image_path)?;
        Ok(())
    }

    /// Fails if a cluster is running in the data directory. An earlier version may have started one on the unsuitable
    /// file system, and its files must not move while it runs.
    fn refuse_while_running(&self) -> anyhow::Result<()> {
        match crate::cluster::saved::load(&self.data_dir) {
            Ok(Some(cluster)) if crate::cluster::saved::supervisor(&cluster).is_some() => {
                bail!(
                    "cluster {:?} is running in this directory: stop it with trierarch stop, then try again",
                    cluster.name
                )
            }
            _ => Ok(()),
        }
    }
}

/// Polls `is_true` for up to a second, and returns whether it became true.
fn poll_until(is_true: impl Fn() -> io::Result<bool>) -> io::Result<bool> {
    for _ in 0..POLL_ATTEMPTS {
        if is_true()? {
            return Ok(true);
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
    is_true()
}

/// Returns the size of the image, given the free bytes on the underlying disk.
fn image_size(free: u64) -> anyhow::Result<u64> {
    let size = free.saturating_sub(RESERVE_MIN_BYTES.max(free / 10)) >> 20 << 20;
    if size < SIZE_MIN_BYTES {
        bail!("only {} MiB are free", free >> 20);
    }
    Ok(size)
}

/// Returns a command for an e2fsprogs program. It adds the `sbin` directories, which some users' `FAULTS_PATH` lacks.
fn e2fsprogs_command(name: &str) -> Command {
    let mut command = Command::new(name);
    command
        .env("PATH", std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin")
        .stdin(Stdio::null());
    command
}

/// Copies a directory with owners, times, links and attributes.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let output = Command::new("cp")
        .arg("-a")
        .arg("--")
        .args([from, to])
        .stdin(Stdio::null())
        .output()
        .context("cannot start cp")?;
    if !output.status.success() {
        bail!(
            "{}",
            String::from_utf8_lossy(&output.stderr)
                .lines()
                .next()
                .unwrap_or("cp failed")
        );
    }
    Ok(())
}

fn device_and_inode(meta: &fs::Metadata) -> (u64, u64) {
    (meta.dev(), meta.ino())
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|meta| meta.dev())
}

/// Returns whether `path` is on a different device than its parent.
fn is_mounted(path: &Path) -> bool {
    device(path).is_some_and(|path_device| path.parent().and_then(device) != Some(path_device))
}

/// Returns whether `path` is a mount point or a symlink to another location.
fn is_mount_or_symlink(path: &Path) -> bool {
    is_mounted(path) || path.is_symlink()
}

/// Returns whether the tree contains anything other than directories and lock files.
fn contains_data(directory: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let found = if entry.file_type()?.is_dir() {
            contains_data(&entry.path())?
        } else {
            entry.file_name() != "lock"
        };
        if found {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the file system type of a directory. `Spec:` proc(5), `/proc/pid/mountinfo`.
fn file_system_type(directory: &Path) -> Option<String> {
    let device = device(directory)?;
    let number = format!("{}:{}", major(device), minor(device));
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&number))?;
    line.split_once(" - ")?.1.split(' ').next().map(str::to_owned)
}

#[cfg(test)]
mod tests;
