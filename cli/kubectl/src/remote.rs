//! The client side of exec and attach: a container process's streams over a WebSocket.
//!
//! `Spec:` KEP-4006: the first byte of a message names its channel, and `v5.channel.k8s.io` can close standard input.

use futures::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::signal::unix::{SignalKind, signal};
use trierarch_api::attach::FROM_START;
use trierarch_client::upgrade::Frame;
use trierarch_console::exit::Exit;
use trierarch_console::output::note;
use trierarch_console::terminal::{self, Raw};
use trierarch_session::{Session, escape};

use super::errors::Plain;

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;
const PROTOCOLS: &[&str] = &["v5.channel.k8s.io", "v4.channel.k8s.io"];
const READ_MAX: usize = 32 * 1024;

/// An exec or attach request.
#[derive(Clone, Debug, Default)]
pub struct RemoteRequest {
    /// `exec` or `attach`.
    pub verb: &'static str,
    pub pod: String,
    pub namespace: String,
    /// The container's name. It may be empty if the pod has only one.
    pub container: String,
    /// The command, for `exec`.
    pub command: Vec<String>,
    /// Whether standard input is sent.
    pub stdin: bool,
    /// Whether the process has a terminal.
    pub tty: bool,
}

impl RemoteRequest {
    /// Returns the path and query of the upgrade request.
    fn path(&self) -> String {
        let mut parts: Vec<String> = self
            .command
            .iter()
            .map(|word| format!("command={}", escape(word)))
            .collect();
        if !self.container.is_empty() {
            parts.push(format!("container={}", escape(&self.container)));
        }
        if self.stdin {
            parts.push("stdin=true".to_owned());
        }
        parts.push("stdout=true".to_owned());
        // A terminal merges standard error into standard output.
        if self.tty {
            parts.push("tty=true".to_owned());
        } else {
            parts.push("stderr=true".to_owned());
        }
        format!(
            "/api/v1/namespaces/{}/pods/{}/{}?{}",
            escape(&self.namespace),
            escape(&self.pod),
            self.verb,
            parts.join("&")
        )
    }
}

/// The destination for a process's output.
pub trait Sink {
    /// Receives data from the process's standard output.
    ///
    /// # Errors
    /// Returns an error if the sink cannot accept more data.
    fn stdout(&mut self, bytes: &[u8]) -> anyhow::Result<()>;
    /// Receives data from the process's standard error.
    ///
    /// # Errors
    /// Returns an error if the sink cannot accept more data.
    fn stderr(&mut self, bytes: &[u8]) -> anyhow::Result<()>;
    /// Returns the log output from before the attach, if the sink wants output from the process's start. It is used as
    /// a fallback when the server cannot stream from the start.
    fn earlier(&self) -> Option<Vec<u8>> {
        None
    }
}

/// A sink that writes to this program's standard output and standard error.
pub struct StdioSink;

impl Sink for StdioSink {
    fn stdout(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        trierarch_console::output::emit_bytes(bytes)
    }

    fn stderr(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        use std::io::Write as _;
        let mut out = std::io::stderr().lock();
        out.write_all(bytes).and_then(|()| out.flush())?;
        Ok(())
    }
}

/// Runs a remote process with this program's standard streams, and propagates its exit code.
///
/// # Errors
/// Returns [`Exit`] for a non-zero exit code, or the error that kept the process from running.
pub async fn interactive(session: &Session, request: &RemoteRequest) -> anyhow::Result<()> {
    let raw = if request.tty { Raw::enter()? } else { None };
    let outcome = stream(session, request, tokio::io::stdin(), &mut StdioSink).await;
    drop(raw);
    outcome
}

/// Runs a remote process with the given streams until it exits.
///
/// # Errors
/// Returns [`Exit`] for a non-zero exit code, or the error that kept the process from running.
pub async fn stream(
    session: &Session,
    request: &RemoteRequest,
    input: impl AsyncRead + Unpin,
    output: &mut impl Sink,
) -> anyhow::Result<()> {
    match run_to_completion(session, request, input, output).await? {
        RemoteOutcome::Code(code) => report(code),
        RemoteOutcome::Closed => {
            anyhow::bail!("the connection was lost before the process ended, so its output may be incomplete")
        }
    }
}

/// The outcome of a remote process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteOutcome {
    /// The process exited with this code.
    Code(u8),
    /// The connection closed before an exit status arrived.
    Closed,
}

/// Prints a non-zero exit code of a remote process, and makes it this program's exit code.
///
/// # Errors
/// Returns [`Exit`] unless the code is 0.
pub fn report(code: u8) -> anyhow::Result<()> {
    if code == 0 {
        return Ok(());
    }
    note(format!("command terminated with exit code {code}"));
    Err(Exit(code).into())
}

/// Runs a remote process with the given streams, and returns its outcome.
///
/// # Errors
/// Returns an error if the process cannot be run or a stream fails.
pub async fn run_to_completion(
    session: &Session,
    request: &RemoteRequest,
    mut input: impl AsyncRead + Unpin,
    output: &mut impl Sink,
) -> anyhow::Result<RemoteOutcome> {
    let earlier_output = output.earlier();
    let offered_protocols: Vec<&str> = earlier_output
        .iter()
        .map(|_| FROM_START)
        .chain(PROTOCOLS.iter().copied())
        .collect();
    let (socket, protocol) = session.client.websocket(&request.path(), &offered_protocols).await?;
    if let Some(earlier) = earlier_output.filter(|_| protocol != FROM_START) {
        output.stdout(&earlier)?;
    }
    let (mut send, mut receive) = socket.split();
    let mut resized = signal(SignalKind::window_change())?;
    if request.tty
        && let Some(size) = terminal::size()
    {
        send.send(frame(RESIZE, size_text(size).as_bytes())).await?;
    }

    let sending = async {
        let mut buffer = vec![0; READ_MAX];
        let mut reading = request.stdin;
        loop {
            let message = tokio::select! {
                count = input.read(&mut buffer), if reading => match count? {
                    0 => {
                        reading = false;
                        (protocol == PROTOCOLS[0] || protocol == FROM_START).then(|| frame(CLOSE, &[STDIN]))
                    }
                    count => Some(frame(STDIN, &buffer[..count])),
                },
                _ = resized.recv(), if request.tty => {
                    terminal::size().map(|size| frame(RESIZE, size_text(size).as_bytes()))
                }
                else => return anyhow::Ok(()),
            };
            // After a failed write, the output and the exit status may still be waiting to be read.
            if let Some(message) = message
                && send.send(message).await.is_err()
            {
                return Ok(());
            }
        }
    };
    let receiving = async {
        while let Some(message) = receive.next().await {
            let data = match message? {
                Frame::Binary(data) => data,
                Frame::Text(text) => text.into(),
                Frame::Close(_) => break,
                _ => continue,
            };
            match data.split_first() {
                Some((&STDOUT, bytes)) => output.stdout(bytes)?,
                Some((&STDERR, bytes)) => output.stderr(bytes)?,
                // Servers open each channel with an empty message.
                Some((&ERROR, bytes)) if !bytes.is_empty() => return parse_exit_code(bytes).map(RemoteOutcome::Code),
                _ => {}
            }
        }
        Ok(RemoteOutcome::Closed)
    };

    // The directions are independent, because a process may read more only after its output has been read.
    tokio::select! {
        Err(error) = sending => Err(error),
        outcome = receiving => outcome,
    }
}

fn frame(channel: u8, bytes: &[u8]) -> Frame {
    let mut data = Vec::with_capacity(bytes.len() + 1);
    data.push(channel);
    data.extend_from_slice(bytes);
    Frame::Binary(data.into())
}

fn size_text((width, height): terminal::Size) -> String {
    json!({"Width": width, "Height": height}).to_string()
}

/// Extracts the process's exit code from the status that the server sent.
fn parse_exit_code(status: &[u8]) -> anyhow::Result<u8> {
    let status: Value = serde_json::from_slice(status).unwrap_or_default();
    if status["status"] == "Success" {
        return Ok(0);
    }
    let message = status["message"]
        .as_str()
        .unwrap_or("the connection was lost")
        .to_owned();
    if status["reason"] == "NonZeroExitCode" {
        let causes = status["details"]["causes"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let code = causes
            .iter()
            .find(|cause| cause["reason"] == "ExitCode")
            .and_then(|cause| cause["message"].as_str()?.parse::<i32>().ok());
        if let Some(code) = code {
            return Ok(u8::try_from(code & 0xff).unwrap_or(1).max(1));
        }
    }
    if status["reason"] == "InternalError" && !message.starts_with("Internal error") {
        return Err(Plain(format!("error: Internal error occurred: {message}")).into());
    }
    Err(anyhow::anyhow!("{message}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_lists_the_requested_streams() {
        let request = RemoteRequest {
            verb: "exec",
            pod: "p".to_owned(),
            namespace: "n".to_owned(),
            container: "c".to_owned(),
            command: vec!["sh".to_owned(), "-c".to_owned(), "a b".to_owned()],
            stdin: true,
            tty: false,
        };
        assert_eq!(
            request.path(),
            "/api/v1/namespaces/n/pods/p/exec?command=sh&command=-c&command=a%20b&container=c&stdin=true&stdout=true&stderr=true"
        );
        let attach = RemoteRequest {
            verb: "attach",
            command: Vec::new(),
            tty: true,
            stdin: false,
            ..request
        };
        assert_eq!(
            attach.path(),
            "/api/v1/namespaces/n/pods/p/attach?container=c&stdout=true&tty=true"
        );
    }

    #[test]
    fn the_exit_code_is_propagated() {
        assert_eq!(parse_exit_code(br#"{"status":"Success"}"#).expect("it ended"), 0);
        let code =
            br#"{"status":"Failure","reason":"NonZeroExitCode","message":"m","details":{"causes":[{"reason":"ExitCode","message":"42"}]}}"#;
        assert_eq!(parse_exit_code(code).expect("it ended"), 42);
        assert_eq!(
            report(42)
                .expect_err("it failed")
                .downcast_ref::<Exit>()
                .map(|exit| exit.0),
            Some(42)
        );
        let text = parse_exit_code(br#"{"status":"Failure","reason":"InternalError","message":"no such file"}"#)
            .expect_err("it failed")
            .to_string();
        assert_eq!(text, "error: Internal error occurred: no such file");
    }
}
