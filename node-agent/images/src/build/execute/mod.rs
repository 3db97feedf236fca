//! Executes the steps of a build in order.

mod configure;
mod copy;
mod error;
mod fetch;
mod mounts;
mod run;
mod scratch;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use self::configure::{Arguments, configure};
use self::error::StepError;
use self::scratch::Scratch;
use super::cache::CachedStep;
use super::instruction::{Kind, Setting};
use super::layer::{LayerOptions, commit_upper, commit_with_opaque};
use super::overlay::Workspace;
use super::plan::{Base, Stage};
use super::state::{State, StateError};
use super::{BuildError, BuildOptions, Inputs, flat};
use crate::clock;
use crate::digest::Digest;
use crate::error::{IoContext as _, StoreError, chain};
use crate::image::{Image, Layer};
use crate::layers::{RootfsLayers, chain_ids};
use crate::mount_permission::is_root_without_mounts;
use crate::progress::{Event, Progress};
use crate::reference::Reference;
use crate::store::Store;

/// Executes the plan and tags the result. This blocks, and must be called on a blocking thread of a tokio runtime.
pub(super) fn execute(
    store: &Store,
    options: &BuildOptions,
    inputs: &Inputs,
    progress: &Progress,
) -> Result<Image, BuildError> {
    let stages = &inputs.plan.stages;
    let mut build = Build {
        store,
        options,
        inputs,
        progress,
        runtime: Handle::current(),
        now: clock::now(),
        can_mount: !is_root_without_mounts(),
        states: BTreeMap::new(),
        total: inputs
            .plan
            .needed
            .iter()
            .map(|number| stages[*number].instructions.len() + 1)
            .sum(),
        emptied_caches: Mutex::default(),
    };
    let mut steps_done = 0;
    for number in &inputs.plan.needed {
        let state = build.execute_stage(&stages[*number], steps_done)?;
        build.states.insert(*number, state);
        steps_done += stages[*number].instructions.len() + 1;
    }
    let (_, mut state) = build.states.pop_last().expect("a plan needs its target");
    for (key, value) in &options.labels {
        let label_error = |error: StateError| BuildError::Line {
            file: inputs.file.clone(),
            line: 1,
            problem: chain(&error),
        };
        state.add_label(key, value).map_err(label_error)?;
    }
    options
        .platform
        .iter()
        .for_each(|platform| state.set_platform(platform));
    build.finish(&state)
}

struct Build<'a> {
    store: &'a Store,
    options: &'a BuildOptions,
    inputs: &'a Inputs,
    progress: &'a Progress,
    runtime: Handle,
    now: SystemTime,
    /// Whether steps work in overlays. Otherwise they use [`flat`] trees.
    can_mount: bool,
    /// Finished stages.
    states: BTreeMap<usize, State>,
    /// The total number of steps.
    total: usize,
    /// The keys of cache mounts that `no_cache` has been applied to.
    emptied_caches: Mutex<BTreeSet<Digest>>,
}

/// The current step of a build.
#[derive(Clone, Copy)]
struct Step<'a> {
    stage: &'a Stage,
    /// The step number, counted from 1 across all stages.
    number: usize,
    text: &'a str,
}

impl Build<'_> {
    fn execute_stage(&self, stage: &Stage, steps_done: usize) -> Result<State, BuildError> {
        let error_at_line = |line, error| match error {
            StepError::Store(source) => BuildError::Store(source),
            error => BuildError::Line {
                file: self.inputs.file.clone(),
                line,
                problem: chain(&error),
            },
        };
        self.report(
            Step {
                stage,
                number: steps_done + 1,
                text: &stage.from.text,
            },
            false,
        );
        let base = match &stage.base {
            Base::Scratch => State::scratch(&self.options.platform.clone().unwrap_or_default()),
            Base::Stage(base) => self.states[base].clone(),
            Base::Image(name) => State::from_image(
                self.inputs.images[name].config.clone(),
                self.inputs.images[name].layers.clone(),
            ),
        };
        let mut state = base
            .next_stage(&stage.reset)
            .map_err(|error| error_at_line(stage.from.line, error.into()))?;
        for (number, instruction) in (steps_done + 2..).zip(&stage.instructions) {
            let step = Step {
                stage,
                number,
                text: &instruction.text,
            };
            let result = match &instruction.kind {
                Kind::Copy(copy) => self.copy(copy, step, &mut state),
                Kind::Run(run) => self.run(run, step, &mut state),
                Kind::Workdir(path) => self.workdir(path, step, &mut state),
                Kind::Set(setting) => self.apply_setting(setting, step, &mut state),
                // FROM starts the next stage, so it does not occur here.
                Kind::From { .. } => Ok(()),
            };
            result.map_err(|error| error_at_line(instruction.line, error))?;
        }
        Ok(state)
    }

    fn apply_setting(&self, setting: &Setting, step: Step<'_>, state: &mut State) -> Result<(), StepError> {
        self.report(step, false);
        if matches!(setting, Setting::Healthcheck(check) if check.test != ["NONE"]) {
            self.progress.report(Event::Notice {
                text: "HEALTHCHECK is stored in the image, but pods ignore it and use their probes instead".to_owned(),
            });
        }
        configure(
            state,
            setting,
            Arguments {
                from_user: &self.options.args,
                global: &self.inputs.plan.global_args,
            },
            self.inputs.escape,
        )?;
        state.record(step.text, None);
        Ok(())
    }

    /// Returns the layer of a step that changes files: from the cache, or by running `change` on top of `lower_layers`.
    /// Returns `None` if no file changed. `inputs` must contain everything else that affects the step's result.
    fn cached_or_build_layer(
        &self,
        step: Step<'_>,
        state: &State,
        lower_layers: &[Layer],
        inputs: &Value,
        change: impl FnOnce(&Scratch, &Workspace) -> Result<(), StepError>,
    ) -> Result<Option<Layer>, StepError> {
        let (lease, epoch) = (&self.inputs.lease, self.options.source_date_epoch);
        let key = Digest::of(
            json!({ "version": 3, "below": chain_key(lower_layers), "inputs": inputs, "epoch": epoch })
                .to_string()
                .as_bytes(),
        );
        let cached = if self.options.no_cache {
            None
        } else {
            self.store.cached_step(&key, self.now, lease)?
        };
        self.report(step, cached.is_some());
        if let Some(cached) = cached {
            return Ok(cached.layer);
        }
        let scratch = Scratch::new(self.store, lease)?;
        let workspace = self.workspace(&scratch, "step", lower_layers)?;
        let upper = &workspace.upper;
        let lower = workspace.lower.lowerdirs();
        let options = LayerOptions {
            mtime_max: epoch,
            ..LayerOptions::default()
        };

        let layer = if self.can_mount {
            change(&scratch, &workspace)?;
            commit_upper(self.store, upper, &lower, options, lease)?
        } else {
            flat::link_tree(&lower[0], upper).during("link the lower layers into", upper)?;
            change(&scratch, &workspace)?;
            let opaque = flat::keep_changes(&lower[0], upper).during("find the changes in", upper)?;
            commit_with_opaque(self.store, upper, &lower, &opaque, options, lease)?
        };

        let chain = chain_ids(&[&state.layers, layer.as_slice()].concat()).pop();
        self.store.cache_step(
            &key,
            &CachedStep {
                layer: layer.clone(),
                chain,
            },
        )?;
        Ok(layer)
    }

    /// Returns the layers of the stage or image that a `from` option in this stage refers to.
    fn layers_of(&self, stage: &Stage, from: &str) -> Result<&[Layer], StepError> {
        match stage
            .from_sources
            .get(from)
            .ok_or_else(|| StepError::UnknownSource { from: from.to_owned() })?
        {
            Base::Scratch => Ok(&[]),
            Base::Stage(number) => Ok(&self.states[number].layers),
            Base::Image(name) => Ok(&self.inputs.images[name].layers),
        }
    }

    /// Creates a workspace on top of `layers`. Without mounts, its only lower directory contains all of them.
    fn workspace(&self, scratch: &Scratch, name: &str, layers: &[Layer]) -> Result<Workspace, StoreError> {
        let lower = if self.can_mount {
            self.protect_and_unpack(layers)?
        } else {
            self.protect(layers)?;
            flat::extract(self.store, layers, &scratch.directory(&format!("{name}-layers"))?)?
        };
        scratch.workspace(name, &lower)
    }

    fn protect_and_unpack(&self, layers: &[Layer]) -> Result<RootfsLayers, StoreError> {
        self.protect(layers)?;
        self.store.unpack_layers(layers, self.progress)
    }

    fn finish(&self, state: &State) -> Result<Image, BuildError> {
        self.protect(&state.layers)?;
        // Reuse the creation time of an identical earlier build, so that the image ID is the same.
        let digest_without_time = Digest::of(state.finish("").to_string().as_bytes());
        let created = match self.options.source_date_epoch {
            Some(seconds) => jiff::Timestamp::from_second(seconds).unwrap_or_default(),
            None => self
                .store
                .build_time(&digest_without_time, self.now, self.options.no_cache)?,
        };
        let config = state.finish(&created.to_string()).to_string();
        let config_digest = self.store.write_blob(config.as_bytes(), &self.inputs.lease)?;
        let layers: Vec<Value> = state
            .layers
            .iter()
            .map(|layer| json!({ "mediaType": layer.media_type, "digest": layer.digest, "size": layer.size }))
            .collect();
        let manifest = json!({
            "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": { "mediaType": "application/vnd.oci.image.config.v1+json", "digest": config_digest, "size": config.len() },
            "layers": layers,
        });
        let target = self
            .store
            .write_blob(manifest.to_string().as_bytes(), &self.inputs.lease)?;
        if self.can_mount {
            self.store.unpack_layers(&state.layers, self.progress)?;
        }
        for tag in &self.options.tags {
            self.store.set_and_claim(tag, &target, &self.inputs.lease)?;
        }
        let names = self.options.tags.iter().map(Reference::to_string).collect();
        self.progress.report(Event::Done {
            digest: target.clone(),
            names,
        });
        match self.options.tags.first() {
            Some(tag) => Ok(self.store.get(tag)?.ok_or(StoreError::MissingBlob { digest: target })?),
            None => Ok(Image::clone(&*self.store.parse(&target)?)),
        }
    }

    fn protect(&self, layers: &[Layer]) -> Result<(), StoreError> {
        layers
            .iter()
            .try_for_each(|layer| self.inputs.lease.protect(&layer.digest))
    }

    fn report(&self, Step { number, text, .. }: Step<'_>, cached: bool) {
        self.progress.report(Event::Step {
            number,
            total: self.total,
            text: text.to_owned(),
            cached,
        });
    }
}

/// Returns the value that identifies a list of layers in a cache key.
fn chain_key(layers: &[Layer]) -> String {
    chain_ids(layers)
        .pop()
        .map_or_else(|| "scratch".to_owned(), |chain| chain.to_string())
}
