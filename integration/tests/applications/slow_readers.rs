//! Checks that sessions deliver everything to a client that stops reading for a while, with each kubectl and protocol.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use crate::scenario::{Scenario, TIMEOUT, pod};

/// Longer than the interval of kubectl's pings.
const PAUSE: Duration = Duration::from_secs(7);
/// Fits in the socket buffers, so that the process ends during the pause.
const SMALL_BYTES: u64 = 2 << 20;
/// Fills the socket buffers of both directions.
const LARGE_BYTES: u64 = 48 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Client {
    WebSocket,
    Spdy,
    BuiltIn,
}

const CLIENTS: [Client; 3] = [Client::WebSocket, Client::Spdy, Client::BuiltIn];

/// A kubectl process that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _already_exited = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(crate) fn exec_delivers_all_output_to_a_slow_reader(scenario: &Scenario<'_>) -> Result<()> {
    scenario.create("v1 Pod a", pod("a", "sleep 999", json!({})))?;
    scenario.run("wait pod/a --for=condition=Ready --timeout=90s")?;

    let mut sessions = Vec::new();
    for client in CLIENTS {
        for size in [SMALL_BYTES, LARGE_BYTES] {
            let mut kubectl = start(scenario, client, "exec -i a -- cat")?;
            let input = kubectl.0.stdin.take().context("no input")?;
            let output = kubectl.0.stdout.take().context("no output")?;
            sessions.push((client, size, kubectl, echo(input, output, size)));
        }
    }

    for (client, size, mut kubectl, received) in sessions {
        let received = received.recv_timeout(TIMEOUT);
        ensure!(
            matches!(received, Ok(Ok(count)) if count == size),
            "{client:?}: {received:?} of {size}"
        );
        ensure!(kubectl.0.wait()?.success(), "{client:?} failed");
    }
    Ok(())
}

pub(crate) fn a_forwarded_port_carries_both_directions_at_once(scenario: &Scenario<'_>) -> Result<()> {
    scenario.create("v1 Pod a", pod("a", "nc -ll -p 7007 -e cat", json!({})))?;
    scenario.run("wait pod/a --for=condition=Ready --timeout=90s")?;
    scenario.wait_for_output("exec a -- netstat -ltn", ":7007")?;

    let mut sessions = Vec::new();
    for client in CLIENTS {
        let mut kubectl = start(scenario, client, "port-forward --address 127.0.0.1 a :7007")?;
        let mut line = String::new();
        BufReader::new(kubectl.0.stdout.as_mut().context("no output")?).read_line(&mut line)?;
        let connection = TcpStream::connect(line.split(' ').nth(2).context("kubectl printed no address")?)?;
        let received = echo(connection.try_clone()?, connection.take(LARGE_BYTES), LARGE_BYTES);
        sessions.push((client, kubectl, received));
    }

    for (client, _kubectl, received) in sessions {
        let received = received.recv_timeout(TIMEOUT);
        ensure!(matches!(received, Ok(Ok(LARGE_BYTES))), "{client:?}: {received:?}");
    }
    Ok(())
}

fn start(scenario: &Scenario<'_>, client: Client, line: &str) -> Result<Running> {
    let mut command = match client {
        Client::BuiltIn => scenario.cluster.trierarch(&["kubectl"]),
        Client::WebSocket | Client::Spdy => scenario.cluster.kubectl_command(&[]),
    };
    for variable in ["KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "KUBECTL_PORT_FORWARD_WEBSOCKETS"] {
        command.env(variable, (client != Client::Spdy).to_string());
    }

    command.args(["-n", &scenario.namespace]).args(line.split(' '));
    Ok(Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?))
}

/// Sends `size` bytes, starts to read after [`PAUSE`], and reports how many bytes have come back.
fn echo(
    mut input: impl Write + Send + 'static,
    mut output: impl Read + Send + 'static,
    size: u64,
) -> mpsc::Receiver<io::Result<u64>> {
    let (report, received) = mpsc::channel();
    std::thread::spawn(move || io::copy(&mut io::repeat(7).take(size), &mut input));
    std::thread::spawn(move || {
        std::thread::park_timeout(PAUSE);
        report.send(io::copy(&mut output, &mut io::sink()))
    });
    received
}
