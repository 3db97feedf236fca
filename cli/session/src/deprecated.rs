//! Released items that this workspace no longer uses.

use crate::discovery::Resource;
use crate::path_segment::escape;

impl Resource {
    /// Returns the URL path of an object, or of the collection if `name` is empty.
    #[deprecated(note = "an empty name addresses the whole collection, so check the name before a write")]
    pub fn path(&self, namespace: Option<&str>, name: &str) -> String {
        let collection = self.collection_path(namespace);
        if name.is_empty() {
            collection
        } else {
            format!("{collection}/{}", escape(name))
        }
    }
}
