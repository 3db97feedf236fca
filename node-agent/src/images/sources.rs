//! The node's own sources of images: `registries.yaml` and the import folder. Problems become events of the Node.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;
use trierarch_images::{Registries, RegistriesFile, Store, chain};

use crate::config::AgentConfig;
use crate::events::Recorder;

#[derive(Clone)]
pub(super) struct Sources {
    file: Option<Arc<RegistriesFile>>,
    /// Closed when the import folder has been loaded.
    importing: watch::Receiver<()>,
    events: Recorder,
    node: String,
}

impl Sources {
    /// Checks the file and loads the folder in the background.
    pub(super) fn start(config: &AgentConfig, store: Store, events: Recorder) -> Self {
        let (done, importing) = watch::channel(());
        let sources = Self {
            file: config.registries_file.clone(),
            importing,
            events,
            node: config.node_name.clone(),
        };
        let folder = config
            .image_import_dir
            .clone()
            .unwrap_or_else(|| config.data_dir.join("import"));
        let worker = sources.clone();
        // The agent would wait for a blocking task when it stops, and an import can take minutes.
        let thread = std::thread::Builder::new()
            .name("image-import".to_owned())
            .spawn(move || {
                worker.registries();
                worker.import(&store, &folder);
                drop(done);
            });
        if let Err(error) = thread {
            sources.warn("ImageImportFailed", format!("Cannot start the import: {error}"));
        }
        sources
    }

    /// Waits until the import folder has been loaded.
    pub(super) async fn imported(&self) {
        let _closed = self.importing.clone().changed().await;
    }

    /// Reads the current settings, which blocks.
    pub(super) fn registries(&self) -> Option<Arc<Registries>> {
        let (registries, problems) = self.file.as_ref()?.read();
        for problem in problems {
            self.warn("InvalidRegistryConfig", problem);
        }
        Some(registries)
    }

    fn import(&self, store: &Store, folder: &Path) {
        let loaded = store
            .import_folder(folder)
            .unwrap_or_else(|error| vec![(folder.to_owned(), Err(error.into()))]);
        for (path, outcome) in loaded {
            let archive = path.display();
            match outcome {
                Ok(names) => names
                    .iter()
                    .for_each(|image| tracing::info!(%image, %archive, "Imported an image")),
                Err(error) => self.warn(
                    "ImageImportFailed",
                    format!("Cannot import {archive}: {}", chain(&error)),
                ),
            }
        }
    }

    fn warn(&self, reason: &str, problem: String) {
        tracing::warn!(reason, problem, "Found a problem with a source of images");
        self.events.node(&self.node, true, reason, problem);
    }
}
