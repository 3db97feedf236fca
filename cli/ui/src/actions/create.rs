//! Creates the objects in a YAML text, in their order, after the user has seen the result of a dry run.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use maud::{Markup, html};
use serde_json::Value;
use trierarch_api::json::{at, or, unset};
use trierarch_client::{Client, Request};
use trierarch_console::yaml;
use trierarch_kubectl::{Discovery, Session, document_objects, documents};

use super::report::{self, Entry};
use super::step::{FIELD_MANAGER, Form, Outcome, dialog, warnings};
use crate::model::object_id::ObjectId;
use crate::model::tone::Tone;
use crate::view::parts;

/// How often, and at what interval, discovery is read until it has a kind that the same text has defined.
const DISCOVERY_ATTEMPTS: usize = 20;
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(250);

struct Document {
    /// The position in the text, from 1. The items of a list share it.
    number: usize,
    object: Value,
}

impl Document {
    fn name(&self) -> &str {
        or(
            at(&self.object, "/metadata/name"),
            at(&self.object, "/metadata/generateName"),
        )
    }

    fn id(&self, discovery: &Discovery, default_namespace: &str) -> anyhow::Result<ObjectId> {
        let (api_version, kind) = (at(&self.object, "/apiVersion"), at(&self.object, "/kind"));
        let resource = discovery
            .by_kind(api_version, kind)
            .with_context(|| format!("the cluster has no kind {kind:?} in version {api_version:?}"))?;
        ensure!(!self.name().is_empty(), "metadata.name is missing");
        let namespace = or(at(&self.object, "/metadata/namespace"), default_namespace);
        ObjectId::new(resource, namespace, self.name())
    }

    fn subject(&self, id: Option<&ObjectId>) -> String {
        let object = id.map_or_else(
            || format!("{} {}", at(&self.object, "/kind"), self.name()),
            report::subject,
        );
        format!("Document {}: {object}", self.number)
    }

    fn is_namespace(&self, name: &str) -> bool {
        self.object["apiVersion"] == "v1" && self.object["kind"] == "Namespace" && self.name() == name
    }

    fn defines_kind_of(&self, other: &Self) -> bool {
        let group = at(&other.object, "/apiVersion").split('/').next();
        self.object["kind"] == "CustomResourceDefinition"
            && self.object["spec"]["names"]["kind"] == other.object["kind"]
            && self.object["spec"]["group"].as_str() == group
    }
}

/// Opens the editor, with the user's text if the user returns to it.
pub fn open(form: &Form, own_namespace: &str) -> Outcome {
    let body = html! {
        textarea name="yaml" aria-label="YAML" spellcheck="false" required autofocus
            placeholder="Paste YAML or JSON. Separate documents with a line of three dashes." {
            (form.yaml.as_deref().unwrap_or_default())
        }
        label.row {
            "Namespace for objects that name none"
            input name="namespace" required autocomplete="off" value=(or(&form.namespace, own_namespace));
        }
    };
    let button = html! { button.primary value="review-create" { "Review" } };
    dialog("Create objects", "", &body, "Cancel", &button)
}

pub async fn review(client: &Client, discovery: &Discovery, form: &Form) -> anyhow::Result<Outcome> {
    let text = form.yaml.as_deref().unwrap_or_default();
    let all = parse(text)?;
    let mut entries = Vec::new();
    for (index, document) in all.iter().enumerate() {
        let id = document.id(discovery, &form.namespace);
        let subject = document.subject(id.as_ref().ok());
        // A dry run stores nothing, so the server does not know a namespace or a kind from an earlier document.
        let (result, needed) = match id {
            Err(error) => (
                Err(error),
                all[..index].iter().find(|earlier| earlier.defines_kind_of(document)),
            ),
            Ok(id) => {
                let result = post(client, &id, &document.object, "&dryRun=All").await;
                let is_missing = result.as_ref().is_err_and(trierarch_client::Error::is_not_found);
                let needed = all[..index]
                    .iter()
                    .find(|earlier| is_missing && earlier.is_namespace(&id.namespace));
                (result.map_err(anyhow::Error::from), needed)
            }
        };
        entries.push(match (result, needed) {
            (Ok(warnings), _) => accepted(subject, "Valid", &warnings),
            (Err(_), Some(needed)) => Entry::new(subject, Tone::Info, "Not checked")
                .with([format!("It needs document {}, which is created first.", needed.number)]),
            (Err(error), None) => Entry::failed(subject, &error),
        });
    }
    let failures = report::failures(&entries);
    let body = html! {
        (text_fields(form, text))
        @if let Some(hint) = trierarch_api::decode::misplaced_whitespace(text) { (parts::notice(Tone::Warn, &hint)) }
        p.muted { "This is the result of a dry run on the server. Nothing has been created yet." }
        (report::list(&entries))
    };
    let buttons = html! {
        button value="ask-create" { "Back" }
        @if failures == 0 {
            button.primary value="create" { "Create" }
        } @else if failures < entries.len() {
            button.danger value="create" { "Create anyway" }
        }
    };
    Ok(dialog("Review the new objects", "", &body, "Cancel", &buttons))
}

/// Tries every object, as `kubectl create` does, and offers to edit those that have failed.
pub async fn submit(client: &Client, mut discovery: Discovery, form: &Form) -> anyhow::Result<Outcome> {
    let all = parse(form.yaml.as_deref().unwrap_or_default())?;
    let (mut entries, mut failed) = (Vec::new(), Vec::new());
    let mut created: Vec<&Document> = Vec::new();
    for document in &all {
        if created.iter().any(|earlier| earlier.defines_kind_of(document)) {
            wait_for_kind(client, &mut discovery, &document.object).await;
        }
        let id = document.id(&discovery, &form.namespace);
        let subject = document.subject(id.as_ref().ok());
        let result = match id {
            Ok(id) => post(client, &id, &document.object, "")
                .await
                .map_err(anyhow::Error::from),
            Err(error) => Err(error),
        };
        match result {
            Ok(warnings) => {
                entries.push(accepted(subject, "Created", &warnings));
                created.push(document);
            }
            Err(error) => {
                entries.push(Entry::failed(subject, &error));
                failed.push(yaml::text(&document.object));
            }
        }
    }
    let total = report::count(all.len(), "object");
    if entries.iter().all(|entry| entry.tone == Tone::Ok) {
        return Ok(Outcome::Done(format!("Created {total}.")));
    }
    let tone = if failed.is_empty() { Tone::Ok } else { Tone::Bad };
    let body = html! {
        @if !failed.is_empty() { (text_fields(form, &failed.join("---\n"))) }
        (parts::notice(tone, &format!("Created {} of {total}.", created.len())))
        (report::list(&entries))
    };
    let button = html! { @if !failed.is_empty() { button.primary value="ask-create" { "Edit the failed objects" } } };
    Ok(dialog("Result", "", &body, "Close", &button))
}

fn parse(text: &str) -> anyhow::Result<Vec<Document>> {
    let mut all = Vec::new();
    for (number, document) in (1_usize..).zip(documents(text)?) {
        for mut object in document_objects(document).with_context(|| format!("document {number}"))? {
            // A copy of an existing object has a version, which the server rejects in a new one.
            if let Some(metadata) = object.get_mut("metadata") {
                unset(metadata, "resourceVersion");
            }
            all.push(Document { number, object });
        }
    }
    ensure!(!all.is_empty(), "the text contains no objects");
    Ok(all)
}

fn text_fields(form: &Form, text: &str) -> Markup {
    html! {
        input type="hidden" name="yaml" value=(text);
        input type="hidden" name="namespace" value=(form.namespace);
    }
}

fn accepted(subject: String, state: &'static str, warnings: &[String]) -> Entry {
    let tone = if warnings.is_empty() { Tone::Ok } else { Tone::Warn };
    Entry::new(subject, tone, state).with(warnings.iter().map(|warning| format!("Warning: {warning}")))
}

/// Sends an object, and returns the server's warnings.
async fn post(
    client: &Client,
    id: &ObjectId,
    object: &Value,
    query: &str,
) -> Result<Vec<String>, trierarch_client::Error> {
    let collection = id.resource.collection_path(Some(&id.namespace));
    let path = format!("{collection}?{FIELD_MANAGER}&fieldValidation=Strict{query}");
    Ok(warnings(
        &client.request(Request::json(http::Method::POST, path, object)).await?,
    ))
}

/// If the kind does not appear in time, the creation of the object reports that.
async fn wait_for_kind(client: &Client, discovery: &mut Discovery, object: &Value) {
    for _ in 0..DISCOVERY_ATTEMPTS {
        if discovery
            .by_kind(at(object, "/apiVersion"), at(object, "/kind"))
            .is_some()
        {
            return;
        }
        tokio::time::sleep(DISCOVERY_INTERVAL).await;
        match Box::pin(Discovery::fetch(&Session::with_client(client.clone()))).await {
            Ok(current) => *discovery = current,
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMESPACE: &str = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, resourceVersion: '7'}\n";

    #[test]
    fn lists_are_flattened_and_errors_name_the_document() {
        let list = "apiVersion: v1\nkind: List\nitems: [{apiVersion: v1, kind: A}, {apiVersion: v1, kind: B}]";
        let all = parse(&format!("{NAMESPACE}---\n{list}")).unwrap();
        assert_eq!(all.iter().map(|each| each.number).collect::<Vec<_>>(), [1, 2, 2]);
        assert!(all[0].is_namespace("shop") && all[0].object["metadata"]["resourceVersion"].is_null());

        let error = parse(&format!("{NAMESPACE}---\napiVersion: v1")).err().unwrap();
        assert_eq!(format!("{error:#}"), "document 2: kind not set");
        assert!(parse("# nothing").is_err());
    }

    #[test]
    fn a_definition_matches_by_group_and_kind() {
        let all = parse(
            "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n\
            spec: {group: a.test, names: {kind: Ship}}\n\
            ---\napiVersion: a.test/v1\nkind: Ship\n---\napiVersion: b.test/v1\nkind: Ship",
        )
        .unwrap();
        assert!(all[0].defines_kind_of(&all[1]) && !all[0].defines_kind_of(&all[2]));
    }
}
