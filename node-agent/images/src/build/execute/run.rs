//! Executes RUN.

use serde_json::json;

use super::error::StepError;
use super::mounts::{PlannedMount, RunMounts};
use super::{Build, Step};
use crate::build::expand::expand;
use crate::build::instruction::{Command, Heredoc, Program, Run};
use crate::build::mount::Mount;
use crate::build::overlay::{Namespace, in_mount_namespace};
use crate::build::run::RunRequest;
use crate::build::state::{State, proxy_env};
use crate::progress::Event;

impl Build<'_> {
    pub(super) fn run(&self, run: &Run, step: Step<'_>, state: &mut State) -> Result<(), StepError> {
        if !self.can_mount {
            return Err(StepError::NoMounts);
        }
        if run.insecure && !self.options.allow_insecure {
            return Err(StepError::Insecure);
        }
        let (args, script) = match &run.program {
            Program::Command(command) => (state.command_args(command), None),
            Program::Script(heredoc) => (
                state.command_args(&Command::Shell(script_path(heredoc))),
                Some((script_path(heredoc), &heredoc.body)),
            ),
        };
        let planned = run
            .mounts
            .iter()
            .map(|fields| self.plan_mount(self.parse_mount(fields, state)?, step.stage));
        let planned: Vec<PlannedMount<'_>> = planned.collect::<Result<_, _>>()?;
        let network = run.network.unwrap_or(self.options.network);
        let (env, cwd, user) = (state.run_env(), state.workdir(), state.user());
        let inputs = json!({
            "run": args, "script": script, "env": env, "cwd": cwd, "user": user, "network": network, "insecure": run.insecure,
            "mounts": planned.iter().map(|planned| &planned.identity).collect::<Vec<_>>(),
        });
        let layer = self.cached_or_build_layer(step, state, &state.layers, &inputs, |scratch, workspace| {
            let runner = self.options.runner.as_ref().ok_or(StepError::NoRunner)?;
            let work = |namespace: &Namespace| {
                let mut mounted = RunMounts::new(self, namespace, scratch, state)?;
                mounted.add(&planned)?;
                script
                    .iter()
                    .try_for_each(|(path, text)| mounted.add_script(path, text))?;
                let mut full_env = proxy_env(&self.options.args);
                full_env.extend(
                    mounted
                        .agent_socket
                        .clone()
                        .map(|socket| ("SSH_AUTH_SOCK".to_owned(), socket)),
                );
                full_env.extend(env.clone());
                let request = RunRequest {
                    lower: mounted.with_mount_points(&workspace.lower)?,
                    upper: workspace.upper.clone(),
                    work: workspace.work.clone(),
                    args: args.clone(),
                    env: full_env.iter().map(|(key, value)| format!("{key}={value}")).collect(),
                    secret_env: mounted.secret_env.clone(),
                    cwd: cwd.to_owned(),
                    user: user.to_owned(),
                    mounts: mounted.mounts.clone(),
                    network,
                    privileged: run.insecure,
                };
                let mut output = |bytes: &[u8]| self.progress.report(Event::Output { bytes: bytes.to_vec() });
                runner
                    .run(&request, &mut output)
                    .map_err(|message| StepError::Runner { message })
            };
            match in_mount_namespace(work).map_err(StepError::Overlay)?? {
                0 => Ok(()),
                code => Err(StepError::Exit {
                    command: args.join(" "),
                    code,
                }),
            }
        })?;
        state.record(step.text, layer);
        Ok(())
    }

    fn parse_mount(&self, fields: &[(String, Option<String>)], state: &State) -> Result<Mount, StepError> {
        let mut fields = fields.to_vec();
        // The plan has already resolved `from`.
        for value in fields
            .iter_mut()
            .filter(|(key, _)| key != "from")
            .filter_map(|(_, value)| value.as_mut())
        {
            *value = expand(value, self.inputs.escape, &|key| state.lookup(key))?;
        }
        Ok(Mount::parse(&fields)?)
    }
}

/// Returns the path of a heredoc script in the container. The shell parses this path, so a name with special characters
/// is replaced.
fn script_path(Heredoc { name, .. }: &Heredoc) -> String {
    let is_plain = !name.starts_with('.') && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
    format!("/dev/pipes/{}", if is_plain { name } else { "script" })
}
