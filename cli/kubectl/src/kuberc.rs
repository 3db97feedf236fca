//! The user's preferences in a kuberc file: aliases, default flags and the permitted credential plugins.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use trierarch_console::output::note;
use trierarch_session::plugin_policy::PluginPolicy;

use crate::command_line::words::{Flags, Line};

const API_VERSION: &str = "kubectl.config.k8s.io/v1beta1";
/// The earlier version, which has `overrides` for `defaults` and `flags` for `options`.
const ALPHA_API_VERSION: &str = "kubectl.config.k8s.io/v1alpha1";

/// The content of a kuberc file.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Preferences {
    #[serde(alias = "overrides")]
    pub defaults: Vec<Entry>,
    pub aliases: Vec<Entry>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub credential_plugin_policy: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential_plugin_allowlist: Option<Vec<AllowedPlugin>>,
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

/// An alias, or the defaults of a command, which have only `command` and `options`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Entry {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub command: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prepend_args: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub append_args: Vec<String>,
    #[serde(alias = "flags", skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<FlagDefault>,
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

/// The value of a flag that the command line does not set.
#[derive(Debug, Deserialize, Serialize)]
pub struct FlagDefault {
    pub name: String,
    pub default: String,
}

/// An entry of the allowlist of credential plugins.
#[derive(Debug, Deserialize, Serialize)]
pub struct AllowedPlugin {
    #[serde(alias = "name")]
    pub command: String,
}

/// The place of the kuberc file.
pub struct Location {
    pub path: PathBuf,
    /// Whether the user named the file, which then has to exist.
    pub is_explicit: bool,
}

/// Returns the file from `--kuberc`, `KUBERC` or the home directory, or `None` with `KUBERC=off`.
///
/// # Errors
/// Returns an error if the flag contradicts the variable.
pub fn locate(flag: Option<&str>) -> anyhow::Result<Option<Location>> {
    let variable = env::var_os("KUBERC").filter(|value| !value.is_empty());
    let flag = flag.filter(|path| !path.is_empty()).map(OsString::from);
    if variable.as_ref().is_some_and(|value| value == "off") {
        ensure!(
            flag.is_none(),
            "disabling kuberc via KUBERC=off and passing kuberc flag are mutually exclusive"
        );
        return Ok(None);
    }

    let named = flag.or(variable).map(PathBuf::from);
    let is_explicit = named.is_some();
    let path = named.or_else(|| Some(env::home_dir()?.join(".kube/kuberc")));
    Ok(path.map(|path| Location { path, is_explicit }))
}

/// Loads the preferences that apply to this run.
///
/// # Errors
/// Returns an error if they contradict each other, or if a file that the user named cannot be read.
pub fn load(flag: Option<&str>, verbosity: u8) -> anyhow::Result<Preferences> {
    let is_disabled = env::var("KUBECTL_KUBERC").is_ok_and(|value| value.eq_ignore_ascii_case("false"));
    let location = if is_disabled { None } else { locate(flag)? };
    let Some(Location { path, is_explicit }) = location.filter(|file| file.is_explicit || file.path.exists()) else {
        return Ok(Preferences::default());
    };

    let file = path.display();
    match read(&path) {
        Ok(Some(preferences)) => {
            for field in preferences.unknown_fields() {
                note(format!(
                    "kuberc: ignoring strict decoding error in {file}: unknown field {field:?}"
                ));
            }
            preferences.validate().with_context(|| format!("kuberc {file}"))?;
            return Ok(preferences);
        }
        Ok(None) if verbosity >= 5 => note(format!("kuberc: no preferences found in {file}")),
        Ok(None) => {}
        Err(error) if is_explicit => return Err(error),
        Err(error) => note(format!("kuberc: no preferences loaded: {error:#}")),
    }
    Ok(Preferences::default())
}

/// Reads the first document of a known version. Returns `None` for an empty file.
///
/// # Errors
/// Returns an error if the file cannot be read or has no such document.
pub fn read(path: &Path) -> anyhow::Result<Option<Preferences>> {
    let context = || format!("error reading kuberc file {}", path.display());
    let text = trierarch_console::text_file::read(path).with_context(context)?;
    parse(&text).with_context(context)
}

fn parse(text: &str) -> anyhow::Result<Option<Preferences>> {
    let documents = trierarch_session::manifest::documents(text)?;
    if documents.iter().all(Value::is_null) {
        return Ok(None);
    }

    let is_known = |document: &Value| {
        document["kind"] == "Preference"
            && matches!(document["apiVersion"].as_str(), Some(API_VERSION | ALPHA_API_VERSION))
    };
    let mut document = documents
        .into_iter()
        .find(is_known)
        .context("no valid preferences found")?;
    // kubectl writes empty lists as null.
    crate::config::remove_nulls(&mut document);
    Ok(Some(serde_json::from_value(document)?))
}

impl Preferences {
    /// Returns the document for a file of the current version.
    pub fn document(&self) -> Value {
        let mut document = json!(self);
        document["apiVersion"] = json!(API_VERSION);
        document["kind"] = json!("Preference");
        document
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.defaults.iter().chain(&self.aliases)
    }

    fn unknown_fields(&self) -> impl Iterator<Item = &String> {
        let own = self
            .other
            .keys()
            .filter(|key| !matches!(key.as_str(), "apiVersion" | "kind"));
        own.chain(self.entries().flat_map(|entry| entry.other.keys()))
    }

    /// Checks the names of aliases and flags, and the plugin policy.
    ///
    /// # Errors
    /// Returns the first problem.
    pub fn validate(&self) -> anyhow::Result<()> {
        let mut names = BTreeSet::new();
        for Entry { name, .. } in &self.aliases {
            ensure!(
                !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic()),
                "invalid alias name {name:?}, can only include alphabetical characters"
            );
            ensure!(names.insert(name), "duplicate alias name {name}");
        }
        for FlagDefault { name, .. } in self.entries().flat_map(|entry| &entry.options) {
            ensure!(
                !name.starts_with('-'),
                "flag name {name} should be in long form without dashes"
            );
        }
        self.plugin_policy().map(drop)
    }

    /// Returns which credential plugins may run.
    ///
    /// # Errors
    /// Returns an error if the policy is unknown or does not fit the allowlist.
    pub fn plugin_policy(&self) -> anyhow::Result<PluginPolicy> {
        match (
            self.credential_plugin_policy.as_str(),
            &self.credential_plugin_allowlist,
        ) {
            ("" | "AllowAll", None) => Ok(PluginPolicy::AllowAll),
            ("DenyAll", None) => Ok(PluginPolicy::DenyAll),
            ("Allowlist", Some(list)) if !list.is_empty() => Ok(PluginPolicy::Allowlist(
                list.iter().map(|entry| entry.command.clone()).collect(),
            )),
            ("" | "AllowAll" | "DenyAll" | "Allowlist", _) => {
                bail!("misconfigured credential plugin allowlist: the policy Allowlist, and no other, needs entries")
            }
            (other, _) => bail!("unknown plugin policy: {other:?}"),
        }
    }

    /// Replaces the word at `at` if it is an alias, and returns that alias.
    pub fn expand_alias(&self, words: &mut Vec<OsString>, at: usize) -> Option<&Entry> {
        let alias = self.aliases.iter().find(|alias| words[at] == alias.name.as_str())?;
        let prepended = alias.prepend_args.iter().map(OsString::from);
        words.splice(at..=at, alias.command_words().into_iter().chain(prepended));
        words.extend(alias.append_args.iter().map(OsString::from));
        Some(alias)
    }

    /// Adds the flags that the line does not set. As in kubectl, an alias has its own defaults, not its command's.
    ///
    /// # Errors
    /// Returns an error if the command does not exist or lacks one of these flags.
    pub fn add_defaults(&self, root: &clap::Command, line: &mut Line, alias: Option<&Entry>) -> anyhow::Result<()> {
        let applies = |entry: &&Entry| Line::read(root, &entry.command_words()).path == line.path;
        let entries = match alias {
            Some(Entry { name, command, .. }) if line.path.is_empty() => {
                bail!("command {command:?} not found to set alias {name:?}")
            }
            Some(alias) => vec![alias],
            None if line.path.is_empty() => Vec::new(),
            None => self.defaults.iter().filter(applies).collect(),
        };

        let flags = Flags::of(root, &line.path);
        let mut added = Vec::new();
        for FlagDefault { name, default } in entries.into_iter().flat_map(|entry| &entry.options) {
            let Some(name) = flags.long(name).and_then(clap::Arg::get_long) else {
                bail!("kuberc: invalid flag {name} for command {}", line.path.join(" "))
            };
            if line.value(name).is_none() {
                added.push(OsString::from(format!("--{name}={default}")));
            }
        }
        line.arguments.splice(..0, added);
        Ok(())
    }
}

impl Entry {
    fn command_words(&self) -> Vec<OsString> {
        self.command.split_whitespace().map(OsString::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preferences(version: &str, fields: &str) -> Preferences {
        let text = format!("kind: Other\n---\napiVersion: {version}\nkind: Preference\n{fields}");
        parse(&text).unwrap().unwrap()
    }

    #[test]
    fn an_alpha_file_is_converted_and_keeps_unknown_fields() {
        let fields = "aliases:\nextra: 1\noverrides: [{command: get, flags: [{name: output, default: wide}]}]";
        let found = preferences(ALPHA_API_VERSION, fields);

        assert_eq!(Vec::from_iter(found.unknown_fields()), ["extra"]);
        assert_eq!(found.document()["defaults"][0]["options"][0]["default"], "wide");
        assert_eq!(found.document()["apiVersion"], API_VERSION);
    }

    #[test]
    fn an_unclear_plugin_policy_is_refused() {
        for fields in [
            "credentialPluginPolicy: denyall",
            "credentialPluginPolicy: Allowlist",
            "credentialPluginAllowlist: [{command: a}]",
        ] {
            assert!(preferences(API_VERSION, fields).validate().is_err(), "{fields}");
        }
    }
}
