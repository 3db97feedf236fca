//! k3s' `registries.yaml`. The file is read before each pull, so that edits apply at once and nothing has to watch it.

pub(crate) mod address;
pub(crate) mod settings;
mod yaml;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::settings::Registries;

const FILE_BYTES_MAX: u64 = 4 << 20;

/// A `registries.yaml` and its last valid content.
#[derive(Debug)]
pub struct RegistriesFile {
    path: PathBuf,
    no_default_endpoint: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_valid: Option<Arc<Registries>>,
    reported: Vec<String>,
}

impl RegistriesFile {
    /// The only path at which a missing file causes no warning.
    pub const DEFAULT_PATH: &str = "/etc/trierarch/registries.yaml";

    /// With `no_default_endpoint`, a registry that has an entry in `mirrors` is reached only through its endpoints.
    pub fn new(path: PathBuf, no_default_endpoint: bool) -> Self {
        Self {
            path,
            no_default_endpoint,
            state: Mutex::default(),
        }
    }

    /// Reads the file and the certificates that it names, which blocks. Returns the settings to use, and the problems
    /// that the previous call did not have.
    pub fn read(&self) -> (Arc<Registries>, Vec<String>) {
        let mut state = self.state.lock();
        let located = |problem: &String| format!("{}: {problem}", self.path.display());
        let (registries, problems) = match (
            self.parse(&state.last_valid.clone().unwrap_or_default()),
            state.last_valid.clone(),
        ) {
            (Ok((mut new, warnings)), _) => {
                new.no_default_endpoint = self.no_default_endpoint;
                (Arc::clone(state.last_valid.insert(Arc::new(new))), warnings)
            }
            (Err(error), Some(last)) => (last, vec![format!("{error}; keeping the last valid settings")]),
            (Err(error), None) => {
                let mut blocked = Registries::default();
                blocked.error = Some(located(&error));
                (
                    Arc::new(blocked),
                    vec![format!("{error}; external registries are not used until this is fixed")],
                )
            }
        };
        let new = problems
            .iter()
            .filter(|problem| !state.reported.contains(problem))
            .map(located)
            .collect();
        state.reported = problems;
        (registries, new)
    }

    fn parse(&self, last: &Registries) -> Result<(Registries, Vec<String>), String> {
        let read_named = |name: &str| {
            let path = self.path.parent().unwrap_or(&self.path).join(name);
            read_text(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))
        };
        match read_text(&self.path) {
            Ok(text) => Registries::parse(&text, &read_named, last),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !self.no_default_endpoint => {
                let warning = (self.path != Path::new(Self::DEFAULT_PATH)).then(|| error.to_string());
                Ok((Registries::default(), warning.into_iter().collect()))
            }
            Err(error) => Err(error.to_string()),
        }
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    let metadata = path.metadata()?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "not a regular file of at most {} MiB",
            FILE_BYTES_MAX >> 20
        )));
    }
    trierarch_primitives::text::decode(&std::fs::read(path)?).map_err(io::Error::other)
}
