//! Rewrites the headers of proxied requests and responses (`Spec:` RFC 9110, 7.6.1; RFC 9113, 8.2.3).

use std::borrow::Cow;

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Version};

use crate::origin::Origin;

pub(crate) const HEAD_BYTES_MAX: u32 = 64 << 10;
pub(crate) const HEADERS_MAX: usize = 1000;

/// Returns the elements of a header that is a list.
pub(crate) fn list<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let values = headers.get_all(name).into_iter();
    values
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
}

/// Returns the host of a request in two forms, or `None` if it is missing or ambiguous (`Spec:` RFC 9112, 3.2).
pub(crate) fn host(head: &Parts) -> Option<(Authority, HeaderValue)> {
    let mut values = head.headers.get_all(HOST).iter();
    let (authority, value) = match (head.uri.authority(), values.next()) {
        (_, None) if head.version == Version::HTTP_11 => return None,
        (Some(authority), _) => (authority.clone(), authority.as_str().try_into().ok()?),
        (None, Some(value)) => (value.as_bytes().try_into().ok()?, value.clone()),
        (None, None) => (
            Authority::from_static("localhost"),
            HeaderValue::from_static("localhost"),
        ),
    };
    (values.next().is_none() && !authority.as_str().contains('@')).then_some((authority, value))
}

/// Returns a host name in the form in which tables list it.
pub(crate) fn host_name(host: &str) -> Cow<'_, str> {
    let mut name = Cow::Borrowed(host.trim_end_matches('.'));
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        name.to_mut().make_ascii_lowercase();
    }
    name
}

/// Returns the upgrade that a request asks for, unless its protocol carries further HTTP requests. Those would bypass
/// the routes.
pub(crate) fn permitted_upgrade(head: &Parts) -> Option<HeaderValue> {
    let value = head
        .headers
        .get(UPGRADE)
        .filter(|value| !value.is_empty() && head.version == Version::HTTP_11)?;
    let protocols = value.to_str().ok()?.to_ascii_lowercase();
    let mut words = protocols.split(|character: char| !character.is_ascii_alphanumeric());
    let carries_http = protocols.contains("h2c") || words.any(|word| matches!(word, "h2" | "http" | "tls"));
    let is_requested = list(&head.headers, &CONNECTION).any(|option| option.eq_ignore_ascii_case(b"upgrade"));
    (protocols == "websocket" || (is_requested && !carries_http)).then(|| value.clone())
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(UPGRADE, protocol);
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
}

/// Returns whether a body is chunked, or `None` if it has any other transfer encoding.
pub(crate) fn is_chunked(headers: &HeaderMap) -> Option<bool> {
    let mut encodings = list(headers, &TRANSFER_ENCODING);
    match (encodings.next(), encodings.next()) {
        (None, _) => Some(false),
        (Some(only), None) => only.eq_ignore_ascii_case(b"chunked").then_some(true),
        _ => None,
    }
}

/// Returns the length that a message announces, or `None` if it is missing, invalid or ambiguous.
pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    let add_digit = |sum: u64, byte: &u8| sum.checked_mul(10)?.checked_add(char::from(*byte).to_digit(10)?.into());
    let mut lengths = list(headers, &CONTENT_LENGTH).map(|text| text.first().and(text.iter().try_fold(0, add_digit)));
    let first = lengths.next()??;
    // hyper uses the highest values for bodies of unknown length.
    (first < 1 << 63 && lengths.all(|other| other == Some(first))).then_some(first)
}

pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let options = list(headers, &CONNECTION).filter(|option| !option.eq_ignore_ascii_case(b"keep-alive"));
    let named = Vec::from_iter(options.filter_map(|option| HeaderName::from_bytes(option).ok()));
    let is_hop_by_hop = |name: &&HeaderName| {
        matches!(
            name.as_str(),
            "connection" | "keep-alive" | "proxy-connection" | "proxy-authorization" | "transfer-encoding" | "upgrade"
        )
    };
    while let Some(name) = headers.keys().find(is_hop_by_hop).cloned() {
        if name == TRANSFER_ENCODING {
            // The encoding determines the body's length, whatever this header says.
            headers.remove(CONTENT_LENGTH);
        }
        headers.remove(name);
    }
    for name in named {
        headers.remove(name);
    }
}

pub(crate) fn is_forwarding(name: &str) -> bool {
    name.starts_with("x-forwarded-")
        || name.starts_with("x-original-forwarded-")
        || matches!(
            name,
            "forwarded" | "forwarded-for" | "x-forwarded" | "x-real-ip" | "x-scheme" | "proxy"
        )
}

/// Removes the headers whose names match, also if they are spelled with `_` or `.`, which CGI and PHP do not tell
/// from `-`.
pub(crate) fn remove_headers(headers: &mut HeaderMap, matches: impl Fn(&str) -> bool) {
    let is_respelled = |name: &str| memchr::memchr2(b'_', b'.', name.as_bytes()).is_some();
    let is_match = |name: &str| matches(name) || (is_respelled(name) && matches(&name.replace(['_', '.'], "-")));
    for name in Vec::from_iter(headers.keys().filter(|name| is_match(name.as_str())).cloned()) {
        headers.remove(name);
    }
}

/// Removes the headers with which a client could pose as a proxy.
pub(crate) fn strip_forwarded(headers: &mut HeaderMap) {
    remove_headers(headers, is_forwarding);
}

/// Sets the `Host`, `X-Forwarded-*` and `X-Real-IP` headers, replacing any that the peer sent.
pub(crate) fn set_forwarded(headers: &mut HeaderMap, origin: &Origin, host: HeaderValue) {
    strip_forwarded(headers);
    let scheme = HeaderValue::from_static(if origin.is_https { "https" } else { "http" });
    let address = &origin.address_header;
    // Grows the map in one step instead of up to two.
    headers.reserve(4);
    headers.insert(HOST, host.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-for") }, address.clone());
    headers.insert(const { HeaderName::from_static("x-real-ip") }, address.clone());
    headers.insert(
        const { HeaderName::from_static("x-forwarded-host") },
        origin.host.clone().unwrap_or(host),
    );
    headers.insert(const { HeaderName::from_static("x-forwarded-proto") }, scheme);
    if let Some(port) = origin.port {
        headers.insert(const { HeaderName::from_static("x-forwarded-port") }, port.into());
    }
}

/// Joins the cookies, which HTTP/2 clients send as separate headers.
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    let cookies = || headers.get_all(COOKIE).into_iter().map(HeaderValue::as_bytes);
    if cookies().nth(1).is_some()
        && let Ok(joined) = HeaderValue::from_bytes(&Vec::from_iter(cookies()).join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}
