//! The registry client's read requests. The user who names an image chooses the registry, so responses are untrusted:
//! everything that is buffered in memory has a size limit, and the rest is streamed.

use std::io;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::StatusCode;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RANGE, RETRY_AFTER, WWW_AUTHENTICATE,
};
use http_auth::parser::ChallengeParser;
use oci_spec::distribution::Reference;
use reqwest::{RequestBuilder, Response, Url};

use crate::MANIFEST_BYTES_MAX;
use crate::auth::{Auth, IDENTITY_USER};
use crate::digest::{Algorithm, Digest};

/// The longest delay before a retry, whatever the registry requests. Otherwise a pull could wait for hours in silence.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// The timeout of a request for a manifest or a token.
const SMALL_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The size limit of a token response. A real token has a few kilobytes.
const TOKEN_BYTES_MAX: u64 = 1 << 20;
/// Reading of an error response's body stops after this many bytes.
const ERROR_BODY_BYTES_MAX: u64 = 64 << 10;
/// The `Accept` header of manifest requests.
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.docker.distribution.manifest.list.v2+json, \
                              application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json";

/// An error from a registry request. [`crate::remote::classify`] determines whether to retry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Request(#[from] reqwest::Error),
    /// The content to upload cannot be read, or the upload stalled.
    #[error(transparent)]
    Upload(#[from] io::Error),
    #[error("{realm} refused to issue a token (status code: {status}): {message}")]
    TokenRefused {
        realm: String,
        status: StatusCode,
        message: String,
    },
    #[error("{realm} returned no token")]
    TokenMissing { realm: String },
    #[error("{url} requires valid credentials (status code: 401 Unauthorized)")]
    Unauthorized { url: String },
    /// A 4xx status with the protocol's error body.
    #[error("{url} refused the request (status code: {status}): {}", messages(.errors))]
    Refused {
        url: String,
        status: StatusCode,
        errors: Vec<ErrorEntry>,
    },
    /// Any other failing status, with the beginning of the body.
    #[error("the request to {url} failed (status code: {status}): {message}")]
    Status {
        url: String,
        status: StatusCode,
        message: String,
    },
    /// An error response with a `Retry-After` header.
    #[error("the registry requested a retry after {} s", .wait.as_secs())]
    RetryAfter { wait: Duration, source: Box<Error> },
    #[error("{url} returned {status} instead of {wanted}")]
    UnexpectedSuccess {
        url: String,
        status: StatusCode,
        wanted: StatusCode,
    },
    #[error("the manifest is larger than {} MiB", MANIFEST_BYTES_MAX >> 20)]
    ManifestTooLarge,
    #[error("the registry sent a manifest with digest {found} for {expected}")]
    ManifestDigest { expected: String, found: Digest },
    #[error("{url} returned no location for the upload")]
    LocationMissing { url: String },
    #[error("{url} returned an invalid location for the upload")]
    LocationInvalid {
        url: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl Error {
    /// Returns the delay that the registry requested with `Retry-After`, if any.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::RetryAfter { wait, .. } => Some(RETRY_AFTER_MAX.min(*wait)),
            _ => None,
        }
    }

    fn with_retry_after(self, wait: Option<Duration>) -> Self {
        match wait {
            Some(wait) => Self::RetryAfter {
                wait,
                source: Box::new(self),
            },
            None => self,
        }
    }
}

/// One entry of a registry's error body. Spec: distribution-spec, "Error Codes".
#[derive(Debug, serde::Deserialize)]
pub(crate) struct ErrorEntry {
    pub(crate) code: String,
    #[serde(default)]
    message: String,
}

#[derive(serde::Deserialize)]
struct ErrorBody {
    errors: Vec<ErrorEntry>,
}

/// The kind of access to a repository, which determines the token scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Pull,
    Push,
}

/// A client for one repository of a registry.
pub(crate) struct Remote {
    http: reqwest::Client,
    /// The URL of the API, which usually ends in `/v2`.
    base: String,
    image: Reference,
    auth: Auth,
    purpose: Purpose,
    /// The cached `Authorization` header. The outer `None` means not yet determined, and the inner `None` that no
    /// header is sent.
    authorization: tokio::sync::Mutex<Option<Option<HeaderValue>>>,
}

/// The response body of a blob request.
pub(crate) struct BlobBody {
    /// Whether the body starts at the requested offset. If `false`, it starts at the beginning of the blob.
    pub(crate) partial: bool,
    pub(crate) stream: BoxStream<'static, io::Result<Bytes>>,
}

impl Remote {
    pub(crate) fn new(http: reqwest::Client, base: String, image: Reference, auth: Auth, purpose: Purpose) -> Self {
        let initial_authorization = match &auth {
            Auth::Bearer(token) => Some(sensitive_header(&format!("Bearer {token}"))),
            Auth::Anonymous | Auth::Basic { .. } | Auth::Identity(_) => None,
        };
        Self {
            http,
            base,
            image,
            auth,
            purpose,
            authorization: tokio::sync::Mutex::new(initial_authorization),
        }
    }

    /// Fetches the manifest or index with `digest`, or the one that the image name points to. Content that is requested
    /// by digest is verified.
    pub(crate) async fn manifest(&self, digest: Option<&Digest>) -> Result<Vec<u8>, Error> {
        let selector = self.selector(digest);
        let accept = HeaderValue::from_static(MANIFEST_TYPES);
        let response = self
            .get(
                &format!("manifests/{selector}"),
                &[(ACCEPT, accept)],
                Some(SMALL_REQUEST_TIMEOUT),
            )
            .await?;
        let bytes = read(response, MANIFEST_BYTES_MAX)
            .await?
            .ok_or(Error::ManifestTooLarge)?;
        let found = Algorithm::for_expected(selector.parse().ok().as_ref()).digest(&bytes);
        if selector.contains(':') && selector != found.as_str() {
            return Err(Error::ManifestDigest {
                expected: selector.to_owned(),
                found,
            });
        }
        Ok(bytes)
    }

    /// Checks that the registry accepts the credentials.
    pub(crate) async fn probe(&self) -> Result<(), Error> {
        let url = format!("{}/", self.base);
        let response = self
            .send(|http| Ok(http.get(&url).timeout(SMALL_REQUEST_TIMEOUT)))
            .await?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(response_error(response, &url).await)
        }
    }

    /// Requests a blob, starting at byte offset `start`.
    pub(crate) async fn blob(&self, digest: &Digest, start: u64) -> Result<BlobBody, Error> {
        let range =
            HeaderValue::try_from(format!("bytes={start}-")).expect("letters, digits, = and - are valid in a header");
        // Omit the header at offset 0, because no range is valid for an empty blob.
        let headers: &[_] = if start > 0 { &[(RANGE, range)] } else { &[] };
        let response = self.get(&format!("blobs/{digest}"), headers, None).await?;
        let partial = response.status() == StatusCode::PARTIAL_CONTENT;
        Ok(BlobBody {
            partial,
            stream: response
                .bytes_stream()
                .map(|chunk| chunk.map_err(io::Error::other))
                .boxed(),
        })
    }

    async fn get(
        &self,
        path: &str,
        headers: &[(HeaderName, HeaderValue)],
        time_limit: Option<Duration>,
    ) -> Result<Response, Error> {
        let url = self.url(path);
        let request = |http: &reqwest::Client| {
            let request = headers
                .iter()
                .cloned()
                .fold(http.get(&url), |request, (name, value)| request.header(name, value));
            Ok(time_limit.into_iter().fold(request, RequestBuilder::timeout))
        };
        let response = self.send(request).await?;
        match response.status() {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(response),
            _ => Err(response_error(response, &url).await),
        }
    }

    /// Sends a request with the current authorization. After a 401 challenge, authenticates again and retries once.
    pub(crate) async fn send(
        &self,
        build_request: impl Fn(&reqwest::Client) -> Result<RequestBuilder, Error>,
    ) -> Result<Response, Error> {
        let mut challenge: Option<HeaderMap> = None;
        loop {
            let mut request = build_request(&self.http)?.build()?;
            // A registry may direct uploads to other hosts. Do not send credentials to those.
            let is_registry_origin = self.is_registry_origin(request.url());
            if is_registry_origin && let Some(authorization) = self.authorization(challenge.as_ref()).await? {
                request.headers_mut().insert(AUTHORIZATION, authorization);
            }
            let response = self.http.execute(request).await?;
            // The token has expired, or the registry requires one only for this repository.
            let is_challenge =
                response.status() == StatusCode::UNAUTHORIZED && response.headers().contains_key(WWW_AUTHENTICATE);
            // A challenge names the host that receives the credentials, so the target of a redirect must not issue one.
            if !is_challenge || !is_registry_origin || !self.is_registry_origin(response.url()) || challenge.is_some() {
                return Ok(response);
            }
            challenge = Some(response.headers().clone());
        }
    }

    /// Returns the reference for a manifest URL: `digest` if given, otherwise the digest or tag of the image name.
    pub(crate) fn selector<'a>(&'a self, digest: Option<&'a Digest>) -> &'a str {
        digest
            .map(Digest::as_str)
            .or(self.image.digest())
            .or(self.image.tag())
            .unwrap_or(crate::DEFAULT_TAG)
    }

    /// Returns the URL of `path` in the repository.
    pub(crate) fn url(&self, path: &str) -> String {
        let namespace = self
            .image
            .namespace()
            .map(|host| format!("?ns={host}"))
            .unwrap_or_default();
        format!("{}/{}/{path}{namespace}", self.base, self.image.repository())
    }

    fn is_registry_origin(&self, url: &Url) -> bool {
        Url::parse(&self.base).is_ok_and(|base| base.origin() == url.origin())
    }

    /// Returns the `Authorization` header for requests. `refused` holds the response headers if the previous request
    /// got a 401 challenge.
    async fn authorization(&self, refused: Option<&HeaderMap>) -> Result<Option<HeaderValue>, Error> {
        let mut cached = self.authorization.lock().await;
        match (&*cached, refused) {
            (Some(known), None) => return Ok(known.clone()),
            (Some(known), Some(_)) if matches!(self.auth, Auth::Bearer(_)) => return Ok(known.clone()),
            _ => {}
        }
        let found = match refused {
            Some(headers) => self.authorization_for_challenge(headers, true).await?,
            None => {
                let response = self
                    .http
                    .get(format!("{}/", self.base))
                    .timeout(SMALL_REQUEST_TIMEOUT)
                    .send()
                    .await?;
                match self.is_registry_origin(response.url()) {
                    true => self.authorization_for_challenge(response.headers(), false).await?,
                    false => None,
                }
            }
        };
        Ok(cached.insert(found).clone())
    }

    /// Returns the `Authorization` header for the challenge in `headers`, and fetches a token if needed. Spec: RFC
    /// 9110, WWW-Authenticate; distribution, "Token Authentication Specification".
    async fn authorization_for_challenge(
        &self,
        headers: &HeaderMap,
        is_for_repository: bool,
    ) -> Result<Option<HeaderValue>, Error> {
        let texts: Vec<&str> = headers
            .get_all(WWW_AUTHENTICATE)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        let text = texts.join(", ");
        let Some((realm, service)) = bearer_challenge(&text) else {
            return Ok(if text.is_empty() { None } else { self.basic() });
        };
        let actions = if self.purpose == Purpose::Push {
            "pull,push"
        } else {
            "pull"
        };
        // Under an endpoint such as `/v2/project`, the project is part of the repository's name.
        let project = self
            .base
            .split_once("/v2/")
            .map(|(_, path)| format!("{path}/"))
            .unwrap_or_default();
        let own = format!("repository:{project}{}:{actions}", self.image.repository());
        // A mirror may know the repository under yet another name.
        let demanded =
            challenge_parameter(&text, "scope").filter(|_| is_for_repository && self.image.namespace().is_some());
        let mut query = vec![("scope", demanded.unwrap_or(own))];
        query.extend(service.map(|service| ("service", service)));
        let response = self.request_token(&realm, &query).await?;
        let (status, wait) = (response.status(), retry_after(&response));
        if status != StatusCode::OK {
            let reason = read_start(response, ERROR_BODY_BYTES_MAX).await;
            return Err(Error::TokenRefused {
                realm,
                status,
                message: String::from_utf8_lossy(&reason).into_owned(),
            }
            .with_retry_after(wait));
        }
        let token = read(response, TOKEN_BYTES_MAX).await?.as_deref().and_then(parse_token);
        let authorization = token.and_then(|token| sensitive_header(&format!("Bearer {token}")));
        authorization.map(Some).ok_or(Error::TokenMissing { realm })
    }

    /// Spec: distribution, "Oauth2 Token Authentication", for identity tokens.
    async fn request_token(&self, realm: &str, query: &[(&str, String)]) -> Result<Response, Error> {
        if let Auth::Identity(token) = &self.auth {
            let mut form = vec![
                ("grant_type", "refresh_token"),
                ("client_id", "trierarch"),
                ("refresh_token", token),
            ];
            form.extend(query.iter().map(|(name, value)| (*name, value.as_str())));
            let form = serde_urlencoded::to_string(form).expect("string pairs can always be form-encoded");
            let request = self
                .http
                .post(realm)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form);
            let response = request.timeout(SMALL_REQUEST_TIMEOUT).send().await?;
            // A token service without OAuth2 may still accept the token as a password.
            if !matches!(
                response.status(),
                StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED
            ) {
                return Ok(response);
            }
        }
        let mut request = self.http.get(realm).query(query).timeout(SMALL_REQUEST_TIMEOUT);
        if let Some(basic) = self.basic() {
            request = request.header(AUTHORIZATION, basic);
        }
        Ok(request.send().await?)
    }

    fn basic(&self) -> Option<HeaderValue> {
        let (username, password) = match &self.auth {
            Auth::Basic { username, password } => (username.as_str(), password),
            Auth::Identity(token) => (IDENTITY_USER, token),
            Auth::Anonymous | Auth::Bearer(_) => return None,
        };
        let pair = base64::engine::general_purpose::STANDARD.encode(format!("{username}:{password}"));
        sensitive_header(&format!("Basic {pair}"))
    }
}

/// Reads the whole response body. Returns `None` if it is larger than `bytes_max`.
async fn read(mut response: Response, bytes_max: u64) -> Result<Option<Vec<u8>>, reqwest::Error> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if (bytes.len() + chunk.len()) as u64 > bytes_max {
            return Ok(None);
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(Some(bytes))
}

/// Reads the response body until it ends, fails or exceeds `bytes_max`.
async fn read_start(mut response: Response, bytes_max: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Ok(Some(chunk)) = response.chunk().await {
        bytes.extend_from_slice(&chunk);
        if bytes.len() as u64 > bytes_max {
            break;
        }
    }
    bytes
}

/// Converts an unsuccessful response into an error.
pub(crate) async fn response_error(response: Response, url: &str) -> Error {
    let (status, url) = (response.status(), url.to_owned());
    if status == StatusCode::UNAUTHORIZED {
        return Error::Unauthorized { url };
    }
    let wait = retry_after(&response);
    let body = read_start(response, ERROR_BODY_BYTES_MAX).await;
    let error = match serde_json::from_slice::<ErrorBody>(&body) {
        Ok(ErrorBody { errors }) if status.is_client_error() => Error::Refused { url, status, errors },
        _ => Error::Status {
            url,
            status,
            message: String::from_utf8_lossy(&body).into_owned(),
        },
    };
    error.with_retry_after(wait)
}

/// Returns the `Retry-After` delay of a 429 or 503 response.
fn retry_after(response: &Response) -> Option<Duration> {
    let overloaded = matches!(
        response.status(),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
    );
    parse_retry_after(
        response
            .headers()
            .get(RETRY_AFTER)
            .filter(|_| overloaded)?
            .to_str()
            .ok()?,
        crate::clock::now(),
    )
}

/// Parses a delay given in seconds or as a date. Spec: RFC 9110, Retry-After.
fn parse_retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    if let Ok(seconds) = text.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let then = jiff::fmt::rfc2822::DateTimeParser::new()
        .parse_timestamp(text.trim())
        .ok()?;
    Some(SystemTime::from(then).duration_since(now).unwrap_or_default())
}

/// Joins the registry's error messages into one line. An entry without a message contributes its code.
fn messages(errors: &[ErrorEntry]) -> String {
    let texts = errors.iter().map(|entry| {
        if entry.message.is_empty() {
            entry.code.as_str()
        } else {
            entry.message.as_str()
        }
    });
    texts.collect::<Vec<_>>().join("; ")
}

/// Returns the realm (the token URL) and the service of a Bearer challenge, if `text` contains one.
fn bearer_challenge(text: &str) -> Option<(String, Option<String>)> {
    Some((
        challenge_parameter(text, "realm")?,
        challenge_parameter(text, "service"),
    ))
}

fn challenge_parameter(text: &str, wanted: &str) -> Option<String> {
    let challenge = ChallengeParser::new(text)
        .filter_map(Result::ok)
        .find(|challenge| challenge.scheme.eq_ignore_ascii_case("bearer"))?;
    let (_, value) = challenge
        .params
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
    Some(value.to_unescaped())
}

fn parse_token(json: &[u8]) -> Option<String> {
    let response: serde_json::Value = serde_json::from_slice(json).ok()?;
    ["token", "access_token"].iter().find_map(|key| {
        response
            .get(key)?
            .as_str()
            .filter(|token| !token.is_empty())
            .map(str::to_owned)
    })
}

/// Builds a header value that is marked sensitive, so that it is never logged.
fn sensitive_header(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_challenges_are_parsed() {
        let text = "Bearer realm=\"https://auth.k.io/token\",service=\"k.io\",scope=\"repository:a:pull\"";
        assert_eq!(
            bearer_challenge(text),
            Some(("https://auth.k.io/token".to_owned(), Some("k.io".to_owned())))
        );
        assert_eq!(
            bearer_challenge("Basic realm=\"x\", bearer realm=\"y\""),
            Some(("y".to_owned(), None))
        );
        for other in ["Basic realm=\"x\"", "", "Bearer", "\u{1}"] {
            assert_eq!(bearer_challenge(other), None, "{other}");
        }
    }

    #[test]
    fn the_token_is_read_from_token_or_access_token() {
        assert_eq!(
            parse_token(br#"{"token": "", "access_token": "b"}"#).as_deref(),
            Some("b")
        );
        assert_eq!(
            parse_token(br#"{"token": "a", "access_token": "b"}"#).as_deref(),
            Some("a")
        );
        assert_eq!(parse_token(b"[]"), None);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_770);
        let seconds = |text| parse_retry_after(text, now).map(|wait| wait.as_secs());
        assert_eq!(
            [seconds("12"), seconds("Sun, 06 Nov 1994 08:49:37 GMT")],
            [Some(12), Some(7)]
        );
        assert_eq!(
            [seconds("Sat, 05 Nov 1994 08:49:37 GMT"), seconds("soon"), seconds("-1")],
            [Some(0), None, None]
        );
    }
}
