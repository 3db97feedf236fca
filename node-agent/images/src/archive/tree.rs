//! Writes to a directory tree without ever escaping it: the kernel resolves every path with the tree's root as `/`.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, open, openat};
use nix::sys::stat::{
    FchmodatFlags, FileStat, Mode, SFlag, UtimensatFlags, fchmod, fchmodat, fstat, fstatat, futimens, makedev, mkdirat,
    mknodat, mode_t, utimensat,
};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, UnlinkatFlags, fchown, fchownat, linkat, mkfifoat, symlinkat, unlinkat};
use trierarch_runtime::privileges::{in_user_namespace, opaque_attribute, unmapped_owner};
use trierarch_runtime::resolve::open_below;
use trierarch_runtime::trees;
use xattr::FileExt;

use crate::mount_permission::is_root_without_mounts;

/// A normalized path relative to the root, without `.` and `..`. The root itself is the empty path.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TreePath {
    parts: Vec<OsString>,
}

/// Owner, mode, times and extended attributes of an entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The modification time, in seconds and nanoseconds since the Unix epoch.
    pub(crate) mtime: (i64, i64),
    pub(crate) xattrs: Vec<(OsString, Vec<u8>)>,
}

pub(crate) struct Tree {
    root: OwnedFd,
    /// The directory that was last written to. It is cached because archives list siblings together.
    cached_parent: Option<(TreePath, OwnedFd)>,
    /// The lower layers, top first. Directories that the archive does not list inherit their attributes from these.
    lower: Vec<PathBuf>,
}

impl TreePath {
    /// Normalizes a path relative to the root. Returns `None` if it escapes the root.
    pub(crate) fn clean(text: &[u8]) -> Option<Self> {
        let mut parts: Vec<OsString> = Vec::new();
        for part in text.split(|byte| *byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." => {
                    parts.pop()?;
                }
                _ => parts.push(OsString::from_vec(part.to_vec())),
            }
        }
        Some(Self { parts })
    }

    /// Like `clean`, but `..` at the root resolves to the root, as in a chroot.
    pub(crate) fn clamp(text: &[u8]) -> Self {
        let mut parts: Vec<OsString> = Vec::new();
        for part in text.split(|byte| *byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." => {
                    parts.pop();
                }
                _ => parts.push(OsString::from_vec(part.to_vec())),
            }
        }
        Self { parts }
    }

    /// Returns the number of path components.
    pub(crate) fn depth(&self) -> usize {
        self.parts.len()
    }

    /// Returns the approximate memory usage.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.len() + 48).sum()
    }

    pub(crate) fn is_root(&self) -> bool {
        self.parts.is_empty()
    }

    pub(crate) fn name(&self) -> Option<&OsStr> {
        self.parts.last().map(OsString::as_os_str)
    }

    pub(crate) fn parent(&self) -> Self {
        Self {
            parts: self.parts[..self.parts.len().saturating_sub(1)].to_vec(),
        }
    }

    pub(crate) fn join(&self, name: &OsStr) -> Self {
        let mut parts = self.parts.clone();
        parts.push(name.to_owned());
        Self { parts }
    }

    /// Returns all ancestor directories except the root, outermost first.
    fn ancestors(&self) -> impl Iterator<Item = Self> + '_ {
        (1..self.parts.len()).map(|count| Self {
            parts: self.parts[..count].to_vec(),
        })
    }

    /// Returns the relative path, which is `.` for the root.
    pub(crate) fn to_path(&self) -> PathBuf {
        if self.parts.is_empty() {
            PathBuf::from(".")
        } else {
            self.parts.iter().collect()
        }
    }
}

impl Tree {
    pub(crate) fn open(root: &Path, lower: &[PathBuf]) -> io::Result<Self> {
        let root = open(
            root,
            OFlag::O_DIRECTORY | OFlag::O_RDONLY | OFlag::O_CLOEXEC,
            Mode::empty(),
        )?;
        Ok(Self {
            root,
            cached_parent: None,
            lower: lower.to_vec(),
        })
    }

    /// Returns an entry's metadata, or `None` if it does not exist. A symbolic link in the last component is not
    /// followed.
    pub(crate) fn stat(&self, path: &TreePath) -> io::Result<Option<FileStat>> {
        let result = match path.name() {
            None => fstat(&self.root),
            Some(name) => self
                .resolve(&path.parent())
                .and_then(|parent| fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW)),
        };
        match result {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::ENOENT | Errno::ENOTDIR) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Whether a path resolves to a directory, following symbolic links inside the tree.
    pub(crate) fn resolves_to_directory(&self, path: &TreePath) -> bool {
        self.resolve(path).is_ok()
    }

    /// Creates a directory, or updates the attributes of an existing one. Call `set_directory_time` once all its
    /// entries are written.
    pub(crate) fn create_directory(&mut self, path: &TreePath, attributes: &Attributes) -> io::Result<()> {
        let Some(name) = path.name() else {
            let root = self.root.try_clone()?;
            return apply_directory_attributes(File::from(root), attributes);
        };
        let parent = self.open_parent(path)?;
        match fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(stat) if kind(&stat) == SFlag::S_IFDIR => {}
            Ok(stat) => {
                unlinkat(&parent, name, UnlinkatFlags::NoRemoveDir)?;
                mkdirat(&parent, name, Mode::S_IRWXU)?;
                if is_whiteout(&stat) {
                    open_directory(&parent, name)?.set_xattr(opaque_attribute(), b"y")?;
                }
            }
            Err(Errno::ENOENT) => mkdirat(&parent, name, Mode::S_IRWXU)?,
            Err(errno) => return Err(errno.into()),
        }
        apply_directory_attributes(open_directory(&parent, name)?, attributes)
    }

    /// Creates an empty regular file, replacing any existing entry, and returns it for writing. Call `finish_file`
    /// afterwards.
    pub(crate) fn create_file(&mut self, path: &TreePath) -> io::Result<File> {
        let (parent, name) = self.prepare_entry(path)?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        Ok(File::from(openat(
            &parent,
            name.as_os_str(),
            flags,
            Mode::S_IRUSR | Mode::S_IWUSR,
        )?))
    }

    /// Creates a symbolic link, replacing any existing entry. The target is not validated.
    pub(crate) fn symlink(&mut self, path: &TreePath, target: &[u8], attributes: &Attributes) -> io::Result<()> {
        let (parent, name) = self.prepare_entry(path)?;
        symlinkat(OsStr::from_bytes(target), &parent, name.as_os_str())?;
        chown_at(&parent, &name, attributes)?;
        Ok(utimes_at(&parent, &name, attributes)?)
    }

    /// Creates a hard link to another entry of this tree. Returns `false` if the target does not exist.
    pub(crate) fn hard_link(&mut self, path: &TreePath, target: &TreePath) -> io::Result<bool> {
        let Some(target_name) = target.name() else {
            return Ok(false);
        };
        let from = match self.resolve(&target.parent()) {
            Ok(from) => from,
            Err(Errno::ENOENT | Errno::ENOTDIR) => return Ok(false),
            Err(errno) => return Err(errno.into()),
        };
        if path == target {
            return Ok(self.stat(path)?.is_some());
        }
        if let Err(Errno::ENOENT) = fstatat(&from, target_name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            return Ok(false);
        }
        let (parent, name) = self.prepare_entry(path)?;
        linkat(&from, target_name, &parent, name.as_os_str(), AtFlags::empty())?;
        Ok(true)
    }

    /// Creates a device node or a FIFO. In a user namespace, where device nodes cannot be created, they are left out.
    pub(crate) fn create_special_file(
        &mut self,
        path: &TreePath,
        kind: SFlag,
        device: (u64, u64),
        attributes: &Attributes,
    ) -> io::Result<()> {
        let (parent, name) = self.prepare_entry(path)?;
        if kind == SFlag::S_IFIFO {
            mkfifoat(&parent, name.as_os_str(), Mode::S_IRUSR)?;
        } else {
            let device = makedev(device.0, device.1);
            match mknodat(&parent, name.as_os_str(), kind, Mode::S_IRUSR, device) {
                Err(Errno::EPERM) if in_user_namespace() => return Ok(()),
                outcome => outcome?,
            }
        }
        chown_at(&parent, &name, attributes)?;
        fchmodat(
            &parent,
            name.as_os_str(),
            mode(attributes.mode),
            FchmodatFlags::FollowSymlink,
        )?;
        Ok(utimes_at(&parent, &name, attributes)?)
    }

    /// Creates a whiteout, which hides this path in the lower layers. An existing entry of this layer is kept.
    pub(crate) fn create_whiteout(&mut self, path: &TreePath) -> io::Result<()> {
        let Some(name) = path.name() else { return Ok(()) };
        let parent = self.open_parent(path)?;
        match mknodat(&parent, name, SFlag::S_IFCHR, Mode::empty(), makedev(0, 0)) {
            Ok(()) | Err(Errno::EEXIST) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Marks a directory as opaque, which hides its content in the lower layers.
    pub(crate) fn mark_opaque(&mut self, path: &TreePath) -> io::Result<()> {
        let directory = self.open_parent(&path.join(OsStr::new("x")))?;
        open_directory(&directory, OsStr::new("."))?.set_xattr(opaque_attribute(), b"y")
    }

    /// Sets a directory's modification time. Does nothing if the directory has since been removed or replaced by
    /// another type of entry.
    pub(crate) fn set_directory_time(&self, path: &TreePath, mtime: (i64, i64)) -> io::Result<()> {
        match open_below(
            &self.root,
            &path.to_path(),
            open_how(OFlag::O_RDONLY | OFlag::O_DIRECTORY).resolve(IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS),
        ) {
            Ok(directory) => Ok(futimens(&directory, &timespec(mtime), &timespec(mtime))?),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Removes an entry recursively, if it exists.
    pub(crate) fn remove(&mut self, path: &TreePath) -> io::Result<()> {
        let Some(name) = path.name() else { return Ok(()) };
        let parent = match self.resolve(&path.parent()) {
            Ok(parent) => parent,
            Err(Errno::ENOENT | Errno::ENOTDIR) => return Ok(()),
            Err(errno) => return Err(errno.into()),
        };
        self.cached_parent = None;
        match unlinkat(&parent, name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(Errno::EISDIR) => trees::remove(&descriptor_path(&parent).join(name)),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Removes any existing entry at `path`, and returns the parent directory and the file name.
    fn prepare_entry(&mut self, path: &TreePath) -> io::Result<(OwnedFd, OsString)> {
        let name = path.name().ok_or_else(|| io::Error::from(Errno::EISDIR))?.to_owned();
        let parent = self.open_parent(path)?;
        if fstatat(&parent, name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW).is_ok() {
            self.remove(path)?;
        }
        Ok((parent, name))
    }

    /// Opens the parent directory of `path`, creating it and its ancestors if they are missing.
    fn open_parent(&mut self, path: &TreePath) -> io::Result<OwnedFd> {
        let parent = path.parent();
        if let Some((cached_path, descriptor)) = &self.cached_parent
            && *cached_path == parent
        {
            return descriptor.try_clone();
        }
        let descriptor = match self.resolve(&parent) {
            Ok(descriptor) => descriptor,
            Err(Errno::ENOENT | Errno::ENOTDIR) => {
                for ancestor in path.ancestors() {
                    self.create_directory_if_missing(&ancestor)?;
                }
                self.resolve(&parent)?
            }
            Err(errno) => return Err(errno.into()),
        };
        self.cached_parent = Some((parent, descriptor.try_clone()?));
        Ok(descriptor)
    }

    fn create_directory_if_missing(&mut self, path: &TreePath) -> io::Result<()> {
        match self.resolve(path) {
            Ok(_) => Ok(()),
            Err(Errno::ENOENT | Errno::ENOTDIR) => {
                if self.stat(path)?.is_some_and(|stat| !is_whiteout(&stat)) {
                    return Err(Errno::ENOTDIR.into());
                }
                self.create_directory(path, &self.attributes_from_lower_layers(path))
            }
            Err(errno) => Err(errno.into()),
        }
    }

    /// Returns the directory's attributes from the topmost lower layer that has it, or defaults if none does.
    fn attributes_from_lower_layers(&self, path: &TreePath) -> Attributes {
        for lower in &self.lower {
            let found = open(
                lower,
                OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC,
                Mode::empty(),
            )
            .and_then(|root| {
                open_below(
                    &root,
                    &path.to_path(),
                    open_how(OFlag::O_PATH | OFlag::O_DIRECTORY).resolve(IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS),
                )
            });
            if let Ok(stat) = found.and_then(|directory| fstat(&directory)) {
                let mtime = (stat.st_mtime, stat.st_mtime_nsec);
                return Attributes {
                    mode: stat.st_mode & 0o7777,
                    uid: stat.st_uid,
                    gid: stat.st_gid,
                    mtime,
                    xattrs: Vec::new(),
                };
            }
        }
        Attributes {
            mode: 0o755,
            ..Attributes::default()
        }
    }

    fn resolve(&self, directory: &TreePath) -> nix::Result<OwnedFd> {
        open_below(
            &self.root,
            &directory.to_path(),
            open_how(OFlag::O_PATH | OFlag::O_DIRECTORY),
        )
    }
}

/// Applies the attributes to a written file. The owner is set first, because `chown` clears set-ID bits and
/// capabilities.
pub(crate) fn finish_file(file: &File, attributes: &Attributes) -> io::Result<()> {
    check_owner(attributes.uid, attributes.gid)?;
    fchown(
        file,
        Some(Uid::from_raw(attributes.uid)),
        Some(Gid::from_raw(attributes.gid)),
    )?;
    fchmod(file, mode(attributes.mode))?;
    set_xattrs(file, attributes)?;
    Ok(futimens(
        file,
        &timespec(attributes.mtime),
        &timespec(attributes.mtime),
    )?)
}

/// Fails if the owner does not exist in this user namespace, for which `chown` reports only an invalid argument.
pub(crate) fn check_owner(uid: u32, gid: u32) -> io::Result<()> {
    unmapped_owner(uid, gid).map_or(Ok(()), |problem| Err(io::Error::other(problem)))
}

/// Returns whether overlayfs interprets the extended attribute, with or without the mount option `userxattr`. An image
/// must not set these, because they could redirect lookups.
pub(crate) fn is_overlay_attribute(name: &[u8]) -> bool {
    name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.")
}

/// Whether the entry is an overlayfs whiteout, which marks a removed file.
pub(crate) fn is_whiteout(stat: &FileStat) -> bool {
    kind(stat) == SFlag::S_IFCHR && stat.st_rdev == 0
}

pub(crate) fn kind(stat: &FileStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits())
}

const IN_ROOT: ResolveFlag = ResolveFlag::RESOLVE_IN_ROOT.union(ResolveFlag::RESOLVE_NO_MAGICLINKS);

fn open_how(flags: OFlag) -> OpenHow {
    OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(IN_ROOT)
}

fn mode(bits: u32) -> Mode {
    Mode::from_bits_truncate(mode_t::from(bits & 0o7777))
}

fn timespec(time: (i64, i64)) -> TimeSpec {
    TimeSpec::new(time.0, time.1)
}

fn open_directory(parent: &impl AsFd, name: &OsStr) -> io::Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(File::from(openat(parent, name, flags, Mode::empty())?))
}

fn apply_directory_attributes(directory: File, attributes: &Attributes) -> io::Result<()> {
    finish_file(&directory, attributes)
}

fn chown_at(parent: &OwnedFd, name: &OsStr, attributes: &Attributes) -> io::Result<()> {
    check_owner(attributes.uid, attributes.gid)?;
    Ok(fchownat(
        parent,
        name,
        Some(Uid::from_raw(attributes.uid)),
        Some(Gid::from_raw(attributes.gid)),
        AtFlags::AT_SYMLINK_NOFOLLOW,
    )?)
}

fn utimes_at(parent: &OwnedFd, name: &OsStr, attributes: &Attributes) -> nix::Result<()> {
    let time = timespec(attributes.mtime);
    utimensat(parent, name, &time, &time, UtimensatFlags::NoFollowSymlink)
}

/// Sets extended attributes, skipping those that the file system or kernel does not support (such as `security.selinux`
/// on ext4 without SELinux). Also skips those that need `CAP_SYS_ADMIN` on the host, if this process lacks it.
fn set_xattrs(file: &File, attributes: &Attributes) -> io::Result<()> {
    for (name, value) in &attributes.xattrs {
        let needs_root = name.as_bytes().starts_with(b"trusted.")
            || (name.as_bytes().starts_with(b"security.") && name != "security.capability");
        if needs_root && (in_user_namespace() || is_root_without_mounts()) {
            continue;
        }
        match file.set_xattr(name, value) {
            Err(error) if error.raw_os_error() == Some(Errno::ENOTSUP as i32) => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Returns a `/proc/self/fd` path to an open directory, for calls that do not accept a descriptor.
pub(crate) fn descriptor_path(descriptor: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", descriptor.as_raw_fd()))
}
