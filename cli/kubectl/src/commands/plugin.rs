//! `plugin list`: lists the plugins on the PATH, and warns of those that can never run.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use anyhow::{bail, ensure};
use trierarch_console::output::{line, note};
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::programs::is_executable;

use crate::command_line::words::Line;
use crate::plugins::{self, Plugin};

/// Arguments of `plugin`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl plugin list --name-only")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List the programs on the PATH whose names begin with kubectl-
    List {
        /// Print the file names without their directories
        #[arg(long, bool_flag(false))]
        name_only: bool,
    },
}

/// Lists the plugins. `program` has the built-in commands.
///
/// # Errors
/// Returns an error if there is no plugin, or if one of them cannot run.
pub fn run(program: &clap::Command, args: &Args) -> anyhow::Result<()> {
    let Action::List { name_only } = args.action;
    let plugins = plugins::list();
    ensure!(!plugins.is_empty(), "unable to find any kubectl plugins in your PATH");

    line("The following compatible plugins are available:\n")?;
    let mut first_paths = BTreeMap::new();
    let mut count = 0;
    for plugin in &plugins {
        let shown = if name_only {
            Path::new(&plugin.file_name)
        } else {
            plugin.path.as_path()
        };
        line(shown.display())?;

        let first = *first_paths.entry(&plugin.file_name).or_insert(&plugin.path);
        for warning in warnings(program, plugin, first) {
            note(format!("  - warning: {warning}"));
            count += 1;
        }
    }

    match count {
        0 => Ok(()),
        1 => bail!("one plugin warning was found"),
        _ => bail!("{count} plugin warnings were found"),
    }
}

/// Returns the reasons why a plugin cannot run. `first` is the first file of its name on the PATH.
fn warnings(program: &clap::Command, plugin: &Plugin, first: &Path) -> Vec<String> {
    let path = plugin.path.display();
    let mut warnings = Vec::new();
    if !is_executable(&plugin.path) {
        warnings.push(format!(
            "{path} identified as a kubectl plugin, but it is not executable"
        ));
    }
    if plugin.path != first {
        warnings.push(format!(
            "{path} is overshadowed by a similarly named plugin: {}",
            first.display()
        ));
    }

    let words = Vec::from_iter(plugin.words().into_iter().map(OsString::from));
    let built_in = Line::read(program, &words).path.join(" ");
    let extends_create = built_in == "create" && words.len() > 1;
    if !built_in.is_empty() && !extends_create {
        warnings.push(format!(
            "{} overwrites existing command: \"kubectl {built_in}\"",
            plugin.file_name
        ));
    }
    warnings
}
