//! The values that identify and describe images: digests, references, platforms and manifests.

pub(crate) mod digest;
pub(crate) mod oci_json;
pub(crate) mod platform;
pub(crate) mod reference;
