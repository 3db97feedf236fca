//! Decides for each command its default data directory, and the namespaces that it joins for an ordinary user.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use nix::unistd::{Uid, User, geteuid};

use super::{HOLDER_DIR, Scope, join, requirements};
use crate::cluster::{kept_volumes, simulated, sudo_user};

const DATA_DIR: &str = "data_dir";

/// What a command does with its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usage {
    /// It works on images or containers, or starts a cluster.
    Owner(Scope),
    /// It stops or removes a cluster.
    Teardown,
    /// It connects to masters or nodes at their own addresses, if the directory has a cluster.
    Operator,
    /// It needs only the API and files that the user can read.
    Client,
}

/// Returns `None` for a command that has no data directory, or that is internal or only for root.
fn usage(command: &str) -> Option<Usage> {
    Some(match command {
        "build" | "images" | "push" | "pull" | "tag" | "rmi" | "history" | "image" | "dev" => {
            Usage::Owner(Scope::Files)
        }
        // Every container command cleans up the network of containers that have exited.
        "up" | "run" | "ps" | "logs" | "exec" | "attach" | "start" | "restart" | "kill" | "wait" | "rm" | "inspect"
        | "stats" | "cp" | "volume" => Usage::Owner(Scope::Network),
        "down" | "stop" => Usage::Teardown,
        "raft" | "health" | "components" | "support" | "rotate" | "encryption" | "audit" | "user" | "node"
        | "network" => Usage::Operator,
        "kubeconfig" | "why" | "ui" => Usage::Client,
        _ => return None,
    })
}

fn change_data_dir_options(program: Command, change: impl Fn(Arg, &str, Usage) -> Arg) -> Command {
    program.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        let Some(usage) = usage(&name) else { return command };
        command.mut_args(|option| match option.get_id() == DATA_DIR {
            true => change(option, &name, usage),
            false => option,
        })
    })
}

/// Makes the help of `--data-dir` state the defaults for root and for other users, whoever asks for it.
pub(crate) fn describe_defaults(program: Command) -> Command {
    change_data_dir_options(program, |option, _, usage| {
        let condition = match usage {
            Usage::Owner(_) | Usage::Teardown => "",
            Usage::Operator | Usage::Client => " who have a cluster there",
        };
        let help = format!(
            "{} [default: {}, or ~/.local/share/trierarch for users other than root{condition}]",
            option.get_help().map(ToString::to_string).unwrap_or_default(),
            crate::DEFAULT_DATA_DIR
        );
        option.help(help).hide_default_value(true)
    })
}

/// Sets the default of `--data-dir` in the subcommand `command` to that of the current user.
pub(crate) fn set_default(program: Command, command: &OsStr) -> Command {
    change_data_dir_options(program, |option, name, usage| {
        let data_dir = match usage {
            _ if command != name => return option,
            Usage::Owner(_) | Usage::Teardown => super::default_data_dir(),
            Usage::Operator | Usage::Client => super::cluster_data_dir(),
        };
        let value: &'static OsStr = Box::leak(data_dir.into_os_string().into_boxed_os_str());
        option.default_value(value)
    })
}

/// What a parsed command needs from its data directory.
#[derive(Debug)]
pub(crate) struct Needs {
    command: String,
    usage: Option<Usage>,
    data_dir: PathBuf,
    /// Whether the command would have acted on root's cluster if root had run it.
    may_mean_root_cluster: bool,
    /// Whether the command only reads the images' metadata and blobs, which belong to the directory's owner.
    only_reads_images: bool,
    /// Whether the command starts a simulated cluster.
    simulates: bool,
    /// Whether the command has the option `--images`.
    removes_images: bool,
}

impl Needs {
    /// Returns `None` if the command has no data directory.
    pub(crate) fn of(matches: &ArgMatches) -> Option<Self> {
        let (command, options) = matches.subcommand()?;
        let mut data_dir = std::path::absolute(options.try_get_one::<PathBuf>(DATA_DIR).ok()??).ok()?;
        let is_set = |options: &ArgMatches, flag| matches!(options.try_get_one::<bool>(flag), Ok(Some(true)));
        let mut usage = usage(command);
        if command == "stop" && options.contains_id("containers") {
            usage = Some(Usage::Owner(Scope::Network));
        }
        if let Some(("lab", lab)) = options.subcommand() {
            usage = Some(Usage::Client);
            if lab
                .subcommand_matches("run")
                .is_some_and(|run| !is_set(run, "simulate") && !is_set(run, "loopback"))
            {
                (usage, data_dir) = (Some(Usage::Owner(Scope::Network)), super::default_data_dir());
            }
        }
        Some(Self {
            command: command.to_owned(),
            usage,
            may_mean_root_cluster: options.value_source(DATA_DIR) == Some(ValueSource::DefaultValue)
                && !(is_set(options, "images") && data_dir.exists()),
            simulates: is_set(options, "simulate"),
            removes_images: is_set(options, "images"),
            only_reads_images: matches!(
                (command, options.subcommand_name()),
                ("images" | "history" | "push", _) | ("image", Some("export"))
            ),
            data_dir,
        })
    }

    /// Executes this command again in the holder's namespaces, if it needs them. Otherwise returns. The process must
    /// have only one thread.
    ///
    /// # Errors
    /// Fails if the directory belongs to another user, or if the machine does not allow containers without root.
    pub(crate) fn satisfy(&self) -> anyhow::Result<()> {
        let starts_containers = matches!(self.command.as_str(), "up" | "run" | "start" | "restart");
        if let Some(joined) = super::joined_data_dir() {
            // A command that has kept the host's network may run one that needs the inner network.
            if !super::has_inner_network() && self.scope()? == Some(Scope::Network) {
                join::run_inside(&joined, Scope::Network, starts_containers)?;
            }
        } else if geteuid().is_root() {
            if let Some(owner) = other_owner(&self.data_dir.join(HOLDER_DIR)) {
                bail!(
                    "{} holds the rootless cluster and containers of user {owner}: run this command as that user, without sudo",
                    self.data_dir.display()
                );
            }
        } else if let Some(scope) = self.scope()? {
            self.join(scope, starts_containers)?;
        }
        Ok(())
    }

    /// Joins the namespaces for an ordinary user, unless the command works without them.
    fn join(&self, scope: Scope, starts_containers: bool) -> anyhow::Result<()> {
        let data_dir = &self.data_dir;
        let is_up = self.command == "up";
        let is_simulated = simulated::is_in(data_dir);
        if self.simulates || is_simulated && (is_up || self.usage == Some(Usage::Operator)) {
            return Ok(());
        }
        // An existing image store stays readable on a machine that is not set up for containers without root.
        if self.only_reads_images && data_dir.join("images").exists() && requirements::check(false).is_err() {
            return Ok(());
        }
        if is_up {
            requirements::check(true).map_err(|cause| simulated::offer(cause, data_dir))?;
        }

        let scope = if is_simulated && self.usage == Some(Usage::Teardown) {
            Scope::Files
        } else {
            scope
        };
        let Err(cause) = join::run_inside(data_dir, scope, starts_containers);
        let has_real_nodes = !is_simulated && (super::has_cluster(data_dir) || kept_volumes::are_kept(data_dir));
        let removes_layers = self.removes_images && has_unpacked_layers(data_dir);
        match self.usage {
            Some(Usage::Teardown) if !has_real_nodes && !removes_layers => Ok(()),
            Some(Usage::Owner(_)) if is_up => Err(simulated::offer(cause, data_dir)),
            Some(Usage::Owner(_)) if self.command == "raft" => Err(simulated::offer_loopback(&cause)),
            _ => Err(cause),
        }
    }

    /// Returns the namespaces that the command joins for an ordinary user.
    fn scope(&self) -> anyhow::Result<Option<Scope>> {
        let (data_dir, command) = (&self.data_dir, &self.command);
        let owner = other_owner(data_dir);
        let scope = match self.usage {
            None | Some(Usage::Client) => return Ok(None),
            Some(Usage::Operator) => {
                return Ok((owner.is_none() && super::has_cluster(data_dir)).then_some(Scope::Network));
            }
            Some(Usage::Owner(scope)) => Some(scope),
            Some(Usage::Teardown) => {
                let has_own = super::has_cluster(data_dir) || kept_volumes::are_kept(data_dir);
                let uses_root_cluster = || super::home().is_some_and(|home| !sudo_user::kubeconfigs(&home).is_empty());
                ensure!(
                    has_own || !self.may_mean_root_cluster || !uses_root_cluster(),
                    "your cluster was started with sudo, so trierarch {command} needs root. Try: sudo trierarch {command}"
                );
                let has_entries = std::fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some());
                has_entries.then_some(Scope::Network)
            }
        };
        match owner.as_deref() {
            None => Ok(scope),
            Some("root") => bail!(
                "{} belongs to root, so trierarch {command} needs root or another --data-dir. Try: sudo trierarch {command}",
                data_dir.display()
            ),
            Some(owner) => bail!(
                "{} belongs to user {owner}: choose another --data-dir",
                data_dir.display()
            ),
        }
    }
}

/// Returns whether images have been unpacked. Their files may belong to the user's subordinate IDs.
fn has_unpacked_layers(data_dir: &Path) -> bool {
    let layers = std::fs::read_dir(data_dir.join("images/layers"));
    layers.is_ok_and(|layers| layers.flatten().any(|layer| layer.file_name() != "empty"))
}

/// Returns the name of the owner of `path`, if it exists and belongs to another user.
fn other_owner(path: &Path) -> Option<String> {
    let uid = Uid::from_raw(path.metadata().ok()?.uid());
    (uid != geteuid()).then(|| {
        User::from_uid(uid)
            .ok()
            .flatten()
            .map_or_else(|| uid.to_string(), |user| user.name)
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn every_command_with_a_data_directory_works_without_root_or_is_meant_for_root() {
        let program = crate::Cli::command();
        let mut for_root: Vec<_> = program
            .get_subcommands()
            .filter(|command| !command.is_hide_set() && usage(command.get_name()).is_none())
            .filter(|command| command.get_arguments().any(|option| option.get_id() == DATA_DIR))
            .map(Command::get_name)
            .collect();
        for_root.sort_unstable();
        assert_eq!(for_root, ["agent", "join-token", "leave", "server"]);
    }

    #[test]
    fn arguments_refine_what_a_command_needs() {
        for (line, expected) in [
            ("stop", Usage::Teardown),
            ("stop web", Usage::Owner(Scope::Network)),
            ("image ls", Usage::Owner(Scope::Files)),
            ("raft status", Usage::Operator),
            ("raft lab run a.yaml", Usage::Owner(Scope::Network)),
            ("raft lab run a.yaml --simulate", Usage::Client),
        ] {
            let matches = crate::Cli::command().get_matches_from(["trierarch"].into_iter().chain(line.split(' ')));
            assert_eq!(
                Needs::of(&matches).and_then(|needs| needs.usage),
                Some(expected),
                "{line}"
            );
        }
    }
}
