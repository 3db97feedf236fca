//! `port-forward`: forwards local ports to a pod.
//!
//! `Spec:` KEP-4006, `SPDY/3.1+portforward.k8s.io` and `v4.channel.k8s.io`/`v5`. Each forwarded connection uses its own
//! WebSocket.

use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::{SinkExt as _, StreamExt as _};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use trierarch_client::Client;
use trierarch_client::upgrade::Frame;
use trierarch_console::duration;
use trierarch_console::output::{line, note};
use trierarch_primitives::ip::url_host;
use trierarch_session::{Session, escape};

use crate::errors::Usage;
use crate::pods;

const PROTOCOLS: &[&str] = &["v4.channel.k8s.io", "portforward.k8s.io"];
const DATA: u8 = 0;
const ERROR: u8 = 1;
/// The length of the port number at the start of each channel, in bytes.
const PORT_HEADER_BYTES: usize = 2;
const READ_MAX: usize = 32 * 1024;
/// How long to keep waiting for response data after the local client has finished sending. The connection is closed
/// after this time without data.
const HALF_CLOSED_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `port-forward`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl port-forward web-1 8080:80           forward 127.0.0.1:8080 to port 80 of a pod
  kubectl port-forward svc/web 8080:http       forward to the target port of a Service's pod
  kubectl port-forward deploy/web :80          listen on any free local port
  kubectl port-forward --address 0.0.0.0 web-1 80")]
pub struct Args {
    /// POD or TYPE/NAME, followed by ports as LOCAL:REMOTE, :REMOTE or PORT
    #[arg(value_name = "WHAT")]
    pub words: Vec<String>,
    /// Comma-separated local addresses to listen on
    #[arg(long, default_value = "localhost", value_delimiter = ',')]
    pub address: Vec<String>,
    /// Maximum time to wait for a running pod, such as 30s or 5m
    #[arg(long, default_value = "1m")]
    pub pod_running_timeout: String,
}

/// A local port and the pod port that it forwards to.
#[derive(Debug, PartialEq, Eq)]
struct PortMapping {
    local: u16,
    remote: u16,
}

/// Forwards ports until the user interrupts the command or the pod is deleted.
///
/// # Errors
/// Returns an error, worded as in kubectl, if a port is invalid or cannot be bound, or if the pod is not running or is
/// deleted.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let Some((word, ports)) = args.words.split_first().filter(|(_, ports)| !ports.is_empty()) else {
        return Err(Usage {
            verb: "port-forward",
            message: "error: TYPE/NAME and list of ports are required for port-forward".to_owned(),
        }
        .into());
    };
    let timeout = duration::parse(&args.pod_running_timeout)?;
    let owner = pods::fetch_object(session, word).await?;
    let pod = pods::resolve_pod(session, word, timeout).await?;
    if pod["status"]["phase"] != "Running" {
        pods::until_running(session, &pod, timeout, false)
            .await
            .with_context(|| {
                format!(
                    "unable to forward port because pod is not running. Current status={}",
                    pod["status"]["phase"].as_str().unwrap_or_default()
                )
            })?;
    }
    let service = (owner.resource.plural == "services").then_some(&owner.object);
    let mappings: Vec<PortMapping> = ports
        .iter()
        .map(|text| parse_port_mapping(text, &pod, service))
        .collect::<anyhow::Result<_>>()?;
    let path = format!(
        "/api/v1/namespaces/{}/pods/{}/portforward",
        escape(&session.namespace),
        escape(pod["metadata"]["name"].as_str().unwrap_or_default())
    );
    let mut listeners = tokio::task::JoinSet::new();
    for mapping in mappings {
        // A port that the kernel chooses for the first address is used for the others too.
        let (mut bound, mut port) = (0, mapping.local);
        for address in listen_addresses(&args.address) {
            let display_address = url_host(&address);
            match TcpListener::bind((address.as_str(), port)).await {
                Ok(listener) => {
                    bound += 1;
                    port = listener.local_addr()?.port();
                    line(format!(
                        "Forwarding from {display_address}:{port} -> {}",
                        mapping.remote
                    ))?;
                    listeners.spawn(accept(
                        session.client.clone(),
                        path.clone(),
                        listener,
                        port,
                        mapping.remote,
                    ));
                }
                Err(error) => note(format!(
                    "Unable to listen on port {}: Listeners failed to create with the following errors: [unable to create listener: Error listen tcp {display_address}:{}: {error}]",
                    mapping.local, mapping.local
                )),
            }
        }
        if bound == 0 {
            bail!(
                "unable to listen on any of the requested ports: [{{{} {}}}]",
                mapping.local,
                mapping.remote
            );
        }
    }
    // Stop listening when the pod is deleted.
    let pod_deleted = async {
        let uid = pod["metadata"]["uid"].as_str();
        let discovery = session.discovery().await?;
        let target = crate::select::FetchedObject::new(discovery.resource("pods")?, pod.clone())?;
        crate::waiting::until_gone(session, &target, uid, Duration::from_secs(365 * 24 * 3600)).await
    };
    tokio::select! {
        outcome = pod_deleted => {
            outcome?;
            bail!("lost connection to pod")
        }
        ended = listeners.join_next() => {
            if let Some(outcome) = ended {
                outcome??;
            }
            Ok(())
        }
    }
}

fn listen_addresses(given: &[String]) -> Vec<String> {
    let mut all = Vec::new();
    for address in given {
        if address == "localhost" {
            all.push("127.0.0.1".to_owned());
            all.push("::1".to_owned());
        } else {
            all.push(address.clone());
        }
    }
    all
}

fn parse_port_mapping(text: &str, pod: &Value, service: Option<&Value>) -> anyhow::Result<PortMapping> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let target_port = match service {
        Some(service) => service_target(service, remote)?,
        None => remote.to_owned(),
    };
    let number = match target_port.parse::<u16>() {
        Ok(0) => bail!("remote port must be > 0"),
        Ok(number) => number,
        Err(_name) => named_port(pod, &target_port).with_context(|| {
            format!(
                "error parsing remote port {target_port:?}: Pod {:?} does not have a named port",
                pod["metadata"]["name"].as_str().unwrap_or_default()
            )
        })?,
    };
    let local = match local {
        "" => 0,
        text if text == remote && text.parse::<u16>().is_err() => number,
        text => text
            .parse()
            .map_err(|error| anyhow::anyhow!("error parsing local port {text:?}: {error}"))?,
    };
    Ok(PortMapping { local, remote: number })
}

/// Returns the pod's port for a port of the Service, or of the pod itself if there is no Service.
pub(super) fn remote_port(port: u16, pod: &Value, service: Option<&Value>) -> anyhow::Result<u16> {
    Ok(parse_port_mapping(&port.to_string(), pod, service)?.remote)
}

/// Returns the pod port (number or name) that a Service port targets.
fn service_target(service: &Value, port: &str) -> anyhow::Result<String> {
    let entry =
        service["spec"]["ports"].as_array().into_iter().flatten().find(|entry| {
            entry["name"] == port || entry["port"].as_u64().is_some_and(|number| port.parse() == Ok(number))
        });
    let Some(entry) = entry else {
        bail!(
            "Service {} does not have a service port {port}",
            service["metadata"]["name"].as_str().unwrap_or_default()
        );
    };
    if service["spec"]["clusterIP"] == "None" {
        return Ok(entry["port"].to_string());
    }
    Ok(match &entry["targetPort"] {
        Value::String(name) => name.clone(),
        Value::Number(number) if number.as_u64() != Some(0) => number.to_string(),
        _ => entry["port"].to_string(),
    })
}

fn named_port(pod: &Value, name: &str) -> Option<u16> {
    pod["spec"]["containers"]
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|container| container["ports"].as_array().into_iter().flatten())
        .find(|port| port["name"] == name)
        .and_then(|port| u16::try_from(port["containerPort"].as_u64()?).ok())
}

async fn accept(client: Client, path: String, listener: TcpListener, local: u16, remote: u16) -> anyhow::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        line(format!("Handling connection for {local}"))?;
        let (client, path) = (client.clone(), path.clone());
        tokio::spawn(async move {
            if let Err(error) = forward(&client, &path, stream, remote, |_| {}).await {
                note(format!(
                    "error: an error occurred forwarding {local} -> {remote}: {error:#}"
                ));
            }
        });
    }
}

/// Copies data in both directions for one connection, until the pod closes it or it is idle after the client has
/// finished sending. `filter` may change the bytes that are sent to the pod.
pub(super) async fn forward(
    client: &Client,
    path: &str,
    mut stream: TcpStream,
    port: u16,
    mut filter: impl FnMut(&mut [u8]),
) -> anyhow::Result<()> {
    let (socket, _) = client.websocket(&format!("{path}?ports={port}"), PROTOCOLS).await?;
    let (mut send, mut receive) = socket.split();
    let (mut read, mut write) = stream.split();
    let (upload, upload_guard) = tokio::sync::mpsc::channel::<()>(1);

    let sending = async {
        let mut buffer = vec![DATA; 1 + READ_MAX];
        while let count @ 1.. = read.read(&mut buffer[1..]).await? {
            filter(&mut buffer[1..=count]);
            // After a failed write, the response may still be waiting to be read.
            if send.send(Frame::binary(buffer[..=count].to_vec())).await.is_err() {
                break;
            }
        }
        drop(upload_guard);
        anyhow::Ok(())
    };
    let receiving = async {
        let mut header_skipped = [false; 2];
        loop {
            // The protocol has no half-close, so keep receiving the response until the remote side closes.
            let idle = async {
                upload.closed().await;
                tokio::time::sleep(HALF_CLOSED_IDLE_TIMEOUT).await;
            };
            let message = tokio::select! {
                biased;
                message = receive.next() => message.transpose()?,
                () = idle => None,
            };
            let data = match message {
                None | Some(Frame::Close(_)) => return Ok(()),
                Some(Frame::Binary(data)) => data,
                Some(_) => continue,
            };

            let Some((&channel, mut bytes)) = data.split_first() else {
                continue;
            };
            if let Some(skipped) = header_skipped.get_mut(usize::from(channel))
                && !std::mem::replace(skipped, true)
            {
                bytes = bytes.get(PORT_HEADER_BYTES..).unwrap_or_default();
            }
            match channel {
                DATA => write.write_all(bytes).await?,
                ERROR if !bytes.is_empty() => bail!("{}", String::from_utf8_lossy(bytes)),
                _ => {}
            }
        }
    };

    // The directions are independent, because a server may read more only after its output has been read.
    tokio::select! {
        Err(error) = sending => return Err(error),
        outcome = receiving => outcome?,
    }

    // Close both sides. Errors are ignored because either peer may already have disconnected.
    let _ignored = write.shutdown().await;
    let _closed = send.close().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn port_mappings_are_parsed() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]}});
        let check = |text: &str, local, remote| {
            assert_eq!(
                parse_port_mapping(text, &pod, None).expect(text),
                PortMapping { local, remote }
            )
        };
        check("80", 80, 80);
        check("8000:80", 8000, 80);
        check(":80", 0, 80);
        check("9000:http", 9000, 8080);
        check("http", 8080, 8080);
        assert!(
            parse_port_mapping("80:zzz", &pod, None).is_err()
                && parse_port_mapping("0:0", &pod, None).is_err()
                && parse_port_mapping("x:80", &pod, None).is_err()
        );
        let service =
            json!({"metadata": {"name": "s"}, "spec": {"ports": [{"name": "web", "port": 80, "targetPort": "http"}]}});
        assert_eq!(
            parse_port_mapping("7000:80", &pod, Some(&service)).expect("a port"),
            PortMapping {
                local: 7000,
                remote: 8080
            }
        );
        assert_eq!(
            parse_port_mapping("7000:web", &pod, Some(&service)).expect("a port"),
            PortMapping {
                local: 7000,
                remote: 8080
            }
        );
        assert_eq!(
            parse_port_mapping("81", &pod, Some(&service))
                .expect_err("none")
                .to_string(),
            "Service s does not have a service port 81"
        );
        assert_eq!(listen_addresses(&["localhost".to_owned()]), ["127.0.0.1", "::1"]);
    }
}
