//! Functions that several controllers use to read, name and relate objects.

pub(crate) mod children;
pub(crate) mod conditions;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod names;
pub(crate) mod node_facts;
pub(crate) mod pod_facts;
pub mod resources;
pub(crate) mod scalable;
pub(crate) mod service_pods;
