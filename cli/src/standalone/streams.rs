//! Connects a process's standard streams to the user's terminal: raw mode, copying, resizing and signal forwarding.

use std::fs::File;
use std::io::{BufRead as _, BufReader, IsTerminal as _, Read, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};
use trierarch_runtime::spec::TerminalSize;

/// A guard that keeps the terminal in raw mode until it is dropped.
pub struct RawTerminal(Option<Termios>);

impl RawTerminal {
    /// Enables raw mode, so that keys reach the process immediately and unchanged. Does nothing if standard input is
    /// not a terminal.
    pub fn enter() -> Self {
        let stdin = std::io::stdin();
        let Ok(before) = tcgetattr(&stdin) else {
            return Self(None);
        };
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        Self(tcsetattr(&stdin, SetArg::TCSANOW, &raw).is_ok().then_some(before))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            // If the terminal has closed, there is nothing to restore.
            let _ignored = tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, before);
        }
    }
}

/// Checks that standard input is a terminal if both `-t` and `-i` are given.
///
/// # Errors
/// Returns a message for the user if it is not.
pub fn check_terminal(tty: bool, interactive: bool) -> anyhow::Result<()> {
    if tty && interactive && !std::io::stdin().is_terminal() {
        anyhow::bail!("standard input is not a terminal: omit -t");
    }
    Ok(())
}

/// Returns the size of the user's terminal, if there is one.
pub fn terminal_size() -> Option<TerminalSize> {
    terminal_size::terminal_size().map(|(width, height)| TerminalSize {
        width: width.0,
        height: height.0,
    })
}

/// Spawns a thread that copies until either end closes. Do not join the thread if the source, such as standard input,
/// may never close.
pub fn copy(
    from: impl Read + Send + 'static,
    to: impl Write + Send + 'static,
) -> std::io::Result<JoinHandle<std::io::Result<()>>> {
    let (mut from, mut to) = (from, to);
    let work = move || {
        let mut buffer = vec![0; 16 * 1024];
        // After the last process exits, reading a pty master returns an error instead of EOF.
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            to.write_all(&buffer[..count])?;
            to.flush()?;
        }
        Ok(())
    };
    std::thread::Builder::new().name("stream".to_owned()).spawn(work)
}

/// Waits until a thread of [`copy`] has written all output.
///
/// # Errors
/// Fails if a write has failed, unless the reader has closed its pipe.
pub fn finish(copying: JoinHandle<std::io::Result<()>>) -> anyhow::Result<()> {
    match copying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            anyhow::bail!("cannot write the output: {error}")
        }
        _ => Ok(()),
    }
}

/// Reads keyboard input until the detach sequence: Ctrl-P, then Ctrl-Q.
pub struct UntilDetach<R> {
    keys: BufReader<R>,
    /// Whether a Ctrl-P is held back until the next key arrives.
    has_pending_ctrl_p: bool,
    detached: Arc<AtomicBool>,
}

impl<R: Read> UntilDetach<R> {
    /// Wraps `keys`. The reader sets `detached` when it reads the detach sequence.
    pub fn new(keys: R, detached: Arc<AtomicBool>) -> Self {
        Self {
            keys: BufReader::new(keys),
            has_pending_ctrl_p: false,
            detached,
        }
    }
}

impl<R: Read> Read for UntilDetach<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        const CTRL_P: u8 = 0x10;
        const CTRL_Q: u8 = 0x11;
        while !self.detached.load(Ordering::Relaxed) {
            let typed = self.keys.fill_buf()?;
            match (std::mem::take(&mut self.has_pending_ctrl_p), typed.first()) {
                (true, Some(&CTRL_Q)) => self.detached.store(true, Ordering::Relaxed),
                (true, _) => return (&[CTRL_P][..]).read(buffer),
                (false, Some(&CTRL_P)) => {
                    self.has_pending_ctrl_p = true;
                    self.keys.consume(1);
                }
                (false, _) => {
                    let count = typed
                        .split(|key| *key == CTRL_P)
                        .next()
                        .unwrap_or_default()
                        .read(buffer)?;
                    self.keys.consume(count);
                    return Ok(count);
                }
            }
        }
        Ok(0)
    }
}

/// Converts a file descriptor to a [`File`].
pub fn file(descriptor: OwnedFd) -> File {
    File::from(descriptor)
}

/// An event that this process forwards to the attached process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TerminalEvent {
    /// A termination signal, by number.
    Signal(i32),
    /// The terminal was resized.
    Resized,
}

/// Calls `on_event` for each termination signal and terminal resize until the Tokio runtime shuts down. The third and
/// later signals are reported as SIGKILL, to kill a process that does not exit by itself.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
pub fn watch(
    runtime: &tokio::runtime::Runtime,
    on_event: impl Fn(TerminalEvent) + Send + 'static,
) -> std::io::Result<()> {
    let _context = runtime.enter();
    let listen = |kind: SignalKind| -> std::io::Result<Signal> { signal(kind) };
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let (mut hangup, mut quit, mut resized) = (
        listen(SignalKind::hangup())?,
        listen(SignalKind::quit())?,
        listen(SignalKind::window_change())?,
    );
    runtime.spawn(async move {
        let mut signal_count = 0;
        loop {
            let number = tokio::select! {
                _ = interrupt.recv() => nix::libc::SIGINT,
                _ = terminate.recv() => nix::libc::SIGTERM,
                _ = hangup.recv() => nix::libc::SIGHUP,
                _ = quit.recv() => nix::libc::SIGQUIT,
                _ = resized.recv() => {
                    on_event(TerminalEvent::Resized);
                    continue;
                }
            };
            signal_count += 1;
            on_event(TerminalEvent::Signal(if signal_count < 3 {
                number
            } else {
                nix::libc::SIGKILL
            }));
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ctrl_p_then_ctrl_q_detaches() {
        for (typed, passed, detaches) in [
            ("ls\x10\x11rest", "ls", true),
            ("\x10\x10\x11", "\x10", true),
            ("a\x10b\x11", "a\x10b\x11", false),
            ("a\x10", "a\x10", false),
        ] {
            let (detached, mut text) = (Arc::new(AtomicBool::new(false)), String::new());
            UntilDetach::new(typed.as_bytes(), Arc::clone(&detached))
                .read_to_string(&mut text)
                .unwrap();
            assert_eq!(
                (text.as_str(), detached.load(Ordering::Relaxed)),
                (passed, detaches),
                "{typed:?}"
            );
        }
    }
}
