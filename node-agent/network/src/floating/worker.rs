//! The thread that runs an [`Election`] on each interface. It is not a task, because a busy executor must not delay
//! its heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::net::Ipv6Addr;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use netlink_sys::protocols::NETLINK_ROUTE;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

use super::election::Election;
use super::frame::{Candidate, group_id};
use super::interface::{Interface, LABEL, LOOPBACK_INDEX, Subnets};
use super::saved::{self, Saved};
use super::sockets::Sockets;
use super::status::{Problem, StatusOf};
use crate::link::{Links, Mac};
use crate::netlink::ChangeMonitor;
use crate::{AnyAddress, Block};

/// The time after which the kernel removes an assigned address of a killed or frozen process.
const LIFETIME_SECONDS: u32 = 2;
/// The interval at which assigned addresses are renewed and changes of the interfaces are noticed.
const UPKEEP_MS: u64 = 500;
/// The interval at which the interfaces are read regardless of changes, and failures are retried.
const RESCAN_MS: u64 = 10_000;

/// The settings of a [`Floating`](super::Floating).
#[derive(Clone, Debug)]
pub struct Config {
    /// The name that all candidates share. Machines of other groups count as foreign hosts.
    pub group: String,
    /// Whether a held address is added to the loopback interface, so that local sockets receive its traffic. Otherwise
    /// the machine only attracts the packets, and NAT rules must redirect them.
    pub assign: bool,
    /// The file in which the addresses are saved for a restart.
    pub state_file: Option<PathBuf>,
}

pub(super) struct WorkerHandle<A> {
    inbox: Arc<Mutex<Option<Saved<A>>>>,
    /// Writing wakes the worker, and closing stops it.
    waker: UnixStream,
    stopped: mpsc::Receiver<()>,
    has_panicked: Arc<AtomicBool>,
}

struct Worker<A> {
    group: u64,
    wanted: Saved<A>,
    links: Vec<(Sockets, Election<A>)>,
    /// The addresses that are in no election.
    unplaced: BTreeMap<A, Problem>,
    /// The kernel answers for an assigned address on every interface, and several may be on one segment.
    own_macs: BTreeSet<Mac>,
    changes: ChangeMonitor,
    /// Present if addresses are assigned.
    netlink: Option<Links>,
    file: Option<mpsc::Sender<Saved<A>>>,
    status: watch::Sender<StatusOf<A>>,
    upkeep_at: u64,
    rescan_at: u64,
}

impl<A: AnyAddress> WorkerHandle<A> {
    pub(super) fn start(config: &Config, status: watch::Sender<StatusOf<A>>) -> io::Result<Self> {
        let groups = [libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV6_IFADDR];
        let worker = Worker {
            group: group_id(&config.group),
            wanted: Saved::default(),
            links: Vec::new(),
            unplaced: BTreeMap::new(),
            own_macs: BTreeSet::new(),
            changes: ChangeMonitor::subscribe(NETLINK_ROUTE, &groups).map_err(io::Error::other)?,
            netlink: config
                .assign
                .then(Links::current)
                .transpose()
                .map_err(io::Error::other)?,
            file: config.state_file.clone().map(saved::writer).transpose()?,
            status: status.clone(),
            upkeep_at: 0,
            rescan_at: 0,
        };
        let ((waker, wakeups), (running, stopped)) = (UnixStream::pair()?, mpsc::channel());
        waker.set_nonblocking(true)?;
        wakeups.set_nonblocking(true)?;
        let handle = Self {
            inbox: Arc::default(),
            waker,
            stopped,
            has_panicked: Arc::default(),
        };
        let inbox = Arc::clone(&handle.inbox);
        let has_panicked = Arc::clone(&handle.has_panicked);
        std::thread::Builder::new().name("floating".to_owned()).spawn(move || {
            if catch_unwind(AssertUnwindSafe(|| worker.run(&inbox, wakeups))).is_err() {
                has_panicked.store(true, Ordering::Release);
                status.send_replace(StatusOf::default());
            }
            drop(running);
        })?;
        Ok(handle)
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.has_panicked.load(Ordering::Acquire)
    }

    pub(super) fn set(&self, wanted: Saved<A>) {
        *self.inbox.lock() = Some(wanted);
        let _full_if_already_woken = (&self.waker).write(&[0]);
    }

    /// Waits until a worker without candidates has sent its releases.
    pub(super) fn finish(self) {
        drop(self.waker);
        let _disconnected = self.stopped.recv_timeout(Duration::from_secs(1));
    }
}

impl<A: AnyAddress> Worker<A> {
    fn run(mut self, inbox: &Mutex<Option<Saved<A>>>, mut wakeups: UnixStream) {
        loop {
            let is_closed = matches!(wakeups.read(&mut [0; 256]), Ok(0));
            let wanted = inbox.lock().take();
            if let Some(wanted) = wanted.filter(|wanted| *wanted != self.wanted) {
                (self.wanted, self.rescan_at) = (wanted, 0);
                self.save();
            }
            self.step(now_ms());
            if is_closed && (self.links.is_empty() || !self.wanted.candidates.is_empty()) {
                self.status.send_replace(StatusOf::default());
                return;
            }
            let upkeep_at = Some(self.upkeep_at).filter(|_| !self.wanted.candidates.is_empty());
            let due_at = self
                .links
                .iter()
                .map(|(_, election)| election.due_at())
                .min()
                .or(upkeep_at);
            let timeout = due_at.map(|at| u16::try_from(at.saturating_sub(now_ms())).unwrap_or(u16::MAX));
            let sockets = self.links.iter().flat_map(|(sockets, _)| sockets.fds());
            let all = sockets.chain((!is_closed).then(|| wakeups.as_fd()));
            let mut all: Vec<_> = all.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            let _interrupted = poll(&mut all, PollTimeout::from(timeout));
        }
    }

    fn step(&mut self, now: u64) {
        let is_upkeep = now >= self.upkeep_at;
        if is_upkeep {
            self.upkeep_at = now + UPKEEP_MS;
        }
        let mut may_have_changed = is_upkeep;
        if now >= self.rescan_at || (is_upkeep && self.changes.drain()) {
            self.place(now);
            may_have_changed = true;
        }
        let mut broadcasts = Vec::new();
        for (index, (sockets, election)) in self.links.iter_mut().enumerate() {
            sockets.receive(|from, frame| {
                if !self.own_macs.contains(&from)
                    && let Some(reply) = election.receive(from, &frame, now)
                {
                    sockets.send(&reply);
                }
            });
            if now >= election.due_at() {
                broadcasts.extend(election.tick(now).into_iter().map(|frame| (index, frame)));
                may_have_changed = true;
            }
        }
        // An address is assigned before it is announced.
        if may_have_changed {
            self.publish(is_upkeep, now);
        }
        for (index, frame) in broadcasts {
            self.links[index].0.send(&frame);
        }
        self.links.retain(|(_, election)| !election.is_idle());
    }

    /// Enters each address into the election of its interface.
    fn place(&mut self, now: u64) {
        let ipv6 = |address: &A| Ipv6Addr::from_ip(address.to_ip());
        let has_ipv6 = self.wanted.candidates.keys().any(|address| ipv6(address).is_some());
        let Ok(subnets) = Subnets::read(self.netlink.is_some(), has_ipv6) else {
            self.rescan_at = now + UPKEEP_MS;
            return;
        };
        self.rescan_at = now + RESCAN_MS;
        self.unplaced.clear();
        let mut placed: BTreeMap<usize, BTreeMap<A, Candidate>> = BTreeMap::new();
        for (address, candidate) in self.wanted.candidates.clone() {
            match subnets
                .interface_for(address)
                .and_then(|(interface, _)| self.link_for(interface, now))
            {
                Ok(index) => placed.entry(index).or_default().extend([(address, candidate)]),
                Err(problem) => self.unplaced.extend([(address, problem)]),
            }
        }
        self.own_macs = subnets.macs;
        let inherited = std::mem::take(&mut self.wanted.held);
        for (index, (sockets, election)) in self.links.iter_mut().enumerate() {
            let mut candidates = placed.remove(&index).unwrap_or_default();
            if let Err(error) = sockets.listen_for(candidates.keys().filter_map(ipv6)) {
                let problem = Problem::Failed(format!("cannot receive neighbour solicitations: {error}"));
                let affected = candidates.extract_if(.., |address, _| ipv6(address).is_some());
                self.unplaced
                    .extend(affected.map(|(address, _)| (address, problem.clone())));
            }
            election.set(&candidates, &inherited, now);
        }
    }

    fn link_for(&mut self, interface: Interface, now: u64) -> Result<usize, Problem> {
        if let Some(index) = self.links.iter().position(|(socket, _)| socket.interface == interface) {
            return Ok(index);
        }
        let failed = |error| Problem::Failed(format!("cannot open a packet socket, which needs CAP_NET_RAW: {error}"));
        self.links.push((
            Sockets::open(interface, self.group).map_err(failed)?,
            Election::new(interface.mac, now),
        ));
        Ok(self.links.len() - 1)
    }

    fn publish(&mut self, is_upkeep: bool, now: u64) {
        let mut held: BTreeSet<_> = self.links.iter().flat_map(|(_, election)| election.held()).collect();
        let has_moved = held != self.status.borrow().held;
        if (is_upkeep || has_moved)
            && let Err(problem) = self.assign(&held)
        {
            // Another machine takes over. This one is a candidate again after the next scan.
            self.unplaced.extend(
                std::mem::take(&mut held)
                    .into_iter()
                    .map(|address| (address, problem.clone())),
            );
            for (_, election) in &mut self.links {
                election.set(&BTreeMap::new(), &held, now);
            }
        }
        let mut problems = self.unplaced.clone();
        let in_use = self.links.iter().flat_map(|(_, election)| election.in_use());
        problems.extend(in_use.map(|(address, mac)| (address, Problem::InUse(mac))));
        let status = StatusOf { held, problems };
        if status != *self.status.borrow() {
            status.log_changes_since(&self.status.send_replace(status.clone()));
        }
        if has_moved {
            self.save();
        }
    }

    fn assign(&mut self, held: &BTreeSet<A>) -> Result<(), Problem> {
        let Some(netlink) = &mut self.netlink else {
            return Ok(());
        };
        for address in self.status.borrow().held.difference(held) {
            let _expires_anyway = netlink.delete_address(LOOPBACK_INDEX, Block::host(*address));
        }
        if self.changes.drain() {
            self.rescan_at = 0;
        }
        let lease = |address: &A| netlink.lease_address(LOOPBACK_INDEX, address.to_ip(), LABEL, LIFETIME_SECONDS);
        let result = held.iter().try_for_each(lease);
        // The renewal is itself reported as a change.
        self.changes.drain();
        result.map_err(|error| Problem::Failed(format!("{error}, which needs CAP_NET_ADMIN")))
    }

    fn save(&self) {
        if let Some(file) = &self.file {
            let mut saved = self.wanted.clone();
            saved.held.extend(&self.status.borrow().held);
            let _writer_never_stops = file.send(saved);
        }
    }
}

/// Reads the clock that also advances while the machine is suspended.
fn now_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    (time.tv_sec * 1000 + time.tv_nsec / 1_000_000).unsigned_abs()
}
