//! `trierarch kept`: lists, restores and purges the data that is kept of deleted claims.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use trierarch_api::json::{at, items};
use trierarch_api::kept::{self, APPROVED};
use trierarch_api::volumes::{built_in_node, class_name};
use trierarch_client::PatchKind;
use trierarch_console::output::{emit, line, note};
use trierarch_console::tabs;
use trierarch_console::terminal::is_terminal;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::globals::Globals;
use trierarch_session::output::{cell, time_cell};
use trierarch_session::{Session, escape};

use crate::flags::refuse_empty_namespace;
use crate::prompt::confirm;

const VOLUMES: &str = "/api/v1/persistentvolumes";
/// How often, and at which interval, a kept volume is read until it is bound to the restored claim.
const BINDING_ATTEMPTS: u32 = 150;
const BINDING_PAUSE: Duration = Duration::from_millis(200);
/// How often a purge is attempted while other writes change the volume.
const PURGE_ATTEMPTS: u32 = 10;

/// Arguments of `kept`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
These commands need rights on PersistentVolumes. They cover all namespaces unless you pass -n.

Examples:
  trierarch kept list                  list the data of deleted claims
  trierarch kept restore NAME          create the claim of a kept volume again
  trierarch kept purge --all -n shop   delete all kept data of a namespace now")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    globals: Globals,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List the kept volumes in order of expiry
    #[command(alias = "ls")]
    List {
        /// Output format
        #[arg(short, long, value_name = "FORMAT", value_parser = ["json", "name"])]
        output: Option<String>,
    },
    /// Create the claim of a kept volume again, with its data
    Restore {
        /// Name of the kept volume
        name: String,
    },
    /// Delete the data of kept volumes permanently
    Purge {
        /// Names of the kept volumes
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        names: Vec<String>,
        /// Purge all kept volumes
        #[arg(long, bool_flag(false))]
        all: bool,
        /// Do not ask for confirmation
        #[arg(short, long, bool_flag(false))]
        yes: bool,
    },
}

/// Runs `kept`.
///
/// # Errors
/// Fails if a volume is not kept, the user declines, or a request fails.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(dispatch(args)))
}

async fn dispatch(args: &Args) -> anyhow::Result<()> {
    if !matches!(args.action, Action::List { .. }) {
        refuse_empty_namespace(&args.globals)?;
    }
    let session = Session::open(&args.globals)?;
    let list: Value = session.client.get(VOLUMES).await?;
    let is_selected =
        |volume: &Value| !session.namespace_given || at(volume, "/spec/claimRef/namespace") == session.namespace;
    let mut volumes =
        Vec::from_iter(items(&list, "items").filter(|volume| kept::is_kept(volume) && is_selected(volume)));
    volumes.sort_by_cached_key(|volume| kept::expiry(volume).unwrap_or(jiff::Timestamp::MAX));
    let find = |name: &String| {
        let name = name.strip_prefix("persistentvolume/").unwrap_or(name);
        let volume = volumes.iter().copied().find(|volume| name_of(volume) == name);
        volume.with_context(|| format!("no kept volume is named {name:?}: see trierarch kept list"))
    };
    match &args.action {
        Action::Restore { name } => Box::pin(restore(&session, find(name)?)).await,
        Action::Purge { names, all: false, yes } => {
            ensure!(!names.is_empty(), "name the kept volumes to purge, or pass --all");
            let named = names.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
            Box::pin(purge(&session, &named, &list, *yes)).await
        }
        Action::List { output: Some(format) } if format == "json" => {
            let entries = Value::from_iter(volumes.iter().map(|volume| entry(volume, &list)));
            emit(&format!("{:#}\n", json!({"items": entries})))
        }
        Action::List { output: Some(_) } => volumes
            .iter()
            .try_for_each(|volume| line(format!("persistentvolume/{}", name_of(volume)))),
        _ if volumes.is_empty() => {
            note("No volumes are kept.");
            Ok(())
        }
        Action::Purge { yes, .. } => Box::pin(purge(&session, &volumes, &list, *yes)).await,
        Action::List { .. } => emit(&table(&volumes, &list)),
    }
}

fn name_of(volume: &Value) -> &str {
    at(volume, "/metadata/name")
}

/// Returns why a volume is kept. A move or a restore has replaced its directory if the same claim had another one later.
fn reason(volume: &Value, all: &Value) -> &'static str {
    const CREATED: &str = "/metadata/creationTimestamp";
    let is_later_directory = |other: &Value| {
        at(other, "/spec/claimRef/uid") == at(volume, "/spec/claimRef/uid")
            && !kept::shares_directory(volume, other)
            && (!kept::is_kept(other) || at(other, CREATED) > at(volume, CREATED))
    };
    if items(all, "items").any(is_later_directory) {
        "Replaced"
    } else {
        "ClaimDeleted"
    }
}

fn entry(volume: &Value, all: &Value) -> Value {
    let claim = &volume["spec"]["claimRef"];
    json!({
        "name": name_of(volume), "namespace": claim["namespace"], "claim": claim["name"],
        "node": built_in_node(volume), "size": volume["spec"]["capacity"]["storage"],
        "expires": kept::expiry(volume).map(|time| time.to_string()),
        "beingDeleted": !kept::is_intact(volume), "reason": reason(volume, all),
    })
}

fn table(volumes: &[&Value], all: &Value) -> String {
    let mut text = "NAME\tNAMESPACE\tCLAIM\tNODE\tSIZE\tEXPIRES\tREASON\n".to_owned();
    for volume in volumes {
        let cells = [
            name_of(volume),
            at(volume, "/spec/claimRef/namespace"),
            at(volume, "/spec/claimRef/name"),
            built_in_node(volume).unwrap_or_default(),
            at(volume, "/spec/capacity/storage"),
        ]
        .map(|text| cell(Some(text)));
        let expiry = match kept::expiry(volume) {
            _ if !kept::is_intact(volume) => "being deleted".to_owned(),
            None if volume["metadata"]["annotations"][kept::UNTIL].is_string() => "never (invalid time)".to_owned(),
            None => "never".to_owned(),
            time => time_cell(time),
        };
        let _infallible = writeln!(text, "{}\t{expiry}\t{}", cells.join("\t"), reason(volume, all));
    }
    tabs::align(&text, 6, 3)
}

async fn restore(session: &Session, volume: &Value) -> anyhow::Result<()> {
    ensure!(kept::is_intact(volume), "the data is already being deleted");
    let (client, spec) = (&session.client, &volume["spec"]);
    let [namespace, name] = ["/claimRef/namespace", "/claimRef/name"].map(|pointer| at(spec, pointer));
    let namespace_path = format!("/api/v1/namespaces/{}", escape(namespace));
    let claims = format!("{namespace_path}/persistentvolumeclaims");
    match client.get::<Value>(&format!("{claims}/{}", escape(name))).await {
        Ok(claim) if claim["metadata"]["uid"] == spec["claimRef"]["uid"] => bail!(
            "a move or a restore has replaced this data, and the claim {name:?} in the namespace {namespace:?} uses the \
             new directory. To return to this data, stop the workload, delete the claim, and try again. The claim's present \
             data is then kept or deleted like that of any deleted claim"
        ),
        Ok(_) => bail!(
            "the claim {name:?} exists again in the namespace {namespace:?}: stop its workload, for example by scaling the \
             StatefulSet to 0, delete that claim, and try again"
        ),
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error.into()),
    }
    let present: Value = client
        .get(&namespace_path)
        .await
        .context("cannot read the claim's namespace, which must exist")?;
    let node = built_in_node(volume).unwrap_or_default();
    let found = client.get::<Value>(&format!("/api/v1/nodes/{}", escape(node))).await;
    if found.is_err_and(|error| error.is_not_found()) {
        note(format!(
            "Warning: The data is on the node {node:?}, which no longer exists. The claim's pods stay Pending until that \
             machine joins the cluster again under the same name."
        ));
    }
    let approve = async |value: Option<&str>| {
        let patch = json!({"metadata": {"annotations": {APPROVED: value}}});
        let path = format!("{VOLUMES}/{}", name_of(volume));
        client.patch::<Value>(&path, PatchKind::Merge, &patch).await
    };
    let needs_approval = !kept::is_open_to(volume, at(&present, "/metadata/uid"));
    if needs_approval {
        note("Warning: The data is from an earlier namespace of this name. The users of the present one will see it.");
        approve(Some("true")).await?;
    }
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {
            "accessModes": spec["accessModes"], "resources": {"requests": spec["capacity"]},
            "storageClassName": class_name(volume), "volumeName": name_of(volume),
        },
    });
    if let Err(error) = client.create::<Value>(&claims, &claim).await {
        if needs_approval && approve(None).await.is_err() {
            note(format!(
                "Warning: The users of the namespace can still restore the data. To prevent that, remove the annotation \
                 {APPROVED} from the volume."
            ));
        }
        return Err(error.into());
    }
    Box::pin(wait_for_binding(session, name_of(volume))).await?;
    line(format!("persistentvolumeclaim/{} restored", cell(Some(name))))
}

/// Waits until a volume is no longer kept because a claim has it. Until then, a purge or its expiry can remove the data.
async fn wait_for_binding(session: &Session, name: &str) -> anyhow::Result<()> {
    const LOST: &str = "the data was deleted before it could be restored: delete the new claim, which stays Pending";
    let path = format!("{VOLUMES}/{name}");
    for _ in 0..BINDING_ATTEMPTS {
        let volume = match session.client.get::<Value>(&path).await {
            Err(error) if error.is_not_found() => bail!(LOST),
            result => result.context("the claim was created, but its volume cannot be read")?,
        };
        if !kept::is_kept(&volume) {
            return Ok(());
        }
        ensure!(kept::is_intact(&volume), LOST);
        tokio::time::sleep(BINDING_PAUSE).await;
    }
    bail!("the claim was created, but does not have its data yet: run trierarch why on the claim")
}

async fn purge(session: &Session, volumes: &[&Value], all: &Value, is_confirmed: bool) -> anyhow::Result<()> {
    if !is_confirmed {
        emit(&table(volumes, all))?;
        ensure!(
            is_terminal(),
            "cannot prompt for confirmation because standard input is not a terminal: pass --yes"
        );
        let question = "Delete this data permanently?".to_owned();
        ensure!(confirm(question).await?, "cancelled: nothing was changed");
    }
    for volume in volumes {
        let (name, mut current) = (name_of(volume), Value::clone(volume));
        let path = format!("{VOLUMES}/{name}");
        let mut attempts = 0..PURGE_ATTEMPTS;
        // The precondition protects a volume that has been restored since it was listed.
        while kept::is_intact(&current) {
            ensure!(attempts.next().is_some(), "{name} keeps changing, and was not purged");
            let options = json!({"preconditions": {"resourceVersion": current["metadata"]["resourceVersion"]}});
            match session.client.delete(&path, Some(&options)).await {
                Err(error) if error.is_conflict() => current = session.client.get(&path).await?,
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => break,
            }
        }
        ensure!(
            kept::is_kept(&current),
            "{name} has been restored meanwhile, and was not purged"
        );
        line(format!("persistentvolume/{name} is being purged"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_replaced_if_its_claim_had_a_later_one() {
        let bound = |handle: &str| {
            let source = json!({
                "driver": trierarch_api::volumes::BUILT_IN, "volumeHandle": handle, "volumeAttributes": {"node": "n1"},
            });
            json!({"metadata": {"name": handle}, "spec": {"csi": source, "claimRef": {"uid": "1"}}})
        };
        let [first, second] = [("a", "2026"), ("b", "2027")].map(|(handle, created)| {
            let mut volume = kept::successor(&bound(handle), jiff::Timestamp::UNIX_EPOCH);
            volume["metadata"]["creationTimestamp"] = created.into();
            volume
        });
        let beside = |volume: &Value, other: &Value| reason(volume, &json!({"items": [volume, other]}));
        assert_eq!(beside(&first, &bound("a")), "ClaimDeleted");
        assert_eq!(beside(&first, &bound("b")), "Replaced");
        assert_eq!(beside(&first, &second), "Replaced");
        assert_eq!(beside(&second, &first), "ClaimDeleted");
    }
}
