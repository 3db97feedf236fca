//! The object model of Kubernetes v1.37. Kinds are described by data, objects are canonical JSON, and rules are pure
//! functions.
//!
//! Any crate may depend on this one, and of the workspace it uses only `trierarch-tls` and `trierarch-primitives`. It
//! has no async code, does no I/O, reads no clock and generates no random values: times, UIDs and names are passed as
//! arguments.
//!
//! Start with [`kind`] (resource types), [`object`] (stored objects), [`rules`] (defaulting and validation hooks) and
//! [`status`] (API errors). Then:
//!
//! - [`decode`] parses request bodies according to [`schema`].
//! - [`merge`] implements the four patch types, and [`managed_fields`] tracks field ownership.
//! - [`selector`] filters lists and watches.
//! - [`openapi`] generates the OpenAPI documents.
//! - [`constraints`] validates values.
//! - [`custom`] builds kinds from CustomResourceDefinitions.
//! - [`admission`] evaluates the admission rules that are configured by objects in the cluster, using [`cel`].
//! - [`subject`] reads the identity in a certificate.

pub mod admission;
pub mod cel;
mod codec;
pub mod constraints;
mod contracts;
pub mod custom;
mod deprecated;
pub mod kinds;
mod model;
pub mod openapi;
mod patch;
mod pki;
pub mod release;
mod values;

// The folders are private: other crates import these modules from the root.
pub use admission::quota;
pub use codec::decode::FieldValidation;
pub use codec::{decode, protobuf};
#[doc(hidden)]
pub use contracts::failures;
pub use contracts::{
    address_range, app_armor, attach, authors, backups, claims, cluster_network, departure, dev, diagnostics, exposure,
    failover, fencing, image_lookup, ingress, kept, node_network, node_ports, node_problems, ping, placement,
    pod_resources, pod_tunnel, pull_progress, scale_to_zero, service_cidr, transfer, users, volumes,
};
#[doc(hidden)]
pub use contracts::{annotations, node_interfaces, unreadable};
pub use model::kind::{GroupResource, Kind, Registry, Scope, Subresource, Verb};
pub use model::object::{Object, ObjectKey, Uid};
#[doc(hidden)]
pub use model::resources;
pub use model::rules::{Column, RequestFacts, Rules};
pub use model::schema::Schema;
pub use model::snapshot::{IndexTerm, Snapshot};
pub use model::status::{ApiError, Reason};
pub use model::{kind, object, rules, schema, snapshot, status};
pub use patch::{managed_fields, merge};
pub use pki::signing_request::SigningRequest;
pub use pki::subject::Subject;
pub use pki::{signing_request, subject};
#[doc(hidden)]
pub use values::conditions;
pub use values::problem::{Path, Problem, Problems};
pub use values::quantity::Quantity;
pub use values::selector::{FieldSelector, LabelSelector};
pub use values::{
    binary, duration, formats, json, json_text, matching, meter, names, problem, quantity, schedule, selector,
};

/// The Kubernetes version that this API implements, as reported in OpenAPI documents.
/// [`release::kubernetes_version`] adds the Git commit.
pub const VERSION: &str = concat!("v1.37.2+trierarch.", env!("CARGO_PKG_VERSION"));
