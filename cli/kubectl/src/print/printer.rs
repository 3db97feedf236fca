//! `-o`: selects the output format for objects.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_console::go_template::GoTemplate;
use trierarch_console::json;
use trierarch_console::jsonpath::JsonPath;
use trierarch_session::bool_flag::BoolFlag as _;

use super::custom_columns::CustomColumns;
use super::{name, yaml};

/// The output flags of commands that print objects.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct OutputArgs {
    /// Output format: json, yaml, kyaml, name, wide, jsonpath=TEMPLATE, jsonpath-as-json=TEMPLATE, jsonpath-file=FILE,
    /// go-template=TEMPLATE, custom-columns=SPEC, custom-columns-file=FILE
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<String>,
    /// Keep managedFields in JSON and YAML output
    #[arg(long, bool_flag(false))]
    pub show_managed_fields: bool,
    /// Template for -o jsonpath or -o go-template; without -o, it is used as a Go template
    #[arg(long, value_name = "TEMPLATE")]
    pub template: Option<String>,
    /// Ignore missing fields in templates instead of failing
    #[arg(long, bool_flag(true))]
    pub allow_missing_template_keys: bool,
}

/// An output format.
#[derive(Debug)]
pub enum Printer {
    Json,
    Yaml,
    Kyaml,
    /// The kind and name, such as `pod/x`.
    Name,
    /// A JSONPath template and its source text.
    JsonPath(JsonPath, String),
    /// A JSONPath template whose values are printed as a JSON array.
    JsonPathAsJson(JsonPath),
    /// A table of custom columns.
    Columns(CustomColumns),
    /// A Go template and its source text.
    GoTemplate(GoTemplate, String),
}

const ALLOWED_FORMATS: &str = "custom-columns,custom-columns-file,go-template,go-template-file,json,jsonpath,jsonpath-as-json,jsonpath-file,kyaml,name,template,templatefile,wide,yaml";

impl OutputArgs {
    /// Returns the printer that the flags select, or `None` for the default table and `wide`.
    ///
    /// # Errors
    /// Returns an error, worded as in kubectl, for an unknown format or an invalid template.
    pub fn printer(&self) -> anyhow::Result<Option<Printer>> {
        let Some(output) = self.output.as_deref().filter(|format| !format.is_empty()) else {
            return match &self.template {
                Some(template) if !template.is_empty() => self.go_template(template.clone()).map(Some),
                _ => Ok(None),
            };
        };
        let (format_name, argument) = match output.split_once('=') {
            Some((form, argument)) => (form, Some(argument.to_owned())),
            None => (output, self.template.clone()),
        };
        let parse_jsonpath = |template: &str| {
            if self.allow_missing_template_keys {
                JsonPath::parse_allowing_missing(template)
            } else {
                JsonPath::parse(template)
            }
        };
        let require_argument = |what: &str| {
            let format_label = if format_name.starts_with("go-") {
                "template"
            } else {
                format_name
            };
            argument
                .clone()
                .filter(|text| !text.is_empty())
                .ok_or_else(|| anyhow::anyhow!("{format_label} format specified but no {what} given"))
        };
        Ok(Some(match format_name.to_lowercase().as_str() {
            "" | "wide" => return Ok(None),
            "json" => Printer::Json,
            "yaml" => Printer::Yaml,
            "name" => Printer::Name,
            "jsonpath" => {
                let template = braced(&require_argument("template")?);
                Printer::JsonPath(parse_jsonpath(&template)?, template)
            }
            "jsonpath-as-json" => Printer::JsonPathAsJson(parse_jsonpath(&braced(&require_argument("template")?))?),
            "jsonpath-file" => {
                let template = read(&require_argument("template file")?)?;
                Printer::JsonPath(parse_jsonpath(&template)?, template)
            }
            "custom-columns" => Printer::Columns(CustomColumns::parse(&argument.unwrap_or_default())?),
            "custom-columns-file" => Printer::Columns(CustomColumns::parse_template(&read(&require_argument(
                "custom-columns file",
            )?)?)?),
            "go-template" | "template" => self.go_template(require_argument("template")?)?,
            "go-template-file" | "templatefile" => self.go_template(read(&require_argument("template file")?)?)?,
            "kyaml" => Printer::Kyaml,
            _ => bail!(
                "unable to match a printer suitable for the output format {output:?}, allowed formats are: {ALLOWED_FORMATS}"
            ),
        }))
    }

    fn go_template(&self, source: String) -> anyhow::Result<Printer> {
        let template = GoTemplate::parse(&source)
            .map_err(|error| anyhow::anyhow!("error parsing template {source}, template: output:1: {error}"))?;
        Ok(Printer::GoTemplate(
            template.allow_missing(self.allow_missing_template_keys),
            source,
        ))
    }

    /// Returns whether `-o wide` is set.
    pub fn is_wide(&self) -> bool {
        self.output.as_deref() == Some("wide")
    }
}

/// Wraps a template in braces if it has none.
fn braced(template: &str) -> String {
    if template.contains('{') || template.is_empty() {
        template.to_owned()
    } else {
        format!("{{{template}}}")
    }
}

fn read(path: &str) -> anyhow::Result<String> {
    trierarch_console::text_file::read(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => {
            anyhow::anyhow!("error reading template {path}, open {path}: no such file or directory")
        }
        _ => anyhow::anyhow!("error reading template {path}, {error}"),
    })
}

impl Printer {
    /// Returns whether the format omits `managedFields` by default.
    pub fn hides_managed_fields(&self) -> bool {
        matches!(self, Self::Json | Self::Yaml | Self::Kyaml | Self::Name)
    }

    /// Formats an object or a list.
    ///
    /// # Errors
    /// Returns an error if a template cannot be evaluated.
    pub fn text(&self, object: &Value, show_managed_fields: bool, headers: bool) -> anyhow::Result<String> {
        let stripped;
        let object = if show_managed_fields || !self.hides_managed_fields() {
            object
        } else {
            stripped = without_managed_fields(object);
            &stripped
        };
        Ok(match self {
            Self::Json => json::pretty(object),
            Self::Yaml => yaml::text(object),
            Self::Kyaml => trierarch_console::kyaml::text(object),
            Self::Name => items(object).into_iter().map(|item| name::name(item) + "\n").collect(),
            Self::JsonPath(path, template) => path
                .text(object)
                .map_err(|error| anyhow::anyhow!("error executing jsonpath {template:?}: {error}"))?,
            Self::JsonPathAsJson(path) => json::pretty(&Value::Array(path.values(object)?)),
            Self::GoTemplate(template, source) => template
                .text(object)
                .map_err(|error| anyhow::anyhow!("error executing template {source:?}: {error}"))?,
            Self::Columns(columns) => columns.print(&items(object), headers)?,
        })
    }
}

/// Returns the items of a list, or the object itself if it is not a list.
pub fn items(object: &Value) -> Vec<&Value> {
    match object["items"].as_array() {
        Some(list) if object["kind"].as_str().is_some_and(|kind| kind.ends_with("List")) => list.iter().collect(),
        _ => vec![object],
    }
}

/// Wraps objects in a `v1` List.
pub fn list_of(objects: Vec<Value>) -> Value {
    let mut list = json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}});
    // The macro would copy the objects.
    list["items"] = Value::Array(objects);
    list
}

/// Returns a copy of an object or list without `metadata.managedFields`.
pub fn without_managed_fields(object: &Value) -> Value {
    let mut object = object.clone();
    remove_managed_fields(&mut object);
    if object["kind"].as_str().is_some_and(|kind| kind.ends_with("List"))
        && let Some(list) = object["items"].as_array_mut()
    {
        list.iter_mut().for_each(remove_managed_fields);
    }
    object
}

/// Removes `metadata.managedFields` from one object.
pub fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(output_format: &str, object: &Value) -> anyhow::Result<String> {
        let args = OutputArgs {
            output: Some(output_format.to_owned()),
            allow_missing_template_keys: true,
            ..OutputArgs::default()
        };
        args.printer()?.expect("the form is no table").text(object, false, true)
    }

    #[test]
    fn every_format_prints() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x", "managedFields": [1]}});
        let list = list_of(vec![pod.clone(), pod.clone()]);
        assert_eq!(print("name", &list).expect("prints"), "pod/x\npod/x\n");
        assert_eq!(
            print("yaml", &pod).expect("prints"),
            "apiVersion: v1\nkind: Pod\nmetadata:\n  name: x\n"
        );
        assert!(!print("json", &list).expect("prints").contains("managedFields"));
        assert_eq!(print("jsonpath={.metadata.name}", &pod).expect("prints"), "x");
        assert_eq!(print("jsonpath=.metadata.name", &pod).expect("prints"), "x");
        assert_eq!(
            print("jsonpath-as-json={.items[*].kind}", &list).expect("prints"),
            "[\n    \"Pod\",\n    \"Pod\"\n]\n"
        );
        assert_eq!(
            print("custom-columns=N:.metadata.name", &list).expect("prints"),
            "N\nx\nx\n"
        );
    }

    #[test]
    fn unknown_formats_and_invalid_templates_are_errors() {
        let error = print("nope", &Value::Null).expect_err("no such form").to_string();
        assert!(
            error.starts_with(
                "unable to match a printer suitable for the output format \"nope\", allowed formats are: "
            ),
            "{error}"
        );
        assert!(
            print("go-template={{.x", &Value::Null)
                .expect_err("open")
                .to_string()
                .starts_with("error parsing template {{.x, template: output:1: ")
        );
        assert_eq!(print("go-template={{.x}}", &json!({"x": 1})).expect("it prints"), "1");
        assert_eq!(
            print("jsonpath", &Value::Null).expect_err("no template").to_string(),
            "jsonpath format specified but no template given"
        );
    }
}
