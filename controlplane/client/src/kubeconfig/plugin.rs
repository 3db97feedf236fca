//! Exec credential plugins. `Spec:` Kubernetes, "client-go credential plugins"; client.authentication.k8s.io,
//! ExecCredential.

use std::io::{self, IsTerminal as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::credentials::Credentials;
use crate::tls::{ClientIdentity, TlsError};

/// The time after which a plugin without a terminal is killed. It is long, because the user may be logging in with a
/// browser.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The `exec` section of a kubeconfig user.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Plugin {
    pub command: String,
    pub args: Vec<String>,
    /// Environment variables to set in addition to those of this process.
    pub env: Vec<Variable>,
    /// The API version of the `ExecCredential` that the plugin receives and returns.
    pub api_version: String,
    /// The message shown to the user if the executable is missing.
    pub install_hint: String,
    /// Whether the plugin receives information about the cluster that the credentials are for.
    pub provide_cluster_info: bool,
    pub interactive_mode: Interaction,
}

/// An environment variable for a plugin.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Variable {
    pub name: String,
    pub value: String,
}

/// Whether a plugin may use standard input to prompt the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Interaction {
    Never,
    #[default]
    IfAvailable,
    Always,
}

/// A plugin's failure to provide credentials. The messages match kubectl's.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error("exec plugin cannot support interactive mode: standard input is not a terminal")]
    NoTerminal,
    #[error("exec: executable {command} not found{}{hint}", if .hint.is_empty() { "" } else { "\n\n" })]
    NotFound { command: String, hint: String },
    #[error("exec: {command}: {reason}")]
    Start { command: String, reason: std::io::Error },
    #[error("exec: executable {command} failed with {status}")]
    Failed { command: String, status: ExitStatus },
    #[error("decoding stdout: json parse error: {0}")]
    Decode(serde_json::Error),
    #[error("exec plugin is configured to use API version {configured}, plugin returned version {returned}")]
    Version { configured: String, returned: String },
    #[error("exec plugin didn't return a token or cert/key pair")]
    Empty,
    #[error("exec plugin returned only certificate or key, not both")]
    HalfPair,
    #[error("failed parsing client key/certificate: {0}")]
    Certificate(TlsError),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ExecCredential {
    api_version: String,
    status: Option<ExecCredentialStatus>,
}

/// The credentials that a plugin returns.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ExecCredentialStatus {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<Timestamp>,
}

/// Returns a plugin's exit status and output, or kills it if its output does not end within `limit`.
fn finish(mut child: Child, limit: Duration) -> io::Result<(ExitStatus, Vec<u8>)> {
    let mut stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let (sender, receiver) = mpsc::channel();
    std::thread::Builder::new().spawn(move || {
        let mut output = Vec::new();
        drop(sender.send(io::copy(&mut stdout, &mut output).map(|_| output)));
    })?;
    let output = receiver.recv_timeout(limit).unwrap_or_else(|_elapsed| {
        child.kill()?;
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no credentials within {limit:?}"),
        ))
    });
    Ok((child.wait()?, output?))
}

impl Interaction {
    fn uses_stdin(self, is_terminal: bool) -> Result<bool, PluginError> {
        match self {
            Self::Always if !is_terminal => Err(PluginError::NoTerminal),
            mode => Ok(is_terminal && mode != Self::Never),
        }
    }
}

impl ExecCredentialStatus {
    fn certificate_and_key(&self) -> Option<(&str, &str)> {
        self.client_certificate_data
            .as_deref()
            .zip(self.client_key_data.as_deref())
    }
}

impl Plugin {
    /// Runs the plugin now, and again before a request if the credentials have expired. This blocks the request's
    /// thread, because the user may be typing.
    pub(super) fn credentials(&self, cluster: Value) -> Result<Credentials, PluginError> {
        let initial_status = self.run(&cluster)?;
        let identity = initial_status
            .certificate_and_key()
            .map(|(certificate, key)| ClientIdentity::from_pem(certificate, key));
        let identity = identity.transpose().map_err(PluginError::Certificate)?;
        let (plugin, identity_to_renew, shared_status) = (self.clone(), identity.clone(), Mutex::new(initial_status));
        let token = move || {
            let mut status = shared_status.lock();
            if status
                .expiration_timestamp
                .is_some_and(|expires_at| expires_at <= Timestamp::now())
            {
                match plugin.renew(&cluster, identity_to_renew.as_deref()) {
                    Ok(renewed) => *status = renewed,
                    Err(error) => tracing::warn!(%error, "Could not renew credentials"),
                }
            }
            status.token.clone()
        };
        Ok(Credentials {
            identity,
            token: Some(Arc::new(token)),
            basic: None,
        })
    }

    fn renew(&self, cluster: &Value, identity: Option<&ClientIdentity>) -> Result<ExecCredentialStatus, PluginError> {
        let status = self.run(cluster)?;
        if let Some((identity, (certificate, key))) = identity.zip(status.certificate_and_key()) {
            identity.replace(certificate, key).map_err(PluginError::Certificate)?;
        }
        Ok(status)
    }

    fn run(&self, cluster: &Value) -> Result<ExecCredentialStatus, PluginError> {
        let interactive = self.interactive_mode.uses_stdin(std::io::stdin().is_terminal())?;
        let mut info =
            json!({"apiVersion": self.api_version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
        if self.provide_cluster_info {
            info["spec"]["cluster"] = cluster.clone();
        }
        let command = self.command.clone();
        let output = Command::new(&command)
            .args(&self.args)
            .envs(self.env.iter().map(|variable| (&variable.name, &variable.value)))
            .env("KUBERNETES_EXEC_INFO", info.to_string())
            .stdin(if interactive { Stdio::inherit() } else { Stdio::null() })
            .stderr(Stdio::inherit())
            .stdout(Stdio::piped())
            .spawn()
            .and_then(|child| finish(child, if interactive { Duration::MAX } else { TIMEOUT }));
        match output {
            Ok((status, stdout)) if status.success() => self.parse_output(&stdout),
            Ok((status, _)) => Err(PluginError::Failed { command, status }),
            Err(reason) if reason.kind() != std::io::ErrorKind::NotFound => Err(PluginError::Start { command, reason }),
            // Removes control characters, because the kubeconfig may be untrusted and the hint is printed to a
            // terminal.
            Err(_) => Err(PluginError::NotFound {
                command,
                hint: self.install_hint.replace(|c: char| c.is_control() && c != '\n', " "),
            }),
        }
    }

    fn parse_output(&self, stdout: &[u8]) -> Result<ExecCredentialStatus, PluginError> {
        let ExecCredential {
            api_version: returned,
            status,
        } = serde_json::from_slice(stdout).map_err(PluginError::Decode)?;
        if !returned.is_empty() && !self.api_version.is_empty() && returned != self.api_version {
            return Err(PluginError::Version {
                configured: self.api_version.clone(),
                returned,
            });
        }
        let mut credentials = status.unwrap_or_default();
        for part in [
            &mut credentials.token,
            &mut credentials.client_certificate_data,
            &mut credentials.client_key_data,
        ] {
            part.take_if(|text| text.is_empty());
        }
        match (
            &credentials.token,
            &credentials.client_certificate_data,
            &credentials.client_key_data,
        ) {
            (None, None, None) => Err(PluginError::Empty),
            (_, Some(_), None) | (_, None, Some(_)) => Err(PluginError::HalfPair),
            _ => Ok(credentials),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interactive_mode_decides_whether_a_plugin_gets_stdin() {
        let uses_stdin = |mode: Interaction| [true, false].map(|is_terminal| mode.uses_stdin(is_terminal).ok());
        assert_eq!(uses_stdin(Interaction::Never), [Some(false), Some(false)]);
        assert_eq!(uses_stdin(Interaction::IfAvailable), [Some(true), Some(false)]);
        assert_eq!(uses_stdin(Interaction::Always), [Some(true), None]);
    }

    #[test]
    fn a_plugin_that_hangs_is_killed() {
        let start = |script| {
            Command::new("sh")
                .args(["-c", script])
                .stdout(Stdio::piped())
                .spawn()
                .unwrap()
        };
        let error = finish(start("exec sleep 600"), Duration::from_millis(10)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(finish(start("printf x"), Duration::MAX).unwrap().1, b"x");
    }
}
