//! The API's floating address. Each master adds it to its certificate and competes for it, using only local state.

mod candidacy;
mod plan;

use std::net::{IpAddr, SocketAddr, SocketAddrV4, TcpListener};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, sockopt};
use tokio::sync::OnceCell;
use trierarch_network::floating::{Config, FloatingOf};
use trierarch_primitives::ip::Family;
use trierarch_primitives::stored;
use trierarch_raft::{Committed, Guard, Store, View};

pub(crate) use self::candidacy::Candidacy;
use self::plan::Record;
pub use self::plan::{IpSetting, Setting};
use crate::features::NETWORK_SETTINGS;
use crate::identity::pki::{Pki, write_private};
use crate::internal_record;

const PREFIX: &[u8] = b"~api-address/setting/";
const KEY: &[u8] = b"~api-address/setting/current";
const FILE: &str = "pki/api-address.json";
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a stopping or unfit master keeps the address, so that its clients see their connections close.
const CLOSE_DELAY: Duration = Duration::from_millis(100);

/// Returns the API's floating address as the master with this data directory last knew it.
pub fn last_known(data_dir: &Path) -> Option<SocketAddr> {
    load(data_dir)?.address
}

/// Returns the [`last_known`] address if it is an IPv4 address.
pub fn remembered(data_dir: &Path) -> Option<SocketAddrV4> {
    match last_known(data_dir)? {
        SocketAddr::V4(address) => Some(address),
        SocketAddr::V6(_) => None,
    }
}

/// Fails if [`stored`] returns nothing only because the record cannot be decoded.
pub(crate) fn ensure_readable(view: &View) -> Result<(), internal_record::Undecodable> {
    internal_record::read::<Record>(view, KEY).map(drop)
}

/// Returns the API's floating address according to the store.
pub(crate) fn stored(view: &View) -> Option<SocketAddr> {
    read(view)?.address
}

/// This master's part in serving the floating address.
pub(crate) struct ApiAddress {
    store: Store,
    pki: Arc<Pki>,
    data_dir: PathBuf,
    option: Option<IpSetting>,
    listen: SocketAddr,
    floating: FloatingOf<IpAddr>,
    withdrawn: OnceCell<()>,
    /// The additional socket of a master that does not listen on all addresses.
    pub listener: Option<Arc<TcpListener>>,
}

impl ApiAddress {
    pub(crate) fn open(
        store: &Store,
        pki: &Arc<Pki>,
        data_dir: &Path,
        listen: SocketAddr,
        option: Option<IpSetting>,
    ) -> anyhow::Result<Self> {
        let group = format!("api/{}", pki.bundle.cluster_id);
        let mut this = Self {
            store: store.clone(),
            pki: Arc::clone(pki),
            data_dir: data_dir.to_owned(),
            option,
            listen,
            floating: FloatingOf::new(Config {
                group,
                assign: true,
                state_file: None,
            }),
            withdrawn: OnceCell::new(),
            listener: None,
        };
        let address = this.adopt(&store.view())?;
        if let Some(address) = address.filter(|address| !this.listens_on(*address) && !listen.ip().is_loopback()) {
            let warn = |error: &_| tracing::warn!(%address, %error, "Could not listen on the API's floating address");
            this.listener = listen_in_advance(address).inspect_err(warn).ok().map(Arc::new);
        }
        Ok(this)
    }

    /// Hands the address to another master while the API server stops. Further calls wait for the first.
    pub(crate) async fn withdraw(&self) {
        let withdraw = || async {
            if self.is_holder() {
                tokio::time::sleep(CLOSE_DELAY).await;
            }
            let floating = self.floating.clone();
            let _expires_anyway = tokio::task::spawn_blocking(move || floating.withdraw()).await;
        };
        self.withdrawn.get_or_init(withdraw).await;
    }

    /// Puts the current address into the certificate and the file, and returns it.
    fn adopt(&self, view: &View) -> anyhow::Result<Option<SocketAddr>> {
        let saved = load(&self.data_dir).unwrap_or_default();
        // After a crash, the store may lack its latest entries until there is a quorum.
        let record = self.with_option(read(view).unwrap_or_else(|| saved.clone()));
        self.pki
            .set_floating_address(record.address.map(|address| address.ip()), crate::clock::now())?;
        if record != saved
            && let Err(error) = write_private(&self.data_dir.join(FILE), &serde_json::to_vec(&record)?)
        {
            tracing::warn!(%error, "Could not save the API's floating address");
        }
        Ok(record.address)
    }

    async fn store_option(&self) -> anyhow::Result<()> {
        let view = self.store.linearizable_view(TIMEOUT).await?;
        let stored: Record = internal_record::read(&view, KEY)?.unwrap_or_default();
        let record = self.with_option(stored.clone());
        if record == stored {
            if self.option.and_then(|option| option.address) != record.address.map(|address| address.ip()) {
                tracing::warn!("Ignored --api-address because the cluster's address was changed later");
            }
            return Ok(());
        }
        ensure!(
            record.address.is_none_or(|address| address.is_ipv4())
                || crate::masters::all_support(&self.store, NETWORK_SETTINGS),
            "not all masters can read an IPv6 address: upgrade them"
        );
        let (key, value) = (Bytes::from_static(KEY), serde_json::to_vec(&record)?.into());
        let guard = match view.get(KEY).map(|stored| stored.revision) {
            Some(revision) => Guard::Revision {
                key: key.clone(),
                revision,
            },
            None => Guard::Absent { key: key.clone() },
        };
        let txn = crate::masters::announcing_txn(&self.pki.names().master, key, value, vec![guard]);
        let outcome = self.store.txn(txn, TIMEOUT).await?;
        ensure!(matches!(outcome, Committed::At(_)), "another master changed it");
        Ok(())
    }

    fn with_option(&self, record: Record) -> Record {
        record.with_option(self.store.node_id(), self.option, self.listen.port())
    }

    fn is_holder(&self) -> bool {
        !self.floating.status().borrow().held.is_empty()
    }

    fn listens_on(&self, address: SocketAddr) -> bool {
        let additional = self.listener.as_ref().and_then(|listener| listener.local_addr().ok());
        additional == Some(address)
            || (self.listen.ip().is_unspecified()
                && (self.listen.is_ipv6() || address.is_ipv4())
                && self.listen.port() == address.port())
    }
}

/// Returns the stored record for a caller that does not replace it.
fn read(view: &View) -> Option<Record> {
    internal_record::read(view, KEY).unwrap_or_else(|error| {
        tracing::warn!(%error, "Could not read the API's floating address");
        None
    })
}

/// Returns this master's copy of the record. An unreadable copy is written again from the store.
fn load(data_dir: &Path) -> Option<Record> {
    stored::read(&data_dir.join(FILE), |bytes| serde_json::from_slice(bytes)).unwrap_or_else(|error| {
        tracing::warn!(%error, "Could not read the saved floating address of the API");
        None
    })
}

/// Listens on an address that the machine does not have yet.
fn listen_in_advance(address: SocketAddr) -> nix::Result<TcpListener> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let family = Family::of(address.ip()).select(AddressFamily::Inet, AddressFamily::Inet6);
    let fd = socket::socket(family, SockType::Stream, flags, None)?;
    socket::setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    socket::setsockopt(&fd, sockopt::IpFreebind, &true)?;
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
    socket::listen(&fd, Backlog::MAXCONN)?;
    Ok(fd.into())
}
