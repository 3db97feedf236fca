//! Writes a request to a connection while its body arrives from the client.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::body::Body as _;
use tokio::io::AsyncWrite;

use super::request::Encoder;
use crate::backend::Upload;

/// Small frames that have already arrived are collected up to this size, so that they share a packet.
const BATCH_BYTES: usize = 16 << 10;

pub(super) struct Sender {
    pub(super) output: Vec<u8>,
    written_bytes: usize,
    encoder: Encoder,
    body: Upload,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Outcome {
    Sent,
    /// A write has failed. A server that refuses an upload often responds and closes at once, so the response must
    /// still be read.
    Refused,
}

impl Sender {
    /// `output` contains the head.
    pub(super) fn new(output: Vec<u8>, encoder: Encoder, body: Upload) -> Self {
        Self {
            output,
            written_bytes: 0,
            encoder,
            body,
        }
    }

    /// # Errors
    /// Fails if the body is invalid, incomplete or too large.
    pub(super) fn poll(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Outcome>> {
        loop {
            let is_waiting_for_client = self.fill(context)?.is_pending();
            if ready!(self.write(stream, context)).is_err() {
                return Poll::Ready(Ok(Outcome::Refused));
            }
            if self.encoder.is_complete() {
                return Poll::Ready(Ok(Outcome::Sent));
            }
            if is_waiting_for_client {
                return Poll::Pending;
            }
        }
    }

    fn fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.encoder.is_complete() && self.output.len() < BATCH_BYTES {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose();
            match frame.map_err(io::Error::other)? {
                Some(frame) => match frame.data_ref() {
                    Some(data) => self.encoder.data(data, &mut self.output)?,
                    None => self.encoder.end(frame.trailers_ref(), &mut self.output)?,
                },
                None => self.encoder.end(None, &mut self.output)?,
            }
        }
        if self.encoder.is_complete() {
            self.body.complete();
        }
        Poll::Ready(Ok(()))
    }

    fn write(&mut self, stream: &mut (impl AsyncWrite + Unpin), context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written_bytes < self.output.len() {
            match ready!(Pin::new(&mut *stream).poll_write(context, &self.output[self.written_bytes..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written_bytes += count,
            }
        }
        self.output.clear();
        self.written_bytes = 0;
        Pin::new(stream).poll_flush(context)
    }
}
