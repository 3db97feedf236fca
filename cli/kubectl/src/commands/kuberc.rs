//! `kuberc`: displays and modifies the file with the user's preferences.

use anyhow::{Context as _, bail, ensure};
use trierarch_console::output::{emit, line};
use trierarch_session::bool_flag::BoolFlag as _;

use crate::kuberc::{self, AllowedPlugin, Entry, FlagDefault, Preferences};
use crate::print::{OutputArgs, Printer};

/// Arguments of `kuberc`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl kuberc set --section=defaults --command=delete --option=interactive=true
  kubectl kuberc set --section=aliases --name=pods --command=get --prependarg=pods
  kubectl kuberc view")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Print the preferences
    View(OutputArgs),
    /// Set an alias, the default flags of a command, or the policy for credential plugins
    Set(SetArgs),
}

#[derive(clap::Args, Debug)]
struct SetArgs {
    /// Part of the file to change
    #[arg(long, value_parser = ["defaults", "aliases", "credentialplugin"])]
    section: String,
    /// Command that gets the defaults or that the alias runs, such as "rollout status"
    #[arg(long)]
    command: Option<String>,
    /// Name of the alias
    #[arg(long)]
    name: Option<String>,
    /// Default value of a flag (may be repeated)
    #[arg(long, value_name = "FLAG=VALUE")]
    option: Vec<String>,
    /// Argument that the alias puts before the typed ones (may be repeated)
    #[arg(long, value_name = "ARGUMENT")]
    prependarg: Vec<String>,
    /// Argument that the alias puts after the typed ones (may be repeated)
    #[arg(long, value_name = "ARGUMENT")]
    appendarg: Vec<String>,
    /// Change an existing entry
    #[arg(long, bool_flag(false))]
    overwrite: bool,
    /// Which credential plugins may run: AllowAll, DenyAll or Allowlist
    #[arg(long, conflicts_with_all = ["command", "name", "option", "prependarg", "appendarg"])]
    policy: Option<String>,
    /// Program that the policy Allowlist permits (may be repeated)
    #[arg(
        long,
        value_name = "command=PROGRAM",
        value_delimiter = ',',
        conflicts_with = "command"
    )]
    allowlist_entry: Vec<String>,
}

/// Runs a `kuberc` subcommand. `file` is the value of `--kuberc`.
///
/// # Errors
/// Returns an error if the flags are invalid, or the file cannot be read or written.
pub fn run(file: Option<&str>, args: Args) -> anyhow::Result<()> {
    let path = kuberc::locate(file)?
        .context("KUBERC is disabled via KUBERC=off environment variable")?
        .path;
    let exists = path.try_exists()?;
    let stored = if exists { kuberc::read(&path)? } else { None };
    let mut preferences = stored.unwrap_or_default();

    match args.action {
        Action::View(output) => {
            ensure!(
                exists,
                "kuberc file not found at {}: create it with 'kubectl kuberc set'",
                path.display()
            );
            let printer = output.printer()?.unwrap_or(Printer::Yaml);
            emit(&printer.text(&preferences.document(), true, true)?)
        }
        Action::Set(set) => {
            match set.section.as_str() {
                "defaults" => set_entry(&mut preferences.defaults, set)?,
                "aliases" => set_entry(&mut preferences.aliases, set)?,
                _ => set_policy(&mut preferences, set)?,
            }
            // An invalid file would stop every later command.
            preferences.validate()?;
            crate::config::write(&path, &preferences.document())?;
            line(format!("Updated {}", path.display()))
        }
    }
}

fn set_entry(entries: &mut Vec<Entry>, args: SetArgs) -> anyhow::Result<()> {
    let name = args.name.unwrap_or_default();
    let command = args.command.unwrap_or_default();
    ensure!(
        !command.is_empty(),
        "--command is required when --section=aliases or --section=defaults"
    );

    let (existing, conflict) = if args.section == "aliases" {
        ensure!(!name.is_empty(), "--name is required when --section=aliases");
        (
            entries.iter().position(|entry| entry.name == name),
            format!("alias {name:?} already exists"),
        )
    } else {
        ensure!(
            name.is_empty() && args.prependarg.is_empty() && args.appendarg.is_empty(),
            "--name, --prependarg and --appendarg are only valid for --section=aliases"
        );
        (
            entries.iter().position(|entry| entry.command == command),
            format!("defaults for command {command:?} already exist"),
        )
    };
    ensure!(
        existing.is_none() || args.overwrite,
        "{conflict}, use --overwrite to replace"
    );

    let at = existing.unwrap_or_else(|| {
        entries.push(Entry::default());
        entries.len() - 1
    });
    let entry = &mut entries[at];
    entry.name = name;
    entry.command = command;
    if !args.option.is_empty() {
        entry.options = args
            .option
            .iter()
            .map(|text| flag_default(text))
            .collect::<Result<_, _>>()?;
    }
    if !args.prependarg.is_empty() {
        entry.prepend_args = args.prependarg;
    }
    if !args.appendarg.is_empty() {
        entry.append_args = args.appendarg;
    }
    Ok(())
}

fn flag_default(text: &str) -> anyhow::Result<FlagDefault> {
    let Some((name, value)) = text.split_once('=') else {
        bail!("invalid option format {text:?}, expected flag=value")
    };
    Ok(FlagDefault {
        name: name.trim_start_matches('-').to_owned(),
        default: value.to_owned(),
    })
}

fn set_policy(preferences: &mut Preferences, args: SetArgs) -> anyhow::Result<()> {
    const CONDITION: &str = "when --section=credentialplugin and --policy=Allowlist";
    let policy = args
        .policy
        .context("--policy is required when --section=credentialplugin")?;

    preferences.credential_plugin_allowlist = match (policy.as_str(), args.allowlist_entry.as_slice()) {
        ("AllowAll" | "DenyAll", []) => None,
        ("AllowAll" | "DenyAll", _) => bail!("--allowlist-entry may only be used {CONDITION}"),
        ("Allowlist", []) => bail!("--allowlist-entry is required {CONDITION}"),
        ("Allowlist", entries) => Some(
            entries
                .iter()
                .map(|text| allowed_plugin(text))
                .collect::<Result<_, _>>()?,
        ),
        _ => bail!("--policy must be  \"AllowAll\", \"DenyAll\", or \"Allowlist\", got: {policy}"),
    };
    preferences.credential_plugin_policy = policy;
    Ok(())
}

fn allowed_plugin(text: &str) -> anyhow::Result<AllowedPlugin> {
    match text.trim_end().split_once('=') {
        Some(("command", "")) => bail!("empty value in allowlist entry for field \"command\""),
        Some(("command", command)) => Ok(AllowedPlugin {
            command: command.to_owned(),
        }),
        Some(("name", _)) => bail!("allowlist entry field \"name\" is deprecated, use \"command\" instead"),
        Some((field, _)) => bail!("unrecognized allowlist entry field: {field:?}"),
        None => bail!("improperly formatted allowlist entry: {text:?}"),
    }
}
