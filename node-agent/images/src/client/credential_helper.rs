//! Docker's credential helpers: programs named `docker-credential-NAME` that print the credentials for a registry.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::auth::{Auth, Entry};

/// A helper may prompt for a passphrase.
const TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// Returns the helper's credentials for a host. A failure is only a warning, because the image may be public.
pub(crate) async fn get(name: &str, host: &str) -> Option<Auth> {
    let program = format!("docker-credential-{name}");
    let server = if host == crate::DEFAULT_HOST {
        "https://index.docker.io/v1/"
    } else {
        host
    };
    let outcome = tokio::time::timeout(TIMEOUT, run(&program, server)).await;
    outcome
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .unwrap_or_else(|error| {
            tracing::warn!(program, host, %error, "Could not get credentials from a credential helper");
            None
        })
}

/// Errors never include the helper's standard output, which may hold a secret.
async fn run(program: &str, server: &str) -> io::Result<Option<Auth>> {
    if program.contains('/') {
        return Err(io::Error::other("the name must not contain a slash"));
    }
    let mut command = tokio::process::Command::new(program);
    let mut child = command
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        let _may_not_read_it = stdin.write_all(server.as_bytes()).await;
    }
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
    }
    let status = child.wait().await?;
    if output.starts_with(b"credentials not found") {
        return Ok(None);
    }
    if !status.success() {
        return Err(io::Error::other(format!(
            "{status}; for the reason, run: echo {server} | {program} get"
        )));
    }
    let response: Value = serde_json::from_slice(&output)?;
    let field = |name: &str| {
        let (_, value) = response
            .as_object()?
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        value.as_str().map(str::to_owned)
    };
    let [username, password] = ["Username", "Secret"].map(|name| field(name).unwrap_or_default());
    Ok(Entry {
        username,
        password,
        ..Entry::default()
    }
    .auth())
}
