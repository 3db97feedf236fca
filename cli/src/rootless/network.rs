//! Connects the inner network namespace to the outside, with slirp4netns or pasta.
//!
//! Neither program forwards a port or gives access to the host's loopback.

use std::fs::File;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;
use trierarch_network::{NetnsRef, bridge, netns};

use super::packages::{Package, install_command};
use crate::cluster::check::which;

/// The programs in order of preference, with arguments in which `NETNS` stands for the namespace. slirp4netns is first
/// because it does not depend on the host's routes. The addresses are link-local, so they hide no routed network.
/// The last two strings are further arguments without and with IPv6.
const PROGRAMS: [(&str, &str, [&str; 2]); 2] = [
    (
        "slirp4netns",
        "--configure --mtu=65520 --disable-host-loopback --enable-sandbox --enable-seccomp \
         --cidr=169.254.131.0/24 --netns-type=path NETNS tap0",
        ["", "--enable-ipv6"],
    ),
    (
        "pasta",
        "--foreground --quiet --stderr --config-net --no-map-gw --no-netns-quit --runas=0:0 \
         --tcp-ports=none --udp-ports=none --tcp-ns=none --udp-ns=none \
         --address=169.254.131.100 --netmask=24 --gateway=169.254.131.2 --ns-ifname=tap0 --netns NETNS",
        ["--ipv4-only", "--address=fd00::100 --gateway=fe80::2"],
    ),
];
/// The file that exists once a cluster has asked for IPv6. It lasts as long as the namespace, also if the holder is killed.
const IPV6_REQUESTED: &str = "/run/trierarch/ipv6";
const TUN_DEVICE: &str = "/dev/net/tun";
/// The option that turns off slirp4netns' name server, which leads to the host's loopback. Version 1.0.1 of Ubuntu
/// 22.04 lacks it, but has all options in [`PROGRAMS`].
const DISABLE_DNS: &str = "--disable-dns";
const SLIRP_DNS_IPV4: Ipv4Addr = Ipv4Addr::new(169, 254, 131, 3);
const SLIRP_DNS_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 3);
/// A path of the namespace that pasta's AppArmor profile allows in Debian 12 and 13. It also allows `/proc/PID/ns/net`,
/// but no process stays in the namespace.
const PASTA_NETNS: &str = "/run/user/0/netns/trierarch";
/// Binds the namespace `$1` to `$2`, and executes the remaining arguments. The script needs its own mount namespace,
/// because other processes use the host's `/run/user`.
const BIND_NETNS: &str = r#"mkdir -p /run/user; mount -n -t tmpfs tmpfs /run/user
mkdir -p "${2%/*}"; : >"$2"; mount -n --bind "$1" "$2"
shift 2; exec "$@""#;
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// The connection to the outside. Dropping it stops the program.
pub(super) struct Uplink {
    pid: Arc<AtomicU32>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

/// Starts the program, and restarts it when it exits.
struct Launcher {
    netns_path: PathBuf,
    netns: Arc<OwnedFd>,
    log: PathBuf,
    /// The program's process ID, or 0.
    pid: Arc<AtomicU32>,
}

impl Uplink {
    /// Connects the namespace at `netns` to the caller's. The program's log is written to `directory`.
    ///
    /// # Errors
    /// Fails, with the remedy, if the namespace cannot be connected. Everything local still works.
    pub(super) fn start(netns: &Path, directory: &Path) -> anyhow::Result<Self> {
        let launcher = Launcher {
            netns_path: netns.to_owned(),
            netns: NetnsRef::Path(netns.to_owned()).open()?,
            log: directory.join("uplink.log"),
            pid: Arc::default(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (pid, stop) = (Arc::clone(&launcher.pid), CancellationToken::new());
        let (stopped, (report, started)) = (stop.clone(), std::sync::mpsc::channel());
        // The kernel kills the program when the thread that started it ends, so one thread does all the work.
        let thread = std::thread::Builder::new().name("uplink".to_owned()).spawn(move || {
            runtime.block_on(async {
                let mut child = match launcher.launch().await {
                    Ok(child) => child,
                    Err(error) => return report.send(Err(error)).unwrap_or_default(),
                };
                report.send(Ok(())).unwrap_or_default();
                stopped.run_until_cancelled(launcher.keep_running(&mut child)).await;
                if let Some(child) = &mut child {
                    let _already_exited = child.kill().await;
                }
            });
        })?;
        started
            .recv()
            .context("the thread that connects containers to other machines has ended")?
            .context("pods and containers cannot reach other machines")?;
        Ok(Self {
            pid,
            stop,
            thread: Some(thread),
        })
    }

    /// Makes later uplinks carry IPv6 too. Returns whether that is a change.
    pub(super) fn request_ipv6() -> anyhow::Result<bool> {
        let is_new = !Path::new(IPV6_REQUESTED).exists();
        File::create(IPV6_REQUESTED).with_context(|| format!("cannot create {IPV6_REQUESTED}"))?;
        Ok(is_new)
    }

    /// Returns the process ID of slirp4netns or pasta while it is running.
    pub(super) fn pid(&self) -> Option<u32> {
        Some(self.pid.load(Ordering::Relaxed)).filter(|pid| *pid != 0)
    }
}

impl Drop for Uplink {
    fn drop(&mut self) {
        self.stop.cancel();
        let _panic_was_printed = self.thread.take().map(JoinHandle::join);
    }
}

impl Launcher {
    async fn keep_running(&self, child: &mut Option<Child>) {
        loop {
            if let Some(running) = child {
                let status = running.wait().await;
                tracing::warn!(?status, "Lost the connection to other machines, restoring it");
            }
            self.pid.store(0, Ordering::Relaxed);
            tokio::time::sleep(RESTART_DELAY).await;
            // The cause of a failure is in the program's log.
            *child = self.launch().await.unwrap_or_default();
        }
    }

    /// Returns the first program that works, or `None` if the only one must wait until the host is online.
    async fn launch(&self) -> anyhow::Result<Option<Child>> {
        File::options()
            .read(true)
            .write(true)
            .open(TUN_DEVICE)
            .with_context(|| {
                format!(
                    "cannot open {TUN_DEVICE} (as root, run modprobe tun and chmod 666 {TUN_DEVICE}; start a container \
                 with --device {TUN_DEVICE})"
                )
            })?;
        let mut failures = Vec::new();
        let has_ipv6 = Path::new(IPV6_REQUESTED).exists();
        for (name, arguments, [without_ipv6, with_ipv6]) in PROGRAMS {
            let Some(program) = which(name) else { continue };
            if name == "pasta" && failures.is_empty() && !has_default_route() {
                return Ok(None);
            }

            let mut arguments = format!("{} {arguments}", if has_ipv6 { with_ipv6 } else { without_ipv6 });
            let blocks_dns = name == "slirp4netns" && !has_option(&program, DISABLE_DNS).await;
            if blocks_dns {
                bridge::prohibit_address(self.netns.as_fd(), SLIRP_DNS_IPV4.into())?;
            } else if name == "slirp4netns" {
                arguments = format!("{DISABLE_DNS} {arguments}");
            }

            match self.spawn(&program, &arguments).await {
                Ok(child) => {
                    if has_ipv6 && name == "slirp4netns" {
                        // Its router advertisement would take seconds to arrive. It always uses fd00::/64.
                        bridge::add_ipv6_address(
                            &NetnsRef::Fd(Arc::clone(&self.netns)),
                            "tap0",
                            "fd00::100/64".parse()?,
                            Some("fd00::2".parse()?),
                        )?;
                    }
                    if has_ipv6 && blocks_dns {
                        // IPv6 may have been disabled in the namespace until now.
                        bridge::prohibit_address(self.netns.as_fd(), SLIRP_DNS_IPV6.into())?;
                    }
                    return Ok(Some(child));
                }
                Err(error) => failures.push(format!("{name} failed: {error:#}")),
            }
        }
        self.pid.store(0, Ordering::Relaxed);
        if failures.is_empty() {
            bail!(
                "neither slirp4netns nor pasta is installed: run {}",
                install_command(&[Package::Slirp4netns])
            );
        }
        bail!("{}", failures.join("; "))
    }

    /// Starts a program, and waits until it has configured the namespace.
    async fn spawn(&self, program: &Path, arguments: &str) -> anyhow::Result<Child> {
        let log = File::create(&self.log).with_context(|| format!("cannot write {}", self.log.display()))?;
        let mut child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .args(command_line(program, arguments, &self.netns_path))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .context("cannot run setpriv, which is in the package util-linux")?;
        self.pid.store(child.id().unwrap_or_default(), Ordering::Relaxed);
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        while !netns::run_in_netns(self.netns.as_fd(), has_default_route)? {
            if child.try_wait()?.is_some() || tokio::time::Instant::now() > deadline {
                let output = std::fs::read_to_string(&self.log).unwrap_or_default();
                let last_line = output.lines().next_back().unwrap_or("it did not configure the network");
                bail!("{last_line}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(child)
    }
}

/// Returns the words of the command that runs `program` for the namespace at `netns`.
fn command_line<'a>(program: &'a Path, arguments: &'a str, mut netns: &'a Path) -> Vec<&'a Path> {
    let mut words: Vec<&Path> = Vec::new();
    if program.ends_with("pasta") {
        words.extend(["unshare", "--mount", "sh", "-ec", BIND_NETNS, "sh"].map(Path::new));
        words.extend([netns, Path::new(PASTA_NETNS)]);
        netns = Path::new(PASTA_NETNS);
    }

    words.push(program);
    words.extend(arguments.split_whitespace().map(|word| match word {
        "NETNS" => netns,
        word => Path::new(word),
    }));
    words
}

/// Returns whether the program's help lists `option`.
async fn has_option(program: &Path, option: &str) -> bool {
    let mut command = Command::new(program);
    command.arg("--help").stdin(Stdio::null()).kill_on_drop(true);

    let help = tokio::time::timeout(START_TIMEOUT, command.output()).await;
    matches!(help, Ok(Ok(output)) if String::from_utf8_lossy(&output.stdout).contains(option))
}

/// Returns whether the calling thread's network namespace has a default route for IPv4.
fn has_default_route() -> bool {
    let routes = std::fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    routes.lines().any(|route| route.split('\t').nth(1) == Some("00000000"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pasta_gets_another_path_of_the_namespace() {
        let words = |program: &'static str| command_line(Path::new(program), "-x NETNS", Path::new("/ns"));

        assert_eq!(
            words("/bin/slirp4netns"),
            ["/bin/slirp4netns", "-x", "/ns"].map(Path::new)
        );
        assert!(words("/bin/pasta").ends_with(&["/ns", PASTA_NETNS, "/bin/pasta", "-x", PASTA_NETNS].map(Path::new)));
    }
}
