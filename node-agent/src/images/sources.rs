//! The node's own sources of images: `registries.yaml` and the import folder. Problems become events of the Node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use trierarch_images::{Registries, RegistriesFile, Store, chain};
use trierarch_supervision::{self as supervision, Component, StartError};

use crate::config::AgentConfig;
use crate::events::Recorder;

#[derive(Clone)]
pub(crate) struct Sources {
    file: Option<Arc<RegistriesFile>>,
    /// The import, until it is started. It runs once, and continues if its component restarts.
    pending: Arc<Mutex<Option<Import>>>,
    /// Changes when the import folder has been loaded, and closes without a change if the import ends early.
    importing: watch::Receiver<()>,
    events: Recorder,
    node: String,
}

struct Import {
    store: Store,
    folder: PathBuf,
    done: watch::Sender<()>,
}

/// Checks the file and loads the folder when the agent starts.
pub(crate) struct ImageImport;

pub(crate) enum Message {
    /// Every archive has been tried.
    Finished,
    /// The import's thread has panicked, or could not be started.
    EndedEarly,
}

impl Component for ImageImport {
    type Input = Option<Sources>;
    type Message = Message;

    async fn start(sources: Option<Sources>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        if let Some(sources) = sources {
            sources.start_import();

            let mut importing = sources.importing;
            actor.wait_for(async move {
                importing
                    .changed()
                    .await
                    .map_or(Message::EndedEarly, |()| Message::Finished)
            });
        }
        Ok(Self)
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Finished => actor.succeeded(),
            Message::EndedEarly => actor.note_error(&"the import of images ended early: see the agent's log"),
        }
    }
}

impl Sources {
    pub(super) fn new(config: &AgentConfig, store: Store, events: Recorder) -> Self {
        let (done, importing) = watch::channel(());
        let folder = config
            .image_import_dir
            .clone()
            .unwrap_or_else(|| config.data_dir.join("import"));
        Self {
            file: config.registries_file.clone(),
            pending: Arc::new(Mutex::new(Some(Import { store, folder, done }))),
            importing,
            events,
            node: config.node_name.clone(),
        }
    }

    fn start_import(&self) {
        let Some(Import { store, folder, done }) = self.pending.lock().take() else {
            return;
        };

        let worker = self.clone();
        // The agent would wait for a blocking task when it stops, and an import can take minutes.
        let thread = std::thread::Builder::new()
            .name("image-import".to_owned())
            .spawn(move || {
                worker.registries();
                worker.import(&store, &folder);
                done.send_replace(());
            });
        if let Err(error) = thread {
            self.warn("ImageImportFailed", format!("Cannot start the import: {error}"));
        }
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
