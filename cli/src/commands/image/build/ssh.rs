//! The `--ssh` option: the SSH agent that a build may use. For key files the build starts its own agent, so that
//! commands can use the keys but cannot read them.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};

/// A shell script that runs as a child of `ssh-agent`, with the key files as arguments. It kills the agent when its
/// standard input closes, which happens however this process exits.
const AGENT_SCRIPT: &str = r#"trap 'kill "$SSH_AGENT_PID"' EXIT; ssh-add -q "$@" >&2 || exit; trap '' HUP INT TERM; echo "$SSH_AUTH_SOCK"; read -r _"#;

/// One parsed `--ssh` option.
#[derive(Clone, Debug)]
pub struct SshOption {
    /// The ID by which the Containerfile refers to the agent.
    pub id: String,
    /// An agent socket or key files. If empty, `$SSH_AUTH_SOCK` is used.
    paths: Vec<PathBuf>,
}

/// A handle to an SSH agent. An agent that was started for the build is stopped when the handle is dropped.
pub struct Agent {
    /// The path of the agent's socket.
    pub socket: PathBuf,
    child: Option<Child>,
}

impl SshOption {
    /// Parses `ID[=SOCKET|KEY[,KEY]]`.
    ///
    /// # Errors
    /// Returns a message if the ID is empty or a path cannot be made absolute.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (id, paths) = text.split_once('=').unwrap_or((text, ""));
        // Make the paths absolute, so that `ssh-add` cannot mistake one for an option.
        let paths = paths
            .split(',')
            .filter(|path| !path.is_empty())
            .map(std::path::absolute)
            .collect::<Result<_, _>>();
        match id {
            "" => Err("expected default, ID=SOCKET or ID=KEY[,KEY]".to_owned()),
            id => Ok(Self {
                id: id.to_owned(),
                paths: paths.map_err(|error| error.to_string())?,
            }),
        }
    }

    /// Finds the running agent, or starts one for the key files.
    ///
    /// # Errors
    /// Fails if there is no agent, or if a key cannot be loaded.
    pub fn open(&self) -> anyhow::Result<Agent> {
        let is_socket = |path: &PathBuf| path.metadata().is_ok_and(|meta| meta.file_type().is_socket());
        let agent = match &self.paths[..] {
            [] => (std::env::var_os("SSH_AUTH_SOCK")
                .and_then(|path| std::path::absolute(path).ok())
                .filter(is_socket))
            .map(|socket| Agent { socket, child: None })
            .context("SSH_AUTH_SOCK does not point to a socket (sudo needs --preserve-env=SSH_AUTH_SOCK)"),
            [socket] if is_socket(socket) => Ok(Agent {
                socket: socket.clone(),
                child: None,
            }),
            keys => start_agent(keys),
        };
        agent.with_context(|| format!("no SSH agent for --ssh {}", self.id))
    }
}

fn start_agent(keys: &[PathBuf]) -> anyhow::Result<Agent> {
    let mut command = Command::new("ssh-agent");
    command
        .args(["sh", "-c", AGENT_SCRIPT, "sh"])
        .args(keys)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut agent_process = command
        .spawn()
        .context("cannot start ssh-agent, which is required for key files")?;
    let socket = agent_process
        .stdout
        .take()
        .and_then(|output| BufReader::new(output).lines().next()?.ok());
    let agent = Agent {
        socket: socket.unwrap_or_default().into(),
        child: Some(agent_process),
    };
    ensure!(agent.socket.is_absolute(), "ssh-add failed to load the keys");
    Ok(agent)
}

impl Drop for Agent {
    fn drop(&mut self) {
        // `Child::wait` closes the script's standard input, which stops the agent.
        if let Some(Err(error)) = self.child.as_mut().map(Child::wait) {
            tracing::warn!(%error, "Could not stop the build's SSH agent");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs OpenSSH")]
    fn key_files_start_an_agent_and_a_socket_is_used_directly() {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("a $key");
        let open = |path: &std::path::Path| SshOption::parse(&format!("work={}", path.display())).unwrap().open();
        assert_eq!(
            format!("{:#}", open(&key).err().unwrap()),
            "no SSH agent for --ssh work: ssh-add failed to load the keys"
        );
        assert!(
            Command::new("ssh-keygen")
                .args(["-qt", "ed25519", "-N", "", "-C", "builder", "-f"])
                .arg(&key)
                .status()
                .unwrap()
                .success()
        );
        let agent = open(&key).unwrap();
        let listed = Command::new("ssh-add")
            .arg("-l")
            .env("SSH_AUTH_SOCK", &open(&agent.socket).unwrap().socket)
            .output()
            .unwrap();
        assert!(
            String::from_utf8_lossy(&listed.stdout).contains(" builder "),
            "{listed:?}"
        );
        let mut connection = std::os::unix::net::UnixStream::connect(&agent.socket).unwrap();
        connection
            .set_read_timeout(Some(std::time::Duration::from_secs(30)))
            .unwrap();
        drop(agent);
        let end = std::io::Read::read(&mut connection, &mut [0]).map_err(|error| error.kind());
        assert!(
            matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)),
            "the agent is still running: {end:?}"
        );
    }
}
