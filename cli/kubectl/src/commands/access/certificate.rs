//! `certificate approve` and `certificate deny`: decide on CertificateSigningRequests.

use anyhow::ensure;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::json::{at, items};
use trierarch_client::Request;
use trierarch_console::output::line;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::mutate::{DryRun, Report};
use crate::print::OutputArgs;
use crate::select::FetchedObject;
use crate::{errors, named};

const RESOURCE: &str = "certificatesigningrequests.certificates.k8s.io";
const RETRIES_MAX: u32 = 10;

/// Arguments of `certificate`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl describe csr alice                 check which identity is requested
  kubectl certificate approve alice
  kubectl certificate deny -f request.yaml")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Allow the signer to issue the requested certificates
    Approve(RequestArgs),
    /// Refuse the requested certificates
    Deny(RequestArgs),
}

#[derive(clap::Args, Debug)]
struct RequestArgs {
    /// Names of the CertificateSigningRequests
    names: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    #[command(flatten)]
    output: OutputArgs,
    /// Send the update even if the request already has this decision
    #[arg(long, bool_flag(false))]
    force: bool,
}

struct Decision {
    verb: &'static str,
    condition: &'static str,
    opposite: &'static str,
    reason: &'static str,
}

const APPROVAL: Decision = Decision {
    verb: "approve",
    condition: "Approved",
    opposite: "Denied",
    reason: "KubectlApprove",
};
const DENIAL: Decision = Decision {
    verb: "deny",
    condition: "Denied",
    opposite: "Approved",
    reason: "KubectlDeny",
};

/// Runs `kubectl certificate`.
///
/// # Errors
/// Returns the errors for all requests. One failure does not stop the others.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let (decision, args) = match args.action {
        Action::Approve(args) => (APPROVAL, args),
        Action::Deny(args) => (DENIAL, args),
    };
    ensure!(
        !args.names.is_empty() || !args.files.is_empty(),
        "one or more CSRs must be specified as <name> or -f <filename>"
    );
    let report = Report::new(&args.output, DryRun::No)?;

    let (found, mut failures) = named::find(session, RESOURCE, &args.names, &args.files).await?;
    if found.is_empty() && failures.is_empty() {
        return line("No resources found");
    }

    for target in &found {
        match Box::pin(decision.store(session, target, args.force)).await {
            Ok(()) => report.show(&target.object, &decision.condition.to_lowercase())?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

impl Decision {
    async fn store(&self, session: &Session, target: &FetchedObject, force: bool) -> anyhow::Result<()> {
        ensure!(
            target.resource.group_resource() == RESOURCE,
            "can only handle CertificateSigningRequest.certificates.k8s.io objects, got {}",
            target.resource.kind
        );

        let mut object = target.object.clone();
        let mut retries = 0;
        while self.add_to(&mut object)? || force {
            let request = Request::json(http::Method::PUT, format!("{}/approval", target.path()), &object);
            match session.send(request).await {
                Err(error) if errors::has_reason(&error, Reason::Conflict) && retries < RETRIES_MAX => retries += 1,
                outcome => return outcome.map(drop),
            }

            object = session.get(&target.path()).await?;
            ensure!(
                object["metadata"]["uid"] == target.object["metadata"]["uid"],
                "{} was replaced by another request",
                target.title()
            );
        }
        Ok(())
    }

    /// Adds the condition, and returns whether it was missing. The server adds the times.
    fn add_to(&self, request: &mut Value) -> anyhow::Result<bool> {
        let has = |name: &str| items(&request["status"], "conditions").any(|condition| condition["type"] == name);
        ensure!(
            !has(self.opposite),
            "certificate signing request {:?} is already {}",
            at(request, "/metadata/name"),
            self.opposite
        );
        if has(self.condition) {
            return Ok(false);
        }

        let message = format!(
            "This CSR was {} by kubectl certificate {}.",
            self.condition.to_lowercase(),
            self.verb
        );
        let condition = json!({"type": self.condition, "status": "True", "reason": self.reason, "message": message});
        request["status"]["conditions"] = items(&request["status"], "conditions")
            .cloned()
            .chain([condition])
            .collect();
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_is_final() {
        let mut request = json!({});

        assert!(APPROVAL.add_to(&mut request).unwrap());
        assert!(!APPROVAL.add_to(&mut request).unwrap());
        assert!(DENIAL.add_to(&mut request).is_err());
    }
}
