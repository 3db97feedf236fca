//! Readiness for the new pods of Services that scale to zero. Requests may be waiting for such a pod, so it must become
//! ready as soon as it can serve them, and no earlier.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// For how long after its start a container is waited for.
pub(super) const DURATION: Duration = Duration::from_secs(60);
/// How long the other ports may take after the first has opened. A Service may have ports that nothing listens on.
const OTHER_PORTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the pause between two attempts, which adds about a fifth to the time that a pod needs.
pub(super) fn pause(began: Instant) -> Duration {
    (began.elapsed() / 5).clamp(Duration::from_millis(5), Duration::from_secs(1))
}

/// Waits for a limited time until a pod accepts connections on these ports.
pub(super) async fn wait_for_ports(pod_ip: &str, mut ports: Vec<u16>) {
    let began = Instant::now();
    let mut deadline = began + DURATION;
    while let Some(&port) = ports.last().filter(|_| Instant::now() < deadline) {
        if let Ok(Ok(_)) = timeout(OTHER_PORTS_TIMEOUT, TcpStream::connect((pod_ip, port))).await {
            ports.retain(|other| *other != port);
            deadline = deadline.min(Instant::now() + OTHER_PORTS_TIMEOUT);
        } else {
            ports.rotate_left(1);
            sleep(pause(began)).await;
        }
    }
}
