//! Uses our `proxy` and `debug` on a running pod.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use trierarch_integration::wait::until;

use crate::{NAMESPACES, World, copies};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn proxy_and_debug(world: &World) -> Result<()> {
    if world.cluster.is_none() {
        println!("     cannot build an image for an external cluster: skipping proxy and debug");
        return Ok(());
    }
    copies::prepare(world)?;

    let mut proxy = Command::new(&world.ours)
        .args(["kubectl", "proxy", "--port=0"])
        .env("KUBECONFIG", &world.kubeconfig)
        .env("TRIERARCH_KUBECTL_FALLBACK", "off")
        .stdout(Stdio::piped())
        .spawn()?;
    let outcome = check_proxy(&mut proxy);
    proxy.kill()?;
    proxy.wait()?;
    outcome?;

    check_debug(world)
}

fn check_proxy(proxy: &mut Child) -> Result<()> {
    let mut greeting = String::new();
    BufReader::new(proxy.stdout.as_mut().context("the output is piped")?).read_line(&mut greeting)?;
    let address: SocketAddr = greeting
        .trim_start_matches("Starting to serve on ")
        .trim_end()
        .parse()
        .with_context(|| format!("the proxy printed {greeting:?}"))?;

    for (host, suffix, expected) in [
        ("localhost", "/box", "\"Running\""),
        ("localhost", "?watch=true", "\"ADDED\""),
        ("localhost", "/box/exec?command=true&stdout=true", "403 Forbidden"),
        ("other.test", "/box", "403 Forbidden"),
    ] {
        // A response in HTTP/1.0 has no chunk headers between its lines.
        let path = format!("/api/v1/namespaces/{}/pods{suffix}", NAMESPACES[0]);
        let request = format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n");
        expect_response(address, &request, expected).context(request)?;
    }
    Ok(())
}

/// Reads the response only up to the expected text, because a watch does not end.
fn expect_response(address: SocketAddr, request: &str, expected: &str) -> Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;

    let mut reader = BufReader::new(stream);
    let mut response = String::new();
    while reader.read_line(&mut response)? > 0 {
        if response.contains(expected) {
            return Ok(());
        }
    }
    bail!("{expected} is not in the response:\n{response}")
}

fn check_debug(world: &World) -> Result<()> {
    let kubectl = |line: &str| world.run(&world.ours, &["-n", NAMESPACES[0]], line);
    let started = kubectl("debug box -c probe --image=copies:1 --image-pull-policy=Never --target=box -- ps")?;
    ensure!(started.code == Some(0), "{started:?}");

    until("the debug container lists its target's process", TIMEOUT, || {
        let log = kubectl("logs box -c probe")?;
        ensure!(log.stdout.contains("sleep 100000"), "{log:?}");
        Ok(())
    })
    .map(drop)
}
