//! Tests of a proxy with both address families. They need fixed ports and a redirect, and so a network namespace.

use std::process::Command;

use super::*;
use crate::extensions::Extensions;

const INSIDE: &str = "TRIERARCH_TEST_HAS_NETNS";
const SETUP: &str = "ip link set lo up; ip route add fd00::/64 dev lo
    nft 'table ip6 test { chain out { type nat hook output priority -100; tcp dport 81 dnat to [::1]:980; }; }'
    exec \"$0\" --exact \"$1\"";

/// Returns true in the test's own namespace. Otherwise runs the test there, and returns false if it has passed.
fn enter_namespace() -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let output = Command::new("unshare")
        .args(["--net", "sh", "-ec", SETUP])
        .arg(std::env::current_exe().unwrap())
        .arg(std::thread::current().name().unwrap())
        .env(INSIDE, "1")
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("1 passed"),
        "{output:?}"
    );
    false
}

async fn request(client: &mut TcpStream) -> String {
    send_and_read(client, "GET / HTTP/1.1\r\nhost: [fd00::7]:81\r\n\r\n", "\r\n\r\n").await
}

#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_confined_proxy_adds_ipv6_and_keeps_its_connections_as_root() {
    if !enter_namespace() {
        return;
    }
    crate::sandbox::enter().unwrap();
    let (mut gateway, mut extensions) = (Gateway::new(Default::default()).await, Extensions::default());
    gateway.add_rule("", 0);
    let Gateway {
        mut server, mut table, ..
    } = gateway;
    let route = PathRoute {
        backend: Some(0),
        options: Some(0),
        ..PathRoute::default()
    };
    table.hosts.entry(String::new()).or_default().routes.push(route);
    table.addresses = Some([80, 443].map(|port| ([0; 4], port).into()));
    table.redirect_address = Some(([0; 4], 980).into());
    table.ports[0].destinations = vec!["[fd00::7]:81".parse().unwrap()];
    assert_eq!(server.apply_with(table.clone(), &extensions), Outcome::default());
    let mut old = TcpStream::connect("127.0.0.1:80").await.unwrap();
    assert_eq!(header(&request(&mut old).await, "x-real-ip"), Some("127.0.0.1"));
    assert!(TcpStream::connect("[::1]:80").await.is_err());

    // One of the new ports comes from a predecessor, and cannot be bound again.
    server.inherited = vec![
        listen_in_family("[::]:980".parse().unwrap())
            .unwrap()
            .into_std()
            .unwrap(),
    ];
    extensions.secondary_address = "::".parse().ok();
    assert_eq!(server.apply_with(table.clone(), &extensions), Outcome::default());
    for (to, rule) in [("[::1]:80", None), ("[fd00::7]:81", Some("0"))] {
        let head = request(&mut TcpStream::connect(to).await.unwrap()).await;
        let seen = ["x-forwarded-for", "host", "rule"].map(|name| header(&head, name));
        assert_eq!(seen, [Some("::1"), Some("[fd00::7]:81"), rule], "{head}");
    }
    let mut stray = TcpStream::connect("[fd00::8]:81").await.unwrap();
    assert!(soon(stray.read_u8()).await.is_err());

    let mut new = TcpStream::connect("[::1]:80").await.unwrap();
    for (denied, expected) in [("::/0", ["200", "403"]), ("::ffff:127.0.0.0/104", ["403", "200"])] {
        table.options[0].denied_networks = vec![denied.to_owned()];
        server.apply_with(table.clone(), &extensions);
        for (client, status) in [&mut old, &mut new].into_iter().zip(expected) {
            let head = send_and_read(client, "HEAD / HTTP/1.1\r\nhost: a\r\n\r\n", "\r\n\r\n").await;
            assert_eq!(&head[9..12], status, "{denied}");
        }
    }
}
