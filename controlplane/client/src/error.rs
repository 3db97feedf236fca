//! The error of a failed request, and its text.

use trierarch_api::{ApiError, Reason};

/// The error of a failed request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server rejected the request with a `Status`.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// No server responded. Unless `unsent` is true, a write may or may not have been applied.
    #[error("cannot reach {server}: {reason}")]
    Transport {
        /// The server's base URL.
        server: String,
        /// The cause of the failure.
        reason: String,
        /// True if the request was never sent, so that a retry is safe.
        unsent: bool,
    },
    /// The response could not be decoded.
    #[error("cannot decode the response: {0}")]
    Decode(String),
    /// The client configuration is invalid.
    #[error("invalid client configuration: {0}")]
    Config(String),
}

impl Error {
    /// Returns the `Status` reason if the server rejected the request.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Api(error) => Some(error.reason),
            _ => None,
        }
    }

    /// Returns true if the server responded with 404 `NotFound`.
    pub fn is_not_found(&self) -> bool {
        self.reason() == Some(Reason::NotFound)
    }

    /// Returns true if the server responded with 409 `Conflict`, which means that the object has changed.
    pub fn is_conflict(&self) -> bool {
        self.reason() == Some(Reason::Conflict)
    }
}

/// If the server's certificate has expired, returns the message that other Kubernetes clients print in that case.
fn expired_certificate_message(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let tls = find_tls_error(error)?;
    let rustls::Error::InvalidCertificate(rustls::CertificateError::ExpiredContext { time, not_after }) = tls else {
        return None;
    };
    let to_timestamp = |time: &rustls_pki_types::UnixTime| {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX)
    };
    Some(format!(
        "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: current time {} is after {}",
        to_timestamp(time),
        to_timestamp(not_after)
    ))
}

/// Formats an error with all its sources, because reqwest keeps the actual cause there.
pub(crate) fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        if let Some(message) = expired_certificate_message(inner) {
            return message;
        }
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text.push_str(": ");
            text.push_str(&inner_text);
        }
        source = inner.source();
    }
    text
}

/// Finds the TLS handshake error, which is nested inside the connection's I/O errors.
fn find_tls_error<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e rustls::Error> {
    error
        .downcast_ref()
        .or_else(|| find_tls_error(error.downcast_ref::<std::io::Error>()?.get_ref()?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn expired_certificate_message_matches_other_clients() {
        let time = |seconds| rustls_pki_types::UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expired_error = rustls::CertificateError::ExpiredContext {
            time: time(1_795_653_727),
            not_after: time(1_609_459_200),
        };
        let error = std::io::Error::other(std::io::Error::other(rustls::Error::InvalidCertificate(expired_error)));
        let expected = "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: \
                        current time 2026-11-26T00:42:07Z is after 2021-01-01T00:00:00Z";
        assert_eq!(expired_certificate_message(&error).as_deref(), Some(expected));
        assert_eq!(expired_certificate_message(&std::io::Error::other("else")), None);
    }
}
