//! Measures the cluster's resource usage, and compares the end of the run with its start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use trierarch_integration::cluster::{Cluster, succeed};

use crate::api::{Api, eventually, within};
use crate::faults::make_leader;
use crate::form::{AGENT, Form, MASTER, NODES};

/// A starting value is the highest of this many samples, because a new cluster is still creating objects. A final value
/// is the lowest of its samples: a request or a probe under way raises one sample, and a leak raises all.
const SAMPLES_AT_START: usize = 4;
const SAMPLE_PAUSE: Duration = Duration::from_millis(500);
const CPU_WINDOW: Duration = Duration::from_secs(30);
const CPU_WINDOWS: usize = 2;
const CPU: &str = "CPU, millicores";
const MEMORY: &str = "anonymous memory, MiB";
const TABLES: &str = "open tables of RocksDB";
const DISK: &str = "disk, KiB";
const AUDIT_LOG: &str = "audit log, KiB";
/// The collections whose objects are counted. All other objects are deleted with their namespace.
const COLLECTIONS: [&str; 5] = [
    "/api/v1/namespaces",
    "/api/v1/pods",
    "/api/v1/persistentvolumes",
    "/apis/discovery.k8s.io/v1/endpointslices",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
];

/// The processes that live through the whole run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Processes {
    master: i32,
    agent: i32,
}

/// Measured values, by subject and quantity.
#[derive(Default)]
pub(crate) struct Usage(BTreeMap<(String, String), u64>);

/// Returns the highest value that counts as having returned to `start`. Object counts must return exactly.
fn limit(subject: &str, quantity: &str, start: u64) -> u64 {
    match (subject, quantity) {
        (_, CPU) => start * 3 / 2 + 10,
        // the allocator keeps pages that are partly used
        (MASTER, MEMORY) => start + 64,
        (_, MEMORY) => start + 16,
        // the Raft log keeps its latest entries, in segments of 16 MiB
        (MASTER, DISK) => start + (128 << 10),
        // ten files of 10 MiB, and the blocks that the file system adds
        (_, AUDIT_LOG) => 101 << 10,
        // directories do not shrink, and containers log
        (_, DISK) => start + 1024,
        // each flush adds tables until a compaction merges them; this is RocksDB's `max_open_files`
        (_, TABLES) => 256,
        // the agents' connections move between the masters, and the Raft log has a varying number of segments
        (MASTER, "file descriptors") => start + 8,
        // pools of threads and of idle connections
        (_, "file descriptors" | "threads" | "live file_descriptor" | "live thread") => start + 4,
        (_, "live task" | "live connection" | "live ingress_task") => start + 4,
        // A resident pod may have had additional events, such as a failed probe.
        (_, "live event_series") => start + 8,
        // The resident custom resource is requested with additional verbs, and each recent signing request has a timer.
        (_, "live custom_kind_series" | "live controller_timer") => start + 4,
        // the resident autoscaler has a selector, and a history once its pods have been measured
        (_, "live controller_cache_entry") => 2,
        _ => start,
    }
}

pub(crate) fn file_names(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok());
    names.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the ID of the process that runs `subcommand` for one of this cluster's nodes.
pub(crate) fn find_process(cluster: &Cluster, node: &str, subcommand: &str) -> Result<i32> {
    let directory = cluster.data_dir().join("nodes").join(node).display().to_string();
    let is_match = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| line.split('\0').nth(1) == Some(subcommand) && line.contains(&directory))
    };
    // between fork and exec, a child has its parent's command line
    let found: Vec<i32> = file_names(Path::new("/proc"))
        .iter()
        .filter_map(|name| name.parse().ok())
        .filter(is_match)
        .collect();
    let is_parent = |pid: &&i32| {
        status(**pid, "PPid:").is_ok_and(|parent| found.iter().all(|other| i64::from(*other).unsigned_abs() != parent))
    };
    found
        .iter()
        .find(is_parent)
        .copied()
        .with_context(|| format!("no {subcommand} runs on {node}"))
}

/// Returns a number from `/proc/PID/status`.
fn status(pid: i32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let number = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("process {pid} has no {field}"))
}

/// Returns the CPU time of a process. `Spec:` proc_pid_stat(5), `utime` and `stime`, in ticks of 10 ms.
fn cpu_time(pid: i32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(") ").context("the process has no name")?.1.split(' ');
    Ok(Duration::from_millis(
        10 * fields.skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?,
    ))
}

#[derive(Default)]
struct Tree {
    directories: u64,
    files: u64,
    bytes: u64,
}

impl Tree {
    /// Counts what is below a directory, except in containers' root file systems and in the other mounts of pods.
    fn measure(directory: &Path) -> Self {
        let mut tree = Self::default();
        tree.add(directory, fs::metadata(directory).map_or(0, |found| found.dev()));
        tree
    }

    fn add(&mut self, directory: &Path, device: u64) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            self.bytes += found.blocks() * 512;
            if !found.is_dir() {
                self.files += 1;
            } else if found.dev() == device {
                self.directories += 1;
                self.add(&entry.path(), device);
            }
        }
    }
}

/// Counts the chains, rules, sets and elements of sets in a node's nftables.
fn nftables(cluster: &Cluster, node: &str) -> Result<u64> {
    let mut nft = Command::new("nsenter");
    nft.arg(format!("--net={}", cluster.netns(node).display()))
        .args(["nft", "--json", "list", "ruleset"]);
    let ruleset: Value = serde_json::from_str(&succeed(&mut nft)?)?;
    let items = ruleset["nftables"].as_array().context("nft printed no ruleset")?;
    let elements = items
        .iter()
        .flat_map(|item| [&item["set"], &item["map"]])
        .filter_map(|set| set["elem"].as_array())
        .map(Vec::len);
    Ok((items.len() + elements.sum::<usize>()) as u64)
}

impl Processes {
    pub(crate) fn find(cluster: &Cluster) -> Result<Self> {
        Ok(Self {
            master: cluster.pid(MASTER)?,
            agent: find_process(cluster, AGENT, "agent")?,
        })
    }

    /// Returns a line for the progress report.
    pub(crate) fn summary(&self) -> String {
        let line = |name: &str, pid: i32| {
            let files = file_names(Path::new(&format!("/proc/{pid}/fd"))).len();
            format!(
                "{name} {} MiB, {files} descriptors",
                status(pid, "RssAnon:").unwrap_or(0) >> 10
            )
        };
        format!("{}; {}", line(MASTER, self.master), line(AGENT, self.agent))
    }
}

/// Takes samples.
struct Probe<'a> {
    cluster: &'a Cluster,
    form: &'a Form,
    /// A client for each master.
    masters: Vec<Api>,
    /// The processes that are measured, by name.
    processes: [(String, i32); 4],
}

impl<'a> Probe<'a> {
    fn new(cluster: &'a Cluster, processes: &Processes, form: &'a Form) -> Result<Self> {
        let masters = cluster
            .masters()?
            .into_iter()
            .map(|master| Api::connect_to(cluster, &[master]))
            .collect::<Result<_>>()?;
        let processes = [
            (MASTER.to_owned(), processes.master),
            (format!("{AGENT} agent"), processes.agent),
            (
                format!("{AGENT} Ingress proxy"),
                find_process(cluster, AGENT, "node-ingress")?,
            ),
            ("supervisor".to_owned(), cluster.pid("supervisor")?),
        ];
        Ok(Self {
            cluster,
            form,
            masters,
            processes,
        })
    }

    async fn sample(&self) -> Result<Usage> {
        make_leader(self.cluster, MASTER)?;
        let mut usage = Usage::default();
        for (name, pid) in &self.processes {
            usage.add(name, MEMORY, status(*pid, "RssAnon:")? >> 10);
            usage.add(name, "threads", status(*pid, "Threads:")?);
            for target in fs::read_dir(format!("/proc/{pid}/fd"))?
                .flatten()
                .filter_map(|entry| fs::read_link(entry.path()).ok())
            {
                let is_table = target
                    .extension()
                    .is_some_and(|extension| extension == "sst" || extension == "blob");
                usage.add(name, if is_table { TABLES } else { "file descriptors" }, 1);
            }
        }
        // agents move their watches between the masters, so only the sum can be compared
        for master in &self.masters {
            usage.add_gauge("masters", &master.text("/metrics").await?)?;
        }
        let is_leading =
            usage.0.get(&("masters".to_owned(), "live scheduler_node".to_owned())) == Some(&(NODES.len() as u64));
        ensure!(is_leading, "the scheduler has not started");
        for path in COLLECTIONS {
            usage.add(
                "store",
                path.rsplit('/').next().unwrap_or(path),
                self.masters[0].names(path).await?.len() as u64,
            );
        }
        for node in NODES {
            usage.add_gauge(
                node,
                &self.masters[0]
                    .text(&format!("/api/v1/nodes/{node}/proxy/metrics"))
                    .await?,
            )?;
            self.sample_node(node, &mut usage)?;
        }
        let (data_dir, images) = (
            self.cluster.data_dir(),
            Tree::measure(&self.cluster.data_dir().join("images")),
        );
        let master_dir = data_dir.join("masters").join(MASTER);
        let audit_bytes = Tree::measure(&master_dir.join("audit")).bytes;
        let other_bytes = Tree::measure(&master_dir).bytes.saturating_sub(audit_bytes);
        usage.add(MASTER, DISK, other_bytes >> 10);
        usage.add(MASTER, AUDIT_LOG, audit_bytes >> 10);
        usage.add("images", DISK, images.bytes >> 10);
        usage.add("images", "files", images.files);
        Ok(usage)
    }

    fn sample_node(&self, node: &str, usage: &mut Usage) -> Result<()> {
        let agent = Path::new("/proc").join(find_process(self.cluster, node, "agent")?.to_string());
        let directory = self.cluster.data_dir().join("nodes").join(node);
        // Counts only mounts below the node's directory, because the node also inherits the host's mounts, which other
        // programs change.
        let mounts = fs::read_to_string(agent.join("mountinfo"))?;
        usage.add(
            node,
            "mounts",
            mounts
                .lines()
                .filter(|line| line.contains(&*directory.to_string_lossy()))
                .count() as u64,
        );
        usage.add(
            node,
            "network links",
            fs::read_to_string(agent.join("net/dev"))?.lines().skip(2).count() as u64,
        );
        usage.add(
            node,
            "processes",
            file_names(&agent.join("root/proc"))
                .iter()
                .filter(|name| name.parse::<u32>().is_ok())
                .count() as u64,
        );
        usage.add(node, "nftables rules and elements", nftables(self.cluster, node)?);
        let root = Path::new("/sys/fs/cgroup");
        let hierarchies = file_names(root)
            .into_iter()
            .map(|name| root.join(name))
            .chain([root.to_owned()]);
        let cgroups = hierarchies
            .map(|path| Tree::measure(&path.join("trierarch").join(self.form.name).join(node)).directories)
            .sum();
        ensure!(cgroups > 0, "the cgroups of {node} were not found");
        usage.add(node, "cgroups", cgroups);
        // Reads through the agent's root directory, to include the tmpfs that is mounted only in the node's namespace.
        let seen_by_agent = agent.join("root").join(directory.strip_prefix("/")?);
        for tree in [Tree::measure(&directory), Tree::measure(&seen_by_agent.join("memory"))] {
            usage.add(node, "files and directories", tree.files + tree.directories);
            usage.add(node, DISK, tree.bytes >> 10);
        }
        Ok(())
    }

    /// Measures CPU use while the test sends no request. The short form does not: CI machines are too busy for that.
    async fn cpu(&self) -> Result<Usage> {
        let mut lowest = Usage::default();
        for _ in 0..if self.form.is_long() { CPU_WINDOWS } else { 0 } {
            let before = self
                .processes
                .iter()
                .map(|(_, pid)| cpu_time(*pid))
                .collect::<Result<Vec<_>>>()?;
            tokio::time::sleep(CPU_WINDOW).await;
            let mut usage = Usage::default();
            for ((name, pid), before) in self.processes.iter().zip(before) {
                usage.add(
                    name,
                    CPU,
                    u64::try_from((cpu_time(*pid)? - before).as_millis())? / CPU_WINDOW.as_secs(),
                );
            }
            lowest.keep_lowest(usage);
        }
        Ok(lowest)
    }
}

impl Usage {
    fn add(&mut self, subject: &str, quantity: &str, value: u64) {
        *self.0.entry((subject.to_owned(), quantity.to_owned())).or_default() += value;
    }

    /// Adds the series of the gauge `trierarch_live_objects`.
    fn add_gauge(&mut self, subject: &str, metrics: &str) -> Result<()> {
        let series: Vec<_> = metrics
            .lines()
            .filter_map(|line| line.strip_prefix("trierarch_live_objects{kind=\"")?.split_once("\"} "))
            .collect();
        ensure!(
            !series.is_empty(),
            "the metrics of {subject} lack trierarch_live_objects"
        );
        for (kind, count) in series {
            self.add(subject, &format!("live {kind}"), count.trim().parse()?);
        }
        Ok(())
    }

    fn keep_lowest(&mut self, sample: Self) {
        for (key, value) in sample.0 {
            self.0
                .entry(key)
                .and_modify(|lowest| *lowest = value.min(*lowest))
                .or_insert(value);
        }
    }

    fn keep_highest(&mut self, sample: Self) {
        for (key, value) in sample.0 {
            self.0
                .entry(key)
                .and_modify(|highest| *highest = value.max(*highest))
                .or_insert(value);
        }
    }

    pub(crate) async fn at_start(cluster: &Cluster, processes: &Processes, form: &Form) -> Result<Self> {
        let probe = Probe::new(cluster, processes, form)?;
        make_leader(cluster, MASTER)?;
        // A new leader writes this slice after two seconds, which can be later than the resident workload is ready.
        let slice = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
        eventually("the endpoints of the masters", async || {
            probe.masters[0].get(slice).await
        })
        .await?;
        let mut start = probe.cpu().await?;
        for _ in 0..SAMPLES_AT_START {
            tokio::time::sleep(SAMPLE_PAUSE).await;
            start.keep_highest(eventually("a sample", async || probe.sample().await).await?);
        }
        Ok(start)
    }

    /// Waits until every value is within its limit again, and prints them as a table.
    pub(crate) async fn compare(&self, cluster: &Cluster, processes: &Processes, form: &Form) -> Result<()> {
        let (probe, mut end) = (Probe::new(cluster, processes, form)?, Self::default());
        let returned = within(form.timeout(), "the starting values", async || {
            tokio::time::sleep(SAMPLE_PAUSE).await;
            end.keep_lowest(probe.sample().await?);
            self.check(&end)
        });
        let returned = returned.await;
        end.keep_lowest(probe.cpu().await?);
        if form.is_long() || returned.is_err() {
            println!("\n| of | quantity | start | end | limit |\n|---|---|---|---|---|");
            for (subject, quantity, start, end) in self.rows(&end) {
                println!(
                    "| {subject} | {quantity} | {start} | {end} | {} |",
                    limit(subject, quantity, start)
                );
            }
            println!();
        }
        returned.and(self.check(&end))
    }

    fn rows<'a>(&'a self, end: &'a Self) -> impl Iterator<Item = (&'a str, &'a str, u64, u64)> {
        end.0.iter().map(|(key, end)| {
            (
                key.0.as_str(),
                key.1.as_str(),
                self.0.get(key).copied().unwrap_or(0),
                *end,
            )
        })
    }

    fn check(&self, end: &Self) -> Result<()> {
        let exceeded = self
            .rows(end)
            .filter(|(subject, quantity, start, end)| *end > limit(subject, quantity, *start));
        let exceeded: Vec<_> = exceeded
            .map(|(subject, quantity, start, end)| format!("{subject}: {quantity} rose from {start} to {end}"))
            .collect();
        ensure!(exceeded.is_empty(), "{}", exceeded.join("; "));
        Ok(())
    }
}
