//! ConfigMaps, Secrets and keys that a pod needs and that do not exist, and other errors in a container's
//! configuration.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trierarch_api::failures::{NO_PROFILE_PARSER, PROFILE_NOT_LOADED};
use trierarch_api::json::{flag, items, str_field};

use super::container::Container;
use super::{crash, observed};
use crate::finding::{Cause, Finding, Fix};
use crate::fixes::{renames, visit_strings};
use crate::snapshot::item::Item;
use crate::text::{self, between, quoted_after};
use crate::view::{Lookup, View};

/// A ConfigMap or Secret, or one of its keys, that the kubelet did not find.
pub(super) struct Missing<'a> {
    kind: &'static str,
    name: &'a str,
    key: Option<&'a str>,
}

pub(super) fn check<'a>(view: &View<'a>, container: Container<'a>) -> Option<Finding> {
    let message = container.waiting_message();
    if let Some(missing) = Missing::parse(message, &Value::Null) {
        return Some(
            missing
                .check(view, container.pod)?
                .because(format!("The environment of {container} needs it: {message}")),
        );
    }
    let problem = message.split(" (pod: ").next().unwrap_or_default();
    let (cause, fix) = if problem.contains("runAsNonRoot") || problem.contains("non-root policy") {
        (Cause::StartFailed, non_root_fix(view, container, problem))
    } else if let Some(fix) = app_armor_fix(container.pod, problem) {
        (Cause::StartFailed, Some(fix))
    } else if problem == "no command specified" {
        let fix = container.change(
            view,
            "Specify a command, because the image has none.",
            &json!({"command": ["sh", "-c", "COMMAND"]}),
        );
        (Cause::BadCommand, fix.map(|fix| fix.filling(&["COMMAND"])))
    } else {
        let cause = if problem.contains("subPath") {
            Cause::MountFailing
        } else {
            Cause::StartFailed
        };
        (cause, crash::roll_back(view, container))
    };
    let finding = container.finding(view, cause, format!("{container} cannot be created: {problem}"));
    Some(
        finding
            .because(format!("Its state is {}.", container.waiting_reason()))
            .fixed_by(fix),
    )
}

/// Returns a fix that sets the number of the image's user. If there is none, the user must choose one.
fn non_root_fix<'a>(view: &View<'a>, container: Container<'a>, problem: &str) -> Option<Fix> {
    let image = problem
        .contains("non-numeric")
        .then(|| observed::files_of(view, container)?.image)
        .flatten();
    if let Some(image) = image
        && let Some(user) = image.identity.filter(|user| user.uid != 0)
    {
        let mut context = json!({"runAsUser": user.uid});
        let has_group = [container.spec, container.pod.spec()]
            .iter()
            .any(|spec| spec["securityContext"]["runAsGroup"].is_number());
        if image.user.contains(':') && !has_group {
            context["runAsGroup"] = user.gid.into();
        }
        let description = format!(
            "Set runAsUser to {}, the number of the image's user {}.",
            user.uid, image.user
        );
        return container.change(view, &description, &json!({"securityContext": context}));
    }
    let description = "Set runAsUser to the number of a user other than root who may use the image's files.";
    let mut fix = container.change(view, description, &json!({"securityContext": {"runAsUser": "USER_ID"}}))?;
    fix.command = fix.command.replace("\"USER_ID\"", "USER_ID");
    Some(
        fix.filling(&["USER_ID"])
            .warn("A program that is made for another user may fail to access its files."),
    )
}

/// Returns the command that gives a node the AppArmor profile or the parser that it lacks.
fn app_armor_fix(pod: &Item, problem: &str) -> Option<Fix> {
    let (what, command) = if quoted_after(problem, "AppArmor profile").is_some() && PROFILE_NOT_LOADED.is_in(problem) {
        (
            "load the profile from its file in /etc/apparmor.d",
            "apparmor_parser --replace FILE",
        )
    } else if NO_PROFILE_PARSER.is_in(problem) {
        ("install AppArmor's tools", "apt-get install apparmor")
    } else {
        return None;
    };
    Some(Fix::new(format!("On node {}, {what}.", pod.node), command.to_owned()).filling(&["FILE"]))
}

impl<'m> Missing<'m> {
    /// Reads an error of the kubelet. `volume` is the volume that the error is about, or null.
    pub(super) fn parse(message: &'m str, volume: &'m Value) -> Option<Self> {
        let (kind, name, key) = if let Some(key) = between(message, "couldn't find key ", " ") {
            let kind = if message.contains(" in Secret ") {
                "Secret"
            } else {
                "ConfigMap"
            };
            (kind, message.rsplit('/').next()?, Some(key))
        } else if let Some(key) = between(message, "non-existent config key: ", " ") {
            (
                "ConfigMap",
                message.rsplit('/').next()?.trim_end_matches(')'),
                Some(key),
            )
        } else if let Some(key) = between(message, "non-existent secret key: ", " ") {
            let mut sources = items(&volume["projected"], "sources")
                .chain([volume])
                .map(|source| &source["secret"]);
            let source = sources.find(|source| items(source, "items").any(|item| item["key"] == key))?;
            (
                "Secret",
                source["secretName"].as_str().or(source["name"].as_str())?,
                Some(key),
            )
        } else {
            let message = message.strip_suffix(" not found")?;
            ["ConfigMap", "Secret"]
                .into_iter()
                .find_map(|kind| Some((kind, quoted_after(message, &kind.to_lowercase())?, None)))?
        };
        Some(Self { kind, name, key })
    }

    /// Returns `None` if it has been created since the kubelet looked for it.
    pub(super) fn check<'a>(&self, view: &View<'a>, pod: &'a Item) -> Option<Finding> {
        let Some(key) = self.key else {
            // A controller puts this ConfigMap into each new namespace.
            let is_there =
                self.name == "kube-root-ca.crt" || view.get(self.kind, &pod.namespace, self.name).found().is_some();
            return (!is_there).then(|| self.object_finding(view, pod));
        };
        match view.contents(self.kind, &pod.namespace, self.name) {
            Lookup::Found(contents) if contents.keys.iter().any(|present| present == key) => None,
            Lookup::Found(contents) => Some(
                self.key_finding(view, pod, key, &contents.keys)
                    .because(format!("Its keys: {}", text::list(&contents.keys))),
            ),
            Lookup::Missing => Some(self.object_finding(view, pod)),
            Lookup::Unknown => Some(self.key_finding(view, pod, key, &[])),
        }
    }

    /// Returns whether a JSON pointer into a pod spec leads to the name of an object of this kind.
    fn is_name_field(&self, pointer: &str) -> bool {
        let fields: &[&str] = match self.kind {
            "Secret" => &[
                "/secretKeyRef/name",
                "/secretRef/name",
                "/secret/name",
                "/secret/secretName",
            ],
            _ => &["/configMapKeyRef/name", "/configMapRef/name", "/configMap/name"],
        };
        fields.iter().any(|field| pointer.ends_with(field))
    }

    /// Returns the keys of this object that a pod spec requires, each with the pointer to its field.
    fn required_keys(&self, spec: &Value) -> Vec<(String, String)> {
        let mut keys = Vec::new();
        visit_strings(spec, "", &mut |pointer, source, name| {
            if name == self.name && self.is_name_field(pointer) && !flag(source, "optional") {
                let parent = pointer.rsplit_once('/').unwrap_or_default().0;
                keys.extend(
                    source["key"]
                        .as_str()
                        .map(|key| (key.to_owned(), format!("{parent}/key"))),
                );
                for (index, item) in items(source, "items").enumerate() {
                    keys.push((str_field(item, "key").to_owned(), format!("{parent}/items/{index}/key")));
                }
            }
        });
        keys
    }

    fn object_finding<'a>(&self, view: &View<'a>, pod: &'a Item) -> Finding {
        let Self { kind, name, .. } = *self;
        let (workload, near) = (view.workload(pod), view.nearest(kind, &pod.namespace, name));
        let cause = if kind == "Secret" {
            Cause::SecretMissing
        } else {
            Cause::ConfigMapMissing
        };
        let summary = format!("{kind} {name:?} does not exist{}", text::suggestion(near));
        let fix = match near {
            Some(near) => {
                let edits = renames(&workload.template()["spec"], name, near, &|pointer| {
                    self.is_name_field(pointer)
                });
                view.edit_spec(pod, &format!("Use the {kind} {near}."), edits)
            }
            None => text::is_name(name).then(|| self.create(view, pod)),
        };
        let object = if near.is_some() {
            workload.reference()
        } else {
            pod.neighbour(kind, name)
        };
        Finding::new(cause, object, summary).fixed_by(fix)
    }

    fn create(&self, view: &View<'_>, pod: &Item) -> Fix {
        let mut keys: BTreeSet<String> = self.required_keys(pod.spec()).into_iter().map(|(key, _)| key).collect();
        let placeholders: &[&str] = if keys.is_empty() { &["KEY", "VALUE"] } else { &["VALUE"] };
        if keys.is_empty() {
            keys.insert("KEY".to_owned());
        }
        let literals: Vec<String> = keys.iter().map(|key| format!("--from-literal={key}=VALUE")).collect();
        let mut words = if self.kind == "Secret" {
            vec!["create", "secret", "generic"]
        } else {
            vec!["create", "configmap"]
        };
        words.push(self.name);
        words.extend(literals.iter().map(String::as_str));
        Fix::new(
            format!("Create the {}.", self.kind),
            view.kubectl(&pod.namespace, &words),
        )
        .filling(placeholders)
    }

    fn key_finding<'a>(&self, view: &View<'a>, pod: &'a Item, key: &str, present: &[String]) -> Finding {
        let near = text::nearest(key, present.iter().map(String::as_str));
        let summary = format!(
            "{} {:?} has no key {key:?}{}",
            self.kind,
            self.name,
            text::suggestion(near)
        );
        if let Some(near) = near {
            let workload = view.workload(pod);
            let spec = &workload.template()["spec"];
            let fields: BTreeSet<String> = self
                .required_keys(spec)
                .into_iter()
                .map(|(_, pointer)| pointer)
                .collect();
            let fix = view.edit_spec(
                pod,
                &format!("Use the key {near}."),
                renames(spec, key, near, &|pointer| fields.contains(pointer)),
            );
            return Finding::new(Cause::KeyMissing, workload.reference(), summary).fixed_by(fix);
        }
        let (object, field) = (
            pod.neighbour(self.kind, self.name),
            if self.kind == "Secret" { "stringData" } else { "data" },
        );
        let fix = Fix::new("Add the key.", view.patch(&object, &json!({field: {key: "VALUE"}})));
        Finding::new(Cause::KeyMissing, object, summary).fixed_by(fix.filling(&["VALUE"]))
    }
}
