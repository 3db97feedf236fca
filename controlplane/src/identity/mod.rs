//! Cluster identity: the CAs, the certificates that they sign, the join token for masters and agents, and the bundle
//! that masters share.

pub mod authority;
pub mod bundle;
pub mod csr;
mod groups;
pub mod pki;
pub mod presented;
pub(crate) mod renewal;
pub mod reserved;
mod rotation;

pub use authority::{Authority, LEAF_LIFETIME, Leaf, LeafRequest, Usage};
pub use bundle::{Bundle, BundleError};
pub use pki::{Names, Pki, PkiError};
pub use reserved::{Reserved, ReservedOf};
pub use rotation::{Purpose, Rotation};
