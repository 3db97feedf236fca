//! The registry client's write requests. As with reads, responses are untrusted.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use reqwest::{Body, Response, Url};

use crate::digest::Digest;
use crate::fetch::{Error, Remote, response_error};

/// The timeout of requests that need no real work from the registry.
const QUICK_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a registry may accept no data, or take to process an upload. Before it responds, it hashes the blob, and a
/// cluster's masters replicate the image.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);

impl Remote {
    /// Whether the registry has a blob.
    pub(crate) async fn has_blob(&self, digest: &Digest) -> Result<bool, Error> {
        let url = self.url(&format!("blobs/{digest}"));
        let response = self
            .send(|http| Ok(http.head(&url).timeout(QUICK_REQUEST_TIMEOUT)))
            .await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(false),
            status if status.is_success() => Ok(true),
            _ => Err(response_error(response, &url).await),
        }
    }

    /// Uploads a blob of `size` bytes. `content` is called again if the request must be repeated with a new token. The
    /// body that it returns counts the bytes sent in `sent`.
    pub(crate) async fn put_blob(
        &self,
        digest: &Digest,
        size: u64,
        content: impl Fn() -> io::Result<Body>,
        sent: &AtomicU64,
    ) -> Result<(), Error> {
        let mut upload = self.new_upload().await?;
        upload.query_pairs_mut().append_pair("digest", digest.as_str());
        let sending = async {
            let request = |http: &reqwest::Client| {
                let headers = http
                    .put(upload.clone())
                    .header(CONTENT_TYPE, "application/octet-stream")
                    .header(CONTENT_LENGTH, size);
                Ok(headers.body(content()?))
            };
            // The upload URL may contain an access token, so error messages show the blob's URL instead.
            expect_status(
                self.send(request).await?,
                StatusCode::CREATED,
                &self.url(&format!("blobs/{digest}")),
            )
            .await
            .map(drop)
        };
        let stall_error = || {
            io::Error::new(
                io::ErrorKind::TimedOut,
                format!(
                    "the upload to the registry made no progress for {} s",
                    UPLOAD_TIMEOUT.as_secs()
                ),
            )
        };
        with_stall_timeout(sending, sent, UPLOAD_TIMEOUT)
            .await
            .unwrap_or_else(|| Err(stall_error().into()))
    }

    /// Uploads a manifest or index: under `digest` if given, otherwise under the image name.
    pub(crate) async fn put_manifest(
        &self,
        digest: Option<&Digest>,
        media_type: &str,
        bytes: Vec<u8>,
    ) -> Result<(), Error> {
        let url = self.url(&format!("manifests/{}", self.selector(digest)));
        let body = bytes::Bytes::from(bytes);
        let request = |http: &reqwest::Client| {
            Ok(http
                .put(&url)
                .header(CONTENT_TYPE, media_type)
                .timeout(UPLOAD_TIMEOUT)
                .body(body.clone()))
        };
        expect_status(self.send(request).await?, StatusCode::CREATED, &url)
            .await
            .map(drop)
    }

    /// Starts an upload and returns its URL.
    async fn new_upload(&self) -> Result<Url, Error> {
        let url = self.url("blobs/uploads/");
        // Some registries require `Content-Length` even for an empty body.
        let request =
            |http: &reqwest::Client| Ok(http.post(&url).header(CONTENT_LENGTH, 0).timeout(QUICK_REQUEST_TIMEOUT));
        let response = expect_status(self.send(request).await?, StatusCode::ACCEPTED, &url).await?;
        let location = response
            .headers()
            .get(LOCATION)
            .ok_or_else(|| Error::LocationMissing { url: url.clone() })?;
        let location = location.to_str().map_err(|error| Error::LocationInvalid {
            url: url.clone(),
            source: error.into(),
        })?;
        response.url().join(location).map_err(|error| Error::LocationInvalid {
            url,
            source: error.into(),
        })
    }
}

/// Returns the response if it has the status `wanted`, and an error otherwise.
async fn expect_status(response: Response, wanted: StatusCode, url: &str) -> Result<Response, Error> {
    match response.status() {
        status if status == wanted => Ok(response),
        status if status.is_success() => Err(Error::UnexpectedSuccess {
            url: url.to_owned(),
            status,
            wanted,
        }),
        _ => Err(response_error(response, url).await),
    }
}

/// Runs `work` and returns its result, or `None` if the counter `bytes_sent` does not change during a whole `timeout`
/// interval.
async fn with_stall_timeout<T>(work: impl Future<Output = T>, bytes_sent: &AtomicU64, timeout: Duration) -> Option<T> {
    let mut work = std::pin::pin!(work);
    loop {
        let before = bytes_sent.load(Ordering::Relaxed);
        if let Ok(outcome) = tokio::time::timeout(timeout, work.as_mut()).await {
            return Some(outcome);
        }
        if bytes_sent.load(Ordering::Relaxed) == before {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses tokio's paused clock, so the sleeps take no real time.
    #[tokio::test(start_paused = true)]
    async fn a_long_upload_continues_while_it_makes_progress() {
        const CHUNK_INTERVAL: Duration = Duration::from_secs(200);
        let bytes_sent = AtomicU64::new(0);
        let sending = async {
            for _ in 0..100 {
                tokio::time::sleep(CHUNK_INTERVAL).await;
                bytes_sent.fetch_add(1, Ordering::Relaxed);
            }
        };
        assert_eq!(with_stall_timeout(sending, &bytes_sent, UPLOAD_TIMEOUT).await, Some(()));
        assert_eq!(
            with_stall_timeout(std::future::pending::<()>(), &bytes_sent, UPLOAD_TIMEOUT).await,
            None
        );
    }
}
