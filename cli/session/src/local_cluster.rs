//! The kubeconfig of the local cluster, which Trierarch's commands use if nothing else selects a cluster.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use trierarch_client::kubeconfig;

use crate::globals::Globals;
use crate::in_pod::is_in_pod;

type Finder = Box<dyn Fn() -> Option<PathBuf> + Send>;

static FINDER: Mutex<Option<Finder>> = Mutex::new(None);

/// Sets how this process finds the local cluster's kubeconfig. Without this call, commands behave as kubectl does.
pub fn set_local_kubeconfig(find: impl Fn() -> Option<PathBuf> + Send + 'static) {
    *FINDER.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(find));
}

/// Returns the local cluster's kubeconfig, if a command with these flags uses it.
pub fn local_kubeconfig(globals: &Globals) -> Option<PathBuf> {
    let is_configured = globals.kubeconfig.is_some()
        || globals.server.is_some()
        || std::env::var_os("KUBECONFIG").is_some_and(|paths| !paths.is_empty())
        // A broken link, or a file that cannot be read, was meant to select another cluster.
        || kubeconfig::default_paths().iter().any(|path| path.is_symlink() || path.try_exists().unwrap_or(true))
        || is_in_pod();
    if is_configured {
        return None;
    }
    FINDER.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?()
}
