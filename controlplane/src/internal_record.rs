//! Reads the JSON records that masters keep in the store beside the API's objects.

use serde::de::DeserializeOwned;
use trierarch_raft::View;

/// A record exists, but this release cannot decode it. It must not be treated as absent.
#[derive(Debug, thiserror::Error)]
#[error("the record {key} in the store is damaged or from a newer release ({reason}): upgrade this master")]
pub(crate) struct Undecodable {
    key: String,
    reason: serde_json::Error,
}

/// Returns the record with this key, or `None` if there is none.
pub(crate) fn read<T: DeserializeOwned>(view: &View, key: &[u8]) -> Result<Option<T>, Undecodable> {
    let decoded = view.get(key).map(|record| serde_json::from_slice(&record.value));
    decoded.transpose().map_err(|reason| Undecodable {
        key: String::from_utf8_lossy(key).into_owned(),
        reason,
    })
}

/// Stores a record that no reader can decode.
#[cfg(test)]
pub(crate) async fn put_undecodable(store: &trierarch_raft::Store, key: &[u8]) {
    let txn = crate::masters::announcing_txn("test", key.to_vec().into(), "{".into(), Vec::new());
    store.txn(txn, std::time::Duration::from_secs(60)).await.unwrap();
}
