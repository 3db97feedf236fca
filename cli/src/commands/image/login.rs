//! `trierarch login` and `logout`: credentials for other registries, for `pull`, `push`, `build` and `run`. Pods use
//! `imagePullSecrets`.

use std::io::{ErrorKind, IsTerminal as _, Read as _};
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use trierarch_controlplane::identity::pki::write_private;
use trierarch_images::{Auth, DEFAULT_HOST};
use trierarch_primitives::text;

/// The maximum password size. Some cloud providers use a whole key file of a few kilobytes as the password.
const PASSWORD_BYTES_MAX: usize = 64 << 10;

/// Arguments of `login`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    pub registry: Registry,
    /// User name for the registry
    #[arg(short, long)]
    pub username: String,
    /// Read the password from standard input instead of prompting for it
    #[arg(long)]
    pub password_stdin: bool,
}

/// Arguments of `logout`.
#[derive(clap::Args, Debug)]
pub struct Registry {
    /// Host name of the registry
    #[arg(default_value = DEFAULT_HOST)]
    pub host: String,
}

impl Registry {
    /// Returns only the host, because users often paste a URL.
    fn host(&self) -> String {
        let address = self
            .host
            .split_once("://")
            .map_or(self.host.as_str(), |(_scheme, rest)| rest);
        let host = address.split('/').next().unwrap_or_default().to_lowercase();
        if ["index.docker.io", "registry-1.docker.io"].contains(&host.as_str()) {
            DEFAULT_HOST.to_owned()
        } else {
            host
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Logins {
    auths: Map<String, Value>,
}

/// Verifies the credentials with the registry and saves them.
///
/// # Errors
/// Fails if the registry rejects the credentials or they cannot be saved.
pub fn login(args: &Args) -> anyhow::Result<()> {
    let (host, password) = (args.registry.host(), read_password(args.password_stdin)?);
    let encoded_credentials = base64::engine::general_purpose::STANDARD.encode(format!("{}:{password}", args.username));
    crate::invocation::block_on(async {
        Ok(trierarch_images::check_login_with(
            &host,
            Auth::Basic {
                username: args.username.clone(),
                password,
            },
            crate::registries::settings(),
        )
        .await?)
    })?;
    let (path, _replaced) =
        update_logins(|logins| logins.auths.insert(host.clone(), json!({"auth": encoded_credentials})))?;
    println!(
        "Logged in to {host}. The password is stored unencrypted in {} until you run trierarch logout {host}.",
        path.display()
    );
    Ok(())
}

/// Removes the saved credentials of a registry.
///
/// # Errors
/// Fails if the credentials file cannot be read or written.
pub fn logout(registry: &Registry) -> anyhow::Result<()> {
    let host = registry.host();
    match update_logins(|logins| logins.auths.remove(&host))? {
        (_, Some(_)) => println!("Logged out of {host}."),
        (_, None) => println!("Not logged in to {host}."),
    }
    Ok(())
}

fn update_logins<T>(change: impl FnOnce(&mut Logins) -> T) -> anyhow::Result<(PathBuf, T)> {
    let path =
        crate::registries::credentials_path().context("set HOME: credentials are stored in the home directory")?;
    let read = || match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => anyhow::Ok(Logins::default()),
        bytes => Ok(serde_json::from_str(&text::decode(&bytes?)?)?),
    };
    let mut logins = read().with_context(|| format!("cannot read {}", path.display()))?;
    let outcome = change(&mut logins);
    write_private(&path, &serde_json::to_vec_pretty(&logins)?)
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok((path, outcome))
}

fn read_password(from_stdin: bool) -> anyhow::Result<String> {
    let stdin = std::io::stdin();
    let mut typed = String::new();
    if from_stdin {
        let mut bytes = Vec::new();
        stdin.take(PASSWORD_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        ensure!(
            bytes.len() <= PASSWORD_BYTES_MAX,
            "the password must be at most {} KiB",
            PASSWORD_BYTES_MAX >> 10
        );
        typed = text::decode(&bytes)?;
    } else {
        ensure!(
            stdin.is_terminal(),
            "cannot prompt for the password because standard input is not a terminal: use --password-stdin"
        );
        let before = tcgetattr(&stdin)?;
        let mut no_echo = before.clone();
        no_echo.local_flags = (no_echo.local_flags - LocalFlags::ECHO) | LocalFlags::ECHONL;
        tcsetattr(&stdin, SetArg::TCSANOW, &no_echo)?;
        eprint!("Password: ");
        let read = stdin.read_line(&mut typed);
        tcsetattr(&stdin, SetArg::TCSANOW, &before)?;
        read?;
    }
    Ok(typed.trim_end_matches(['\r', '\n']).to_owned())
}
