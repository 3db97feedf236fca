//! The work that a follower can do in advance, so that its controllers start quickly when it becomes the leader.

use trierarch_api::service_cidr::IP_ADDRESSES;
use trierarch_api::{GroupResource, Snapshot};

use crate::index::{self, Index};
use crate::node_facts::NodeFacts;
use crate::resources::{ENDPOINTS, EVENTS, JOBS, NODES, PODS};
use crate::runner::isolate;

/// The resources that are not indexed, but that grow with the cluster and are listed when the controllers start.
const LISTED: [GroupResource; 4] = [ENDPOINTS, IP_ADDRESSES, JOBS, EVENTS];

/// Decodes the objects that the controllers read when they start, and parses the fields that they index. The results
/// are kept with each object, so a repeated call works only on the objects that have changed since.
///
/// The function takes seconds in a large cluster, so call it on a thread that may block.
pub fn prepare(view: &dyn Snapshot) {
    let index = Index::default();
    for resource in index::RESOURCES.iter().chain(&LISTED) {
        let objects = view.list(resource, None);
        // The tags of a pod need nothing but the decoded object.
        if *resource == PODS || LISTED.contains(resource) {
            continue;
        }
        for object in &objects {
            isolate("index", Some(&**object), || {
                index.tags(resource, object);
                if *resource == NODES {
                    NodeFacts::of(object);
                }
            });
        }
    }
}
