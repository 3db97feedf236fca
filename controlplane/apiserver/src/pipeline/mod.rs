//! The write pipeline, with one module per step: [`decode`], [`convert`], [`metadata`], [`validate`], [`admit`],
//! [`commit`], [`encode`].
//!
//! `attempt.rs` runs the steps between decoding and encoding in order. The other modules implement admission.

pub mod admit;
pub(crate) mod attempt;
pub mod commit;
pub mod convert;
pub mod decode;
pub mod encode;
pub(crate) mod evaluation;
mod inherited;
pub(crate) mod manager_versions;
pub mod metadata;
mod plugins;
pub(crate) mod priority;
mod ratchet;
pub(crate) mod review;
pub(crate) mod scale;
pub mod validate;
pub(crate) mod warnings;
pub(crate) mod write_snapshot;

// The folders only group the files. Their modules are used through these paths.
use self::plugins::certificates;
pub(crate) use self::plugins::quota_queues;
pub use self::plugins::{node_restriction, pod_admission, quota, role_escalation, service_ip};

use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use trierarch_api::{ApiError, FieldValidation, Problems, RequestFacts};
use trierarch_raft::Term;

use self::warnings::Warnings;
use crate::authenticate::identity::User;
use crate::clock::{self, Deadline};
use crate::message::request_info::Options;

/// The maximum length of a field manager's name.
const MANAGER_BYTES_MAX: usize = 128;

/// The context of one write.
pub struct Ctx {
    /// The user who makes the write.
    pub user: User,
    /// The client's `User-Agent`.
    pub agent: String,
    /// The API verb, such as `create`.
    pub verb: String,
    pub deadline: Deadline,
    /// The term in which a leader-only component started. The store rejects the write in any other term.
    pub fence: Option<Term>,
    /// The writer is a component of the leading master, and reads the local view instead of a confirmed snapshot.
    pub local: bool,
    /// Runs every step except the commit.
    pub dry_run: bool,
    /// The manager that will own the fields that the write sets.
    pub field_manager: String,
    /// How unknown fields are handled.
    pub validation: FieldValidation,
    /// Lets a server-side apply take over fields that other managers own.
    pub force: bool,
    /// The time at which the request arrived.
    pub now: Timestamp,
    /// Whether the client set `field_manager` and `validation`. Admission sees only the options that were set.
    pub(crate) has_explicit_manager: bool,
    pub(crate) has_explicit_validation: bool,
    /// The subresource in the request path.
    pub(crate) subresource: String,
    /// The request holds a [reserved slot](crate::limits::reserved).
    pub(crate) is_reserved: bool,
    pub(crate) warnings: Arc<Mutex<Warnings>>,
    pub(crate) audit_notes: crate::audit::Notes,
}

impl Ctx {
    /// Creates the context from the options of a request.
    ///
    /// # Errors
    /// Returns 422 if an option is invalid.
    pub fn new(user: User, agent: &str, verb: &str, options: &Options, deadline: Deadline) -> Result<Self, ApiError> {
        let validation = match options.text("fieldValidation") {
            "" | "Warn" => FieldValidation::Warn,
            "Ignore" => FieldValidation::Ignore,
            "Strict" => FieldValidation::Strict,
            other => {
                return Err(invalid_option(
                    verb,
                    "fieldValidation",
                    other,
                    &["", "Ignore", "Strict", "Warn"],
                ));
            }
        };
        let mut dry_run = false;
        for value in options.all("dryRun") {
            match value {
                "" => {}
                "All" => dry_run = true,
                _ => {
                    let mut problems = Problems::default();
                    problems.not_supported(&trierarch_api::Path::new("dryRun"), options.all("dryRun"), &["All"]);
                    return Err(invalid_options(verb, &problems));
                }
            }
        }
        let manager = match options.text("fieldManager") {
            "" => manager_from_user_agent(agent),
            named => named.to_owned(),
        };
        let path = trierarch_api::Path::new("fieldManager");
        let mut problems = Problems::default();
        if manager.len() > MANAGER_BYTES_MAX {
            problems.too_long(&path, MANAGER_BYTES_MAX);
        }
        if let Some(at) = manager.chars().position(char::is_control) {
            let why = format!("should only contain printable characters, found {at}th character to be unprintable");
            problems.invalid(&path, manager.as_str(), why);
        }
        if !problems.is_empty() {
            return Err(invalid_options(verb, &problems));
        }
        Ok(Self {
            user,
            agent: agent.to_owned(),
            verb: verb.to_owned(),
            deadline,
            fence: None,
            local: false,
            dry_run,
            field_manager: manager,
            validation,
            has_explicit_manager: !options.text("fieldManager").is_empty(),
            has_explicit_validation: !options.text("fieldValidation").is_empty(),
            force: options.flag("force"),
            now: clock::now_seconds(),
            subresource: String::new(),
            is_reserved: false,
            warnings: Arc::default(),
            audit_notes: crate::audit::Notes::default(),
        })
    }

    /// Adds a warning to the response.
    pub fn warn(&self, text: impl Into<String>) {
        self.warnings.lock().add(&text.into());
    }

    /// Adds an annotation to the request's audit events. It is also written to the master's log, because the writes of
    /// controllers have no audit events.
    pub(crate) fn audit(&self, namespace: &str, name: &str, key: &str, value: &str) {
        const BYTES_MAX: usize = 10 << 10;
        self.audit_notes.annotate(key, value);
        let [key, value] = [key, value].map(|text| &text[..text.floor_char_boundary(BYTES_MAX)]);
        tracing::info!(user = ?self.user.name, verb = self.verb, ?namespace, ?name, ?key, ?value, "Audited a request");
    }

    /// Returns the warnings that have been added.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().to_vec()
    }

    /// Returns the request information that is available to the rules of a kind.
    pub fn facts(&self) -> RequestFacts {
        RequestFacts {
            user: self.user.name.clone(),
            groups: self.user.groups.clone(),
            now: self.now,
        }
    }
}

/// Derives a field manager name from the program name in a `User-Agent`.
fn manager_from_user_agent(agent: &str) -> String {
    let mut manager = String::new();
    for character in agent
        .split('/')
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|character| !character.is_control())
    {
        if manager.len() + character.len_utf8() > MANAGER_BYTES_MAX {
            break;
        }
        manager.push(character);
    }
    manager
}

fn invalid_option(verb: &str, option: &str, value: &str, supported: &[&str]) -> ApiError {
    let mut problems = Problems::default();
    problems.not_supported(&trierarch_api::Path::new(option), value, supported);
    invalid_options(verb, &problems)
}

/// Returns the 422 error for invalid request options.
pub(crate) fn invalid_options(verb: &str, problems: &Problems) -> ApiError {
    let name = match verb {
        "create" => "CreateOptions",
        "update" => "UpdateOptions",
        "patch" => "PatchOptions",
        "list" | "watch" => "ListOptions",
        _ => "DeleteOptions",
    };
    let kind = trierarch_api::Kind::cluster("meta.k8s.io", "v1", name, "", "");
    ApiError::invalid(&kind, "", problems)
}
