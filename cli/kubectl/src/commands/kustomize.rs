//! `kustomize`: builds a kustomization with the Kustomize that is installed.

use trierarch_console::output::emit;
use trierarch_session::bool_flag::BoolFlag as _;

/// Arguments of `kustomize`.
#[derive(clap::Args, Debug)]
#[command(after_help = "This command runs kustomize from the PATH, or else the Kustomize of a real kubectl.")]
pub struct Args {
    /// Directory or Git URL that has a kustomization.yaml
    #[arg(value_name = "DIR", default_value = ".")]
    target: String,
    /// File or directory to write to, instead of standard output
    #[arg(short, long, value_name = "PATH")]
    output: Option<String>,
    /// Pass LoadRestrictionsNone to allow files outside the kustomization's directory
    #[arg(long)]
    load_restrictor: Option<String>,
    /// Order of the objects: legacy or none
    #[arg(long, hide = true)]
    reorder: Option<String>,
    /// Render the Helm charts that the kustomization lists
    #[arg(long, bool_flag(false))]
    enable_helm: bool,
    /// Helm program to run [default: helm]
    #[arg(long)]
    helm_command: Option<String>,
    /// API version that charts see as available (may be repeated)
    #[arg(long)]
    helm_api_versions: Vec<String>,
    /// Kubernetes version that charts see
    #[arg(long)]
    helm_kube_version: Option<String>,
    /// Show Helm's debug messages
    #[arg(long, bool_flag(false))]
    helm_debug: bool,
    /// Allow plug-ins and functions to run
    #[arg(long, bool_flag(false))]
    enable_alpha_plugins: bool,
    /// Run the containers of functions with your user and group IDs
    #[arg(long, bool_flag(false))]
    as_current_user: bool,
    /// Environment variable for functions (may be repeated)
    #[arg(short, long)]
    env: Vec<String>,
    /// Mount for the containers of functions (may be repeated)
    #[arg(long)]
    mount: Vec<String>,
    /// Connect the functions that request it to the network
    #[arg(long, bool_flag(false))]
    network: bool,
    /// Docker network for functions [default: bridge]
    #[arg(long)]
    network_name: Option<String>,
}

/// Runs `kubectl kustomize`.
///
/// # Errors
/// Returns an error if Kustomize is not installed or fails.
pub fn run(args: Args) -> anyhow::Result<()> {
    // Only the flags that were given are passed on, because older versions of Kustomize lack some.
    let mut flags = Vec::new();
    for (name, is_set) in [
        ("enable-helm", args.enable_helm),
        ("helm-debug", args.helm_debug),
        ("enable-alpha-plugins", args.enable_alpha_plugins),
        ("as-current-user", args.as_current_user),
        ("network", args.network),
    ] {
        flags.extend(is_set.then(|| format!("--{name}")));
    }
    for (name, values) in [
        ("output", args.output.as_slice()),
        ("load-restrictor", args.load_restrictor.as_slice()),
        ("reorder", args.reorder.as_slice()),
        ("helm-command", args.helm_command.as_slice()),
        ("helm-api-versions", args.helm_api_versions.as_slice()),
        ("helm-kube-version", args.helm_kube_version.as_slice()),
        ("env", args.env.as_slice()),
        ("mount", args.mount.as_slice()),
        ("network-name", args.network_name.as_slice()),
    ] {
        flags.extend(values.iter().map(|value| format!("--{name}={value}")));
    }

    emit(&trierarch_session::kustomize::build(&args.target, &flags)?)
}
