//! Carries out a plan with ordinary create and update requests.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use trierarch_api::json::{items, str_field, unset};
use trierarch_api::{ApiError, Reason};
use trierarch_client::warning::parse_warnings;
use trierarch_client::{Client, Error as ClientError, PatchKind, Request};

use crate::content::{apply_difference, group_kind, is_same};
use crate::error::Error;
use crate::namespace::{Stage, is_default_account, is_unmodified_account};
use crate::plan::{Plan, Step};
use crate::target::Target;
use crate::{kept, managers, prepare, read, recreate};

const WRITE_QUERY: &str = "?fieldManager=trierarch-undo";
/// How often a write is attempted if it races with a status update, or if the server is briefly unable to accept it.
const ATTEMPTS: u32 = 10;
/// The delay after the first such refusal. It grows by this much with each attempt.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The UIDs of the restored objects, by group and kind, namespace and name.
type Uids<'a> = BTreeMap<((&'a str, &'a str), Option<&'a str>, &'a str), Value>;

/// What the writes have achieved so far.
#[derive(Default)]
struct Progress {
    restored: Vec<String>,
    failures: Vec<String>,
    total: usize,
    /// Whether a failure has made the remaining writes unsafe or pointless.
    is_stopped: bool,
}

struct Writer<'a> {
    client: &'a Client,
    warn: &'a (dyn Fn(String) + Sync),
    is_dry_run: bool,
}

/// The result of a step.
struct Written {
    uid: Value,
    /// What happened, in words that follow the object's name.
    outcome: String,
}

/// Sends the plan's writes as server-side dry runs. The contents of a namespace are not checked, because they depend on
/// the namespace and on each other.
/// The server's warnings are passed to `warn`.
///
/// # Errors
/// Returns the first error that [`execute_with_warnings`] would meet.
pub async fn check_with_warnings(client: &Client, plan: &Plan, warn: &(dyn Fn(String) + Sync)) -> Result<(), Error> {
    let writer = Writer {
        client,
        warn,
        is_dry_run: true,
    };
    for step in &plan.steps {
        if (!plan.target.is_namespace() || step.target.namespace.is_none()) && !kept::awaits_approval(&plan.steps, step)
        {
            Box::pin(writer.write(step)).await?;
        }
    }
    Ok(())
}

/// Carries out a plan, and returns a line for each restored object.
///
/// If the server refuses one object of a namespace, the others are still restored, unless they would then run without
/// their network policies, volumes or limits.
/// The server's warnings, such as that a host name now belongs to another namespace, are passed to `warn`.
///
/// # Errors
/// Returns [`Error::Changed`] if the object has changed since [`crate::prepare`], [`Error::Incomplete`] if only a part
/// of a namespace was restored, or the error of a request.
pub async fn execute_with_warnings(
    client: &Client,
    plan: &Plan,
    warn: &(dyn Fn(String) + Sync),
) -> Result<Vec<String>, Error> {
    Box::pin(write_steps(client, &plan.steps, &plan.resume_command(), warn)).await
}

/// Sends dry runs of the steps that do not need a namespace which an earlier step creates.
pub(crate) async fn check_steps(client: &Client, steps: &[Step], warn: &(dyn Fn(String) + Sync)) -> Result<(), Error> {
    let writer = Writer {
        client,
        warn,
        is_dry_run: true,
    };
    let namespaces = steps.iter().filter(|step| step.creates_namespace());
    let missing: Vec<&String> = namespaces.map(|step| &step.target.name).collect();
    for (index, step) in steps.iter().enumerate() {
        if step
            .target
            .namespace
            .as_ref()
            .is_some_and(|name| missing.contains(&name))
            || kept::awaits_approval(steps, step)
        {
            continue;
        }
        let is_optional = steps.len() > 1 && step.before.is_none() && !step.creates_namespace();
        match Box::pin(writer.write(step)).await {
            Err(error) if is_optional && concerns_one_object(&error) => {
                let condition = if index == 0 {
                    ""
                } else {
                    ", unless it only lacks another restored object"
                };
                warn(format!("{} will be refused{condition}: {error}", step.target));
            }
            result => drop(result?),
        }
    }
    Ok(())
}

/// Writes the steps, and then the objects of the definitions among them.
pub(crate) async fn write_steps(
    client: &Client,
    steps: &[Step],
    resume_command: &str,
    warn: &(dyn Fn(String) + Sync),
) -> Result<Vec<String>, Error> {
    let writer = Writer {
        client,
        warn,
        is_dry_run: false,
    };
    let mut progress = Progress::default();
    Box::pin(writer.write_all(steps, &mut progress)).await?;
    for Step { target, before, .. } in steps {
        if progress.is_stopped || before.is_some() || !target.is_definition() {
            continue;
        }
        match Box::pin(wait_for_objects(client, target)).await {
            Ok(objects) => {
                objects.warnings.into_iter().for_each(warn);
                Box::pin(writer.write_all(&objects.steps, &mut progress)).await?;
            }
            Err(error) => progress.failures.push(format!("the objects of {target}: {error}")),
        }
    }
    if progress.failures.is_empty() {
        return Ok(progress.restored);
    }
    Err(Error::Incomplete {
        restored: progress.restored,
        failures: progress.failures,
        total: progress.total,
        advice: format!("remove the cause, and then restore the rest with `{resume_command}`"),
    })
}

/// Plans the objects of a restored definition, once the server serves their resource.
async fn wait_for_objects(client: &Client, definition: &Target) -> Result<Plan, Error> {
    let mut attempt = 1;
    loop {
        match Box::pin(prepare::objects_of_definition(client, definition)).await {
            Err(Error::Unsupported(_)) if attempt < 2 * ATTEMPTS => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY * attempt).await;
        attempt += 1;
    }
}

/// Returns whether the writes of other objects can succeed after this error. That includes 500, which a webhook causes
/// if its own Deployment has not been restored yet.
fn concerns_one_object(error: &Error) -> bool {
    match error {
        Error::Request(error) => error
            .reason()
            .is_some_and(|reason| !matches!(reason.code(), 401 | 429 | 503 | 504)),
        other => matches!(other, Error::Changed(_) | Error::NamespaceMissing(_)),
    }
}

/// Returns whether an owner reference waits for the UID of an object that the plan creates.
fn is_pending(reference: &Value) -> bool {
    reference["uid"] == ""
}

/// Adds the owner references that had to wait until their owners existed.
async fn link_owners(client: &Client, step: &Step, uids: &Uids<'_>) -> Result<(), Error> {
    let mut references: Vec<Value> = items(&step.after["metadata"], "ownerReferences").cloned().collect();
    let namespace = step.target.namespace.as_deref();
    let uid = uids
        .get(&(step.target.group_kind(), namespace, step.target.name.as_str()))
        .cloned();
    if uid.is_none() || !references.iter().any(is_pending) {
        return Ok(());
    }
    for reference in &mut references {
        let find = |namespace: Option<&str>| {
            uids.get(&(group_kind(reference), namespace, str_field(reference, "name")))
                .cloned()
        };
        let owner = find(namespace).or_else(|| find(None));
        if let Some(owner) = owner {
            reference["uid"] = owner;
        }
    }
    references.retain(|reference| !is_pending(reference));
    let patch = json!({"metadata": {"uid": uid, "ownerReferences": references}});
    client
        .patch::<Value>(&(step.target.path() + WRITE_QUERY), PatchKind::Merge, &patch)
        .await?;
    Ok(())
}

impl Writer<'_> {
    /// Writes the steps in order. Fails only if the very first write fails and nothing can follow it.
    async fn write_all(&self, steps: &[Step], progress: &mut Progress) -> Result<(), Error> {
        let (is_first_plan, is_single) = (progress.total == 0, steps.len() == 1);
        progress.total += steps.len();
        let mut uids = Uids::new();
        for (index, step @ Step { target, .. }) in steps.iter().enumerate() {
            match Box::pin(self.write(step)).await {
                Ok(Written { uid, outcome }) => {
                    progress.restored.push(format!("{target} {outcome}"));
                    uids.insert((target.group_kind(), target.namespace.as_deref(), &target.name), uid);
                    if let Err(error) = Box::pin(self.restore_managers(step)).await {
                        (self.warn)(format!(
                            "{target}: cannot restore its field managers, so the next server-side apply may need \
                             --force-conflicts: {error}"
                        ));
                    }
                }
                Err(error) if is_first_plan && index == 0 && (is_single || target.is_namespace()) => return Err(error),
                Err(error) => {
                    progress.failures.push(format!("{target}: {error}"));
                    if Stage::of(target).is_required() || !concerns_one_object(&error) {
                        progress.is_stopped = true;
                        break;
                    }
                }
            }
        }
        for step in steps {
            if let Err(error) = Box::pin(link_owners(self.client, step, &uids)).await {
                progress
                    .failures
                    .push(format!("{}: cannot set its owners: {error}", step.target));
                if !concerns_one_object(&error) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns the fields that a step has written to their former managers.
    async fn restore_managers(&self, step: &Step) -> Result<(), ClientError> {
        let mut attempt = 1;
        loop {
            match Box::pin(self.write_managers(step)).await {
                Err(error) if attempt < ATTEMPTS && (error.is_conflict() || is_unavailable(&error)) => {}
                result => return result,
            }
            tokio::time::sleep(RETRY_DELAY * attempt).await;
            attempt += 1;
        }
    }

    /// Makes one attempt. It can be repeated even if its result is unknown, because it starts from the stored object.
    async fn write_managers(&self, step: &Step) -> Result<(), ClientError> {
        if let Some(mut current) = read::current(self.client, &step.target).await?
            && let Some(list) = managers::handed_back(&current, &step.after)
        {
            current["metadata"]["managedFields"] = list;
            let path = step.target.path() + WRITE_QUERY;
            self.client.replace::<Value>(&path, &current).await?;
        }
        Ok(())
    }

    async fn write(&self, step: &Step) -> Result<Written, Error> {
        if let Some(before) = &step.before {
            return self.update(step, before).await;
        }
        let created = self.create(step).await;
        // The controller that adds this account to every namespace may have been faster.
        if matches!(created, Err(Error::Changed(_)))
            && is_default_account(&step.target)
            && let Some(current) = read::current(self.client, &step.target).await?
            && is_unmodified_account(&current)
        {
            return self.update(step, &current).await;
        }
        created
    }

    /// Updates the object, provided that only its status and bookkeeping have changed since `before`.
    async fn update(&self, step: &Step, before: &Value) -> Result<Written, Error> {
        for _ in 0..ATTEMPTS {
            let current = read::current(self.client, &step.target).await?;
            let is_unchanged =
                |now: &Value| now["metadata"]["uid"] == before["metadata"]["uid"] && is_same(now, before);
            let Some(current) = current.filter(is_unchanged) else {
                break;
            };
            // The body has the resourceVersion of `current`, so the server refuses it after any further change.
            let body = apply_difference(before, &step.after, &current);
            match self.send(&step.target, Method::PUT, step.target.path(), &body).await {
                Err(error) if error.is_conflict() => {}
                result => {
                    return Ok(Written {
                        uid: result?,
                        outcome: "restored".to_owned(),
                    });
                }
            }
        }
        Err(Error::Changed(step.target.clone()))
    }

    async fn create(&self, step: &Step) -> Result<Written, Error> {
        let (mut body, mut outcome) = (step.after.clone(), "restored".to_owned());
        unset(&mut body["metadata"], "managedFields");
        if let Some(Value::Array(references)) = body.pointer_mut("/metadata/ownerReferences") {
            references.retain(|reference| !is_pending(reference));
        }
        // Every repetition removes a field from the body, so the loop ends.
        loop {
            let refusal = match self
                .send(&step.target, Method::POST, step.target.collection_path(), &body)
                .await
            {
                Err(ClientError::Api(refusal)) => refusal,
                result => return Ok(Written { uid: result?, outcome }),
            };
            let taken = recreate::taken_field(&refusal);
            if let Some(removed) = taken.and_then(|field| recreate::remove_taken(&mut body, field)) {
                outcome.push_str(&format!("; its {removed} was in use and has been replaced"));
                continue;
            }
            return Err(match refusal.reason {
                Reason::AlreadyExists => Error::Changed(step.target.clone()),
                Reason::NotFound if refusal.kind == "namespaces" => Error::NamespaceMissing(refusal.name),
                _ => ClientError::Api(refusal).into(),
            });
        }
    }

    /// Sends a write, and returns the UID of the stored object.
    async fn send(&self, target: &Target, method: Method, path: String, body: &Value) -> Result<Value, ClientError> {
        let dry_run = if self.is_dry_run { "&dryRun=All" } else { "" };
        let request = Request::json(method, path + WRITE_QUERY + dry_run, body);
        let mut attempt = 1;
        let response = loop {
            match Box::pin(self.client.request(request.clone())).await {
                Err(ClientError::Api(refusal)) if attempt < ATTEMPTS && is_temporary(&refusal) => {}
                result => break result?,
            }
            tokio::time::sleep(RETRY_DELAY * attempt).await;
            attempt += 1;
        };
        for header in response.headers.get_all("warning") {
            for warning in parse_warnings(&String::from_utf8_lossy(header.as_bytes())) {
                (self.warn)(format!("{target}: {warning}"));
            }
        }
        let stored: Value =
            serde_json::from_slice(&response.body).map_err(|error| ClientError::Decode(error.to_string()))?;
        Ok(stored["metadata"]["uid"].clone())
    }
}

/// Returns whether the masters could not serve a request, as during the election of a leader.
fn is_unavailable(error: &ClientError) -> bool {
    matches!(error, ClientError::Transport { .. })
        || error
            .reason()
            .is_some_and(|reason| matches!(reason.code(), 429 | 503 | 504))
}

/// Returns whether the server is overloaded, or has not yet computed the usage of a quota that was just restored.
pub(crate) fn is_temporary(refusal: &ApiError) -> bool {
    refusal.reason == Reason::TooManyRequests || refusal.message.contains("status unknown for quota")
}
