//! `trierarch raft status`.

use serde_json::Value;
use trierarch_client::Error;
use trierarch_console::terminal::escaped;
use trierarch_raft::experiment::Fault;

use super::fault::format_millis;
use crate::cluster::masters::ClusterMasters;

/// Fetches every master's status and prints them together.
///
/// # Errors
/// Fails only if the JSON output cannot be serialized. The error for an unreachable master is printed in its row.
pub async fn run(cluster: &ClusterMasters, output: &str) -> anyhow::Result<()> {
    let statuses = futures::future::join_all(cluster.masters.iter().map(|master| cluster.status(master))).await;
    let names = cluster.masters.iter().map(|master| master.name.clone());
    show(&names.zip(statuses).collect::<Vec<_>>(), output)
}

/// Formats a JSON number as a string so that it can be aligned, or `-` if it is missing.
fn number(value: &Value) -> String {
    value
        .as_u64()
        .map_or_else(|| "-".to_owned(), |number| number.to_string())
}

fn show(rows: &[(String, Result<Value, Error>)], output: &str) -> anyhow::Result<()> {
    if output == "json" {
        let all: serde_json::Map<String, Value> = rows
            .iter()
            .map(|(name, status)| {
                (
                    name.clone(),
                    status
                        .as_ref()
                        .map_or_else(|error| Value::String(error.to_string()), Value::clone),
                )
            })
            .collect();
        println!("{}", serde_json::to_string_pretty(&all)?);
        return Ok(());
    }
    let digits = |status: &Value| ["last_log", "revision"].map(|field| status[field].to_string().len());
    let width = rows
        .iter()
        .filter_map(|(_, status)| status.as_ref().ok())
        .flat_map(digits)
        .fold(9, usize::max);
    let wide = width + 1;
    println!(
        "{:<8}{:<11}{:>6}{:>8} {:>width$} {:>wide$} {:>width$} {:>wide$}  VERSION",
        "MASTER", "ROLE", "TERM", "LEADER", "LAST LOG", "COMMITTED", "APPLIED", "REVISION"
    );
    for (name, status) in rows {
        match status {
            Ok(status) => println!(
                "{:<8}{:<11}{:>6}{:>8} {:>width$} {:>wide$} {:>width$} {:>wide$}  {}",
                name,
                status["role"].as_str().unwrap_or_default(),
                number(&status["term"]),
                status["leader"]
                    .as_u64()
                    .map_or_else(|| "-".to_owned(), |id| id.to_string()),
                number(&status["last_log"]),
                number(&status["committed"]),
                number(&status["applied"]),
                number(&status["revision"]),
                // Releases before 1.0 report no version.
                escaped(status["version"].as_str().unwrap_or("-"))
            ),
            Err(error) => println!("{name:<8}{}", escaped(&error.to_string())),
        }
    }
    for (name, status) in rows {
        let Ok(status) = status else { continue };
        for (peer, reason) in status["refused"].as_object().into_iter().flatten() {
            println!(
                "{name}: refuses to communicate with member {peer}: {}",
                escaped(reason.as_str().unwrap_or_default())
            );
        }
        if status["no_quorum"].is_string() {
            println!(
                "{name}: its state is at least {:.1} s old",
                status["heard_ms"].as_f64().unwrap_or_default() / 1000.0
            );
        }
        for fault in status["faults"].as_array().into_iter().flatten() {
            if let Ok(fault) = serde_json::from_value::<Fault>(fault.clone()) {
                println!(
                    "{name}: experiment: {fault}; ends in {}",
                    format_millis(fault.ends_in_ms.unwrap_or_default())
                );
            }
        }
        for field in ["no_quorum", "read_only", "abstains"] {
            if let Some(reason) = status[field].as_str() {
                println!("{name}: {}: {}", field.replace('_', " "), escaped(reason));
            }
        }
    }
    Ok(())
}
