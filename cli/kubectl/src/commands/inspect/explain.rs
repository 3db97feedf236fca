//! `explain`: documents the fields of a resource type, using the server's OpenAPI schema.

use anyhow::bail;
use serde_json::Value;
use trierarch_console::output::emit;
use trierarch_console::terminal::escaped;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use crate::errors::Plain;

const INDENT: usize = 2;
const WIDTH: usize = 80;
/// The maximum number of enum values shown per field in recursive output.
const ENUM_MAX: usize = 4;

/// Arguments of `explain`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl explain pods
  kubectl explain deploy.spec.strategy
  kubectl explain pod.spec --recursive")]
pub struct Args {
    /// Resource type or field to explain: TYPE[.FIELD...]
    pub what: Option<String>,
    /// List all nested fields, without their descriptions
    #[arg(short = 'R', long, bool_flag(false))]
    pub recursive: bool,
    /// With --recursive, the number of levels to list; 0 lists all
    #[arg(long, default_value_t = 0)]
    pub max_depth: usize,
    /// API version of the resource type, such as apps/v1
    #[arg(long)]
    pub api_version: Option<String>,
    /// Schema to read: plaintext (OpenAPI v3) or plaintext-openapiv2
    #[arg(short, long, default_value = "plaintext")]
    pub output: String,
}

/// Runs `kubectl explain`.
///
/// # Errors
/// Returns an error if the resource type or field does not exist, or if the schema cannot be fetched.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let Some(what) = &args.what else {
        bail!(
            "You must specify the type of resource to explain. Use \"kubectl api-resources\" for a complete list of supported resources."
        )
    };
    let is_v2 = match args.output.as_str() {
        "plaintext" => false,
        "plaintext-openapiv2" => true,
        other => bail!("unrecognized format: {other}"),
    };
    let depth_max = match (args.recursive, args.max_depth) {
        (false, 0) => None,
        (false, _) => bail!("--max-depth requires --recursive"),
        (true, 0) => Some(usize::MAX),
        (true, depth) => Some(depth),
    };

    let discovery = session.discovery().await?;
    // The type may include a group (`deployments.apps.spec` or `deploy.spec`), so try the longest prefix first.
    let words: Vec<&str> = what.split('.').collect();
    let mut resource = None;
    for length in (1..=words.len()).rev() {
        if let Ok(found) = discovery.resource(&words[..length].join(".")) {
            resource = Some((found, &words[length..]));
            break;
        }
    }
    let Some((mut resource, fields)) = resource else {
        return Err(Plain(format!("the server doesn't have a resource type {:?}", words[0])).into());
    };
    if let Some(version) = &args.api_version {
        match discovery.by_kind(version, &resource.kind) {
            Some(found) => resource = found,
            None => bail!("couldn't find resource for \"{version}, Kind={}\"", resource.kind),
        }
    }
    let path = if is_v2 {
        "/openapi/v2".to_owned()
    } else if resource.group.is_empty() {
        format!("/openapi/v3/api/{}", resource.version)
    } else {
        format!("/openapi/v3/apis/{}/{}", resource.group, resource.version)
    };
    let document = session.get(&path).await?;
    let schemas = if is_v2 {
        &document["definitions"]
    } else {
        &document["components"]["schemas"]
    };
    let matches_kind = |schema: &&Value| {
        schema["x-kubernetes-group-version-kind"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|gvk| {
                gvk["kind"] == resource.kind.as_str()
                    && gvk["group"].as_str().unwrap_or_default() == resource.group
                    && gvk["version"] == resource.version.as_str()
            })
    };
    let Some(schema) = schemas
        .as_object()
        .into_iter()
        .flat_map(|map| map.values())
        .find(matches_kind)
    else {
        bail!(
            "couldn't find resource for \"{}, Kind={}\"",
            resource.api_version(),
            resource.kind
        );
    };
    let mut text = String::new();
    if !resource.group.is_empty() {
        text.push_str(&format!("GROUP:      {}\n", resource.group));
    }
    text.push_str(&format!(
        "KIND:       {}\nVERSION:    {}\n\n",
        resource.kind, resource.version
    ));
    emit(&escaped(&text))?;
    // Escape the descriptions: they come from the author of the resource type and are untrusted.
    emit(&escaped(&explain(schemas, schema, fields, depth_max)?))
}

/// Returns the schema that `schema` references, or `schema` itself if it is not a reference.
fn resolve_ref<'a>(schemas: &'a Value, schema: &'a Value) -> &'a Value {
    let reference = schema["$ref"].as_str().or_else(|| schema["allOf"][0]["$ref"].as_str());
    match reference.and_then(|name| name.rsplit('/').next()) {
        Some(name) => &schemas[name],
        None => schema,
    }
}

/// Returns the element schema of a list or map, or the resolved schema itself for any other type.
fn element_schema<'a>(schemas: &'a Value, schema: &'a Value) -> &'a Value {
    let schema = resolve_ref(schemas, schema);
    if schema["items"].is_object() {
        return element_schema(schemas, &schema["items"]);
    }
    if schema["additionalProperties"].is_object() && !schema["properties"].is_object() {
        return element_schema(schemas, &schema["additionalProperties"]);
    }
    schema
}

fn type_name(schemas: &Value, schema: &Value) -> String {
    let resolved_schema = resolve_ref(schemas, schema);
    if resolved_schema["items"].is_object() {
        return format!("[]{}", type_name(schemas, &resolved_schema["items"]));
    }
    if resolved_schema["additionalProperties"].is_object() && !resolved_schema["properties"].is_object() {
        return format!(
            "map[string]{}",
            type_name(schemas, &resolved_schema["additionalProperties"])
        );
    }
    let reference = schema["$ref"]
        .as_str()
        .or_else(|| schema["allOf"][0]["$ref"].as_str())
        .and_then(|name| name.rsplit('.').next());
    match (resolved_schema["type"].as_str(), reference) {
        (Some("object") | None, Some(name))
            if resolved_schema["properties"].is_object()
                || resolved_schema["type"].is_null()
                || resolved_schema["type"] == "object" =>
        {
            name.to_owned()
        }
        (Some("object"), None) => "Object".to_owned(),
        (Some(kind), Some(_)) => kind.to_owned(),
        (None, Some(name)) => name.to_owned(),
        (Some(kind), None) => kind.to_owned(),
        (None, None)
            if resolved_schema["oneOf"].is_array() || resolved_schema["x-kubernetes-int-or-string"] == true =>
        {
            "IntOrString".to_owned()
        }
        (None, None) => "Object".to_owned(),
    }
}

/// Documents a field. With `depth_max`, lists that many levels of nested fields without descriptions.
fn explain(schemas: &Value, root: &Value, fields: &[&str], depth_max: Option<usize>) -> anyhow::Result<String> {
    let mut current = root;
    let mut text = String::new();
    let mut description = root["description"].as_str().unwrap_or_default().to_owned();
    for (at, field) in fields.iter().enumerate() {
        let property = &element_schema(schemas, current)["properties"][field];
        if property.is_null() {
            bail!("field {field:?} does not exist");
        }
        if at + 1 == fields.len() {
            text.push_str(&format!(
                "FIELD: {field} <{}>{}\n\n",
                type_name(schemas, property),
                enum_section(property)
            ));
        }
        let field_description = property["description"].as_str().unwrap_or_default();
        let type_description = element_schema(schemas, property)["description"]
            .as_str()
            .unwrap_or_default();
        description =
            if field_description.is_empty() || field_description == type_description || type_description.is_empty() {
                format!(
                    "{field_description}{}",
                    if field_description.is_empty() {
                        type_description
                    } else {
                        ""
                    }
                )
            } else {
                format!("{field_description}\n{type_description}")
            };
        current = property;
    }
    text.push_str(if fields.is_empty() {
        "DESCRIPTION:\n"
    } else {
        "\nDESCRIPTION:\n"
    });
    if description.is_empty() {
        text.push_str("    <empty>\n");
    } else {
        for paragraph in description.split('\n') {
            text.push_str(&wrap_paragraph(paragraph, 4));
        }
        text.push_str("    \n");
    }
    let target = element_schema(schemas, current);
    if let Some(properties) = target["properties"].as_object() {
        text.push_str("FIELDS:\n");
        write_fields(
            schemas,
            target,
            properties,
            INDENT,
            depth_max,
            &mut Vec::new(),
            &mut text,
        );
    }
    text.push('\n');
    Ok(text)
}

fn enum_section(property: &Value) -> String {
    let values: Vec<&str> = property["enum"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    if values.is_empty() {
        String::new()
    } else {
        format!("\nENUM:\n    {}", values.join("\n    "))
    }
}

fn write_fields(
    schemas: &Value,
    target: &Value,
    properties: &serde_json::Map<String, Value>,
    indent: usize,
    depth_max: Option<usize>,
    ancestors: &mut Vec<*const Value>,
    text: &mut String,
) {
    let recursive = depth_max.is_some();
    let required: Vec<&str> = target["required"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let mut names: Vec<&String> = properties.keys().collect();
    names.sort_by_key(|name| (!required.contains(&name.as_str()) || recursive, name.to_owned()));
    if !recursive {
        names.sort();
    }
    let pad = " ".repeat(indent);
    for name in names {
        let property = &properties[name];
        let kind = type_name(schemas, property);
        let required_marker = if required.contains(&name.as_str()) {
            " -required-"
        } else {
            ""
        };
        text.push_str(&format!("{pad}{name}\t<{kind}>{required_marker}\n"));
        let values: Vec<&str> = property["enum"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        if !values.is_empty() {
            let ellipsis = if recursive && values.len() > ENUM_MAX {
                ", ...."
            } else {
                ""
            };
            let shown = if recursive {
                &values[..values.len().min(ENUM_MAX)]
            } else {
                &values
            };
            text.push_str(&format!("{pad}enum: {}{ellipsis}\n", shown.join(", ")));
        }
        if recursive {
            let nested_schema = element_schema(schemas, property);
            if let Some(inner_properties) = nested_schema["properties"].as_object() {
                // Stop at recursive types, such as `JSONSchemaProps`.
                if ancestors.contains(&std::ptr::from_ref(nested_schema)) || depth_max == Some(ancestors.len() + 1) {
                    continue;
                }
                ancestors.push(std::ptr::from_ref(nested_schema));
                write_fields(
                    schemas,
                    nested_schema,
                    inner_properties,
                    indent + INDENT,
                    depth_max,
                    ancestors,
                    text,
                );
                ancestors.pop();
            }
            continue;
        }
        let description = property["description"]
            .as_str()
            .filter(|own| !own.is_empty())
            .or_else(|| resolve_ref(schemas, property)["description"].as_str());
        for paragraph in description.unwrap_or("<no description>").split('\n') {
            text.push_str(&wrap_paragraph(paragraph, 4));
        }
        text.push('\n');
    }
}

/// Wraps and indents a paragraph to lines of at most 80 characters.
fn wrap_paragraph(paragraph: &str, indent: usize) -> String {
    let pad = " ".repeat(indent);
    let mut out = String::new();
    let mut current = String::new();
    let mut first = true;
    // Leading and repeated spaces are preserved.
    for word in paragraph.split(' ') {
        if !first
            && !current.trim_start().is_empty()
            && current.chars().count() + 1 + word.chars().count() > WIDTH - indent
        {
            out.push_str(&format!("{pad}{}\n", current.trim_end()));
            current.clear();
            first = true;
        }
        if first && word.is_empty() && !out.is_empty() {
            continue;
        }
        if !first {
            current.push(' ');
        }
        current.push_str(word);
        first = false;
    }
    let current = current.trim_end();
    out.push_str(&format!("{pad}{current}\n"));
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn schemas() -> Value {
        json!({
            "io.x.Spec": {"type": "object", "description": "What is wanted.", "required": ["name"], "properties": {
                "name": {"type": "string", "description": "Its name."}, "list": {"type": "array", "items": {"$ref": "#/components/schemas/io.x.Spec"}}}},
            "io.x.Thing": {"type": "object", "description": "A thing.", "properties": {
                "spec": {"description": "The spec.", "allOf": [{"$ref": "#/components/schemas/io.x.Spec"}]}, "labels": {"type": "object", "additionalProperties": {"type": "string"}}}}
        })
    }

    #[test]
    fn fields_are_listed_with_types_and_descriptions() {
        let schemas = schemas();
        let text = explain(&schemas, &schemas["io.x.Thing"], &[], None).expect("it exists");
        assert!(
            text.contains("  labels\t<map[string]string>\n    <no description>\n\n  spec\t<Spec>\n    The spec.\n"),
            "{text}"
        );
        let nested = explain(&schemas, &schemas["io.x.Thing"], &["spec", "list"], None).expect("it exists");
        assert!(
            nested.starts_with("FIELD: list <[]Spec>\n") && nested.contains("name\t<string> -required-\n"),
            "{nested}"
        );
        assert!(explain(&schemas, &schemas["io.x.Thing"], &["zzz"], None).is_err());
        let all = explain(&schemas, &schemas["io.x.Thing"], &[], Some(usize::MAX)).expect("it ends");
        assert!(all.contains("    list\t<[]Spec>\n"), "{all}");
        let top = explain(&schemas, &schemas["io.x.Thing"], &[], Some(1)).expect("it exists");
        assert!(top.contains("spec") && !top.contains("list"), "{top}");
    }

    #[test]
    fn paragraphs_are_wrapped() {
        let text = wrap_paragraph(&"word ".repeat(30), 4);
        assert!(text.lines().all(|line| line.len() <= 80 && line.starts_with("    ")) && text.lines().count() == 2);
        assert_eq!(wrap_paragraph("  * 'a'  - b", 4), "      * 'a'  - b\n");
    }
}
