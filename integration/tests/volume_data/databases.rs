//! Backs up and moves databases while a client writes to them.
//!
//! The client appends each committed row to a file outside the volumes. A row names its pod and the time since boot.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};
use trierarch_integration::cluster::succeed;
use trierarch_integration::postgres;

use crate::application::{claim, claim_volume};
use crate::backups::Target;
use crate::case::{Case, eventually};
use crate::objects::{WEB, script, with};
use crate::volumes::other_node;
use crate::{ARGS, shared};

const TABLE: &str = "create table if not exists entries (id text primary key, padding text)";

/// The shell commands with which a pod runs a database.
struct Engine {
    claims: &'static [&'static str],
    /// Starts a process in the background that runs as long as the database.
    start: String,
    /// Stops that process, whose ID is `$server`.
    stop: &'static str,
    /// Reads statements, prints their results, and exits after an error.
    client: String,
    /// Fails if the database is damaged.
    check: String,
}

pub(crate) fn postgresql(case: &Case<'_>) -> Result<()> {
    let programs = postgres::programs()?.display().to_string();
    let engine = Engine {
        claims: &["data", "wal"],
        start: format!(
            "[ -e /data/db ] || {programs}/initdb -D /data/db -X /wal/db -U test --wal-segsize=1 --data-checksums \\
               --no-locale --no-sync
             rm -f /data/db/postmaster.pid
             {programs}/postgres -D /data/db -h '' -k /tmp -c shared_buffers=8MB -c min_wal_size=2MB -c max_wal_size=4MB &"
        ),
        stop: "kill -INT $server; wait $server",
        client: format!("{programs}/psql -XAtq -v ON_ERROR_STOP=1 -h /tmp -U test postgres"),
        check: format!("{programs}/pg_amcheck --install-missing --heapallindexed -h /tmp -U test postgres"),
    };
    survives_backups_and_moves(case, &engine)
}

pub(crate) fn sqlite(case: &Case<'_>) -> Result<()> {
    let client = r#"/usr/bin/sqlite3 -bail -cmd ".timeout 10000" /data/db"#;
    let engine = Engine {
        claims: &["data"],
        start: format!("[ -e /data/db ] || {client} 'pragma journal_mode=wal'; sleep 86400 &"),
        stop: ":",
        client: client.to_owned(),
        check: format!(
            r#"{client} "pragma journal_mode" "pragma integrity_check" | xargs | tee /tmp/result
               [ "$(cat /tmp/result)" = "wal ok" ]"#
        ),
    };
    survives_backups_and_moves(case, &engine)
}

fn survives_backups_and_moves(case: &Case<'_>, engine: &Engine) -> Result<()> {
    let record = shared("committed").join(&case.namespace);
    fs::create_dir_all(shared("committed"))?;
    fs::set_permissions(shared("committed"), Permissions::from_mode(0o755))?;
    fs::write(&record, "")?;
    fs::set_permissions(&record, Permissions::from_mode(0o666))?;
    engine.deploy(case)?;
    let mut rows = wait_for_commits(case, &record, |rows| rows.len() > 5)?;
    let pod = case.undisturbed_pod()?;

    for round in 1..=ARGS.rounds {
        rows = wait_for_commits(case, &record, |now| now.len() > rows.len())?;
        let backup = Target::MAIN.back_up(case, "")?;
        case.beside(&round.to_string(), |copy| {
            Target::MAIN.run(case, &format!("restore {backup} --to-namespace {}", copy.namespace))?;
            // The copy has no replicas, because it mounts the original's `/committed`. It writes nothing there.
            let scale = format!("kubectl -n {} scale {WEB} --replicas 1", copy.namespace);
            succeed(&mut copy.shell(&scale))?;
            engine.verify(copy, &rows)
        })?;
    }
    ensure!(case.undisturbed_pod()? == pod, "a backup has replaced the pod");

    for _ in 0..ARGS.rounds.max(2) {
        let node = other_node(&case.volume()?.node);
        let before = wait_for_commits(case, &record, |_| true)?;
        let former_pod = parse(before.last().context("no row is committed")?)?.0;
        succeed(&mut case.trierarch(&format!("move data --to {node}")))?;
        let is_former = |row: &String| row.starts_with(former_pod);
        let rows = wait_for_commits(case, &record, |rows| !rows.last().is_some_and(is_former))?;
        let volumes = case.volumes()?;
        let moved = volumes.iter().filter(|volume| !volume.is_kept && volume.node == node);
        ensure!(
            moved.count() == engine.claims.len(),
            "not all claims are on {node}: {volumes:?}"
        );
        engine.verify(case, &rows)?;
        let last = rows.iter().rposition(is_former).context("the record has lost rows")?;
        let seconds = parse(&rows[last + 1])?.1 - parse(&rows[last])?.1;
        println!(
            "     {}: {seconds:.1} s without a commit in the move to {node}; {} rows, none lost",
            case.namespace,
            rows.len()
        );
    }
    Ok(())
}

/// Returns the pod and the time of a row.
fn parse(row: &str) -> Result<(&str, f64)> {
    let (pod, seconds) = row.split_once('@').with_context(|| format!("{row:?} is not a row"))?;
    Ok((pod, seconds.parse()?))
}

/// Waits until the committed rows meet a condition, and returns them.
fn wait_for_commits(case: &Case<'_>, record: &Path, condition: impl Fn(&[String]) -> bool) -> Result<Vec<String>> {
    let rows = eventually("the client to commit rows", || {
        let text = fs::read_to_string(record)?;
        let complete = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let rows = Vec::from_iter(complete.map(str::to_owned));
        ensure!(
            condition(&rows),
            "{} rows, of which the last is {:?}",
            rows.len(),
            rows.last()
        );
        Ok(rows)
    });
    rows.map_err(|error| with_log(case, &error))
}

fn with_log(case: &Case<'_>, error: &anyhow::Error) -> anyhow::Error {
    let log = case.kubectl("logs -l app=web --tail=30").unwrap_or_default();
    anyhow!("{error:#}\nthe database's log:\n{log}")
}

impl Engine {
    /// Returns the container's script. A copy in another namespace has no record, so its client does not start.
    fn script(&self) -> String {
        let Self {
            start, stop, client, ..
        } = self;
        format!(
            r#"{start}
            server=$!
            trap '{stop}; exit' TERM
            statements() {{
              while read -r now _ </proc/uptime; do
                echo "insert into entries values ('$HOSTNAME@$now', '$(printf %0900d 0)'); select '$HOSTNAME@$now';"
                sleep 0.05
              done
            }}
            if [ -e "/committed/$NAMESPACE" ]; then
              until echo '{TABLE};' | {client}; do sleep 0.1; done
              statements | {client} >>"/committed/$NAMESPACE" &
            fi
            wait $server"#
        )
    }

    fn deploy(&self, case: &Case<'_>) -> Result<()> {
        let mut volumes = vec![json!({"name": "tmp", "emptyDir": {}})];
        let mut mounts = vec![json!({"name": "tmp", "mountPath": "/tmp"})];
        for name in self.claims {
            case.create(&format!("persistentvolumeclaim/{name}"), claim())?;
            volumes.push(claim_volume(name));
            mounts.push(json!({"name": name, "mountPath": format!("/{name}")}));
        }
        for path in ["/usr", "/lib", "/lib64", "/etc/passwd"] {
            let name = path.replace('/', "");
            volumes.push(json!({"name": name, "hostPath": {"path": path}}));
            mounts.push(json!({"name": name, "mountPath": path, "readOnly": true}));
        }
        volumes.push(json!({"name": "committed", "hostPath": {"path": shared("committed")}}));
        mounts.push(json!({"name": "committed", "mountPath": "/committed"}));
        let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
        let container = json!({
            "volumeMounts": mounts,
            "env": [field("NAMESPACE", "metadata.namespace"), field("HOSTNAME", "metadata.name")],
            "livenessProbe": {
                "exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 3, "failureThreshold": 1,
            },
        });
        let spec: Value = json!({
            "volumes": volumes, "securityContext": {"runAsUser": 65534}, "terminationGracePeriodSeconds": 30,
        });
        case.deploy(with(script(&self.script()), container), spec).map(drop)
    }

    /// Checks that the database is intact and has these rows.
    fn verify(&self, case: &Case<'_>, rows: &[String]) -> Result<()> {
        let execute = |text: &str| {
            let mut command = case.shell(&format!(
                r#"kubectl -n {} exec {WEB} -- sh -c "$SCRIPT""#,
                case.namespace
            ));
            succeed(command.env("SCRIPT", text))
        };
        let query = format!("echo 'select id from entries;' | {}", self.client);
        let stored = eventually("the database to respond", || execute(&query))
            .and_then(|stored| execute(&self.check).map(|_| stored))
            .map_err(|error| with_log(case, &error))?;
        let stored = BTreeSet::from_iter(stored.lines());
        let lost = Vec::from_iter(rows.iter().filter(|row| !stored.contains(row.as_str())));
        ensure!(
            lost.is_empty(),
            "of {} committed rows, these are lost: {lost:?}",
            rows.len()
        );
        Ok(())
    }
}
