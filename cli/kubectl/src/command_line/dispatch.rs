//! Runs a parsed command, with a session if it needs one.

use trierarch_console::output::note;
use trierarch_session::globals::Globals;
use trierarch_session::{ConnectOptions, Session};

use super::grammar::{self, Args, KubectlCommand, NoArgs};
use super::usage;
use crate::{commands, kuberc};

/// Runs the parsed command.
///
/// # Errors
/// Returns the command's error.
pub fn run(args: Args) -> anyhow::Result<()> {
    let preferences = kuberc::load(args.extra.kuberc.as_deref(), args.globals.verbosity)?;
    let options = ConnectOptions {
        plugin_policy: preferences.plugin_policy()?,
        ..ConnectOptions::default()
    };
    run_with(args, options)
}

pub(super) fn run_with(args: Args, options: ConnectOptions) -> anyhow::Result<()> {
    block_on(dispatch(args, options))
}

pub(super) fn block_on(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(command);
    // A thread that is blocked on standard input must not keep the program from exiting.
    runtime.shutdown_background();
    outcome
}

async fn dispatch(mut args: Args, mut options: ConnectOptions) -> anyhow::Result<()> {
    match &mut args.verb {
        KubectlCommand::Create(create) => commands::create::take_subjects(create, &mut args.globals.user),
        KubectlCommand::Set(set) => commands::set::take_subjects(set, &mut args.globals.user),
        _ => {}
    }

    // Handle the commands that need no server first.
    let subcommand = match args.verb {
        KubectlCommand::Config(config) => return commands::config::run(&args.globals, config),
        KubectlCommand::Kuberc(kuberc) => return commands::kuberc::run(args.extra.kuberc.as_deref(), kuberc),
        KubectlCommand::Kustomize(kustomize) => return commands::kustomize::run(kustomize),
        KubectlCommand::Plugin(plugin) => return commands::plugin::run(&grammar::command(), &plugin),
        KubectlCommand::Completion(completion) => return commands::completion::script(&completion),
        KubectlCommand::Complete(rest) => {
            return Box::pin(commands::completion::complete(&grammar::command(), &rest.words)).await;
        }
        KubectlCommand::Version(version) if version.client => {
            return Box::pin(commands::info::version(None, version)).await;
        }
        KubectlCommand::Options(NoArgs {}) => return usage::print_global_flags(&grammar::root()),
        KubectlCommand::Alpha(NoArgs {}) => {
            note("No alpha commands are available in this version of kubectl");
            return Ok(());
        }
        verb => verb,
    };

    drop_empty_values(&mut args.globals);
    options.proxy_url = args.extra.proxy_url.filter(|url| !url.is_empty());
    let must_match_version = std::mem::take(&mut args.globals.match_server_version);
    let session = Session::open_with(&args.globals, &options)?;
    if must_match_version {
        Box::pin(commands::info::check_server_version(&session)).await?;
    }
    // Boxed, because the combined future of all commands is large.
    Box::pin(run_with_session(&session, subcommand)).await?;
    if session.globals.warnings_as_errors && session.warnings() > 0 {
        let count = session.warnings();
        anyhow::bail!("{count} warning{} received", if count == 1 { "" } else { "s" });
    }
    Ok(())
}

/// Lets the kubeconfig decide where a flag is empty, as in `--context "$CONTEXT"`.
fn drop_empty_values(globals: &mut Globals) {
    for flag in [
        &mut globals.context,
        &mut globals.cluster,
        &mut globals.server,
        &mut globals.token,
        &mut globals.username,
        &mut globals.certificate_authority,
        &mut globals.client_certificate,
        &mut globals.client_key,
    ] {
        flag.take_if(|value| value.is_empty());
    }
    if globals.user.last().is_some_and(String::is_empty) {
        globals.user.clear();
    }
}

async fn run_with_session(session: &Session, subcommand: KubectlCommand) -> anyhow::Result<()> {
    match subcommand {
        KubectlCommand::Get(args) => Box::pin(commands::get::run(session, args)).await,
        KubectlCommand::Describe(args) => Box::pin(commands::describe::run(session, args)).await,
        KubectlCommand::Apply(args) => Box::pin(commands::apply::run(session, args)).await,
        KubectlCommand::Diff(args) => Box::pin(commands::diff::run(session, args)).await,
        KubectlCommand::Create(args) => Box::pin(commands::create::run(session, args)).await,
        KubectlCommand::Delete(args) => Box::pin(commands::delete::run(session, args)).await,
        KubectlCommand::Replace(args) => Box::pin(commands::replace::run(session, args)).await,
        KubectlCommand::Edit(args) => Box::pin(commands::edit::run(session, args)).await,
        KubectlCommand::Patch(args) => Box::pin(commands::patch::run(session, args)).await,
        KubectlCommand::Label(args) => {
            Box::pin(commands::label::run(
                session,
                args,
                commands::label::MetadataMap::Labels,
            ))
            .await
        }
        KubectlCommand::Annotate(args) => {
            Box::pin(commands::label::run(
                session,
                args,
                commands::label::MetadataMap::Annotations,
            ))
            .await
        }
        KubectlCommand::Set(args) => Box::pin(commands::set::run(session, args)).await,
        KubectlCommand::Run(args) => Box::pin(commands::run::run(session, args)).await,
        KubectlCommand::Expose(args) => Box::pin(commands::expose::run(session, args)).await,
        KubectlCommand::Scale(args) => Box::pin(commands::scale::run(session, args)).await,
        KubectlCommand::Rollout(args) => Box::pin(commands::rollout::run(session, args)).await,
        KubectlCommand::History(args) => Box::pin(commands::history::run(session, args)).await,
        KubectlCommand::Wait(args) => Box::pin(commands::wait::run(session, args)).await,
        KubectlCommand::Logs(args) => Box::pin(commands::logs::run(session, args)).await,
        KubectlCommand::Exec(args) => Box::pin(commands::exec::run(session, args)).await,
        KubectlCommand::Attach(args) => Box::pin(commands::exec::attach(session, args)).await,
        KubectlCommand::PortForward(args) => Box::pin(commands::port_forward::run(session, args)).await,
        KubectlCommand::Cp(args) => Box::pin(commands::copy::run(session, args)).await,
        KubectlCommand::Cordon(args) => Box::pin(commands::nodes::cordon(session, args, true)).await,
        KubectlCommand::Uncordon(args) => Box::pin(commands::nodes::cordon(session, args, false)).await,
        KubectlCommand::Drain(args) => Box::pin(commands::nodes::drain(session, args)).await,
        KubectlCommand::Taint(args) => Box::pin(commands::nodes::taint(session, args)).await,
        KubectlCommand::Auth(args) => Box::pin(commands::auth::run(session, args)).await,
        KubectlCommand::Explain(args) => Box::pin(commands::explain::run(session, args)).await,
        KubectlCommand::ApiResources(args) => Box::pin(commands::info::resources(session, args)).await,
        KubectlCommand::ApiVersions(NoArgs {}) => Box::pin(commands::info::versions(session)).await,
        KubectlCommand::ClusterInfo(args) => Box::pin(commands::info::cluster_info(session, args)).await,
        KubectlCommand::Version(args) => Box::pin(commands::info::version(Some(session), args)).await,
        KubectlCommand::Top(args) => Box::pin(commands::top::run(session, args)).await,
        KubectlCommand::Autoscale(args) => Box::pin(commands::autoscale::run(session, args)).await,
        KubectlCommand::Certificate(args) => Box::pin(commands::certificate::run(session, args)).await,
        KubectlCommand::Debug(args) => Box::pin(commands::debug::run(session, args)).await,
        KubectlCommand::Events(args) => Box::pin(commands::events::run(session, args)).await,
        KubectlCommand::Proxy(args) => Box::pin(commands::proxy::run(session, args)).await,
        // `dispatch` has handled the other commands.
        _ => Ok(()),
    }
}
