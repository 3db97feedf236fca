//! `set`: changes one aspect of existing objects. A subcommand describes its change, and [`update`] performs it.

mod containers;
mod env;
mod env_list;
mod image;
mod resources;
mod selector;
mod service_account;
mod subject;
mod update;

use trierarch_session::Session;

/// Arguments of `set`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl set image deploy/web web=shop:2        set the image of one container
  kubectl set image deploy --all '*=shop:2'      set the image of all containers in all deployments
  kubectl set env deploy/web MODE=fast DEBUG-    set one variable, remove another")]
pub struct Args {
    #[command(subcommand)]
    what: SetCommand,
}

#[derive(clap::Subcommand, Debug)]
enum SetCommand {
    /// Update container images
    Image(image::Args),
    /// Update or list environment variables
    Env(Box<env::Args>),
    /// Update the resource requests and limits of containers
    Resources(resources::Args),
    /// Replace the pod selector of Services
    Selector(selector::Args),
    /// Set the service account of a workload's pods
    #[command(visible_alias = "sa")]
    Serviceaccount(service_account::Args),
    /// Add users, groups and service accounts to role bindings
    Subject(subject::Args),
}

/// Runs a `set` subcommand.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    match args.what {
        SetCommand::Image(args) => image::run(session, &args).await,
        SetCommand::Env(args) => env::run(session, &args).await,
        SetCommand::Resources(args) => resources::run(session, &args).await,
        SetCommand::Selector(args) => selector::run(session, &args).await,
        SetCommand::Serviceaccount(args) => service_account::run(session, &args).await,
        SetCommand::Subject(args) => subject::run(session, &args).await,
    }
}

/// Moves the values of the global `--user` flag to the subjects of `set subject`.
pub fn take_subjects(args: &mut Args, users: &mut Vec<String>) {
    if let SetCommand::Subject(args) = &mut args.what {
        args.users = std::mem::take(users);
    }
}
