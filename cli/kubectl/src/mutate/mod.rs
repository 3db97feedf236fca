//! Code shared by the commands that modify objects: dry runs, server-side validation and result messages.

mod change_cause;

use std::cell::Cell;
use std::sync::LazyLock;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use trierarch_client::{PatchKind, Request};
use trierarch_console::output::emit;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::{Session, escape};

use super::print::{OutputArgs, Printer, name};

/// The annotation that `--record` sets.
pub const CHANGE_CAUSE_ANNOTATION: &str = "kubernetes.io/change-cause";

/// This process's command line for `--record`. Its first use prints the deprecation notice.
static CHANGE_CAUSE: LazyLock<String> = LazyLock::new(|| {
    trierarch_console::output::note("Flag --record has been deprecated, --record will be removed in the future");

    let words: Vec<_> = std::env::args_os().collect();
    let words = crate::called_as_kubectl(&words).unwrap_or_default();
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    change_cause::format(&crate::command(), &words)
});

/// `--dry-run`.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct DryRunArgs {
    /// Dry-run mode: client prints what would be sent, server has the server validate the request without storing it
    #[arg(long = "dry-run", value_name = "none|client|server", num_args = 0..=1, require_equals = true, default_missing_value = "unchanged", default_value = "none")]
    dry_run: String,
}

/// The dry-run mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DryRun {
    /// The change is sent and stored.
    #[default]
    No,
    /// Nothing is sent.
    Client,
    /// The server validates the change but does not store it.
    Server,
}

impl DryRunArgs {
    /// Parses the value of `--dry-run`.
    ///
    /// # Errors
    /// Returns an error, worded as in kubectl, for an unknown value.
    pub fn parse(&self) -> anyhow::Result<DryRun> {
        Ok(match canonical(&self.dry_run) {
            "none" | "false" => DryRun::No,
            "client" => DryRun::Client,
            "server" => DryRun::Server,
            "unchanged" | "true" => {
                trierarch_console::output::note(
                    "W: --dry-run is deprecated and can be replaced with --dry-run=client.",
                );
                DryRun::Client
            }
            other => bail!("Invalid dry-run value ({other}). Must be \"none\", \"server\", or \"client\"."),
        })
    }
}

/// `--local`.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct LocalArgs {
    /// Print the result for the objects in the files, without contacting the server
    #[arg(long, bool_flag(false))]
    pub local: bool,
}

impl LocalArgs {
    /// Checks that the dry-run mode needs no server.
    ///
    /// # Errors
    /// Returns an error, worded as in kubectl, for `--local --dry-run=server`.
    pub fn check(&self, dry_run: DryRun) -> anyhow::Result<()> {
        ensure!(
            !self.local || dry_run != DryRun::Server,
            "cannot specify --local and --dry-run=server - did you mean --dry-run=client?"
        );
        Ok(())
    }
}

/// `--field-manager`.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ManagerArgs {
    /// Name to record as the owner of the changed fields; the default depends on the command
    #[arg(long, value_name = "NAME")]
    field_manager: Option<String>,
}

impl ManagerArgs {
    /// Returns the flag's value, or the command's default.
    pub fn or<'a>(&'a self, default: &'a str) -> &'a str {
        self.field_manager.as_deref().unwrap_or(default)
    }
}

/// `--record`.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct RecordArgs {
    /// Store this command line in the annotation kubernetes.io/change-cause (deprecated)
    #[arg(long, bool_flag(false), hide = true)]
    record: bool,
}

impl RecordArgs {
    /// Sets the change cause if the flag is given. Malformed metadata is left for the server to refuse.
    pub fn stamp(&self, object: &mut Value) {
        let can_hold_keys = |value: &Value| value.is_object() || value.is_null();
        let metadata = &object["metadata"];
        if self.record
            && [&*object, metadata, &metadata["annotations"]]
                .into_iter()
                .all(can_hold_keys)
        {
            object["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION] = CHANGE_CAUSE.as_str().into();
        }
    }

    /// Sets the change cause of a stored object if the flag is given, and returns the object.
    ///
    /// # Errors
    /// Returns the same errors as [`patch`].
    pub async fn record(&self, session: &Session, path: &str, query: &str, object: Value) -> anyhow::Result<Value> {
        if !self.record || object["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION] == CHANGE_CAUSE.as_str() {
            return Ok(object);
        }

        let mut change = json!({});
        self.stamp(&mut change);
        Box::pin(patch(session, path, query, PatchKind::Merge, &change)).await
    }
}

/// `--validate`.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ValidateArgs {
    /// How to handle unknown and duplicate fields: strict (reject the request), warn or ignore [default: strict]
    #[arg(long, value_name = "strict|warn|ignore", num_args = 0..=1, require_equals = true, default_missing_value = "strict")]
    validate: Option<String>,
}

impl ValidateArgs {
    /// Adds `fieldValidation` to the path of `--raw` if the flag is given.
    ///
    /// # Errors
    /// Returns the same errors as [`ValidateArgs::parse`].
    pub fn add_to(&self, path: &str) -> anyhow::Result<String> {
        if self.validate.is_none() {
            return Ok(path.to_owned());
        }
        let separator = if path.contains('?') { '&' } else { '?' };
        Ok(format!("{path}{separator}fieldValidation={}", self.parse()?))
    }

    /// Returns the value of the request's `fieldValidation` parameter.
    ///
    /// # Errors
    /// Returns an error, worded as in kubectl, for an unknown value.
    pub fn parse(&self) -> anyhow::Result<&'static str> {
        Ok(match canonical(self.validate.as_deref().unwrap_or("strict")) {
            "strict" | "true" => "Strict",
            "warn" => "Warn",
            "ignore" | "false" => "Ignore",
            other => {
                bail!("invalid - validate option {other:?}; must be one of: strict (or true), warn, ignore (or false)")
            }
        })
    }
}

/// Returns `true` or `false` for any spelling of a boolean, and other text unchanged.
fn canonical(text: &str) -> &str {
    match trierarch_primitives::boolean::parse(text) {
        Some(true) => "true",
        Some(false) => "false",
        None => text,
    }
}

/// Builds the query string of a write request other than a deletion.
pub fn query(dry_run: DryRun, manager: &str, validation: &str) -> String {
    let mut parts = Vec::new();
    if dry_run == DryRun::Server {
        parts.push("dryRun=All".to_owned());
    }
    if !manager.is_empty() {
        parts.push(format!("fieldManager={}", escape(manager)));
    }
    if !validation.is_empty() {
        parts.push(format!("fieldValidation={validation}"));
    }
    if parts.is_empty() {
        String::new()
    } else {
        format!("?{}", parts.join("&"))
    }
}

/// Creates an object in a collection and returns it as it was stored.
///
/// # Errors
/// Returns the same errors as [`Session::json`].
pub async fn create(session: &Session, collection: &str, query: &str, object: &Value) -> anyhow::Result<Value> {
    // A saved copy of an object has a resource version, which the server refuses in a new object.
    let mut object = object.clone();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    session
        .json(Request::json(
            http::Method::POST,
            format!("{collection}{query}"),
            &object,
        ))
        .await
}

/// Sends a patch and returns the updated object.
///
/// # Errors
/// Returns the same errors as [`Session::json`].
pub async fn patch(
    session: &Session,
    path: &str,
    query: &str,
    kind: PatchKind,
    patch: &Value,
) -> anyhow::Result<Value> {
    let mut request = Request::json(http::Method::PATCH, format!("{path}{query}"), patch);
    request.content_type = Some(kind.content_type().to_owned());
    session.json(request).await
}

/// Prints the result of an operation on objects, in the format that `-o` selects.
pub struct Report {
    printer: Option<Printer>,
    show_managed_fields: bool,
    dry_run: DryRun,
    printed_count: Cell<usize>,
}

impl Report {
    /// Creates a report for the given output flags.
    ///
    /// # Errors
    /// Returns an error if `-o` is not a valid output format.
    pub fn new(output: &OutputArgs, dry_run: DryRun) -> anyhow::Result<Self> {
        if output.is_wide() {
            bail!("unable to match a printer suitable for the output format \"wide\": this command prints no table");
        }
        Ok(Self {
            printer: output.printer()?,
            show_managed_fields: output.show_managed_fields,
            dry_run,
            printed_count: Cell::new(0),
        })
    }

    /// Whether objects themselves are printed.
    pub fn shows_objects(&self) -> bool {
        !matches!(self.printer, None | Some(Printer::Name))
    }

    /// Prints one object, or its name and the operation that was performed on it.
    ///
    /// # Errors
    /// Returns an error if formatting fails or standard output is closed.
    pub fn show(&self, object: &Value, operation: &str) -> anyhow::Result<()> {
        let Some(printer) = &self.printer else {
            return emit(&format!("{} {operation}{}\n", name::name(object), self.suffix()));
        };
        let mut text = printer.text(object, self.show_managed_fields, self.printed_count.get() == 0)?;
        if self.printed_count.replace(self.printed_count.get() + 1) > 0 && matches!(printer, Printer::Yaml) {
            text.insert_str(0, "---\n");
        }
        emit(&text)
    }

    /// Returns the message suffix: ` (dry run)`, ` (server dry run)` or an empty string.
    pub fn suffix(&self) -> &'static str {
        suffix(self.dry_run)
    }
}

/// Returns the message suffix: ` (dry run)`, ` (server dry run)` or an empty string.
pub fn suffix(dry_run: DryRun) -> &'static str {
    match dry_run {
        DryRun::No => "",
        DryRun::Client => " (dry run)",
        DryRun::Server => " (server dry run)",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_values_are_parsed() {
        let dry = |text: &str| {
            DryRunArgs {
                dry_run: text.to_owned(),
            }
            .parse()
        };
        assert_eq!(
            (dry("none").expect("fine"), dry("server").expect("fine")),
            (DryRun::No, DryRun::Server)
        );
        assert!(dry("x").is_err() && dry("").is_err());
        let validate = |text: &str| {
            ValidateArgs {
                validate: Some(text.to_owned()),
            }
            .parse()
        };
        assert_eq!(
            (validate("true").expect("fine"), validate("false").expect("fine")),
            ("Strict", "Ignore")
        );
        assert!(validate("x").is_err());
        assert_eq!(
            query(DryRun::Server, "k t", "Strict"),
            "?dryRun=All&fieldManager=k%20t&fieldValidation=Strict"
        );
        assert_eq!(query(DryRun::No, "", ""), "");
    }
}
