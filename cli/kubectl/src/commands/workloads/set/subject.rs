//! `set subject`.

use std::collections::HashSet;

use anyhow::{bail, ensure};
use serde_json::Value;
use trierarch_api::json::{items, push, str_field};
use trierarch_session::Session;

use super::update::{Change, UpdateArgs};
use crate::commands::create::subjects;

/// Arguments of `set subject`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// RoleBindings or ClusterRoleBindings: TYPE NAME... or TYPE/NAME...
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    /// The users to add, which come from the global `--user` flag.
    #[arg(skip)]
    pub users: Vec<String>,
    /// Group to add (may be repeated); --user adds a user in the same way
    #[arg(long)]
    group: Vec<String>,
    /// Service account to add, as NAMESPACE:NAME (may be repeated)
    #[arg(long)]
    serviceaccount: Vec<String>,
    #[command(flatten)]
    update: UpdateArgs,
}

/// Runs `kubectl set subject`.
pub async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let mut lists = [args.users.clone(), args.group.clone(), args.serviceaccount.clone()];
    for list in &mut lists {
        list.sort();
    }
    let [users, groups, mut accounts] = lists;

    let mut uses_default_namespace = false;
    for account in accounts.iter_mut().filter(|account| account.starts_with(':')) {
        account.insert_str(0, &session.namespace);
        uses_default_namespace = true;
    }

    let added = subjects(&users, &groups, &accounts)?;
    ensure!(
        !added.is_empty(),
        "you must specify at least one value of user, group or serviceaccount"
    );
    args.update
        .run(
            session,
            &args.words,
            &Subjects {
                added,
                uses_default_namespace,
            },
        )
        .await
}

struct Subjects {
    added: Vec<Value>,
    uses_default_namespace: bool,
}

impl Change for Subjects {
    const OPERATION: &'static str = "subjects updated";

    fn apply(&self, object: &mut Value) -> anyhow::Result<()> {
        match str_field(object, "kind") {
            "ClusterRoleBinding" if self.uses_default_namespace => {
                bail!("serviceaccount must be <namespace>:<name>, namespace must be specified")
            }
            "RoleBinding" | "ClusterRoleBinding" => {}
            _ => bail!("setting subjects is only supported for RoleBinding/ClusterRoleBinding"),
        }

        let identity = |subject: &Value| ["kind", "namespace", "name"].map(|key| str_field(subject, key).to_owned());
        let mut present: HashSet<_> = items(object, "subjects").map(identity).collect();
        for subject in &self.added {
            if present.insert(identity(subject)) {
                push(object, "subjects", subject.clone());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_subject_is_added_once() {
        let added = subjects(&["ann".into()], &["ann".into(), "ann".into()], &[]).unwrap();
        let mut binding = json!({"kind": "RoleBinding", "subjects": [{"kind": "User", "name": "ann"}]});
        let change = Subjects {
            added,
            uses_default_namespace: false,
        };
        change.apply(&mut binding).unwrap();

        assert_eq!(items(&binding, "subjects").count(), 2);
        assert!(change.apply(&mut json!({"kind": "Role"})).is_err());
    }
}
