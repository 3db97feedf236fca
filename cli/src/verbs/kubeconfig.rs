//! `trierarch kubeconfig`: where the administrator's kubeconfig is.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use crate::cluster::caller::own_kubeconfig;

/// Arguments of `kubeconfig`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Where the cluster is kept
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
}

/// Prints the path; to a user who started the cluster with `sudo`, that of his own copy.
///
/// # Errors
/// When no cluster is up.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(&args.data_dir)?;
    // who is not root may not look there
    if !nix::unistd::geteuid().is_root() && std::fs::read_dir(&data_dir).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        let home = std::env::var_os("HOME").context("set HOME, or try: sudo trierarch kubeconfig")?;
        println!("{}", own_kubeconfig(Path::new(&home))?.display());
        return Ok(());
    }
    match crate::cluster::load(&data_dir)? {
        Some(topology) => println!("{}", topology.kubeconfig().display()),
        None => bail!("no cluster is up in {}: start one with trierarch up", data_dir.display()),
    }
    Ok(())
}
