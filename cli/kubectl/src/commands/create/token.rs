//! `create token`.

use anyhow::bail;
use serde_json::json;
use trierarch_console::duration;
use trierarch_console::output::{emit, note};
use trierarch_session::{Session, escape};

use crate::mutate::{DryRun, Report};
use crate::print::OutputArgs;

/// Arguments of `create token`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Name of the service account
    pub name: String,
    /// Requested lifetime of the token, such as 10m or 1h; 0s uses the server's default
    #[arg(long, default_value = "0s")]
    pub duration: String,
    /// Audience of the token (may be repeated)
    #[arg(long)]
    pub audience: Vec<String>,
    /// Kind of the object to bind the token to: Pod, Secret or Node
    #[arg(long)]
    pub bound_object_kind: Option<String>,
    /// Name of the object to bind the token to
    #[arg(long)]
    pub bound_object_name: Option<String>,
    /// UID of the object to bind the token to
    #[arg(long)]
    pub bound_object_uid: Option<String>,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Requests a service account token and prints it.
///
/// # Errors
/// Returns an error if the flags are invalid or the server rejects the request.
pub async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let printer = args.output.printer()?;
    let report = Report::new(&args.output, DryRun::No)?;
    if args.audience.iter().any(String::is_empty) {
        bail!("--audience must not be an empty string");
    }

    let seconds = duration::parse(&args.duration)?.as_secs();
    let mut spec = json!({});
    if seconds > 0 {
        spec["expirationSeconds"] = json!(seconds);
    }
    if !args.audience.is_empty() {
        spec["audiences"] = json!(args.audience);
    }
    if let Some(kind) = &args.bound_object_kind {
        let Some(name) = &args.bound_object_name else {
            bail!("--bound-object-name is required if --bound-object-kind is provided")
        };
        let version = match kind.as_str() {
            "Pod" | "Secret" | "Node" => "v1",
            _ => bail!("supported --bound-object-kind values are Node, Pod, Secret"),
        };
        spec["boundObjectRef"] =
            json!({"kind": kind, "apiVersion": version, "name": name, "uid": args.bound_object_uid});
    } else if args.bound_object_name.is_some() || args.bound_object_uid.is_some() {
        bail!("--bound-object-name can only be set if --bound-object-kind is provided");
    }
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    let path = format!(
        "/api/v1/namespaces/{}/serviceaccounts/{}/token",
        session.namespace,
        escape(&trierarch_session::path_segment::Name::new(&args.name)?)
    );
    let response = session
        .json(trierarch_client::Request::json(http::Method::POST, path, &request))
        .await
        .map_err(|error| match crate::errors::as_api_error(&error) {
            Some(api_error) => anyhow::anyhow!("failed to create token: {}", api_error.message),
            None => error,
        })?;

    let Some(token) = response["status"]["token"].as_str() else {
        bail!("failed to create token: no token in server response")
    };
    if printer.is_some() {
        return report.show(&response, "created");
    }
    if response["status"]["expirationTimestamp"].is_null() {
        note("Warning: the token never expires");
    }
    emit(&format!("{token}\n"))
}
