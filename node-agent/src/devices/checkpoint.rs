//! The stored form of the ledger.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::ledger::Ledger;

const VERSION: u32 = 1;

pub(super) fn encode(ledger: &Ledger, boot_id: &str) -> Vec<u8> {
    json!({"version": VERSION, "boot_id": boot_id, "ledger": ledger})
        .to_string()
        .into_bytes()
}

pub(super) fn decode(bytes: &[u8], boot_id: &str) -> Result<Ledger> {
    let mut stored: Value = serde_json::from_slice(bytes)?;
    ensure!(
        stored["version"] == VERSION,
        "it has version {}, and this release reads {VERSION}",
        stored["version"]
    );
    let mut ledger: Ledger = serde_json::from_value(stored["ledger"].take())?;
    if stored["boot_id"] != boot_id {
        ledger.pods.values_mut().flatten().for_each(|held| held.grant = None);
    }
    Ok(ledger)
}
