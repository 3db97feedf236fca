//! Serves the static files of `--www`.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use futures::TryStreamExt as _;
use http::StatusCode;
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::fs;
use tokio_util::io::ReaderStream;
use trierarch_session::escape;

use super::response::{self, Response};

const HTML: &str = "text/html; charset=utf-8";

/// Responds with a file, or with the `index.html` or the listing of a directory.
pub(super) async fn serve(root: &Path, path: &str) -> Response {
    read(root, path).await.unwrap_or_else(|error| {
        response::status(match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory => StatusCode::NOT_FOUND,
            ErrorKind::PermissionDenied => StatusCode::FORBIDDEN,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        })
    })
}

async fn read(root: &Path, path: &str) -> io::Result<Response> {
    let found = locate(root, path).await?;
    if !fs::metadata(&found).await?.is_dir() {
        return file(&found, media_type(path)).await;
    }

    // Relative links in a page need the final slash.
    let name = path.rsplit('/').next().unwrap_or_default();
    if !name.is_empty() {
        return Ok(response::redirect(&format!("./{}/", escape(name))));
    }

    match locate(root, &format!("{path}index.html")).await {
        Err(error) if error.kind() == ErrorKind::NotFound => listing(&found).await,
        index => file(&index?, HTML).await,
    }
}

/// Resolves symbolic links, and treats everything outside `root` as missing.
async fn locate(root: &Path, path: &str) -> io::Result<PathBuf> {
    let root = fs::canonicalize(root).await?;
    let found = fs::canonicalize(root.join(path.trim_start_matches('/'))).await?;
    if found.starts_with(&root) {
        Ok(found)
    } else {
        Err(ErrorKind::NotFound.into())
    }
}

async fn file(path: &Path, media_type: &'static str) -> io::Result<Response> {
    // Opening a named pipe would block.
    let metadata = fs::metadata(path).await?;
    if !metadata.is_file() {
        return Err(ErrorKind::PermissionDenied.into());
    }

    let content = fs::File::open(path).await?;
    let frames = ReaderStream::with_capacity(content, 64 << 10).map_ok(Frame::data);
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response.headers_mut().insert(CONTENT_LENGTH, metadata.len().into());
    Ok(response::with_type(response, media_type))
}

async fn listing(directory: &Path) -> io::Result<Response> {
    let mut entries = fs::read_dir(directory).await?;
    let mut links = Vec::new();
    while let Some(entry) = entries.next_entry().await? {
        let name = entry.file_name().to_string_lossy().into_owned();
        let label = name.replace('&', "&amp;").replace('<', "&lt;");
        links.push(format!("<a href=\"./{}\">{label}</a>\n", escape(&name)));
    }
    links.sort();

    let page = format!("<!doctype html>\n<pre>\n{}</pre>", links.concat());
    Ok(response::with_type(response::text(StatusCode::OK, page), HTML))
}

fn media_type(path: &str) -> &'static str {
    match path
        .rsplit('.')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase()
        .as_str()
    {
        "html" | "htm" => HTML,
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "txt" | "md" | "yaml" | "yml" => response::PLAIN_TEXT,
        "json" => "application/json",
        "pdf" => "application/pdf",
        "wasm" => "application/wasm",
        "gif" => "image/gif",
        "jpg" | "jpeg" => "image/jpeg",
        "png" => "image/png",
        "svg" => "image/svg+xml",
        "webp" => "image/webp",
        _ => "application/octet-stream",
    }
}
