//! Compares the decoder with hyper's on generated responses, and tests the framing of requests.

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;

use super::response::{Decoder, HEAD_BYTES_MAX};
use super::*;

/// The status, the headers, the data and the trailers of a complete response.
type Decoded = (StatusCode, http::HeaderMap, Vec<u8>, Option<http::HeaderMap>);

/// Reads the input in pieces, followed by the end of the connection. Also returns whether the connection would be reused.
fn decode(text: &[u8], piece_bytes: usize, method: &Method) -> Option<(Decoded, bool)> {
    let (mut pieces, mut input, mut parser) = (text.chunks(piece_bytes), BytesMut::new(), HeadParser::default());
    let Head { response, keeps_alive } = loop {
        input.extend_from_slice(pieces.next()?);
        if let Some(head) = parser.parse(&mut input, method == Method::HEAD).ok()? {
            break head;
        }
    };
    let ((head, mut decoder), mut data, mut trailers) = (response.into_parts(), Vec::new(), None);
    while decoder != Decoder::Complete {
        match decoder.next(&mut input).ok()?.map(hyper::body::Frame::into_data) {
            Some(Ok(bytes)) => data.extend(bytes),
            Some(Err(frame)) => trailers = frame.into_trailers().ok(),
            None if decoder == Decoder::Complete => {}
            None => match pieces.next() {
                Some(piece) => input.extend_from_slice(piece),
                None => decoder.close().ok()?,
            },
        }
    }
    Some(((head.status, head.headers, data, trailers), keeps_alive))
}

async fn decode_with_hyper(text: &[u8], method: &Method) -> Option<Decoded> {
    let (client, mut server) = tokio::io::duplex(1 << 16);
    let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .handshake(TokioIo::new(client))
        .await
        .unwrap();
    tokio::spawn(connection);
    let request = Request::builder().method(method).body(Empty::<Bytes>::new()).unwrap();
    let response = sender.send_request(request);
    server.read_u8().await.unwrap();
    server.write_all(text).await.unwrap();
    server.shutdown().await.unwrap();
    let (head, body) = response.await.ok()?.into_parts();
    let body = body.collect().await.ok()?;
    let trailers = body.trailers().cloned();
    Some((head.status, head.headers, body.to_bytes().into(), trailers))
}

/// Returns a response made of valid and invalid parts. Every third one also has a byte changed or removed.
fn generate(seed: u64) -> Vec<u8> {
    let mut state = seed;
    let mut below = |limit: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(state >> 33).unwrap() % limit
    };
    let fields = "||T: a~|T:~|T : a~|T: a~ b~|odd~|Connection: close~|Content-Length: 2~|Content-Length: 2, 2~|\
        Content-Length: 0~|Content-Length: 3~|Content-Length: +2~|Content-Length:~|Transfer-Encoding: chunked~|\
        Transfer-Encoding: gzip, Chunked~|Transfer-Encoding: chunked~|Transfer-Encoding: chunked, gzip~";
    let chunks = "||2~ok~|02 ;a=b~ok~|A~0123456789~|1~ok~|~|x~|FFFFFFFFFFFFFFFFF~";
    let parts = [
        "|||~|HTTP/1.1 100 Continue~~|HTTP/1.1 103 Early Hints~T: b~~",
        "HTTP/1.1 200 OK~|HTTP/1.1 200~|HTTP/1.1 404 Gone~|HTTP/1.0 200 OK~|HTTP/1.1 204 X~|HTTP/1.1 304 X\n",
        fields,
        fields,
        "~|~|\n",
        chunks,
        chunks,
        "0~~|0~~|0~T: c~U: d~~|0~|",
    ];
    let chosen = parts.map(|choices| choices.split('|').nth(below(choices.split('|').count())).unwrap());
    let mut text = chosen.concat().replace('~', "\r\n").into_bytes();
    let position = below(text.len());
    match below(6) {
        0 => text[position] = b"\r\n :0a\0\xff"[below(8)],
        1 => drop(text.remove(position)),
        _ => {}
    }
    text
}

#[tokio::test]
async fn responses_are_decoded_as_hyper_decodes_them_however_they_are_split() {
    let mut complete = 0;
    for seed in 0..5000 {
        let (text, method) = (generate(seed), if seed % 8 == 0 { Method::HEAD } else { Method::GET });
        let (ours, shown) = (decode(&text, text.len(), &method), text.escape_ascii());
        for piece_bytes in [1, 2, 7] {
            assert_eq!(decode(&text, piece_bytes, &method), ours, "{shown}");
        }
        complete += usize::from(ours.is_some());
        let (ours, hyper) = (
            ours.map(|(decoded, _)| decoded),
            decode_with_hyper(&text, &method).await,
        );
        // In damaged trailers, hyper and httparse differ on which line ends are valid.
        let has_trailers = ours.iter().chain(&hyper).any(|decoded| decoded.3.is_some());
        assert!(
            ours == hyper || (has_trailers && ours.is_some() != hyper.is_some()),
            "{shown}: {ours:?} {hyper:?}"
        );
    }
    assert!((2000..4500).contains(&complete), "{complete}");
}

#[test]
fn a_connection_is_reused_only_if_the_end_of_the_response_is_certain() {
    for (text, expected) in [
        ("1.1 200 OK~Content-Length: 2~~ok", true),
        ("1.1 200 OK~Transfer-Encoding: chunked~~0~~", true),
        ("1.0 200 OK~Connection: Keep-Alive~Content-Length: 0~~", true),
        ("1.0 200 OK~Content-Length: 0~~", false),
        (
            "1.1 200 OK~Connection: keep-alive~Connection: a, Close~Content-Length: 0~~",
            false,
        ),
        ("1.1 200 OK~Transfer-Encoding: chunked~Content-Length: 5~~0~~", false),
        ("1.1 200 OK~~ok", false),
        ("1.1 101 Switching Protocols~~", false),
    ] {
        let response = format!("HTTP/{text}").replace('~', "\r\n");
        assert_eq!(
            decode(response.as_bytes(), 99, &Method::GET).unwrap().1,
            expected,
            "{text}"
        );
    }
}

#[test]
fn endless_heads_chunk_sizes_and_trailers_are_refused() {
    let endless = |start: &str| BytesMut::from(&*(start.to_owned() + &"a".repeat(HEAD_BYTES_MAX)));
    assert!(
        HeadParser::default()
            .parse(&mut endless("HTTP/1.1 200 OK\r\nT: "), false)
            .is_err()
    );
    assert!(Decoder::ChunkSize.clone().next(&mut endless("1;")).is_err());
    assert!(Decoder::Trailers.clone().next(&mut endless("T: ")).is_err());
}

#[test]
fn the_head_of_a_request_agrees_with_its_body() {
    let encode = |fields: &[(&str, &str)], data: &'static str| {
        let request = fields.iter().fold(Request::put("/a?b"), |request, (name, value)| {
            request.header(*name, *value)
        });
        let (head, body) = request.body(Full::new(Bytes::from(data))).unwrap().into_parts();
        let (mut encoder, mut output) = (Encoder::new(&head, &body), Vec::new());
        encoder.head(&head, true, &mut output);
        encoder.data(data.as_bytes(), &mut output).ok()?;
        let trailers = ["t", "u", "host"].map(|name| (name.parse().unwrap(), 1.into()));
        encoder.end(Some(&trailers.into_iter().collect()), &mut output).ok()?;
        Some(
            String::from_utf8(output)
                .unwrap()
                .replace("\r\n", "~")
                .replace("PUT /a?b HTTP/1.1~", ""),
        )
    };
    let (length, chunked) = (("content-length", "3"), ("transfer-encoding", "chunked"));
    for (fields, data, expected) in [
        (&[("x-real-ip", "a")][..], "", Some("X-Real-Ip: a~~")),
        (&[], "ok", Some("Content-Length: 2~~ok")),
        (&[length, chunked], "", Some("Content-Length: 0~~")),
        (&[length], "ok", None),
        (&[length], "more", None),
        (
            &[length, chunked, ("trailer", "T, Host")],
            "ok",
            Some("Trailer: T, Host~Transfer-Encoding: chunked~~2~ok~0~t: 1~~"),
        ),
    ] {
        assert_eq!(encode(fields, data).as_deref(), expected);
    }
}
