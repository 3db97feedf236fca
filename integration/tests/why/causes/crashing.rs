//! Containers that start, but do not keep running or do not become ready.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::case::Case;
use crate::objects::{SERVE, WEB, http_probe, mounts_data, script, with};

pub(crate) fn exit_code_and_log(case: &Case<'_>) -> Result<()> {
    case.deploy(
        script(r"seq 500; printf '\033[2J'; echo table $((6 * 7)) is missing; exit 17"),
        json!({}),
    )?;
    let facts = ["code 17", "table 42 is missing"];
    let finding = case.diagnose(WEB, "Crashing", &facts)?;
    ensure!(finding["fix"].is_null(), "no command follows from this log: {finding}");
    ensure!(
        !case.why(WEB)?.stdout.contains(&0x1b),
        "the log's escape sequence reached the terminal"
    );
    Ok(())
}

pub(crate) fn out_of_memory(case: &Case<'_>) -> Result<()> {
    let hungry = script(&format!("dd if=/dev/zero of=/dev/null bs=40M count=1 && exec {SERVE}"));
    case.deploy(
        with(hungry, json!({"resources": {"limits": {"memory": "32Mi"}}})),
        json!({}),
    )?;
    case.repair("OutOfMemory", &["32Mi"], &[])?;
    serves(case)
}

pub(crate) fn failing_readiness_probe(case: &Case<'_>) -> Result<()> {
    failing_probe(case, "readinessProbe")
}

pub(crate) fn failing_liveness_probe(case: &Case<'_>) -> Result<()> {
    failing_probe(case, "livenessProbe")
}

fn failing_probe(case: &Case<'_>, kind: &str) -> Result<()> {
    case.deploy(json!({kind: http_probe("/healthz")}), json!({}))?;
    let facts = ["/healthz", "statuscode: 404", "The requested URL was not found"];
    case.repair("ProbeFailing", &facts, &[("PROBE_PATH", "/index.html")])?;
    case.wait_for(
        WEB,
        &format!("/spec/template/spec/containers/0/{kind}/httpGet/path"),
        "/index.html",
    )
}

pub(crate) fn eviction(case: &Case<'_>) -> Result<()> {
    let writer = script(&format!("head -c 1500000 /dev/zero >/data/cache; exec {SERVE}"));
    case.deploy(
        with(writer, mounts_data()),
        json!({"volumes": [{"name": "data", "emptyDir": {"sizeLimit": "1Mi"}}]}),
    )?;
    case.wait_for("pod", "/items", "Evicted")?;
    case.repair("Evicted", &["data", "1Mi"], &[])?;
    // Any new pod runs until the node's next check, so only the limit shows that this one will stay.
    case.wait_for(WEB, "/spec/template/spec/volumes/0/emptyDir/sizeLimit", "2Mi")
}

/// Waits until the server listens. A container that is about to crash also counts as available for a moment.
pub(super) fn serves(case: &Case<'_>) -> Result<()> {
    let fetch = "exec deployment/web -- wget -qO- http://127.0.0.1:8080";
    crate::case::eventually("a response", || case.kubectl(fetch)).map(drop)
}
