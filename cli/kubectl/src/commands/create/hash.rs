//! `--append-hash`: names a ConfigMap or Secret after its content, so that a change of the data causes a rollout.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_api::json::{at, str_field};

/// kubectl's digits for the hash. They have no vowels or look-alikes of vowels, so a hash spells no word.
const DIGITS: &[u8; 16] = b"gh2k456789mbcdtf";

/// Appends to the object's name the same hash as the real kubectl.
pub fn append(object: &mut Value) {
    let name = at(object, "/metadata/name");
    if name.is_empty() {
        // The caller must still be able to refuse an empty name.
        return;
    }

    let mut content = json!({"data": {}, "kind": object["kind"], "name": name});
    for field in ["binaryData", "data"] {
        if let Some(data) = object.get(field) {
            content[field] = data.clone();
        }
    }
    if object["kind"] == "Secret" {
        content["type"] = json!(str_field(object, "type"));
    }

    let digest = Sha256::digest(trierarch_console::json::compact(&content));
    let hash: String = digest
        .iter()
        .take(5)
        .flat_map(|&byte| [byte >> 4, byte & 15])
        .map(|digit| char::from(DIGITS[usize::from(digit)]))
        .collect();
    let name = format!("{name}-{hash}");
    object["metadata"]["name"] = json!(name);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_the_real_kubectl() {
        for (kind, value, expected) in [
            ("ConfigMap", "<b>", "shop-t25ch4tbf9"),
            ("Secret", "Yg==", "shop-tmkfh2m926"),
        ] {
            let mut object = json!({"kind": kind, "metadata": {"name": "shop"}, "data": {"a": value}});
            append(&mut object);
            assert_eq!(object["metadata"]["name"], expected);
        }
    }
}
