//! Tests the relay of a host's name servers into another network namespace.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::{fs, thread};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, NULL};
use hickory_proto::rr::{RData, Record, RecordType};
use tokio::sync::oneshot;
use trierarch_network::dns::relay::{CONTAINER, Relay, Sockets};

use crate::world::Space;
use crate::world::dns::{addresses, always, ask, query, serve};

/// The relay's listening address, in a separate namespace.
const RELAY: Ipv4Addr = Ipv4Addr::new(10, 131, 0, 2);

/// A host with a `resolv.conf`, and a relay that uses it.
struct Machine {
    space: Space,
    client: Space,
    folder: tempfile::TempDir,
    stop: Option<oneshot::Sender<()>>,
    relay_thread: Option<thread::JoinHandle<()>>,
}

impl Machine {
    fn new(resolv_conf: Option<&str>) -> Machine {
        let (space, client_netns, folder) = (Space::new(), Space::new(), tempfile::tempdir().unwrap());
        space.look("ip", &["link", "set", "lo", "up"]);
        client_netns.look("ip", &["link", "set", "lo", "up"]);
        client_netns.look("ip", &["address", "add", &format!("{RELAY}/32"), "dev", "lo"]);
        let (stop, stopped) = oneshot::channel();
        let mut machine = Machine {
            space,
            client: client_netns,
            folder,
            stop: Some(stop),
            relay_thread: None,
        };
        resolv_conf.inspect(|text| machine.join_network("first", text));
        let (ready, is_ready) = mpsc::channel();
        let (host_netns, relay_netns, file) = (
            machine.space.clone(),
            Arc::clone(&machine.client.0),
            machine.resolv_conf(),
        );
        machine.relay_thread = Some(thread::spawn(move || {
            host_netns.block_on(async move {
                let relay = Relay::start(relay_netns, SocketAddr::from((RELAY, 53)), file)
                    .await
                    .unwrap();
                ready.send(()).unwrap();
                let _ = stopped.await;
                drop(relay);
            });
        }));
        is_ready.recv().unwrap();
        machine
    }

    fn resolv_conf(&self) -> PathBuf {
        self.folder.path().join("resolv.conf")
    }

    /// Replaces the `resolv.conf` symlink with a new one, as network managers do.
    fn join_network(&self, name: &str, resolv_conf: &str) {
        let path = |name: &str| self.folder.path().join(name);
        fs::write(path(name), resolv_conf).unwrap();
        symlink(name, path("new")).unwrap();
        fs::rename(path("new"), self.resolv_conf()).unwrap();
    }

    fn send_query(&self, query: &Message, by_tcp: bool) -> Message {
        ask(&self.client, RELAY, query, by_tcp)
    }

    /// Resolves a name from the client namespace.
    fn resolve(&self, name: &str) -> Vec<Ipv4Addr> {
        addresses(&self.send_query(&query(name, RecordType::A), false))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.stop.take());
        let _panicked = self.relay_thread.take().map(thread::JoinHandle::join);
    }
}

#[test]
fn host_only_name_servers_are_reachable_through_the_relay() {
    let machine = Machine::new(Some("nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n"));
    machine.space.look("ip", &["link", "add", "wlan0", "type", "bridge"]);
    machine.space.look("ip", &["link", "set", "wlan0", "up"]);
    for address in ["2001:db8::53/64", "fe80::53/64"] {
        machine
            .space
            .look("ip", &["address", "add", address, "dev", "wlan0", "nodad"]);
    }
    for (last, address) in [
        (1, "127.0.0.53"),
        (2, "127.0.0.1"),
        (3, "::1"),
        (4, "2001:db8::53"),
        (5, "fe80::53%wlan0"),
    ] {
        serve(&machine.space, address, always(last));
    }
    assert_eq!(machine.resolve("www.example.test."), [Ipv4Addr::new(192, 0, 2, 1)]);
    for (network, resolv_conf, last) in [
        ("dnsmasq", "nameserver 127.0.0.1\n", 2),
        ("loopback6", "nameserver ::1\n", 3),
        ("ipv6", "nameserver 2001:db8::53\n", 4),
        ("scoped", "nameserver fe80::53%wlan0\n", 5),
        ("nameless", "search example.test\n", 2),
        ("one-is-gone", "nameserver 127.0.0.9\nnameserver 127.0.0.53\n", 1),
    ] {
        machine.join_network(network, resolv_conf);
        assert_eq!(
            machine.resolve("www.example.test."),
            [Ipv4Addr::new(192, 0, 2, last)],
            "{network}"
        );
    }
}

#[test]
fn without_a_name_server_the_client_gets_servfail() {
    let machine = Machine::new(None);
    for by_tcp in [false, true] {
        assert_eq!(
            machine
                .send_query(&query("www.example.test.", RecordType::A), by_tcp)
                .metadata
                .response_code,
            ResponseCode::ServFail
        );
    }
    serve(&machine.space, "127.0.0.1", always(1));
    assert_eq!(
        machine.resolve("www.example.test."),
        [Ipv4Addr::new(192, 0, 2, 1)],
        "names resolve as soon as a name server is running"
    );
    fs::write(machine.folder.path().join("hosts"), "192.0.2.9 www.example.test\n").unwrap();
    assert_eq!(
        machine.resolve("www.example.test."),
        [Ipv4Addr::new(192, 0, 2, 9)],
        "the host's hosts file takes precedence"
    );
}

#[test]
fn responses_are_relayed_unchanged() {
    let machine = Machine::new(Some("nameserver 127.0.0.53\n"));
    let unknown_type = RecordType::from(65_280);
    serve(&machine.space, "127.0.0.53", move |query: &Message, by_tcp: bool| {
        let mut response = query.clone().into_response();
        response.metadata.authentic_data = true;
        let name = response.queries[0].name().clone();
        if response.queries[0].query_type() == unknown_type {
            let data = RData::Unknown {
                code: unknown_type,
                rdata: NULL::with(vec![1, 2, 3]),
            };
            response.add_answer(Record::from_rdata(name, 7, data));
        } else if by_tcp {
            response
                .add_answers((0..1000).map(|n| Record::from_rdata(name.clone(), 60, RData::A(A(Ipv4Addr::from(n))))));
        } else {
            response.metadata.truncation = true;
        }
        response
    });
    let mut request = query("www.example.test.", unknown_type);
    request.edns.get_or_insert_default().set_max_payload(4096);
    let response = machine.send_query(&request, false);
    assert!(response.metadata.authentic_data);
    assert_eq!(response.edns.map(|edns| edns.max_payload()), Some(4096));
    assert!(matches!(&response.answers[0].data, RData::Unknown { rdata, .. } if rdata.anything == [1, 2, 3]));
    assert_eq!(response.answers[0].ttl, 7);
    let large = query("large.example.test.", RecordType::A);
    let truncated = machine.send_query(&large, false);
    assert!(truncated.metadata.truncation && truncated.answers.is_empty());
    assert_eq!(machine.send_query(&large, true).answers.len(), 1000);
}

#[test]
fn a_container_resolves_through_its_loopback_relay_address() {
    let (machine, container) = (Space::new(), Space::new());
    for space in [&machine, &container] {
        space.look("ip", &["link", "set", "lo", "up"]);
    }
    serve(&machine, "127.0.0.53", always(5));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("resolv.conf");
    fs::write(&file, "nameserver 127.0.0.53\n").unwrap();
    let sockets = machine
        .block_on(Sockets::in_container(Arc::clone(&container.0)))
        .unwrap();
    // The container's own name server can still bind port 53.
    serve(&container, "0.0.0.0", always(6));
    let request = query("www.example.test.", RecordType::A);
    let client_threads = [false, true].map(|by_tcp| {
        let (container, request) = (container.clone(), request.clone());
        thread::spawn(move || addresses(&ask(&container, CONTAINER, &request, by_tcp)))
    });
    // Queries wait until another process takes over the sockets and serves them.
    let sockets = Sockets::from_descriptors(sockets.into_descriptors()).unwrap();
    machine.block_on(async {
        let relay = Relay::serve(sockets, file).unwrap();
        for client_thread in client_threads {
            let resolved = tokio::task::spawn_blocking(|| client_thread.join().unwrap())
                .await
                .unwrap();
            assert_eq!(resolved, [Ipv4Addr::new(192, 0, 2, 5)]);
        }
        drop(relay);
    });
    assert_eq!(
        addresses(&ask(&container, Ipv4Addr::LOCALHOST, &request, false)),
        [Ipv4Addr::new(192, 0, 2, 6)]
    );
}
