//! The flags that every command accepts: cluster, credentials and namespace.

use std::path::PathBuf;

use anyhow::Context as _;
use trierarch_client::kubeconfig;

use crate::bool_flag::BoolFlag as _;

/// Flags that may appear before or after any command.
#[derive(clap::Args, Clone, Debug, Default)]
#[command(next_help_heading = "Global flags")]
pub struct Globals {
    /// Path to the kubeconfig file [default: the files in KUBECONFIG, else ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Name of the kubeconfig context to use instead of the current context
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Name of the kubeconfig cluster to use
    #[arg(long, global = true, value_name = "NAME")]
    pub cluster: Option<String>,
    /// Name of the kubeconfig user to use (for create rolebinding: the user to bind)
    #[arg(long, global = true, value_name = "NAME")]
    pub user: Vec<String>,
    /// Namespace for this request [default: the context's namespace, else default]
    #[arg(short, long, global = true, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Address of the API server
    #[arg(short, long, global = true, value_name = "URL")]
    pub server: Option<String>,
    /// Bearer token for authentication to the API server
    #[arg(long, global = true, hide_short_help = true)]
    pub token: Option<String>,
    /// User to impersonate
    #[arg(long = "as", global = true, value_name = "USER", hide_short_help = true)]
    pub as_user: Option<String>,
    /// Group to impersonate (may be repeated)
    #[arg(long, global = true, value_name = "GROUP", hide_short_help = true)]
    pub as_group: Vec<String>,
    /// UID to impersonate
    #[arg(long, global = true, value_name = "UID", hide_short_help = true)]
    pub as_uid: Option<String>,
    /// Extra user attribute to impersonate, as KEY=VALUE (may be repeated)
    #[arg(long, global = true, value_name = "KEY=VALUE", hide_short_help = true)]
    pub as_user_extra: Vec<String>,
    /// Username for basic authentication to the API server
    #[arg(long, global = true, value_name = "NAME", hide_short_help = true)]
    pub username: Option<String>,
    /// Password for basic authentication to the API server
    #[arg(long, global = true, hide_short_help = true)]
    pub password: Option<String>,
    /// Server name to verify the server's certificate against [default: the server's host name]
    #[arg(long, global = true, value_name = "NAME", hide_short_help = true)]
    pub tls_server_name: Option<String>,
    /// Path to a PEM file with the CA certificates to trust
    #[arg(long, global = true, value_name = "FILE", hide_short_help = true)]
    pub certificate_authority: Option<String>,
    /// Path to a PEM file with the client certificate
    #[arg(long, global = true, value_name = "FILE", hide_short_help = true)]
    pub client_certificate: Option<String>,
    /// Path to a PEM file with the client certificate's private key
    #[arg(long, global = true, value_name = "FILE", hide_short_help = true)]
    pub client_key: Option<String>,
    /// Do not verify the server's certificate (insecure)
    #[arg(long, bool_flag(false), global = true, hide_short_help = true)]
    pub insecure_skip_tls_verify: bool,
    /// Timeout for a single request, such as 5s; 0 means no timeout
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        default_value = "0",
        hide_short_help = true
    )]
    pub request_timeout: String,
    /// Log level: 6 prints each request, 8 also prints request and response bodies
    #[arg(
        short,
        long = "v",
        global = true,
        value_name = "LEVEL",
        default_value_t = 0,
        hide_short_help = true
    )]
    pub verbosity: u8,
    /// Treat warnings from the server as errors
    #[arg(long, bool_flag(false), global = true, hide_short_help = true)]
    pub warnings_as_errors: bool,
    /// Directory for cached data; this kubectl caches nothing
    #[arg(long, global = true, value_name = "DIR", hide = true)]
    pub cache_dir: Option<String>,
    /// Do not request compressed responses; this kubectl never requests them
    #[arg(long, bool_flag(false), global = true, hide = true)]
    pub disable_compression: bool,
    /// Fail unless the server has the same version as this client
    #[arg(long, bool_flag(false), global = true, hide = true)]
    pub match_server_version: bool,
}

impl Globals {
    /// Returns the timeout for a single request, or zero for no timeout.
    ///
    /// # Errors
    /// Returns an error if `--request-timeout` is not a valid duration.
    pub fn parse_request_timeout(&self) -> anyhow::Result<std::time::Duration> {
        // A `Globals` that was not parsed by clap lacks the flag's default value.
        if self.request_timeout.is_empty() {
            Ok(std::time::Duration::ZERO)
        } else {
            trierarch_console::duration::parse_seconds_or_go(&self.request_timeout)
                .context("Invalid timeout value. Give seconds, or a duration such as 30s or 2m")
        }
    }
}

/// Returns the kubeconfig files to read: the one from `--kubeconfig`, else those in `KUBECONFIG`, else
/// `~/.kube/config`.
pub fn kubeconfig_paths(globals: &Globals) -> Vec<PathBuf> {
    globals
        .kubeconfig
        .clone()
        .map_or_else(kubeconfig::default_paths, |path| vec![path])
}

/// The value of `--insecure-skip-tls-verify` if the command line has one. [`Globals`] cannot tell an explicit `false`
/// from the default.
#[derive(Clone, Copy, Debug)]
pub struct GivenInsecure(pub Option<bool>);

impl clap::FromArgMatches for GivenInsecure {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let id = "insecure_skip_tls_verify";
        let is_given = matches.value_source(id) == Some(clap::parser::ValueSource::CommandLine);
        Ok(Self(is_given.then(|| matches.get_flag(id))))
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl clap::Args for GivenInsecure {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}
