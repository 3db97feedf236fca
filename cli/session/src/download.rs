//! Downloads a manifest. The HTTP client trusts the host's certificate authorities, and has none of the cluster's
//! credentials.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use reqwest::Url;
use trierarch_transport::proxies::Proxies;

const BYTES_MAX: usize = 64 << 20;
/// The time limit for the whole download, including redirects and retries.
const TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRIES: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the URL without the credentials that it may contain, for messages.
pub(crate) fn display_name(url: &Url) -> String {
    let mut url = url.clone();
    // This fails only for a URL that cannot have credentials.
    let _ignored = url.set_password(None).and_then(|()| url.set_username(""));
    url.into()
}

/// Blocks until the text has arrived. The work has its own thread, because the caller may be inside a runtime.
pub(crate) fn text(url: &Url) -> anyhow::Result<String> {
    let download = || -> anyhow::Result<String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let outcome = runtime.block_on(async { tokio::time::timeout(TIMEOUT, Box::pin(fetch(url, BYTES_MAX))).await });
        // A DNS lookup that hangs must not extend the time limit.
        runtime.shutdown_background();

        let bytes = outcome.with_context(|| format!("the download took more than {} s", TIMEOUT.as_secs()))??;
        Ok(trierarch_console::text_file::read_from(bytes.as_slice())?)
    };

    std::thread::scope(|scope| scope.spawn(download).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        .with_context(|| format!("unable to read URL {:?}", display_name(url)))
}

async fn fetch(url: &Url, bytes_max: usize) -> anyhow::Result<Vec<u8>> {
    let client = client_for(url)?;
    let mut outcome = client.get(url.clone()).send().await;
    for _ in 0..RETRIES {
        let is_temporary = match &outcome {
            Ok(response) => response.status().is_server_error(),
            Err(error) => error.is_request(),
        };
        if !is_temporary {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        outcome = client.get(url.clone()).send().await;
    }

    let mut response = outcome.map_err(reqwest::Error::without_url)?;
    let status = response.status();
    ensure!(
        status == reqwest::StatusCode::OK,
        "server reported {status}, status code={}",
        status.as_u16()
    );

    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)? {
        ensure!(
            bytes.len() + chunk.len() <= bytes_max,
            "the file is larger than {} MiB: download it, and pass its path",
            bytes_max >> 20
        );
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Builds a client that follows up to ten redirects. If `url` is HTTPS, they must be HTTPS too.
fn client_for(url: &Url) -> reqwest::Result<reqwest::Client> {
    let verifier = trierarch_tls::Verifier::new(Vec::new()).with_host_roots();
    let proxies = Proxies::from_environment();
    reqwest::Client::builder()
        .tls_backend_preconfigured(trierarch_tls::http_client_config(Arc::new(verifier)))
        .https_only(url.scheme() == "https")
        .referer(false)
        .proxy(reqwest::Proxy::custom(move |url| proxies.for_url(url)))
        .connect_timeout(CONNECT_TIMEOUT)
        .user_agent(concat!("trierarch/", env!("CARGO_PKG_VERSION")))
        .build()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};

    use super::*;

    /// Starts a server that sends one response for each status.
    fn serve(statuses: &'static [u16]) -> Url {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://user:secret@{}/", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for status in statuses {
                let (mut stream, _) = listener.accept().unwrap();
                assert!(BufReader::new(&stream).lines().any(|line| line.unwrap().is_empty()));
                let response = format!("HTTP/1.1 {status} X\r\nLocation: /next\r\nConnection: close\r\n\r\na: b");
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
        url.parse().unwrap()
    }

    #[tokio::test]
    async fn redirects_are_followed_inside_a_runtime() {
        assert_eq!(text(&serve(&[302, 200])).unwrap(), "a: b");
    }

    #[tokio::test]
    async fn error_pages_and_large_files_are_refused() {
        let message = format!("{:#}", text(&serve(&[404])).unwrap_err());
        assert!(message.contains("404 Not Found") && !message.contains("secret"));

        let error = Box::pin(fetch(&serve(&[200]), 3)).await.unwrap_err();
        assert!(error.to_string().contains("larger than"));
    }
}
