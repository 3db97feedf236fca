//! Executes COPY, ADD and WORKDIR.

use std::path::Path;

use serde_json::{Value, json};
use trierarch_runtime::spec::RootfsSpec;

use super::error::StepError;
use super::fetch::Remote;
use super::{Build, Step, chain_key};
use crate::build::chmod::Chmod;
use crate::build::copy::{Destination, Placement};
use crate::build::expand::{ExpandError, expand, expand_unquoted};
use crate::build::ignore::Ignore;
use crate::build::instruction::{Copy, Heredoc};
use crate::build::overlay::{Namespace, Workspace, in_mount_namespace};
use crate::build::remote::address::Address;
use crate::build::sources::{Finder, Source, digest_of};
use crate::build::state::State;
use crate::image::Layer;

/// One source argument, resolved as far as the cache lookup requires.
enum Input {
    Context(Vec<Source>),
    /// A pattern in another stage or image. The layers already determine its content, so it is resolved only on a cache
    /// miss.
    Image(String),
    Remote(Box<Remote>),
}

impl Build<'_> {
    pub(super) fn copy(&self, copy: &Copy, step: Step<'_>, state: &mut State) -> Result<(), StepError> {
        let (escape, lookup) = (self.inputs.escape, |key: &str| state.lookup(key));
        let expand_word = |text: &String| {
            if copy.json {
                expand_unquoted(text, escape, &lookup)
            } else {
                expand(text, escape, &lookup)
            }
        };
        let expand_flag = |text: &Option<String>| {
            Ok::<_, StepError>(
                text.as_ref()
                    .map(expand_word)
                    .transpose()?
                    .filter(|text| !text.is_empty()),
            )
        };
        let (chown, chmod, checksum) = (
            expand_flag(&copy.chown)?,
            expand_flag(&copy.chmod)?,
            expand_flag(&copy.checksum)?,
        );
        let excluded: Vec<String> = copy.exclude.iter().map(expand_word).collect::<Result<_, _>>()?;
        let mut placement = Placement {
            destination: state.absolute(&expand_word(&copy.destination)?),
            owner: chown.as_deref().and_then(numeric_owner),
            keep_owners: copy.from.is_some(),
            chmod: chmod.as_deref().map(Chmod::parse).transpose()?,
            inline: expand_heredocs(copy, &lookup)?,
        };
        let from = copy
            .from
            .as_deref()
            .map(|from| self.layers_of(step.stage, from))
            .transpose()?;
        let exclude = Ignore::from_patterns(&excluded)?;
        let context = Finder {
            root: &self.options.context,
            ignore: &self.inputs.ignore,
            exclude: &exclude,
        };
        let (mut inputs, identities) = self.resolve_sources(copy, context, checksum, from.is_some(), &expand_word)?;
        // As in BuildKit, `--link` has no effect together with `--chmod`.
        let lower_layers: &[Layer] = if copy.link && chmod.is_none() {
            &[]
        } else {
            &state.layers
        };
        // A user or group name is resolved from the files in the lower layers.
        let owner_name = chown.as_deref().filter(|_| placement.owner.is_none());
        let inputs_key = json!({
            "copy": identities, "from": from.map(chain_key), "to": placement.destination, "inline": placement.inline, "chown": chown,
            "names": owner_name.map(|_| chain_key(&state.layers)), "chmod": chmod, "add": copy.add, "unpack": copy.unpack,
            "parents": copy.parents, "exclude": excluded,
        });
        let layer = self.cached_or_build_layer(step, state, lower_layers, &inputs_key, |scratch, workspace| {
            if let Some(owner_name) = owner_name {
                placement.owner = Some(resolve_owner(
                    owner_name,
                    &self.workspace(scratch, "names", &state.layers)?,
                )?);
            }
            let from = from.map(|layers| self.workspace(scratch, "from", layers)).transpose()?;
            self.with_trees(workspace, from.as_ref(), |destination, root| {
                let image = Finder {
                    root: root.unwrap_or(context.root),
                    ignore: &Ignore::default(),
                    ..context
                };
                let mut sources = Vec::new();
                // Borrow the inputs, because fetched files are removed when their input is dropped.
                for input in &mut inputs {
                    match input {
                        Input::Context(found) => sources.append(found),
                        Input::Image(pattern) => sources.extend(find(copy, image, pattern)?),
                        Input::Remote(remote) => {
                            sources.push(self.fetch(remote, &excluded, copy.unpack.unwrap_or(false))?)
                        }
                    }
                }
                Ok(Destination::open(destination)?.copy_sources(&sources, &placement)?)
            })
        })?;
        state.record(step.text, layer);
        Ok(())
    }

    /// Runs `work` with the root directory of the step's workspace, and that of a workspace which it only reads.
    fn with_trees(
        &self,
        workspace: &Workspace,
        from: Option<&Workspace>,
        work: impl FnOnce(&Path, Option<&Path>) -> Result<(), StepError> + Send,
    ) -> Result<(), StepError> {
        if !self.can_mount {
            let source = from.and_then(|from| from.lower.lowerdirs().pop());
            return work(&workspace.upper, source.as_deref());
        }

        let mount_and_work = |namespace: &Namespace| {
            let source = from
                .map(|from| namespace.mount(from))
                .transpose()
                .map_err(StepError::Overlay)?;
            work(namespace.mount(workspace).map_err(StepError::Overlay)?, source)
        };
        in_mount_namespace(mount_and_work).map_err(StepError::Overlay)?
    }

    /// Resolves the source arguments. Returns the inputs, and what identifies each of them in the cache key.
    fn resolve_sources(
        &self,
        copy: &Copy,
        context: Finder<'_>,
        checksum: Option<String>,
        is_from_image: bool,
        expand_word: &dyn Fn(&String) -> Result<String, ExpandError>,
    ) -> Result<(Vec<Input>, Vec<Value>), StepError> {
        if checksum.is_some() && copy.sources.len() != 1 {
            return Err(StepError::ChecksumSource);
        }
        let (mut inputs, mut identities) = (Vec::new(), Vec::new());
        for raw_source in &copy.sources {
            let text = expand_word(raw_source)?;
            let (identity, input) = match Address::parse(&text)? {
                Some(_) if !copy.add => return Err(StepError::RemoteCopy),
                Some(address) => {
                    let remote = self.resolve_remote(address, checksum.clone(), copy.keep_git_dir)?;
                    (remote.identity.clone(), Input::Remote(Box::new(remote)))
                }
                None if checksum.is_some() => return Err(StepError::ChecksumSource),
                None if is_from_image => (json!(text), Input::Image(text)),
                None => {
                    let found = find(copy, context, &text)?;
                    (json!(digest_of(&found)?), Input::Context(found))
                }
            };
            identities.push(identity);
            inputs.push(input);
        }
        Ok((inputs, identities))
    }

    /// Executes WORKDIR. Missing directories are created and owned by the current USER.
    pub(super) fn workdir(&self, path: &str, step: Step<'_>, state: &mut State) -> Result<(), StepError> {
        state.set_workdir(&expand(path, self.inputs.escape, &|key| state.lookup(key))?);
        let (path, user) = (state.workdir(), state.user());
        let layer = self.cached_or_build_layer(
            step,
            state,
            &state.layers,
            &json!({ "workdir": path, "user": user }),
            |_, workspace| {
                // If the user does not exist yet, root owns the directories.
                let owner = if user.is_empty() {
                    (0, 0)
                } else {
                    resolve_owner(user, workspace).unwrap_or_default()
                };
                self.with_trees(workspace, None, |root, _| {
                    Ok(Destination::open(root)?.ensure_directory(path, owner)?)
                })
            },
        )?;
        state.record(step.text, layer);
        Ok(())
    }
}

/// Returns the name and the content of each here-document.
fn expand_heredocs(copy: &Copy, lookup: &dyn Fn(&str) -> Option<String>) -> Result<Vec<(String, String)>, StepError> {
    let inline = copy.inline.iter().map(|Heredoc { name, body, literal }| {
        Ok((
            name.clone(),
            if *literal {
                body.clone()
            } else {
                expand_unquoted(body, '\\', lookup)?
            },
        ))
    });
    inline.collect()
}

/// Returns the files that match a source argument.
fn find(copy: &Copy, finder: Finder<'_>, pattern: &str) -> Result<Vec<Source>, StepError> {
    let mut found = if copy.parents {
        finder.with_parents(pattern)
    } else {
        finder.matching(pattern)
    }?;
    found
        .iter_mut()
        .for_each(|source| source.unpack = copy.unpack.unwrap_or(copy.add));
    Ok(found)
}

/// Parses `USER[:GROUP]` if both are numeric or `root`, so that no files need to be read. A single number is also used
/// as the group ID.
fn numeric_owner(text: &str) -> Option<(u32, u32)> {
    let number = |text: &str| if text == "root" { Some(0) } else { text.parse().ok() };
    let (user, group) = text.split_once(':').unwrap_or((text, text));
    Some((number(user)?, number(group)?))
}

/// Resolves `USER[:GROUP]` with the image's user and group files. A user name without a group gets its primary group.
fn resolve_owner(text: &str, workspace: &Workspace) -> Result<(u32, u32), StepError> {
    if let Some(owner) = numeric_owner(text) {
        return Ok(owner);
    }
    let rootfs = RootfsSpec::overlay(workspace.lower.lowerdirs(), &workspace.upper, &workspace.work);
    let user = trierarch_runtime::users::resolve(&rootfs, text)
        .map_err(StepError::ResolveOwner)?
        .user;
    Ok((user.uid, user.gid))
}
