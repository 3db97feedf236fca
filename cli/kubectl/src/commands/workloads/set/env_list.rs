//! `set env --list`: prints the variables of containers, and resolves their references.

use anyhow::{Context as _, bail};
use base64::Engine as _;
use serde_json::Value;
use trierarch_api::Quantity;
use trierarch_api::json::{items, members, or, str_field};
use trierarch_console::output::{line, note};
use trierarch_console::terminal::escaped;
use trierarch_session::path_segment::Name;
use trierarch_session::{Session, escape};

use super::containers;
use crate::select::FetchedObject;

/// Prints the variables of the selected containers. A reference that is not resolved becomes a comment.
pub async fn print(session: &Session, target: &FetchedObject, patterns: &str, resolve: bool) -> anyhow::Result<()> {
    let show = |text: String| line(escaped(&text));
    let mut object = target.object.clone();
    for container in containers::matching(&mut object, patterns)? {
        show(format!(
            "# {} {}, container {}",
            target.resource.kind,
            target.name,
            str_field(container, "name")
        ))?;

        for variable in items(container, "env") {
            let name = str_field(variable, "name");
            let Some((kind, reference)) = members(variable, "valueFrom").next() else {
                show(format!("{name}={}", str_field(variable, "value")))?;
                continue;
            };

            let mut text = format!("# {name} from {}", describe(kind, reference));
            if resolve {
                match value_of(session, target, container, kind, reference).await {
                    Ok(value) => text = format!("{name}={value}"),
                    Err(error) => note(escaped(&format!("error retrieving reference for {name}: {error:#}"))),
                }
            }
            show(text)?;
        }
    }
    Ok(())
}

fn describe(kind: &str, reference: &Value) -> String {
    let field = |key: &str| str_field(reference, key);
    match kind {
        "configMapKeyRef" => format!("configmap {}, key {}", field("name"), field("key")),
        "secretKeyRef" => format!("secret {}, key {}", field("name"), field("key")),
        "fieldRef" => format!("field path {}", field("fieldPath")),
        "resourceFieldRef" if field("containerName").is_empty() => format!("resource field {}", field("resource")),
        "resourceFieldRef" => format!("resource field {}/{}", field("containerName"), field("resource")),
        other => other.to_owned(),
    }
}

async fn value_of(
    session: &Session,
    target: &FetchedObject,
    container: &Value,
    kind: &str,
    reference: &Value,
) -> anyhow::Result<String> {
    let plural = match kind {
        "configMapKeyRef" => "configmaps",
        "secretKeyRef" => "secrets",
        "fieldRef" => return metadata_value(&target.object["metadata"], str_field(reference, "fieldPath")),
        "resourceFieldRef" => return resource_value(container, reference),
        other => bail!("only a node can resolve a {other}"),
    };

    let name = Name::new(str_field(reference, "name"))?;
    let namespace = escape(target.namespace.as_deref().unwrap_or(&session.namespace));
    let source = session
        .get(&format!("/api/v1/namespaces/{namespace}/{plural}/{}", escape(&name)))
        .await?;

    let key = str_field(reference, "key");
    let text = source["data"][key]
        .as_str()
        .with_context(|| format!("key {key} not found in {plural}/{name}"))?;
    if plural == "configmaps" {
        return Ok(text.to_owned());
    }
    Ok(String::from_utf8_lossy(&base64::engine::general_purpose::STANDARD.decode(text)?).into_owned())
}

fn metadata_value(metadata: &Value, path: &str) -> anyhow::Result<String> {
    let field = path
        .strip_prefix("metadata.")
        .with_context(|| format!("unsupported fieldPath: {path}"))?;
    let value = match field.strip_suffix("']").and_then(|field| field.split_once("['")) {
        Some((map, key)) => str_field(&metadata[map], key),
        None => str_field(metadata, field),
    };
    Ok(value.to_owned())
}

/// Returns a request or limit as a multiple of the reference's divisor, rounded up.
fn resource_value(container: &Value, reference: &Value) -> anyhow::Result<String> {
    let millis = |text: &str| {
        or(text, "0")
            .parse::<Quantity>()
            .map(|amount| amount.millis().unsigned_abs())
    };
    let (list, name) = str_field(reference, "resource")
        .split_once('.')
        .context("unsupported container resource")?;

    let amount = millis(str_field(&container["resources"][list], name))?;
    let divisor = match millis(str_field(reference, "divisor"))? {
        0 => 1000,
        divisor => divisor,
    };
    Ok(amount.div_ceil(divisor).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn references_to_the_object_itself_need_no_server() {
        let metadata = json!({"labels": {"app": "shop"}});
        assert_eq!(metadata_value(&metadata, "metadata.labels['app']").unwrap(), "shop");
        assert!(metadata_value(&metadata, "status.podIP").is_err());

        let container = json!({"resources": {"limits": {"cpu": "1500m"}}});
        for (divisor, expected) in [("0", "2"), ("1m", "1500")] {
            let reference = json!({"resource": "limits.cpu", "divisor": divisor});
            assert_eq!(resource_value(&container, &reference).unwrap(), expected);
        }
    }
}
