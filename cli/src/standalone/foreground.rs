//! Attaches the user's terminal to a container or to an `exec` process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use trierarch_runtime::{Runtime, users};

use super::engine::{Container, Engine};
use super::launch::Started;
use super::log::LogReader;
use super::monitor_process;
use super::streams::{self, TerminalEvent, UntilDetach};
use super::throttle::Throttle;

/// The interval at which the log is polled for new output.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Options for attaching to a container. `stdin` and `signals` select what this process forwards to it.
#[derive(Clone, Copy, Debug)]
pub struct AttachOptions {
    pub stdin: bool,
    pub signals: bool,
    /// Replays the container's terminal output from the start instead of showing only new output.
    pub from_start: bool,
}

impl Engine {
    /// Attaches to a container that this process started (see [`Engine::attach`]), then does the cleanup of a container
    /// monitor.
    ///
    /// # Errors
    /// Fails like [`Engine::attach`], or if an ephemeral container cannot be removed.
    pub fn run_in_foreground(
        &mut self,
        Started {
            container,
            log,
            dns_relay: relay,
        }: Started,
        stdin: bool,
    ) -> anyhow::Result<i32> {
        let code = self.attach(
            &container,
            log,
            AttachOptions {
                stdin,
                signals: true,
                from_start: true,
            },
        );
        drop(relay);
        let (lock, data) = (self.lock()?, self.container_dir(container.id()));
        if !monitor_process::is_this_process(&data) {
            return code;
        }
        if code.is_err() && container.record.ephemeral {
            // The container's output can no longer be delivered.
            self.remove(&lock, container.id(), true)?;
        } else if self.get(container.id()).is_some_and(|current| current.run.is_some()) {
            // The user detached. The next call of `lock` finds that the container has no monitor and spawns one.
            std::fs::remove_file(data.join(monitor_process::PID_FILE))
                .context("cannot detach: the container could not be handed to its background monitor process")?;
            drop(lock);
            self.lock()?;
        }
        code
    }

    /// Attaches the terminal to a running container until it exits, and returns its exit code. Returns 0 if the user
    /// detaches first.
    ///
    /// # Errors
    /// Fails if the container's output cannot be written, for example because the pipe is closed.
    pub fn attach(&self, container: &Container, mut log: LogReader, options: AttachOptions) -> anyhow::Result<i32> {
        let (id, spec, runtime) = (container.id(), &container.record.spec, &container.runtime);
        let stdin = options.stdin && spec.stdin;
        if options.signals || spec.tty {
            let watched = container.clone();
            streams::watch(self.tasks(), move |event| match event {
                // The container may have exited already.
                TerminalEvent::Signal(number) => drop(watched.signal(number)),
                TerminalEvent::Resized => resize(&watched.runtime, watched.id()),
            })?;
        }
        let attach = if options.from_start {
            Runtime::attach_from_start
        } else {
            Runtime::attach
        };
        // Attaching fails if the program exited immediately; its output is then read from the log.
        if spec.tty
            && let Ok(attached) = attach(runtime, id, stdin, true, false)
        {
            let _raw = stdin.then(streams::RawTerminal::enter);
            resize(runtime, id);
            let detached = Arc::new(AtomicBool::new(false));
            if let Some(stdin) = attached.stdin {
                streams::copy(
                    UntilDetach::new(std::io::stdin(), Arc::clone(&detached)),
                    streams::file(stdin),
                )?;
            }
            let output = attached
                .stdout
                .map(|stdout| streams::copy(streams::file(stdout), std::io::stdout()))
                .transpose()?;
            while !detached.load(Ordering::Relaxed) {
                if let Some(code) = container.wait(Some(POLL_INTERVAL))? {
                    output.map(streams::finish).transpose()?;
                    return Ok(code);
                }
            }
            return Ok(0);
        }
        let mut throttle = Throttle::attach(runtime, id);
        if stdin
            && let Ok(attached) = runtime.attach(id, true, false, false)
            && let Some(stdin) = attached.stdin
        {
            streams::copy(std::io::stdin(), streams::file(stdin))?;
        }
        loop {
            let has_waited = throttle.advance(POLL_INTERVAL)?;
            let code = container.wait(Some(if has_waited { Duration::ZERO } else { POLL_INTERVAL }))?;
            log.read_new()?.into_iter().try_for_each(super::log::LogEntry::show)?;
            if let Some(code) = code {
                return Ok(code);
            }
        }
    }

    /// Runs an additional process in a container, attached to the terminal, and returns its exit code.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn exec(
        &self,
        container: &Container,
        mut spec: trierarch_runtime::ExecSpec,
        user: Option<&str>,
    ) -> anyhow::Result<i32> {
        let run = container.running()?;
        if let Some(user) = user {
            spec.user = Some(users::resolve(&run.spec.rootfs, user)?.user);
        }
        (spec.stdout, spec.stderr, spec.terminal_size) = (true, true, streams::terminal_size());
        let tty = spec.tty;
        let interactive = spec.stdin;
        let handle = container.runtime.exec(&run.id, spec)?;
        let control = handle.control();
        let raw = tty.then(streams::RawTerminal::enter);
        streams::watch(self.tasks(), move |event| match event {
            streams::TerminalEvent::Signal(number) => {
                let _best_effort = control.kill(number);
            }
            streams::TerminalEvent::Resized => {
                if let Some(size) = streams::terminal_size() {
                    let _best_effort = control.resize(size);
                }
            }
        })?;
        let control = handle.control();
        let mut outputs = Vec::new();
        if let Some(terminal) = handle.terminal {
            if interactive {
                streams::copy(
                    std::io::stdin(),
                    streams::file(
                        terminal
                            .try_clone()
                            .context("cannot duplicate the terminal's file descriptor")?,
                    ),
                )?;
            }
            outputs.push(streams::copy(streams::file(terminal), std::io::stdout())?);
        } else {
            if let Some(stdin) = handle.stdin {
                streams::copy(std::io::stdin(), streams::file(stdin))?;
            }
            outputs.extend(
                handle
                    .stdout
                    .map(|stdout| streams::copy(streams::file(stdout), std::io::stdout()))
                    .transpose()?,
            );
            outputs.extend(
                handle
                    .stderr
                    .map(|stderr| streams::copy(streams::file(stderr), std::io::stderr()))
                    .transpose()?,
            );
        }
        let exit = loop {
            if let Some(exit) = control.wait(None)? {
                break exit;
            }
        };
        for output in outputs {
            streams::finish(output)?;
        }
        drop(raw);
        Ok(exit.code)
    }
}

fn resize(runtime: &Runtime, id: &str) {
    if let Some(size) = streams::terminal_size() {
        // The container may have exited already.
        let _ignored = runtime.resize_tty(id, size);
    }
}
