//! A simulated machine: namespaces on the test's switch, two disks, a clock, and one supervised master or agent.
//!
//! `/var/lib` is an ext4 file system, which containers need. A master's data directory and a node's volumes are on a
//! [`FaultFs`]. Only processes on the machine use these disks: if the test itself had a file of its `FaultFs` open when
//! it is killed, it could never exit.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};
use trierarch_faultfs::FaultFs;
use trierarch_integration::cluster::{run, succeed, text};
use trierarch_integration::wait::until;

use super::lock;
use crate::machine::{GATEWAY, Machine};
use crate::network::Network;

pub(crate) const SWITCH: &str = "switch";
pub(crate) const DISK_BYTES: u64 = 1 << 30;
pub(crate) const VOLUMES_DIR: &str = "/var/lib/trierarch/agent/volumes";
/// A master's images need timestamps, which a `FaultFs` does not store.
pub(crate) const MASTER_IMAGES_DIR: &str = "/var/lib/images";
/// The name of a node's `registries.yaml`, for [`Host::write`].
pub(crate) const REGISTRIES_FILE: &str = "registries.yaml";
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// The time after which a command is killed, and the limit for booting and stopping.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Host {
    pub(crate) machine: Machine,
    pub(crate) faultfs: FaultFs,
    directory: PathBuf,
    cgroup: String,
    network: Network,
    /// The variables that make programs read the machine's own clock. Empty if its clock never jumps.
    clock_variables: Vec<String>,
    settings: Mutex<Settings>,
    power: Mutex<Option<Power>>,
}

struct Settings {
    /// Determines the addresses of all families.
    address: Ipv4Addr,
    program: PathBuf,
    /// The options that say which cluster to create or join.
    options: Vec<String>,
}

struct Power {
    script: Child,
    init: i32,
}

fn script() -> PathBuf {
    crate::suite_dir().join("world/machine")
}

fn only_child(pid: i32) -> Result<i32> {
    Ok(std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?
        .trim()
        .parse()?)
}

fn find_faketime() -> Result<PathBuf> {
    let directories = std::fs::read_dir("/usr/lib")?.flatten();
    let mut candidates = directories.map(|entry| entry.path().join("faketime/libfaketime.so.1"));
    candidates
        .find(|path| path.exists())
        .context("a clock jump needs the package libfaketime")
}

impl Host {
    /// Creates a machine that is switched off.
    pub(super) fn new(
        machine: Machine,
        work_dir: &Path,
        program: &Path,
        network: Network,
        has_own_clock: bool,
    ) -> Result<Self> {
        let directory = work_dir.join("machines").join(machine.to_string());
        for name in ["disk", "faultfs"] {
            std::fs::create_dir_all(directory.join(name))?;
        }
        std::fs::File::create(directory.join("disk.ext4"))?.set_len(DISK_BYTES)?;
        succeed(
            Command::new("mkfs.ext4")
                .args(["-q", "-m", "0"])
                .arg(directory.join("disk.ext4")),
        )?;
        std::fs::write(directory.join("resolv.conf"), "nameserver 127.0.0.1\n")?;
        let mut clock_variables = Vec::new();
        if has_own_clock {
            clock_variables.push(format!("LD_PRELOAD={}", find_faketime()?.display()));
            clock_variables.push(format!("FAKETIME_TIMESTAMP_FILE={}", directory.join("clock").display()));
            let fixed = ["FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_CACHE_DURATION=1"];
            clock_variables.extend(fixed.map(str::to_owned));
        }
        let run_name = work_dir.file_name().context("the work directory has no name")?;
        let host = Self {
            machine,
            faultfs: FaultFs::mount(&directory.join("faultfs"), DISK_BYTES).context("cannot mount a FaultFs")?,
            directory,
            cgroup: format!("{}/{machine}", run_name.display()),
            network,
            clock_variables,
            settings: Mutex::new(Settings {
                address: machine.addresses()[0],
                program: program.to_owned(),
                options: Vec::new(),
            }),
            power: Mutex::new(None),
        };
        host.set_clock("+0")?;
        host.write(REGISTRIES_FILE, "{}")?;
        Ok(host)
    }

    /// Replaces one of the files that configure the machine. That is atomic, because the machine may read it at any
    /// time.
    pub(crate) fn write(&self, name: &str, content: &str) -> Result<()> {
        let new = self.directory.join(format!("{name}.new"));
        std::fs::write(&new, content)?;
        Ok(std::fs::rename(new, self.directory.join(name))?)
    }

    fn remove(&self, name: &str) {
        let _may_be_missing = std::fs::remove_file(self.directory.join(name));
    }

    /// Switches the machine on. Its master or agent starts unless it was stopped.
    pub(crate) fn boot(&self) -> Result<()> {
        self.remove("booted");
        self.remove("connected");
        let errors = self.directory.join("errors");
        let child = Command::new("unshare")
            .args(["--net", "--mount", "--uts", "--ipc"])
            .arg(script())
            .arg("power")
            .arg(&self.directory)
            .arg(if self.machine.is_master() {
                "/var/lib/trierarch"
            } else {
                VOLUMES_DIR
            })
            .env_clear()
            .env("PATH", PATH)
            .stdin(Stdio::null())
            .stderr(std::fs::File::create(&errors)?)
            .spawn()?;
        let (init, _) = until("a machine to boot", TIMEOUT, || {
            ensure!(
                self.directory.join("booted").exists(),
                "{}",
                std::fs::read_to_string(&errors)?
            );
            only_child(only_child(child.id().try_into()?)?)
        })?;
        *lock(&self.power) = Some(Power { script: child, init });
        // A machine keeps its hardware address, so that the ARP caches of the others stay valid.
        let (name, mac) = (self.machine, self.machine.addresses()[0].octets()[3]);
        let link =
            format!("link add {name} up master {SWITCH} type veth peer eth0 address 02:00:00:00:00:{mac} netns {init}");
        succeed(Command::new("ip").args(link.split(' ')))?;
        self.configure_link()?;
        self.write("connected", "")
    }

    /// Switches the machine off, if it is on. `seed` decides how much of the unsynced data its `FaultFs` keeps.
    pub(crate) fn cut_power(&self, seed: u64) -> Result<()> {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        self.cut_power_keeping(|unsynced| random.random_range(0..=unsynced))
    }

    /// Like [`Host::cut_power`], but `keep` returns how many of a number of unsynced changes are kept.
    pub(crate) fn cut_power_keeping(&self, keep: impl FnMut(u64) -> u64) -> Result<()> {
        let Some(Power { mut script, init }) = lock(&self.power).take() else {
            return Ok(());
        };
        // A machine without power does not close its connections, so the link goes first.
        succeed(Command::new("ip").args(["link", "delete", &self.machine.to_string()]))?;
        kill(Pid::from_raw(init), Signal::SIGKILL)?;
        let (status, _) = until("a machine to stop", TIMEOUT, || {
            script.try_wait()?.context("it still runs")
        })?;
        ensure!(
            status.success(),
            "{}",
            std::fs::read_to_string(self.directory.join("errors"))?
        );
        self.remove("running");
        until("the release of the disk", TIMEOUT, || {
            let devices = succeed(
                Command::new("losetup")
                    .arg("--associated")
                    .arg(self.directory.join("disk.ext4")),
            )?;
            ensure!(devices.is_empty(), "{devices}");
            succeed(Command::new(self::script()).args(["cgroups", &self.cgroup]))
        })?;
        self.faultfs.disk().cut_power(keep);
        Ok(())
    }

    /// Returns the machine's address of each family, with the primary one first.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.network.addresses(lock(&self.settings).address)
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.addresses()[0]
    }

    pub(crate) fn change_addresses(&self) -> Result<()> {
        let (mut settings, choices) = (lock(&self.settings), self.machine.addresses());
        settings.address = choices[usize::from(settings.address == choices[0])];
        drop(settings);
        self.configure_link()
    }

    fn configure_link(&self) -> Result<()> {
        let mut script = self.network.address_script("eth0", lock(&self.settings).address);
        for gateway in self.network.addresses(GATEWAY) {
            script += &format!("; ip route replace default via {gateway}");
        }
        self.shell(&format!("ip link set lo up; ip link set eth0 up; {script}"))
            .map(drop)
    }

    /// Sets the offset of the machine's wall clock, such as `-90` for seconds. The host's clock is not changed.
    pub(crate) fn set_clock(&self, offset: &str) -> Result<()> {
        self.write("clock", &format!("{offset}\n"))
    }

    /// Returns a command that runs on the machine and is killed after `timeout`.
    fn command(&self, timeout: Duration) -> Result<Command> {
        let init = lock(&self.power).as_ref().map(|power| power.init);
        let init = init.with_context(|| format!("{} is switched off", self.machine))?;
        let mut command = Command::new("timeout");
        command
            .args([
                "--signal=KILL",
                &timeout.as_secs().to_string(),
                "nsenter",
                "--target",
                &init.to_string(),
            ])
            .args(["--net", "--mount", "--uts", "--ipc", "--pid"])
            .env_clear()
            .envs([("PATH", PATH), ("HOME", "/run")]);
        Ok(command)
    }

    /// Runs a script on the machine, and returns its standard output.
    pub(crate) fn shell(&self, script: &str) -> Result<String> {
        succeed(self.command(TIMEOUT)?.args(["bash", "-ec", script]))
    }

    /// Runs the machine's program, and returns whether it succeeded and all of its output. The arguments are separated
    /// by spaces.
    pub(crate) fn try_trierarch(&self, arguments: &str, timeout: Duration) -> Result<(bool, String)> {
        let mut command = self.command(timeout)?;
        command
            .arg("env")
            .args(&self.clock_variables)
            .arg(self.program())
            .args(arguments.split(' '));
        let output = run(&mut command)?;
        ensure!(
            output.status.code().is_some(),
            "trierarch {arguments} on {} was killed or timed out",
            self.machine
        );
        Ok((output.status.success(), text(&output.stdout) + &text(&output.stderr)))
    }

    /// Like [`Host::try_trierarch`], for a command that must succeed.
    pub(crate) fn trierarch(&self, arguments: &str) -> Result<String> {
        let (has_succeeded, output) = self.try_trierarch(arguments, TIMEOUT)?;
        ensure!(
            has_succeeded,
            "trierarch {arguments} failed on {}: {}",
            self.machine,
            output.trim_end()
        );
        Ok(output)
    }

    pub(crate) fn program(&self) -> PathBuf {
        lock(&self.settings).program.clone()
    }

    /// Sets the program for the next start of the master or agent.
    pub(crate) fn set_program(&self, program: &Path) -> Result<()> {
        let mut settings = lock(&self.settings);
        program.clone_into(&mut settings.program);
        self.write_command(&settings)
    }

    /// Sets the options for the next start of the master or agent, and returns whether they have changed.
    pub(crate) fn set_options(&self, options: &str) -> Result<bool> {
        let mut settings = lock(&self.settings);
        let before = std::mem::replace(
            &mut settings.options,
            options.split_whitespace().map(str::to_owned).collect(),
        );
        self.write_command(&settings).map(|()| before != settings.options)
    }

    fn write_command(&self, settings: &Settings) -> Result<()> {
        let role = if self.machine.is_master() {
            format!("server --config /dev/null --experiments --images-dir {MASTER_IMAGES_DIR}")
        } else {
            let registries = self.directory.join(REGISTRIES_FILE);
            format!(
                "agent --config /dev/null --cgroup-parent {} --private-registry {}",
                self.cgroup,
                registries.display()
            )
        };
        let mut words = vec![
            "env".to_owned(),
            "TRIERARCH_WIREGUARD_USERSPACE=wireguard-go".to_owned(),
        ];
        words.extend(self.clock_variables.iter().cloned());
        words.push(settings.program.display().to_string());
        words.extend(role.split(' ').map(str::to_owned));
        words.extend(self.network.options().split_whitespace().map(str::to_owned));
        words.extend(settings.options.iter().cloned());
        self.write("command", &words.join("\n"))
    }

    /// Starts the master or agent. It is restarted whenever it exits, except with the code for damaged data.
    pub(crate) fn start(&self) -> Result<()> {
        self.write("enabled", "")
    }

    /// Leaves the master or agent running, but does not start it again.
    pub(crate) fn disable(&self) {
        self.remove("enabled");
    }

    /// Sends a signal to the master or agent.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        self.shell(&format!("kill -s {signal} \"$(</run/service.pid)\""))
            .map(drop)
    }

    /// Stops the master or agent with this signal, and waits until it has exited. Pods keep running.
    pub(crate) fn stop(&self, signal: Signal) -> Result<()> {
        self.disable();
        let mut is_sent = false;
        until(
            &format!("the process of {} to exit after {signal}", self.machine),
            TIMEOUT,
            || {
                if self.directory.join("running").exists() {
                    is_sent = is_sent || self.signal(signal).is_ok();
                    anyhow::bail!("it still runs");
                }
                Ok(())
            },
        )
        .map(drop)
    }

    /// Kills the master or agent if it runs, so that it is restarted with its present options.
    pub(crate) fn restart_if_running(&self) {
        let _may_be_stopped = self.signal(Signal::SIGKILL);
    }
}
