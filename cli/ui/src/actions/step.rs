//! The input and the outcome of one step of an action.

use maud::{Markup, html};
use serde::{Deserialize, Serialize};
use trierarch_client::{Client, Response};

use crate::model::object_id::ObjectId;
use crate::model::selected::Selected;
use crate::view::parts::object_fields;

/// The query parameter that attributes a write to the UI.
pub const FIELD_MANAGER: &str = "fieldManager=trierarch-ui";

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    AskScale,
    Scale,
    AskRestart,
    Restart,
    AskDelete,
    Delete,
    Edit,
    Review,
    Save,
    AskUndo,
    Undo,
    AskUndoGroup,
    UndoGroup,
    AskCordon,
    Cordon,
    AskUncordon,
    Uncordon,
    AskRun,
    Run,
    AskSuspend,
    Suspend,
    AskResume,
    Resume,
    AskDrain,
    Drain,
    AskCreate,
    ReviewCreate,
    Create,
    AskCrash,
    Crash,
}

#[derive(Deserialize)]
pub struct Form {
    pub step: Action,
    #[serde(default)]
    pub resource: String,
    #[serde(default)]
    pub namespace: String,
    #[serde(default)]
    pub name: String,
    /// The objects that the user has selected or confirmed, one on each line.
    #[serde(default)]
    pub objects: String,
    /// The time, in Unix seconds, at which a drain stops waiting.
    pub deadline: Option<i64>,
    /// Identifies the state of the object that the user has seen, so that a later change is detected.
    #[serde(default)]
    pub base: String,
    /// The fingerprint of the object with which the last diff compared the edited text.
    pub reviewed: Option<String>,
    pub replicas: Option<u32>,
    pub revision: Option<u64>,
    /// The ID of a group of changes.
    #[serde(default)]
    pub group: String,
    /// Whether the user agrees that an undo overwrites later changes.
    #[serde(default)]
    pub overwrite: bool,
    /// The workloads to restart after an undo, one on each line.
    #[serde(default)]
    pub restart: String,
    /// The master or node whose component is crashed.
    #[serde(default)]
    pub machine: String,
    /// Whether the crash ends the process.
    #[serde(default)]
    pub vital: bool,
    pub yaml: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// The HTML of the next dialog.
    Dialog(String),
    /// A sentence that confirms the change.
    Done(String),
    Error(String),
}

pub struct Step<'s> {
    pub client: &'s Client,
    pub id: ObjectId,
    pub form: &'s Form,
}

impl Step<'_> {
    /// Returns a dialog whose title is `verb` followed by the object.
    pub fn dialog(&self, verb: &str, base: &str, body: &Markup, buttons: &Markup) -> Outcome {
        let body = html! {
            (object_fields(&self.id))
            input type="hidden" name="base" value=(base);
            (body)
        };
        let title = format!("{verb} {}", self.id);
        dialog(&title, &self.id.namespace, &body, "Cancel", buttons)
    }
}

/// Returns a dialog. `namespace` may be empty, and `close` is the label of the button that closes the dialog.
pub fn dialog(title: &str, namespace: &str, body: &Markup, close: &str, buttons: &Markup) -> Outcome {
    let form = html! {
        form.stack data-action {
            div {
                h2 #dialog-title { (title) }
                @if !namespace.is_empty() { small { "Namespace " (namespace) } }
            }
            (body)
            p #dialog-error .notice.bad role="alert" {}
            footer.row { button type="button" data-close { (close) } (buttons) }
        }
    };
    Outcome::Dialog(form.into_string())
}

/// Returns the hidden field that passes an object to the next step.
pub fn selected_field(object: &Selected) -> Markup {
    html! { input type="hidden" name="objects" value=(object.encode()); }
}

/// Returns the warnings that the server has sent with a response.
pub fn warnings(response: &Response) -> Vec<String> {
    let headers = response.headers.get_all("warning").into_iter();
    headers
        .flat_map(|header| trierarch_kubectl::parse_warnings(&String::from_utf8_lossy(header.as_bytes())))
        .collect()
}
