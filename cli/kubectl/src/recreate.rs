//! Replaces an object by deleting it and creating it again, for `apply --force` and `replace --force`.
//!
//! A deletion also removes dependents and the data of volumes, which creating the old object again does not undo. So
//! the server first checks the new object in a dry run.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_api::json::items;
use trierarch_console::output::note;
use trierarch_session::Session;

use crate::deletion::Deletion;
use crate::errors;
use crate::mutate::{self, DryRun};
use crate::select::FetchedObject;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The replacement of one object.
pub struct Recreation<'a> {
    pub target: &'a FetchedObject,
    /// The object as the server has it.
    pub live: &'a Value,
    pub new: &'a Value,
    pub field_manager: &'a str,
    /// The value of `fieldValidation`.
    pub validation: &'a str,
}

impl Recreation<'_> {
    /// Asks the server whether it would create the new object, and changes nothing.
    ///
    /// # Errors
    /// Returns the server's refusal.
    pub async fn check(&self, session: &Session) -> anyhow::Result<()> {
        let query = mutate::query(DryRun::Server, self.field_manager, self.validation);
        let object = without_held_values(self.new, self.live);
        match mutate::create(session, &self.target.collection_path(), &query, &object).await {
            // The server authorizes, validates and admits an object before it looks for one with the same name.
            Err(error) if errors::has_reason(&error, Reason::AlreadyExists) => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// Tells the user that a failed check has left the object in place.
    pub fn report_kept(&self) {
        note(format!(
            "{} was not deleted, because the dry run of its replacement failed",
            self.target.title()
        ));
    }

    /// Replaces the object, and returns the new one as it was stored.
    ///
    /// # Errors
    /// Returns the error of the failed request. If the creation fails despite the check, the old object is created
    /// again, or else saved to a file.
    pub async fn run(&self, session: &Session, deletion: Deletion<'_>, timeout: Duration) -> anyhow::Result<Value> {
        Box::pin(self.check(session))
            .await
            .inspect_err(|_| self.report_kept())?;

        let uid = self.live["metadata"]["uid"].as_str();
        match session.send(Deletion { uid, ..deletion }.request(self.target)).await {
            Err(error) if !errors::has_reason(&error, Reason::NotFound) => return Err(error),
            _ => {}
        }

        // A watch would need more permissions. After a failed read, the creation shows whether the object is gone.
        let gone = async {
            while session
                .get(&self.target.path())
                .await
                .is_ok_and(|found| found["metadata"]["uid"].as_str() == uid)
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(timeout, gone)
            .await
            .with_context(|| format!("{} is still being deleted: check its finalizers", self.target.title()))?;

        let query = mutate::query(DryRun::No, self.field_manager, self.validation);
        match mutate::create(session, &self.target.collection_path(), &query, self.new).await {
            Ok(stored) => Ok(stored),
            Err(error) => Err(anyhow!(
                "{}\n{}",
                errors::message(&error),
                Box::pin(self.restore(session)).await
            )),
        }
    }

    /// Creates the old object again, and returns a message that says what became of it.
    async fn restore(&self, session: &Session) -> String {
        let title = self.target.title();
        let Err(error) = mutate::create(session, &self.target.collection_path(), "", self.live).await else {
            return format!("{title} had been deleted, and was created again with its previous content");
        };

        let copy = match save(self.live) {
            Ok(path) => format!("to restore it, run kubectl create -f {}", path.display()),
            Err(error) => format!("cannot save it to a file either: {error:#}"),
        };
        format!(
            "{title} was deleted and cannot be created again: {}\n{copy}",
            errors::message(&error)
        )
    }
}

/// Saves an object to a file that only the current user can read.
fn save(object: &Value) -> anyhow::Result<PathBuf> {
    let mut file = tempfile::Builder::new()
        .prefix("kubectl-deleted-")
        .suffix(".json")
        .tempfile()?;
    file.write_all(object.to_string().as_bytes())?;
    Ok(file.keep()?.1)
}

/// Removes the values that only one object in the cluster can have, if the deletion of `live` will free them.
fn without_held_values(new: &Value, live: &Value) -> Value {
    let mut new = new.clone();
    if new["kind"] == "PriorityClass" && live["globalDefault"] == true {
        new["globalDefault"] = Value::Bool(false);
    }
    if new["apiVersion"] != "v1" || new["kind"] != "Service" {
        return new;
    }

    let spec = &live["spec"];
    let held: Vec<&Value> = items(spec, "ports")
        .map(|port| &port["nodePort"])
        .chain([&spec["healthCheckNodePort"], &spec["clusterIP"], &spec["clusterIPs"]])
        .filter(|_| spec["clusterIP"] != "None")
        .collect();
    let release = |owner: &mut Value| {
        let keys = ["nodePort", "healthCheckNodePort", "clusterIP", "clusterIPs"];
        if let Some(fields) = owner.as_object_mut() {
            fields.retain(|key, value| !(keys.contains(&key.as_str()) && held.contains(&&*value)));
        }
    };
    release(&mut new["spec"]);
    new.pointer_mut("/spec/ports")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .for_each(release);
    new
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_addresses_and_ports_of_the_old_service_are_left_out_of_the_check() {
        let service = |spec| json!({"apiVersion": "v1", "kind": "Service", "spec": spec});
        let live = service(json!({"clusterIP": "10.0.0.1", "ports": [{"nodePort": 30001}]}));
        let new = service(json!({"clusterIP": "10.0.0.1", "ports": [{"nodePort": 30002}, {"nodePort": 30001}]}));
        assert_eq!(
            without_held_values(&new, &live),
            service(json!({"ports": [{"nodePort": 30002}, {}]}))
        );

        let headless = service(json!({"clusterIP": "None"}));
        assert_eq!(without_held_values(&headless, &headless), headless);
    }
}
