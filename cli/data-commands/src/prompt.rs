//! Asks the user for confirmation.

use anyhow::Context as _;

/// Asks on another thread, because the runtime must keep serving the connection while the user reads.
pub(crate) async fn confirm(question: String) -> anyhow::Result<bool> {
    let ask = move || -> std::io::Result<bool> {
        std::io::Write::write_all(&mut std::io::stderr(), format!("{question} [y/N] ").as_bytes())?;
        let mut input = String::new();
        std::io::stdin().read_line(&mut input)?;
        Ok(matches!(input.trim().to_lowercase().as_str(), "y" | "yes"))
    };
    tokio::task::spawn_blocking(ask)
        .await?
        .context("cannot read the confirmation")
}
