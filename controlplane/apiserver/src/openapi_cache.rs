//! OpenAPI documents that were made once are kept.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::wire;

/// A document and its hash.
#[derive(Clone)]
pub(crate) struct Document {
    pub(crate) bytes: Bytes,
    pub(crate) hash: String,
    pub(crate) media: &'static str,
}

pub(crate) const JSON: &str = "application/json";

/// Documents by path; forgotten when the rows change.
#[derive(Default)]
pub struct Documents {
    made: Mutex<(usize, HashMap<String, Arc<Document>>)>,
}

impl Documents {
    pub(crate) fn get(&self, rows: usize, path: &str, make: impl FnOnce() -> Option<Value>) -> Option<Arc<Document>> {
        self.get_bytes(rows, path, JSON, || make().map(|value| wire::to_bytes(&value)))
    }

    pub(crate) fn get_bytes(
        &self,
        rows: usize,
        path: &str,
        media: &'static str,
        make: impl FnOnce() -> Option<Bytes>,
    ) -> Option<Arc<Document>> {
        let mut made = self.made.lock();
        if made.0 != rows {
            *made = (rows, HashMap::new());
        }
        if let Some(found) = made.1.get(path) {
            return Some(Arc::clone(found));
        }
        let bytes = make()?;
        let hash = hex::encode_upper(Sha256::digest(&bytes));
        let document = Arc::new(Document { bytes, hash, media });
        made.1.insert(path.to_owned(), Arc::clone(&document));
        Some(document)
    }
}
