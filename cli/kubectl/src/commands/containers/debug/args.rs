//! The flags of `debug`, and the combinations that are allowed.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use trierarch_session::bool_flag::BoolFlag as _;

use super::profile::Profile;
use crate::commands::run::is_plausible_image;

/// Arguments of `debug`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl debug web-1 -it --image=alpine --target=web     add a shell that sees the processes of a container
  kubectl debug web-1 -it --copy-to=trial -c web -- sh    start a copy with another command
  kubectl debug web-1 --copy-to=trial --set-image=web=web:debug
  kubectl debug node/n1 -it --image=alpine                start a pod with the node's files at /host")]
pub struct Args {
    /// Objects to debug: POD or node/NAME
    #[arg(value_name = "WHAT")]
    pub(super) names: Vec<String>,
    /// Command of the debug container, with its arguments
    #[arg(last = true, value_name = "COMMAND")]
    pub(super) command: Vec<String>,
    /// Manifest of the pods or nodes to debug
    #[arg(short, long, value_name = "FILE")]
    pub(super) filename: Vec<String>,
    /// Pass the words after -- to the image's entry point instead of replacing it
    #[arg(long, bool_flag(false))]
    pub(super) arguments_only: bool,
    /// Attach to the debug container when it has started [default: true with -i]
    #[arg(long, optional_bool_flag())]
    pub(super) attach: Option<bool>,
    /// Name of the debug container; in a copy, it may be an existing container [default: generated]
    #[arg(short, long)]
    pub(super) container: Option<String>,
    /// Image of the debug container
    #[arg(long)]
    pub(super) image: Option<String>,
    /// When to pull the image: Always, IfNotPresent or Never [default: chosen by the server]
    #[arg(long, value_name = "POLICY")]
    pub(super) image_pull_policy: Option<String>,
    /// Comma-separated environment variables of the debug container (may be repeated)
    #[arg(long, value_name = "NAME=VALUE")]
    pub(super) env: Vec<String>,
    /// Keep the debug container's standard input open
    #[arg(short = 'i', long, bool_flag(false))]
    pub(super) stdin: bool,
    /// Give the debug container a terminal (TTY); requires -i
    #[arg(short, long, bool_flag(false))]
    pub(super) tty: bool,
    /// Print no progress messages
    #[arg(short, long, bool_flag(false))]
    pub(super) quiet: bool,
    /// Container whose processes the ephemeral container sees
    #[arg(long, value_name = "CONTAINER")]
    pub(super) target: Option<String>,
    /// Privileges of the debug container: general, baseline, restricted, netadmin or sysadmin
    #[arg(long, default_value = "general")]
    pub(super) profile: String,
    /// YAML or JSON file with container fields to merge into the debug container
    #[arg(long, value_name = "FILE")]
    pub(super) custom: Option<String>,
    /// Name of a copy of the pod to create, instead of adding an ephemeral container
    #[arg(long, value_name = "NAME")]
    pub(super) copy_to: Option<String>,
    /// Delete the original pod, without a grace period, after creating the copy
    #[arg(long, bool_flag(false))]
    pub(super) replace: bool,
    /// Run the copy on the original pod's node
    #[arg(long, bool_flag(false))]
    pub(super) same_node: bool,
    /// Comma-separated images for the copy's containers; the name * means all of them. Without a debug container, the
    /// copy keeps its labels, annotations and probes
    #[arg(long, value_name = "CONTAINER=IMAGE")]
    pub(super) set_image: Vec<String>,
    /// Let the copy's containers see each other's processes [default: true]
    #[arg(long, optional_bool_flag())]
    pub(super) share_processes: Option<bool>,
    /// Keep the labels in the copy, so that Services and controllers select it
    #[arg(long, bool_flag(false))]
    pub(super) keep_labels: bool,
    /// Keep the annotations in the copy
    #[arg(long, bool_flag(false))]
    pub(super) keep_annotations: bool,
    /// Keep the liveness probes in the copy
    #[arg(long, bool_flag(false))]
    pub(super) keep_liveness: bool,
    /// Keep the readiness probes in the copy
    #[arg(long, bool_flag(false))]
    pub(super) keep_readiness: bool,
    /// Keep the startup probes in the copy
    #[arg(long, bool_flag(false))]
    pub(super) keep_startup: bool,
    /// Keep the init containers in the copy
    #[arg(long, bool_flag(true))]
    pub(super) keep_init_containers: bool,
}

impl Args {
    /// Treats empty values as absent.
    pub(super) fn complete(&mut self) {
        for value in [
            &mut self.container,
            &mut self.image,
            &mut self.image_pull_policy,
            &mut self.target,
            &mut self.custom,
            &mut self.copy_to,
        ] {
            value.take_if(|text| text.is_empty());
        }
    }

    /// Checks the flags, and returns the selected profile.
    pub(super) fn validate(&self) -> anyhow::Result<Profile> {
        let has_container = self.image.is_some() || self.container.is_some();
        ensure!(
            has_container || self.attach != Some(true),
            "you must specify --container or create a new container using --image in order to attach."
        );

        if self.copy_to.is_some() {
            ensure!(
                self.image.is_some() || !self.set_image.is_empty() || !self.command.is_empty(),
                "you must specify --image, --set-image or command arguments."
            );
            ensure!(
                has_container || self.command.is_empty(),
                "you must specify an existing container or a new image when specifying args."
            );
            ensure!(
                self.target.is_none(),
                "--target is incompatible with --copy-to. Use --share-processes instead."
            );
        } else {
            for (flag, is_set) in [
                ("replace", self.replace),
                ("same-node", self.same_node),
                ("set-image", !self.set_image.is_empty()),
            ] {
                ensure!(!is_set, "--{flag} may only be used with --copy-to.");
            }
            ensure!(
                self.image.is_some(),
                "you must specify --image when not using --copy-to."
            );
        }

        for image in pairs(&self.set_image)?.into_values().chain(self.image.as_deref()) {
            ensure!(
                is_plausible_image(image),
                "invalid image name {image:?}: invalid reference format"
            );
        }
        if let Some(policy) = self.image_pull_policy.as_deref() {
            ensure!(
                ["Always", "IfNotPresent", "Never"].contains(&policy),
                "invalid image pull policy: {policy}"
            );
        }
        ensure!(
            !self.names.is_empty() || !self.filename.is_empty(),
            "NAME or filename is required for debug"
        );
        ensure!(
            self.stdin || !self.tty,
            "-i/--stdin is required for containers with -t/--tty=true"
        );
        Profile::parse(&self.profile)
    }
}

/// Parses lists such as `a=1,b=2`. In a list with one equals sign, commas belong to the value.
pub(super) fn pairs(lists: &[String]) -> anyhow::Result<BTreeMap<&str, &str>> {
    let mut pairs = BTreeMap::new();
    for list in lists {
        let is_single = list.matches('=').count() == 1;
        let mut is_quoted = false;
        let is_separator = |letter: char| {
            is_quoted ^= letter == '"';
            letter == ',' && !is_quoted && !is_single
        };

        for pair in list.split(is_separator) {
            let pair = pair
                .strip_prefix('"')
                .and_then(|rest| rest.strip_suffix('"'))
                .unwrap_or(pair);
            let (key, value) = pair
                .split_once('=')
                .with_context(|| format!("{pair} must be formatted as key=value"))?;
            pairs.insert(key, value);
        }
    }
    Ok(pairs)
}
