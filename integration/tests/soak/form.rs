//! The parameters of the two variants of the soak test: the short form and the long form.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use trierarch_integration::cluster::Cluster;

/// The master that is never restarted. It leads whenever usage is measured.
pub(crate) const MASTER: &str = "m1";
/// The node whose agent is never restarted.
pub(crate) const AGENT: &str = "n1";
pub(crate) const NODES: [&str; 2] = [AGENT, "n2"];
/// The namespace of the workload that stays for the whole run.
pub(crate) const RESIDENT: &str = "resident";
/// The number of pods that a round runs in addition to those of its Job: two web servers and one pod with a
/// PersistentVolumeClaim.
pub(crate) const OTHER_PODS: usize = 3;

pub(crate) struct Form {
    pub(crate) name: &'static str,
    /// The third byte of the cluster's network. The two forms can run at the same time.
    subnet: u8,
    /// The time over which the rounds are spread evenly; zero in the short form.
    pub(crate) duration: Duration,
    pub(crate) rounds: usize,
    pub(crate) job_pods: usize,
    /// The number of times that the sequence of faults is repeated.
    pub(crate) fault_cycles: usize,
    /// The masters' `--short-periods`.
    pub(crate) period: Duration,
    /// The lifetime of the masters' own certificates.
    certificate_seconds: u64,
    /// How many MiB one container logs. Its log is rotated at 10 MiB, and five files are kept.
    pub(crate) logged_mib: usize,
}

#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// The duration of the long form in minutes, or 0 for the short form
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// The number of pods to create (default: 40 in the short form, 10000 in the long form)
    #[arg(long)]
    pods: Option<usize>,
}

impl Form {
    /// Returns the form that the command line selects.
    pub(crate) fn read() -> Result<Self> {
        let Options { minutes, pods } = Options::parse();
        let pods = pods.unwrap_or(if minutes == 0 { 40 } else { 10_000 });
        let form = if minutes == 0 {
            Self {
                name: "soak",
                subnet: 142,
                duration: Duration::ZERO,
                rounds: 0,
                job_pods: 2,
                fault_cycles: 1,
                period: Duration::from_secs(6),
                certificate_seconds: 36,
                logged_mib: 11,
            }
        } else {
            Self {
                name: "hour",
                subnet: 143,
                duration: Duration::from_secs(minutes * 60),
                rounds: 0,
                job_pods: 37,
                fault_cycles: usize::try_from(minutes.div_ceil(6))?,
                period: Duration::from_secs((minutes * 2).clamp(10, 120)),
                certificate_seconds: (minutes * 10).max(60),
                logged_mib: 70,
            }
        };
        Ok(Self {
            rounds: pods.div_ceil(form.job_pods + OTHER_PODS).max(2),
            ..form
        })
    }

    pub(crate) fn is_long(&self) -> bool {
        !self.duration.is_zero()
    }

    /// Returns how long to wait for something that takes a few periods.
    pub(crate) fn timeout(&self) -> Duration {
        self.period * 3 + Duration::from_secs(90)
    }

    pub(crate) fn node_addresses(&self) -> [Ipv4Addr; 2] {
        [21, 22].map(|host| Ipv4Addr::new(10, 131, self.subnet, host))
    }

    pub(crate) fn up(&self, data_dir: &Path) -> Result<Cluster> {
        let (network, port) = (format!("10.131.{}.0", self.subnet), format!("17{}", self.subnet));
        let (period, certificates) = (self.period.as_secs().to_string(), self.certificate_seconds.to_string());
        let mut settings = vec![
            ("TRIERARCH_SHORT_PERIODS", period.as_str()),
            ("TRIERARCH_CERTIFICATE_SECONDS", &certificates),
        ];
        if !self.is_long() {
            settings.push(("TRIERARCH_SNAPSHOT_AFTER_ENTRIES", "300"));
        }
        let options = [
            "--network",
            &network,
            "--port",
            &port,
            "--node-cpus",
            "1",
            "--timeout",
            "180",
            "--experiments",
        ];
        let cluster = Cluster::up_with(self.name, data_dir, &options, &settings)?;
        cluster.wait_until_stable(self.timeout())?;
        Ok(cluster)
    }
}
