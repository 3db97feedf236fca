//! The administrator's kubeconfig. Users add clusters and namespaces to it, so only this cluster's entries are
//! overwritten.

use std::path::Path;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use trierarch_controlplane::identity::pki;
use trierarch_primitives::stored;

use crate::cluster::client_key;
use crate::cluster::topology::Topology;

/// The start of the extension of a kubeconfig that was moved aside.
pub const UNREADABLE: &str = "unreadable-";

/// Builds the administrator's kubeconfig for a local cluster.
pub fn for_local_cluster(topology: &Topology, ca_pem: &str, certificate: &str, key: &str) -> Value {
    for_server(
        &format!("trierarch-{}", topology.name),
        &format!("https://127.0.0.1:{}", topology.port),
        ca_pem,
        certificate,
        key,
    )
}

/// Builds the administrator's kubeconfig for a cluster at any address.
pub fn for_server(name: &str, server: &str, ca_pem: &str, certificate: &str, key: &str) -> Value {
    let user = format!("{name}-admin");
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": {
            "server": server,
            "certificate-authority-data": STANDARD.encode(ca_pem),
        }}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": user}}],
        "current-context": name,
        "users": [{"name": user, "user": {
            "client-certificate-data": STANDARD.encode(certificate),
            "client-key-data": client_key::encode(key),
        }}],
    })
}

/// Merges the entries of `generated` into the kubeconfig at `path`.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(path: &Path, generated: &Value) -> anyhow::Result<()> {
    let kubeconfig = merge_with_file(path, generated)?;
    pki::write_private(path, serde_yaml::to_string(&kubeconfig)?.as_bytes())
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the kubeconfig at `path` with the entries of `generated`. A file that cannot be decoded is moved aside,
/// because it may hold the user's credentials for other clusters.
///
/// # Errors
/// Fails if the file cannot be read or moved.
pub fn merge_with_file(path: &Path, generated: &Value) -> std::io::Result<Value> {
    let decode = |bytes: &[u8]| merge(str::from_utf8(bytes).map_err(|error| error.to_string())?, generated);
    match stored::read(path, decode) {
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            let backup_path = path.with_extension(format!("{UNREADABLE}{}", jiff::Timestamp::now().as_second()));
            eprintln!("{error}: moving it to {}", backup_path.display());
            std::fs::rename(path, &backup_path)?;
            Ok(generated.clone())
        }
        merged => Ok(merged?.unwrap_or_else(|| generated.clone())),
    }
}

/// Merges `generated` into the kubeconfig in `text`, replacing entries of the same name. An existing context is kept,
/// because it may set a namespace.
///
/// # Errors
/// Fails if `text` is not a kubeconfig.
pub fn merge(text: &str, generated: &Value) -> Result<Value, String> {
    let mut config = trierarch_client::kubeconfig::document(text)?;
    let Some(fields) = config.as_object_mut() else {
        return Err("not a kubeconfig".to_owned());
    };
    for (field, generated_value) in generated.as_object().into_iter().flatten() {
        let Some(generated_entries) = generated_value.as_array() else {
            let existing_value = fields.entry(field).or_insert(Value::Null);
            if existing_value.as_str().is_none_or(str::is_empty) {
                *existing_value = generated_value.clone();
            }
            continue;
        };
        let existing_list = fields.entry(field).or_insert(Value::Null);
        if existing_list.is_null() {
            *existing_list = json!([]);
        }
        let Some(entries) = existing_list.as_array_mut() else {
            return Err(format!("{field} is not a list"));
        };
        for entry in generated_entries {
            match entries.iter_mut().find(|other| other["name"] == entry["name"]) {
                Some(_) if field == "contexts" => {}
                Some(other) => *other = entry.clone(),
                None => entries.push(entry.clone()),
            }
        }
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generated_config(port: u16, key: &str) -> Value {
        let machine = crate::cluster::topology::Machine {
            cpu_millis: 1000,
            memory_bytes: 1 << 30,
        };
        let overrides = crate::cluster::resume::ClusterOverrides {
            port: Some(port),
            ..Default::default()
        };
        for_local_cluster(
            &overrides
                .new_cluster(std::path::Path::new("/data"), machine)
                .expect("possible"),
            "authority",
            "certificate",
            key,
        )
    }

    #[test]
    fn user_edits_are_preserved() {
        let mut edited = generated_config(6443, "old");
        edited["contexts"][0]["context"]["namespace"] = json!("shop");
        edited["clusters"]
            .as_array_mut()
            .expect("a list")
            .push(json!({"name": "work", "cluster": {"server": "https://work", "proxy-url": "p"}}));
        edited["current-context"] = json!("work");
        edited["preferences"] = json!({"colors": true});
        let renewed = merge(
            &serde_yaml::to_string(&edited).expect("text"),
            &generated_config(7443, "new"),
        )
        .expect("a kubeconfig");
        let mut expected = edited;
        expected["clusters"][0] = generated_config(7443, "new")["clusters"][0].clone();
        expected["users"] = generated_config(7443, "new")["users"].clone();
        assert_eq!(renewed, expected);
    }

    #[test]
    fn an_empty_kubeconfig_is_filled_and_invalid_input_is_rejected() {
        let empty =
            "apiVersion: v1\nkind: Config\nclusters: null\ncontexts: null\nusers: null\ncurrent-context: \"\"\n";
        assert_eq!(
            merge(empty, &generated_config(6443, "new")),
            Ok(generated_config(6443, "new"))
        );
        for text in ["", "- a", "clusters: 3", "a: [", "\u{0}\u{0}"] {
            assert!(merge(text, &generated_config(6443, "new")).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_kubeconfig_in_another_encoding_is_moved_aside() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        std::fs::write(&path, b"# caf\xe9").unwrap();

        write(&path, &generated_config(1, "key")).unwrap();
        let files = stored::entries(dir.path()).unwrap();
        assert!(files.iter().any(|file| std::fs::read(file).unwrap() == b"# caf\xe9"));
    }
}
