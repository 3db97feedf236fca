//! Container images: a content store that all processes on a host share, extracted layers for overlay mounts, pull and
//! push, import and export, image builds, and the server side of the registry protocol.
//!
//! Start with [`Store`]: open it, look up an [`Image`] by [`Reference`], `prepare` the image, and mount the
//! [`RootfsLayers`]. `pull`, `import` and `build` add images. The store's methods block, so async callers use
//! `spawn_blocking`.
//!
//! By design, this crate runs no daemon, mounts nothing except a build's own overlays, does not depend on Kubernetes,
//! and supports only gzip and zstd as layer compression.

mod archive;
pub mod build;
mod cleanup;
mod client;
mod clock;
mod deprecated;
mod error;
mod file_lock;
mod image;
mod layers;
mod lease;
mod model;
mod mount_permission;
mod progress;
mod referrers;
pub mod registry;
mod store;
#[cfg(test)]
mod testing;

// The folders only group the files. Their modules are used through these paths.
use self::archive::{bounds, compression, export, import, import_folder, sparse, tree, unpack};
pub use self::cleanup::to_remove;
use self::cleanup::{disk_space, gc, removal};
use self::client::{auth, credential_helper, credentials, download, fetch, login, pull, push, registries, remote};
use self::model::{digest, oci_json, platform, reference};

pub use auth::Auth;
pub use compression::Compression;
pub use credentials::Keychain;
pub use deprecated::root::*;
pub use digest::{Digest, DigestError};
pub use error::{ExtractError, StoreError, chain};
pub use export::{ExportError, ExportFormat, export};
pub use gc::{Collected, UPLOAD_GRACE};
pub use image::{Image, Layer, NameRecord};
pub use import::{ImportError, ImportOptions, Imported, import};
pub use import_folder::LoadedArchive;
pub use layers::RootfsLayers;
pub use lease::{Lease, Pin};
pub use login::{LoginError, check_login_with};
#[doc(hidden)]
pub use mount_permission::is_root_without_mounts;
pub use platform::Platform;
pub use progress::{Event, Progress};
pub use pull::{PullError, fetch_content, pull};
pub use push::{PushError, push};
pub use reference::{DEFAULT_HOST, DEFAULT_TAG, Reference, ReferenceError};
pub use registries::RegistriesFile;
pub use registries::settings::Registries;
pub use remote::{Mirror, RegistryOptions};
pub use removal::Removed;
pub use store::{Claim, Ingest, Store};
/// Helpers for directories and files that only root can access. The store restricts access to its own files.
pub use trierarch_runtime::private;
pub use trierarch_transport::proxies::proxy_for;

/// The maximum size of a manifest or index. Spec: distribution-spec, "Pushing Manifests".
pub const MANIFEST_BYTES_MAX: u64 = 4 << 20;
/// The maximum size of an image configuration.
pub(crate) const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// The maximum number of layers in an image, which is the limit of overlayfs.
pub(crate) const LAYERS_MAX: usize = 500;
