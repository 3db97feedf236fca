//! `set env`.

use std::collections::{HashMap, HashSet};

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use trierarch_api::json::{at, items, members, str_field};
use trierarch_console::output::note;
use trierarch_console::text_file;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use super::update::{Change, UpdateArgs, is_assignment, split_arguments};
use super::{containers, env_list};
use crate::commands::create::values::{is_variable_name, non_empty};
use crate::errors;
use crate::select::{ListFilter, Targets};

/// Arguments of `set env`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Workloads (TYPE NAME... or TYPE/NAME...), followed by changes: NAME=VALUE sets a variable, NAME- removes it, and -
    /// reads NAME=VALUE lines from standard input
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    /// Comma-separated names of the containers to update, in which * stands for any text
    #[arg(short, long, default_value = "*")]
    containers: String,
    /// Another change, in the same form as in the arguments (may be repeated)
    #[arg(short, long)]
    env: Vec<String>,
    /// Add a variable that refers to each key of this object: configmap/NAME or secret/NAME
    #[arg(long)]
    from: Option<String>,
    /// Comma-separated keys to use with --from [default: all]
    #[arg(long, value_delimiter = ',')]
    keys: Vec<String>,
    /// Text to put before the name of each variable that is set
    #[arg(long)]
    prefix: Option<String>,
    /// Allow changing the value of an existing variable
    #[arg(long, bool_flag(true))]
    overwrite: bool,
    /// Print the variables, including any changes, and store nothing
    #[arg(long, bool_flag(false))]
    list: bool,
    /// With --list, print the values that variables refer to, including those in Secrets
    #[arg(long, bool_flag(false))]
    resolve: bool,
    #[command(flatten)]
    update: UpdateArgs,
}

/// Runs `kubectl set env`.
pub async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let (objects, changes) = split_arguments(&args.words, |word| is_assignment(word) || word.ends_with('-'))?;
    let changes = [args.env.as_slice(), changes].concat();
    validate(args, &changes)?;

    let mut input = String::new();
    if changes.iter().any(|change| change == "-") {
        ensure!(
            !args.update.files.filename.iter().any(|file| file == "-"),
            "standard input cannot be used for multiple arguments"
        );
        input = text_file::read_from(std::io::stdin()).context("cannot read standard input")?;
    }

    let mut variables = Variables::parse(args, &changes, &input)?;
    if let Some(from) = non_empty(&args.from) {
        let (sources, failures) = Targets::new(&[from.to_owned()], &FileArgs::default(), &ListFilter::default())
            .find(session)
            .await?;
        errors::aggregate(failures)?;
        for source in sources {
            variables.refer_to(&source.object)?;
        }
    }
    if !args.list {
        return args.update.run(session, objects, &variables).await;
    }

    args.update.local.check(args.update.dry_run.parse()?)?;
    let mut failures = Vec::new();
    for mut target in args.update.find(session, objects).await? {
        match variables.apply(&mut target.object) {
            Ok(()) => env_list::print(session, &target, &args.containers, args.resolve).await?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

fn validate(args: &Args, changes: &[String]) -> anyhow::Result<()> {
    let has_source = non_empty(&args.from).is_some();
    if args.list && non_empty(&args.update.output.output).is_some() {
        bail!("--list and --output may not be specified together");
    }
    if has_source && args.update.local.local {
        bail!("--from reads from the server, so it cannot be used with --local");
    }
    ensure!(
        has_source || args.keys.is_empty(),
        "when specifying --keys, a configmap or secret must be provided with --from"
    );
    ensure!(
        has_source || args.list || !changes.is_empty(),
        "at least one environment variable must be provided"
    );
    Ok(())
}

struct Variables<'a> {
    args: &'a Args,
    /// The new entries for `env`. As in the real kubectl, the first entry of a repeated name counts.
    assigned: Vec<Value>,
    removed: HashSet<&'a str>,
}

impl<'a> Variables<'a> {
    /// Parses the changes. `input` is the text that `-` stands for.
    fn parse(args: &'a Args, changes: &'a [String], input: &str) -> anyhow::Result<Self> {
        let mut pairs = Vec::new();
        let mut removed = HashSet::new();
        for change in changes {
            if change == "-" {
                pairs.extend(input.lines().filter_map(|line| line.split('#').next()?.split_once('=')));
            } else if let Some(pair) = change.split_once('=') {
                pairs.push(pair);
            } else if let Some(name) = change.strip_suffix('-') {
                removed.insert(name);
            } else {
                bail!("unknown environment variable: {change}");
            }
        }

        let mut variables = Self {
            args,
            assigned: Vec::new(),
            removed,
        };
        for (name, value) in pairs {
            ensure!(
                is_variable_name(name),
                "{name:?} is not a valid key name: it is empty or has a space, so check the quotes"
            );
            ensure!(
                !variables.removed.contains(name),
                "can not both modify and remove the same environment variable in the same command"
            );
            variables.assign(name, json!({"value": value}));
        }
        Ok(variables)
    }

    fn assign(&mut self, name: &str, mut entry: Value) {
        entry["name"] = json!(format!("{}{name}", self.args.prefix.as_deref().unwrap_or_default()));
        self.assigned.push(entry);
    }

    /// Adds a variable for each selected key of a ConfigMap or Secret.
    fn refer_to(&mut self, source: &Value) -> anyhow::Result<()> {
        let field = match str_field(source, "kind") {
            "ConfigMap" => "configMapKeyRef",
            "Secret" => "secretKeyRef",
            _ => bail!("unsupported resource specified in --from"),
        };

        let args = self.args;
        let keys: HashSet<&String> = args.keys.iter().collect();
        for (key, _) in members(source, "data").filter(|(key, _)| keys.is_empty() || keys.contains(key)) {
            let name = key.replace(['-', '.'], "_").to_ascii_uppercase();
            if name != *key {
                note(format!("Warning: key {key} transferred to {name}"));
            }
            self.assign(
                &name,
                json!({"valueFrom": {field: {"name": at(source, "/metadata/name"), "key": key}}}),
            );
        }
        Ok(())
    }

    /// Returns a container's new `env`. Existing variables keep their places, because later ones may refer to them.
    fn merged(&self, container: &Value) -> anyhow::Result<Vec<Value>> {
        let by_name: HashMap<&str, &Value> = self
            .assigned
            .iter()
            .rev()
            .map(|entry| (str_field(entry, "name"), entry))
            .collect();
        let mut done: HashSet<&str> = self.removed.clone();

        let mut merged = Vec::new();
        for entry in items(container, "env").chain(&self.assigned) {
            let name = str_field(entry, "name");
            if done.contains(name) {
                continue;
            }
            let Some(&new) = by_name.get(name) else {
                merged.push(entry.clone());
                continue;
            };

            let value = str_field(entry, "value");
            let is_same = value == str_field(new, "value") && entry["valueFrom"] == new["valueFrom"];
            ensure!(
                is_same || self.args.overwrite,
                "'{name}' already has a value ({value}), and --overwrite is false"
            );
            merged.push(if is_same { entry.clone() } else { new.clone() });
            done.insert(name);
        }
        Ok(merged)
    }
}

impl Change for Variables<'_> {
    const OPERATION: &'static str = "env updated";

    fn apply(&self, object: &mut Value) -> anyhow::Result<()> {
        let title = format!("{}/{}", str_field(object, "kind"), at(object, "/metadata/name"));
        let patterns = &self.args.containers;
        let selected = containers::matching(object, patterns)?;
        if selected.is_empty() {
            note(format!(
                "Warning: {title} does not have any containers matching {patterns:?}"
            ));
        }

        for container in selected {
            let variables = self.merged(container)?;
            if !variables.is_empty() || container["env"].is_array() {
                container["env"] = Value::Array(variables);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    /// Returns the variables of a container that had `A=1 B=2`.
    fn after(line: &str) -> anyhow::Result<String> {
        let args = Line::try_parse_from(line.split(' '))?.args;
        let container = json!({"env": [{"name": "A", "value": "1"}, {"name": "B", "value": "2"}]});
        let merged = Variables::parse(&args, &args.words, "# A=0\nC=x=y# note\n")?.merged(&container)?;

        let pairs: Vec<String> = merged
            .iter()
            .map(|entry| format!("{}={}", at(entry, "/name"), at(entry, "/value")))
            .collect();
        Ok(pairs.join(" "))
    }

    #[test]
    fn variables_are_set_and_removed() {
        for (line, expected) in [
            ("env C=3 A-", "B=2 C=3"),
            ("env A=5 A=6", "A=5 B=2"),
            ("env - --prefix=X_", "A=1 B=2 X_C=x=y"),
            ("env A=1 --overwrite=false", "A=1 B=2"),
        ] {
            assert_eq!(after(line).unwrap(), expected, "{line}");
        }
        for line in ["env A=2 --overwrite=false", "env A=2 A-", "env A"] {
            assert!(after(line).is_err(), "{line}");
        }
    }
}
