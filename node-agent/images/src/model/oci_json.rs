//! Parses manifests and configurations written by Go programs, which may encode an empty list as `null`.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// The lists that the specification requires.
const LISTS: [&str; 2] = ["/layers", "/rootfs/diff_ids"];

/// Parses a manifest or a configuration.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(bytes).or_else(|error| {
        let mut value: Value = serde_json::from_slice(bytes)?;
        let Some(list) = LISTS
            .iter()
            .find(|pointer| value.pointer(pointer).is_some_and(Value::is_null))
            .and_then(|pointer| value.pointer_mut(pointer))
        else {
            return Err(error);
        };
        *list = Value::Array(Vec::new());
        serde_json::from_slice(&serde_json::to_vec(&value)?)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::reference::Reference;

    #[test]
    fn an_image_without_layers_is_read_as_buildkit_writes_it() {
        let (_directory, store) = crate::testing::store();
        let lease = store.lease().unwrap();
        let mut config: serde_json::Value = serde_json::from_slice(&crate::testing::config(&[])).unwrap();
        config["rootfs"]["diff_ids"].take();
        let config = config.to_string();
        let digest = store.write_blob(config.as_bytes(), &lease).unwrap();
        let config =
            json!({"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest, "size": config.len()});
        let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": config, "layers": null});
        let name = Reference::parse("empty:1").unwrap();
        store
            .set_name(
                &name,
                &store.write_blob(manifest.to_string().as_bytes(), &lease).unwrap(),
                &lease,
            )
            .unwrap();
        assert_eq!(store.get(&name).unwrap().unwrap().layers.len(), 0);
    }
}
