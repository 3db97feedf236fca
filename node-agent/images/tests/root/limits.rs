//! Tests images that exceed the disk space, and access by the host's other users. Needs root, to mount a small file
//! system and to run programs as another user.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::statvfs;
use trierarch_images::{Digest, ImportOptions, Progress, Reference, Store, chain, import};

/// A tmpfs of limited size that is unmounted on drop.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new(mebibytes: u32) -> Self {
        let directory = tempfile::Builder::new().prefix("tritest-disk-").tempdir().unwrap();
        let size = format!("size={mebibytes}m");
        mount(
            Some("tritest"),
            directory.path(),
            Some("tmpfs"),
            MsFlags::empty(),
            Some(size.as_str()),
        )
        .expect("this test needs root");
        Self(directory)
    }

    fn free_bytes(&self) -> u64 {
        let stat = statvfs(self.0.path()).unwrap();
        stat.blocks_free() * stat.fragment_size()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        umount2(self.0.path(), MntFlags::MNT_DETACH).unwrap();
    }
}

fn header(size: u64, mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(mode);
    header
}

/// Builds a Docker archive with one compressed layer, which contains one file with this content.
fn image(name: &str, mode: u32, size: u64, content: impl Read) -> Vec<u8> {
    let encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mut layer = tar::Builder::new(encoder);
    layer
        .append_data(&mut header(size, mode), "file", content.take(size))
        .unwrap();
    let layer = layer.into_inner().unwrap().finish().unwrap();
    let mut uncompressed = Vec::new();
    // A large layer fails to extract, so its diff ID is never checked.
    if size < 1 << 24 {
        flate2::read::GzDecoder::new(&layer[..])
            .read_to_end(&mut uncompressed)
            .unwrap();
    }
    let config = serde_json::json!({
        "architecture": if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" }, "os": "linux",
        "rootfs": { "type": "layers", "diff_ids": [Digest::of(&uncompressed)] },
    })
    .to_string();
    let manifest = serde_json::json!([{ "Config": "c.json", "RepoTags": [name], "Layers": ["l.tar"] }]).to_string();
    let mut archive = tar::Builder::new(Vec::new());
    for (path, data) in [
        ("c.json", config.as_bytes()),
        ("l.tar", &layer),
        ("manifest.json", manifest.as_bytes()),
    ] {
        archive
            .append_data(&mut header(data.len() as u64, 0o644), path, data)
            .unwrap();
    }
    archive.into_inner().unwrap()
}

#[test]
fn a_layer_that_does_not_fit_is_removed_again() {
    let disk = Disk::new(64);
    let store = Store::open(disk.0.path().join("images")).unwrap();
    let archive = image("endless:1", 0o644, 1 << 28, std::io::repeat(0));
    let before = disk.free_bytes();
    let error = chain(&import(&store, &archive[..], &ImportOptions::default(), &Progress::none()).unwrap_err());
    assert!(error.to_lowercase().contains("no space left on device"), "{error}");
    assert!(
        disk.free_bytes() + (64 << 10) > before,
        "{} of {before} bytes are free again",
        disk.free_bytes()
    );
    let layers: Vec<_> = fs::read_dir(store.root().join("layers"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(layers, ["empty"]);
}

/// Whether the unprivileged user 65534 can run a program.
fn unprivileged_user_can_run(program: &Path) -> bool {
    let command = Command::new(program)
        .arg0("true")
        .uid(65_534)
        .gid(65_534)
        .current_dir("/")
        .status();
    command.is_ok_and(|status| status.success())
}

#[test]
fn other_users_cannot_run_setuid_programs_in_layers() {
    let directory = tempfile::Builder::new().prefix("tritest-other-").tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let busybox =
        fs::read("/bin/busybox").expect("cannot read /bin/busybox: install the Debian package busybox-static");
    // Earlier versions left the store world-readable.
    let root = directory.path().join("images");
    fs::create_dir(&root).unwrap();
    fs::set_permissions(&root, fs::Permissions::from_mode(0o755)).unwrap();
    let control = directory.path().join("control");
    fs::File::create(&control).unwrap().write_all(&busybox).unwrap();
    fs::set_permissions(&control, fs::Permissions::from_mode(0o755)).unwrap();
    assert!(
        unprivileged_user_can_run(&control),
        "the user can run the control program outside the store"
    );
    let store = Store::open(&root).unwrap();
    let archive = image("su:1", 0o4755, busybox.len() as u64, &busybox[..]);
    import(&store, &archive[..], &ImportOptions::default(), &Progress::none()).unwrap();
    let image = store.get(&Reference::parse("su:1").unwrap()).unwrap().unwrap();
    let program = store.prepare(&image).unwrap().lowerdirs()[0].join("file");
    assert_eq!(fs::metadata(&program).unwrap().permissions().mode() & 0o7777, 0o4755);
    assert!(!unprivileged_user_can_run(&program));
    assert_eq!(fs::metadata(store.root()).unwrap().permissions().mode() & 0o7777, 0o700);
}
