//! The responses that the proxy creates itself.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderValue, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};

pub(super) type Response = http::Response<UnsyncBoxBody<Bytes, std::io::Error>>;

pub(super) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

pub(super) fn text(code: StatusCode, text: String) -> Response {
    let body = Full::new(Bytes::from(text + "\n")).map_err(std::io::Error::other);
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = code;
    with_type(response, PLAIN_TEXT)
}

pub(super) fn status(code: StatusCode) -> Response {
    text(code, code.canonical_reason().unwrap_or_default().to_owned())
}

pub(super) fn redirect(location: &str) -> Response {
    let Ok(location) = HeaderValue::from_str(location) else {
        return status(StatusCode::BAD_REQUEST);
    };

    let mut response = status(StatusCode::TEMPORARY_REDIRECT);
    response.headers_mut().insert(LOCATION, location);
    response
}

pub(super) fn with_type(mut response: Response, media_type: &'static str) -> Response {
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}
