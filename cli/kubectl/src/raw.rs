//! `--raw`: reads an API path, or sends a file to it unchanged.

use anyhow::{Context as _, bail, ensure};
use futures::StreamExt as _;
use trierarch_client::Request;
use trierarch_console::output::emit_bytes;
use trierarch_console::text_file;
use trierarch_session::Session;
use trierarch_session::manifest::FileArgs;

use crate::mutate::DryRun;

/// Sends the request and prints the response.
///
/// # Errors
/// Returns an error for a dry run, because an arbitrary path may not support one, or if the request fails.
pub async fn send(
    session: &Session,
    method: http::Method,
    path: &str,
    files: &FileArgs,
    dry_run: DryRun,
) -> anyhow::Result<()> {
    ensure!(dry_run == DryRun::No, "--raw and --dry-run are mutually exclusive");
    ensure!(!files.recursive, "--raw and --recursive are mutually exclusive");
    ensure!(
        path.starts_with('/'),
        "--raw must be a valid URL path: {path:?} does not start with /"
    );

    let text = match (files.filename.as_slice(), &files.kustomize) {
        ([], None) => None,
        ([file], None) if file == "-" => Some(text_file::read_from(std::io::stdin())?),
        ([file], None) => Some(text_file::read(file).with_context(|| format!("cannot read {file:?}"))?),
        _ => bail!("--raw can only use a single local file or stdin"),
    };

    let request = Request {
        method,
        content_type: text.is_some().then(|| "application/json".to_owned()),
        body: text.map(Into::into),
        ..Request::get(path)
    };
    emit_bytes(&session.send(request).await?.body)
}

/// Prints a response as it arrives, because that of a watch or a followed log may never end.
///
/// # Errors
/// Returns an error if the request fails.
pub async fn get(session: &Session, path: &str) -> anyhow::Result<()> {
    if !may_stream(path) {
        return emit_bytes(&session.send(Request::get(path)).await?.body);
    }
    let request = Request {
        timeout: session.request_timeout(),
        ..Request::get(path)
    };
    let mut body = session.stream(request).await?;
    while let Some(chunk) = body.next().await {
        emit_bytes(&chunk?)?;
    }
    Ok(())
}

/// Returns whether the response to a raw request may be a stream.
fn may_stream(target: &str) -> bool {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut parameters = query.split('&').filter_map(|parameter| parameter.split('=').next());
    path.starts_with("/raft/v1/events")
        || path.split('/').any(|segment| matches!(segment, "watch" | "proxy"))
        || parameters.any(|name| matches!(name, "watch" | "follow"))
}
