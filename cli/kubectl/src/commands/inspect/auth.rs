//! `auth`: shows the current user's permissions and identity, and dispatches `auth reconcile`.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::Request;
use trierarch_console::exit::Exit;
use trierarch_console::output::{emit, line, note};
use trierarch_console::tabs;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use crate::commands::access::reconcile;
use crate::mutate::{DryRun, Report};
use crate::print::OutputArgs;

/// Arguments of `auth`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl auth can-i delete pods                         print yes or no, and set the exit code
  kubectl auth can-i get pods/log --as=system:serviceaccount:shop:web
  kubectl auth can-i --list -n shop
  kubectl auth reconcile -f roles.yaml
  kubectl auth whoami")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Check whether an action is allowed
    CanI {
        /// Action to check: VERB followed by TYPE, TYPE/NAME or a non-resource URL such as /metrics
        words: Vec<String>,
        /// List all allowed actions
        #[arg(long, bool_flag(false))]
        list: bool,
        /// Print no result; only set the exit code
        #[arg(short, long, bool_flag(false))]
        quiet: bool,
        /// Subresource to check, such as log or scale
        #[arg(long, default_value = "")]
        subresource: String,
        /// Check the action in all namespaces
        #[arg(short = 'A', long, bool_flag(false))]
        all_namespaces: bool,
        /// With --list, omit the header line
        #[arg(long, bool_flag(false))]
        no_headers: bool,
    },
    /// Print the user that the server authenticates you as
    Whoami(OutputArgs),
    /// Create roles and bindings from files, or add the rules and subjects that they lack
    Reconcile(reconcile::Args),
}

/// Runs `kubectl auth`.
///
/// # Errors
/// Returns errors worded as in kubectl, or [`Exit`] if `can-i` finds that the action is not allowed.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    match args.action {
        Action::CanI {
            list: true,
            no_headers,
            words,
            quiet,
            subresource,
            all_namespaces,
        } => {
            if quiet || all_namespaces || !subresource.is_empty() || !words.is_empty() {
                bail!("--list cannot be used with arguments, --quiet, --all-namespaces or --subresource");
            }
            list_permissions(session, no_headers).await
        }
        Action::CanI {
            words,
            quiet,
            subresource,
            all_namespaces,
            ..
        } => {
            let allowed = check_access(session, &words, &subresource, all_namespaces, quiet).await?;
            if allowed { Ok(()) } else { Err(Exit(1).into()) }
        }
        Action::Whoami(output) => whoami(session, &output).await,
        Action::Reconcile(args) => Box::pin(reconcile::run(session, args)).await,
    }
}

async fn check_access(
    session: &Session,
    words: &[String],
    subresource: &str,
    all_namespaces: bool,
    quiet: bool,
) -> anyhow::Result<bool> {
    let [verb, target, rest @ ..] = words else {
        bail!(
            "you must specify two arguments: verb resource or verb resource/resourceName.\nSee 'kubectl auth can-i -h' for help and examples."
        )
    };
    let spec = if target.starts_with('/') {
        anyhow::ensure!(
            subresource.is_empty(),
            "--subresource can not be used with NonResourceURL"
        );
        json!({"nonResourceAttributes": {"path": target, "verb": verb}})
    } else {
        let (word, mut name) = target
            .split_once('/')
            .map_or((target.as_str(), String::new()), |(word, name)| (word, name.to_owned()));
        if name.is_empty()
            && let [given, ..] = rest
        {
            name = given.clone();
        }
        let discovery = session.discovery().await?;
        let (group, plural, namespaced) = if word == "*" {
            ("*".to_owned(), "*".to_owned(), true)
        } else {
            match discovery.resource(word) {
                Ok(found) => (found.group.clone(), found.plural.clone(), found.namespaced),
                // These exist only in rules for impersonation.
                Err(_none) if matches!(word, "users" | "groups") => (String::new(), word.to_owned(), true),
                Err(_none) => {
                    note(format!("Warning: the server doesn't have a resource type '{word}'\n"));
                    (String::new(), word.to_owned(), true)
                }
            }
        };
        if !namespaced && !quiet && !all_namespaces {
            let group_suffix = if group.is_empty() {
                String::new()
            } else {
                format!(" in group '{group}'")
            };
            note(format!(
                "Warning: resource '{plural}' is not namespace scoped{group_suffix}\n"
            ));
        }
        let namespace = if all_namespaces {
            String::new()
        } else {
            session.namespace.clone()
        };
        let mut attributes = json!({"verb": verb, "resource": plural, "namespace": namespace});
        for (field, value) in [
            ("group", group.as_str()),
            ("name", name.as_str()),
            ("subresource", subresource),
        ] {
            if !value.is_empty() {
                attributes[field] = json!(value);
            }
        }
        json!({"resourceAttributes": attributes})
    };
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec});
    let response = session
        .json(Request::json(
            http::Method::POST,
            "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
            &review,
        ))
        .await?;
    let status = &response["status"];
    let allowed = status["allowed"] == true;
    if !quiet {
        let mut text = if allowed { "yes" } else { "no" }.to_owned();
        if !allowed {
            if let Some(reason) = status["reason"].as_str().filter(|reason| !reason.is_empty()) {
                text.push_str(&format!(" - {reason}"));
            }
            if let Some(problem) = status["evaluationError"].as_str().filter(|problem| !problem.is_empty()) {
                text.push_str(&format!(" - {problem}"));
            }
        }
        line(text)?;
    }
    Ok(allowed)
}

async fn list_permissions(session: &Session, no_headers: bool) -> anyhow::Result<()> {
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": {"namespace": session.namespace}});
    let response = session
        .json(Request::json(
            http::Method::POST,
            "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews",
            &review,
        ))
        .await?;
    if response["status"]["incomplete"] == true {
        note(format!(
            "warning: the list may be incomplete: {}",
            response["status"]["evaluationError"].as_str().unwrap_or_default()
        ));
    }
    emit(&rules_table(&response["status"], no_headers))
}

fn rules_table(status: &Value, no_headers: bool) -> String {
    let mut text = if no_headers {
        String::new()
    } else {
        "Resources\tNon-Resource URLs\tResource Names\tVerbs\n".to_owned()
    };
    let all = ["resourceRules", "nonResourceRules"]
        .iter()
        .flat_map(|part| status[part].as_array().into_iter().flatten());
    for line in crate::describe::rules::lines(all) {
        text.push_str(&format!("{}\n", line.cells().join("\t")));
    }
    tabs::align(&text, 6, 3)
}

async fn whoami(session: &Session, output: &OutputArgs) -> anyhow::Result<()> {
    let report = Report::new(output, DryRun::No)?;
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let response = session
        .json(Request::json(
            http::Method::POST,
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            &review,
        ))
        .await?;
    if report.shows_objects() {
        return report.show(&response, "");
    }
    anyhow::ensure!(
        output.output.as_deref() != Some("name"),
        "a SelfSubjectReview has no name: use another output format"
    );

    let user = &response["status"]["userInfo"];
    let list = |value: &Value| {
        value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect::<Vec<_>>()
            .join(" ")
    };
    let mut text = format!(
        "ATTRIBUTE\tVALUE\nUsername\t{}\n",
        user["username"].as_str().unwrap_or_default()
    );
    if let Some(uid) = user["uid"].as_str().filter(|uid| !uid.is_empty()) {
        text.push_str(&format!("UID\t{uid}\n"));
    }
    if user["groups"].is_array() {
        text.push_str(&format!("Groups\t[{}]\n", list(&user["groups"])));
    }
    for (key, values) in user["extra"].as_object().into_iter().flatten() {
        text.push_str(&format!("Extra: {key}\t[{}]\n", list(values)));
    }
    emit(&tabs::align(&text, 6, 3))
}
