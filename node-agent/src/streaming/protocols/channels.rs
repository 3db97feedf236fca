//! The channels of exec and attach over a WebSocket: the first byte of each message names the channel.
//!
//! `Spec:` KEP-4006 `v5.channel.k8s.io`. `v4.channel.k8s.io` has no close signal. Before version 4, the error channel
//! carries plain text. The `base64.*` variants are for clients that can only send text.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
pub use trierarch_api::attach::{FROM_START, FROM_START_ALLOWED};

pub const STDIN: u8 = 0;
pub const STDOUT: u8 = 1;
pub const STDERR: u8 = 2;
/// The channel that carries one `Status` at the end of the session.
pub const ERROR: u8 = 3;
/// `{"Width": .., "Height": ..}`.
pub const RESIZE: u8 = 4;
/// v5: the second byte names a channel that the sender closes.
pub const CLOSE: u8 = 255;

/// The maximum length of a resize message, which holds only two numbers.
const SIZE_BYTES_MAX: usize = 1024;

/// The message format of a sub-protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dialect {
    /// The sub-protocol's name; empty for a client that named none.
    pub protocol: &'static str,
    /// Whether messages are text: a digit for the channel, then base64.
    pub base64: bool,
    /// Whether the error channel carries a `Status` at the end. Otherwise it carries plain text, and only after a
    /// failure.
    pub status: bool,
}

/// The dialects of exec and attach, newest first.
pub const DIALECTS: &[Dialect] = &[
    Dialect {
        protocol: "v5.channel.k8s.io",
        base64: false,
        status: true,
    },
    Dialect {
        protocol: "v4.channel.k8s.io",
        base64: false,
        status: true,
    },
    Dialect {
        protocol: "v4.base64.channel.k8s.io",
        base64: true,
        status: true,
    },
    Dialect {
        protocol: "channel.k8s.io",
        base64: false,
        status: false,
    },
    Dialect {
        protocol: "base64.channel.k8s.io",
        base64: true,
        status: false,
    },
    Dialect {
        protocol: "",
        base64: false,
        status: false,
    },
];

impl Dialect {
    /// Selects a sub-protocol from the header's comma-separated list: version 5, or else the first that is supported.
    /// An empty list selects the oldest one.
    pub fn choose(offered: &str) -> Option<Self> {
        let supported = offered.split(',').filter_map(Self::named);
        supported.min_by_key(|dialect| *dialect != DIALECTS[0])
    }

    /// Selects the first sub-protocol in the list that port forwarding supports.
    pub(crate) fn choose_for_ports(offered: &str) -> Option<Self> {
        let mut known = offered.split(',').filter_map(Self::named);
        known.find(|dialect| dialect.protocol.is_empty() || dialect.protocol.starts_with("v4."))
    }

    fn named(name: &str) -> Option<Self> {
        DIALECTS.iter().copied().find(|dialect| dialect.protocol == name.trim())
    }

    /// Parses the ports of a port-forward request. The error is the message for the client.
    pub(crate) fn parse_ports(&self, query: &[(String, String)]) -> Result<Vec<u16>, String> {
        let lists = query.iter().filter(|(name, _)| name == "ports" || name == "port");
        let parse = |text: &str| match text.parse::<u16>() {
            Ok(0) => Err(format!("port {text:?} must be > 0")),
            Ok(port) => Ok(port),
            Err(error) => Err(format!("unable to parse {text:?} as a port: {error}")),
        };
        let ports: Vec<u16> = lists
            .flat_map(|(_, list)| list.split(','))
            .map(parse)
            .collect::<Result<_, _>>()?;

        // A port takes two channels. A channel's number is one byte, or one ASCII character from `0` on.
        let ports_max = if self.base64 { 40 } else { 128 };
        match ports.len() {
            0 => Err(r#"query parameter "port" is required"#.to_owned()),
            count if count > ports_max => Err(format!("a session can forward at most {ports_max} ports")),
            _ => Ok(ports),
        }
    }

    /// Like [`Dialect::choose`], but prefers [`FROM_START`] if it is allowed.
    pub(crate) fn choose_for(offered: &str, from_start_allowed: bool) -> Option<Self> {
        match from_start_allowed && offered.split(',').any(|o| o.trim() == FROM_START) {
            true => Some(Self {
                protocol: FROM_START,
                ..DIALECTS[0]
            }),
            false => Self::choose(offered),
        }
    }

    /// Encodes a message for a channel, as binary or as text depending on the sub-protocol.
    pub fn encode(&self, channel: u8, data: &[u8]) -> Encoded {
        if self.base64 {
            return Encoded::Text(format!("{}{}", char::from(b'0' + channel), STANDARD.encode(data)));
        }
        let mut message = Vec::with_capacity(data.len() + 1);
        message.push(channel);
        message.extend_from_slice(data);
        Encoded::Binary(message)
    }

    /// Returns the channel and content of a client's message, or `None` if it is empty or malformed.
    pub fn decode(&self, message: &Bytes) -> Option<(u8, Bytes)> {
        let first = *message.first()?;
        if self.base64 {
            return Some((first.checked_sub(b'0')?, STANDARD.decode(&message[1..]).ok()?.into()));
        }
        Some((first, message.slice(1..)))
    }

    /// Returns the final message for the error channel, if the sub-protocol sends one for this status.
    pub fn final_message(&self, status: &Value) -> Option<Vec<u8>> {
        encode_status(status, self.status)
    }
}

/// Encodes a session's result as JSON or, for protocols before version 4, as the text of a failure.
pub(crate) fn encode_status(status: &Value, as_json: bool) -> Option<Vec<u8>> {
    if as_json {
        return Some(status.to_string().into_bytes());
    }
    (status["status"] != "Success").then(|| status["message"].as_str().unwrap_or_default().as_bytes().to_vec())
}

/// An encoded WebSocket message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Encoded {
    /// The payload of a binary message.
    Binary(Vec<u8>),
    /// The payload of a text message.
    Text(String),
}

/// Returns the first sub-protocol in `supported` that the client offered.
pub fn choose<'a>(offered: impl Iterator<Item = &'a str> + Clone, supported: &[&'static str]) -> Option<&'static str> {
    supported
        .iter()
        .copied()
        .find(|protocol| offered.clone().any(|o| o.trim() == *protocol))
}

/// Returns the `Status` that reports an exit code on the error channel.
pub fn exit_status(code: i32) -> Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    json!({"metadata": {}, "status": "Failure", "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "reason": "NonZeroExitCode", "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]}})
}

/// Returns the `Status` for the error channel when the process could not be run.
pub fn failure(message: &str) -> Value {
    json!({"metadata": {}, "status": "Failure", "message": format!("Internal error occurred: {message}"),
        "reason": "InternalError", "details": {"causes": [{"message": message}]}, "code": 500})
}

/// Returns the text for the error channel of a port that could not be reached.
pub(crate) fn forwarding_failure(port: u16, reason: &std::io::Error) -> String {
    format!("error forwarding port {port} to pod: failed to connect to localhost:{port} inside namespace: {reason}")
}

/// Parses a resize message into the terminal's width and height. As with Go's decoder, the case of the names does not
/// matter, and a message may hold several sizes, of which the last one stays.
pub fn parse_size(message: &[u8]) -> Option<(u16, u16)> {
    let sizes = serde_json::Deserializer::from_slice(message.get(..SIZE_BYTES_MAX).unwrap_or(message));
    let size = sizes.into_iter::<Value>().map_while(Result::ok).last()?;
    let get = |name: &str| {
        let (_, value) = size
            .as_object()?
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        u16::try_from(value.as_u64()?).ok()
    };
    Some((get("Width")?, get("Height")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negotiation_prefers_version_5() {
        let choose = |offered: &str| Dialect::choose(offered).map(|d| d.protocol);
        assert_eq!(
            choose("channel.k8s.io, v4.channel.k8s.io, v5.channel.k8s.io"),
            Some("v5.channel.k8s.io")
        );
        assert_eq!(
            (choose("channel.k8s.io"), choose(""), choose("v9.channel.k8s.io")),
            (Some("channel.k8s.io"), Some(""), None)
        );
    }

    #[test]
    fn dialects_frame_their_messages() {
        let dialect = |offered: &str| Dialect::choose(offered).unwrap();
        assert_eq!(
            dialect("channel.k8s.io").encode(STDOUT, b"hi"),
            Encoded::Binary(b"\x01hi".to_vec())
        );
        assert_eq!(
            dialect("base64.channel.k8s.io").encode(STDOUT, b"hi"),
            Encoded::Text("1aGk=".to_owned())
        );
        let decode = |offered: &str, message: &'static [u8]| dialect(offered).decode(&Bytes::from_static(message));
        assert_eq!(
            decode("v4.base64.channel.k8s.io", b"0aGk="),
            Some((STDIN, Bytes::from_static(b"hi")))
        );
        assert_eq!(decode("v4.base64.channel.k8s.io", b"0?"), None);
        assert_eq!(
            decode("v4.channel.k8s.io", b"\x04{}"),
            Some((RESIZE, Bytes::from_static(b"{}")))
        );
    }

    #[test]
    fn old_protocols_report_only_failures() {
        let old = Dialect::choose("channel.k8s.io").unwrap();
        assert_eq!(old.final_message(&exit_status(0)), None);
        assert_eq!(
            old.final_message(&exit_status(2)),
            Some(b"command terminated with non-zero exit code: exit status 2".to_vec())
        );
        assert!(
            Dialect::choose("v4.channel.k8s.io")
                .unwrap()
                .final_message(&exit_status(0))
                .is_some()
        );
    }

    #[test]
    fn exits_become_statuses() {
        assert_eq!(exit_status(0)["status"], "Success");
        assert_eq!(
            exit_status(42)["details"]["causes"][0],
            json!({"reason": "ExitCode", "message": "42"})
        );
        assert_eq!(parse_size(br#"{"Width":80,"Height":24}"#), Some((80, 24)));
        assert_eq!(
            parse_size(format!("{{\"Width\":80,\"Height\":24,\"x\":[{}0]}}", "0,".repeat(1000)).as_bytes()),
            None
        );
    }

    #[test]
    fn output_from_the_start_must_be_requested_and_allowed() {
        let chosen = |offered: &str, allowed| Dialect::choose_for(offered, allowed).map(|dialect| dialect.protocol);
        let (standard, both) = ("v5.channel.k8s.io", format!("{FROM_START}, v5.channel.k8s.io"));
        assert_eq!(
            [chosen(&both, true), chosen(&both, false), chosen(standard, true)],
            [Some(FROM_START), Some(standard), Some(standard)]
        );
    }

    #[test]
    fn the_client_orders_the_older_versions() {
        let offered = "other, channel.k8s.io, v4.base64.channel.k8s.io, v4.channel.k8s.io";
        assert_eq!(Dialect::choose(offered).unwrap().protocol, "channel.k8s.io");
        assert!(Dialect::choose_for_ports(offered).unwrap().base64);
        assert_eq!(Dialect::choose_for_ports("v5.channel.k8s.io"), None);
    }

    #[test]
    fn every_port_must_be_valid() {
        let dialect = Dialect::choose_for_ports("").unwrap();
        let parse = |list: &str| dialect.parse_ports(&[("port".to_owned(), list.to_owned())]);
        assert_eq!(parse("80,443"), Ok(vec![80, 443]));
        for list in ["", "0", "http,80", "65536", &["80"; 129].join(",")] {
            assert!(parse(list).is_err(), "{list}");
        }
        assert!(dialect.parse_ports(&[]).is_err());
    }

    #[test]
    fn the_last_size_counts_in_any_case() {
        assert_eq!(
            parse_size(br#"{"Width":1,"Height":2} {"width":3,"height":4}"#),
            Some((3, 4))
        );
    }
}
