//! Explains why the API server refuses the pods of a controller.

use serde_json::{Value, json};
use trierarch_api::json::{items, str_field};

use super::quota;
use super::traffic::selection::lacks_ready_pods;
use crate::finding::{Cause, Finding, Fix, ObjectRef};
use crate::fixes::container_patches;
use crate::snapshot::item::Item;
use crate::text::{self, between, quoted_after};
use crate::view::{Lookup, View};

const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";
/// The violations that the level `restricted` adds and that a security context can remove.
const HARDENING: [&str; 4] = [
    "allowPrivilegeEscalation != false",
    "unrestricted capabilities",
    "runAsNonRoot != true",
    "seccompProfile",
];
const NOBODY: i64 = 65534;

/// Returns `None` if the cause of the error has been removed, and the controller only has to try again.
pub(super) fn explain<'a>(view: &View<'a>, controller: &'a Item, error: &str) -> Option<Finding> {
    view.admit_suspect()?;
    let error = error.trim_start_matches("Error creating: ");
    let error = error.split_once(" is forbidden: ").map_or(error, |(_, reason)| reason);
    let finding = if let Some(name) = quoted_after(error, "failed calling webhook") {
        failing_webhook(view, controller, name)
    } else if error.starts_with("exceeded quota: ") {
        quota::exceeded(view, controller, error)
    } else if error.starts_with("failed quota: ") {
        quota::unspecified(view, controller, error)
    } else if error.contains(" usage per ") || error.contains(" ratio per ") {
        quota::limit_range(view, controller, error)
    } else if error.starts_with("violates PodSecurity") {
        pod_security(view, controller, error)
    } else if error.starts_with("error looking up service account") {
        service_account(view, controller, quoted_after(error, "serviceaccount")?)
    } else if [
        "status unknown for quota",
        "being terminated",
        "already exists",
        "no quorum",
    ]
    .iter()
    .any(|passing| error.contains(passing))
    {
        None
    } else {
        let workload = view.workload(controller);
        let finding = Finding::new(
            Cause::AdmissionDenied,
            workload.reference(),
            format!("its pods are refused: {error}"),
        );
        Some(finding.fixed_by(super::rollout::roll_back(view, workload)))
    };
    // Each violation of Pod Security gets a line of its own.
    let evidence = format!("Creating a pod failed: {error}");
    Some(finding?.because_all(evidence.split_inclusive("), ").map(str::to_owned)))
}

fn service_account<'a>(view: &View<'a>, controller: &'a Item, name: &str) -> Option<Finding> {
    let namespace = &controller.namespace;
    // A controller creates the default account.
    if name == "default" || !text::is_name(name) || view.get("ServiceAccount", namespace, name).found().is_some() {
        return None;
    }
    let near = view.nearest("ServiceAccount", namespace, name);
    let fix = match near {
        Some(near) => view
            .change_spec(
                controller,
                &format!("Use the service account {near}."),
                json!({"serviceAccountName": near}),
            )
            .map(|fix| fix.warn("The pods get the rights of that account.")),
        None => Some(Fix::new(
            "Create the service account.",
            view.kubectl(namespace, &["create", "serviceaccount", name]),
        )),
    };
    let summary = format!("service account {name:?} does not exist{}", text::suggestion(near));
    Some(
        Finding::new(
            Cause::ServiceAccountMissing,
            view.workload(controller).reference(),
            summary,
        )
        .fixed_by(fix),
    )
}

fn failing_webhook<'a>(view: &View<'a>, controller: &'a Item, name: &str) -> Option<Finding> {
    let summary = format!("no pod can be created because calls to the webhook {name:?} fail");
    let lists = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"].map(|kind| view.list(kind, ""));
    let found = lists.into_iter().flatten().flatten().find_map(|configuration| {
        let is_blocking = |webhook: &&Value| webhook["name"] == name && webhook["failurePolicy"] != "Ignore";
        Some((
            configuration,
            items(configuration.json(), "webhooks").find(is_blocking)?,
        ))
    });
    let Some((configuration, webhook)) = found else {
        let finding = Finding::new(Cause::WebhookFailing, view.workload(controller).reference(), summary);
        return lists
            .iter()
            .any(Option::is_none)
            .then(|| finding.because("An administrator must repair the webhook."));
    };
    let patch = json!({"webhooks": [{"name": name, "failurePolicy": "Ignore"}]});
    let fix = Fix::new(
        "Repair the webhook's server. If that must wait, ignore its failures.",
        view.patch(&configuration.reference(), &patch),
    )
    .warn("This weakens security: while the webhook is down, objects are admitted without its checks.");
    let [namespace, service] = ["namespace", "name"].map(|field| str_field(&webhook["clientConfig"]["service"], field));
    let server = text::is_name(namespace).then(|| {
        if view.get("Service", namespace, service).is_missing() {
            format!("Its Service {namespace}/{service} does not exist.")
        } else {
            format!(
                "To check its server, run: {}",
                view.cluster_command("why", namespace, &[&format!("service/{service}")])
            )
        }
    });
    // A tenant can create events, so an event alone must not lead an administrator to disable a webhook.
    let condition = str_field(controller.condition("ReplicaFailure"), "message");
    let is_confirmed =
        quoted_after(condition, "failed calling webhook") == Some(name) || is_down(view, namespace, service);
    let doubt = "Only an event reports this, and users can create events. Check the webhook's server.";
    Some(
        Finding::new(Cause::WebhookFailing, configuration.reference(), summary)
            .because_all(server)
            .because_all((!is_confirmed).then(|| doubt.to_owned()))
            .fixed_by(is_confirmed.then_some(fix)),
    )
}

/// Returns whether a Service is known to be missing or to have no ready pod.
fn is_down(view: &View<'_>, namespace: &str, name: &str) -> bool {
    if !text::is_name(namespace) {
        return false;
    }
    match view.get("Service", namespace, name) {
        Lookup::Found(service) => lacks_ready_pods(view, service),
        Lookup::Missing => true,
        Lookup::Unknown => false,
    }
}

fn pod_security<'a>(view: &View<'a>, controller: &'a Item, error: &str) -> Option<Finding> {
    let level = between(error, "PodSecurity \"", ":")?;
    let namespace = view.namespace(&controller.namespace).found();
    if namespace.is_some_and(|namespace| namespace["metadata"]["labels"][ENFORCE_LABEL] != level) {
        return None;
    }
    let violations: Vec<&str> = error
        .split_once("\": ")?
        .1
        .split("), ")
        .filter_map(|part| part.split(" (").next())
        .collect();
    let fix = comply(view, controller, &violations).unwrap_or_else(|| {
        let namespace = ObjectRef::new("Namespace", "", &controller.namespace).to_string();
        let needs_only_baseline = violations
            .iter()
            .all(|name| HARDENING.contains(name) || *name == "runAsUser=0");
        let label = format!(
            "{ENFORCE_LABEL}={}",
            if needs_only_baseline { "baseline" } else { "privileged" }
        );
        let description = "Remove these settings from the pods. If the pods need them, lower the namespace's level.";
        Fix::new(
            description,
            view.kubectl("", &["label", "--overwrite", &namespace, &label]),
        )
        .warn("This weakens security for every pod in the namespace.")
    });
    let summary = format!(
        "its pods violate the Pod Security level {level:?}: {}",
        text::list(&violations)
    );
    Some(
        Finding::new(
            Cause::PodSecurityViolated,
            view.workload(controller).reference(),
            summary,
        )
        .fixed_by(fix),
    )
}

/// Returns a fix that removes all violations from the pods, if that is possible without removing volumes or ports.
fn comply<'a>(view: &View<'a>, controller: &'a Item, violations: &[&str]) -> Option<Fix> {
    let spec = &view.workload(controller).template()["spec"];
    let mut context = Value::Null;
    for violation in violations {
        match *violation {
            "privileged" => context["privileged"] = false.into(),
            "allowPrivilegeEscalation != false" => context["allowPrivilegeEscalation"] = false.into(),
            "unrestricted capabilities" => context["capabilities"] = json!({"add": null, "drop": ["ALL"]}),
            "non-default capabilities" => context["capabilities"] = json!({"add": null}),
            "runAsNonRoot != true" => context["runAsNonRoot"] = true.into(),
            "seccompProfile" => context["seccompProfile"] = json!({"type": "RuntimeDefault"}),
            "host namespaces" => {}
            _ => return None,
        }
    }
    let mut patch = container_patches(spec, &|_| {
        context.is_object().then(|| json!({"securityContext": context}))
    });
    if context["runAsNonRoot"] == true && spec["securityContext"]["runAsUser"].is_null() {
        patch["securityContext"]["runAsUser"] = NOBODY.into();
    }
    for field in ["hostNetwork", "hostPID", "hostIPC"]
        .into_iter()
        .filter(|field| spec[*field] == true)
    {
        patch[field] = false.into();
    }
    view.change_spec(
        controller,
        "Run the pods without these privileges, if the program works without them.",
        patch,
    )
}
