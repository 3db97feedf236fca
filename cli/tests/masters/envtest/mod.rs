//! Tests `trierarch envtest` without root. `suite.sh` plays the test process, and is killed at its end.

use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::Command;

use trierarch_controlplane::identity::{Authority, LeafRequest, Usage};

use crate::support::{eventually, free_port};

const NOBODY: u32 = 65534;

#[tokio::test]
async fn the_fixture_serves_a_suite_and_cleans_up_after_it() {
    let (dir, now) = (tempfile::tempdir().unwrap(), jiff::Timestamp::now());
    let authority = Authority::create("test", now).unwrap();
    let request = LeafRequest {
        addresses: vec![[127, 0, 0, 1].into()],
        usage: Usage::Both,
        ..LeafRequest::client("admin", Some("system:masters"))
    };
    let leaf = authority.issue(&request, now).unwrap();
    // The build directory may be closed to other users.
    let (built, program) = (env!("CARGO_BIN_EXE_trierarch"), dir.path().join("trierarch"));
    std::fs::hard_link(built, &program)
        .or_else(|_| std::fs::copy(built, &program).map(drop))
        .unwrap();
    let ports = [free_port(), free_port()];
    let mut suite = Command::new("bash");
    suite
        .args(["-c", include_str!("suite.sh"), "suite.sh"])
        .args(ports.map(|port| port.to_string()));
    suite.current_dir(&dir).env_clear().env("HOME", dir.path());
    suite.envs([
        ("CA", &authority.certificate_pem),
        ("CERTIFICATE", &leaf.certificate_pem),
        ("KEY", &leaf.key_pem),
    ]);
    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::chown(&dir, Some(NOBODY), Some(NOBODY)).unwrap();
        suite.uid(NOBODY).gid(NOBODY);
    }
    assert_eq!(suite.status().unwrap().signal(), Some(9));
    eventually("the fixture to exit and remove its files", async || {
        let is_listening = ports
            .iter()
            .any(|port| std::net::TcpStream::connect(("127.0.0.1", *port)).is_ok());
        (!is_listening && std::fs::remove_dir(dir.path().join("tmp")).is_ok()).then_some(())
    })
    .await;
}
