//! `create secret generic|tls|docker-registry`.

use anyhow::bail;
use base64::Engine as _;
use serde_json::{Value, json};
use trierarch_client::ClientIdentity;
use trierarch_session::bool_flag::BoolFlag as _;

use super::Common;
use super::sources::{self, SourceArgs};

/// Arguments of `create secret`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    kind: Kind,
}

#[derive(clap::Subcommand, Debug)]
enum Kind {
    /// Create a Secret from files, directories or literal values
    Generic {
        /// Name of the Secret
        name: String,
        #[command(flatten)]
        sources: SourceArgs,
        /// Type of the Secret [default: Opaque]
        #[arg(long = "type")]
        kind: Option<String>,
        #[command(flatten)]
        common: Common,
    },
    /// Create a TLS Secret from a certificate and its private key
    Tls {
        /// Name of the Secret
        name: String,
        /// Path of the PEM-encoded certificate
        #[arg(long)]
        cert: String,
        /// Path of the PEM-encoded private key
        #[arg(long)]
        key: String,
        /// Append a hash of the content to the name
        #[arg(long, bool_flag(false))]
        append_hash: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Create a Secret with credentials for an image registry
    DockerRegistry {
        /// Name of the Secret
        name: String,
        /// Address of the registry
        #[arg(long, default_value = "https://index.docker.io/v1/")]
        docker_server: String,
        /// User name for the registry
        #[arg(long, default_value = "")]
        docker_username: String,
        /// Password for the registry
        #[arg(long, default_value = "")]
        docker_password: String,
        /// Email address for the registry
        #[arg(long, default_value = "")]
        docker_email: String,
        /// Path of a Docker config.json to use instead of the --docker-* flags
        #[arg(long)]
        from_file: Vec<String>,
        /// Append a hash of the content to the name
        #[arg(long, bool_flag(false))]
        append_hash: bool,
        #[command(flatten)]
        common: Common,
    },
}

/// Returns the flags shared by all `create` subcommands.
pub fn common(args: &Args) -> &Common {
    match &args.kind {
        Kind::Generic { common, .. } | Kind::Tls { common, .. } | Kind::DockerRegistry { common, .. } => common,
    }
}

/// Builds the Secret.
///
/// # Errors
/// Returns an error if a required flag is missing, or if the data is invalid or cannot be read.
pub fn object(args: &Args) -> anyhow::Result<Value> {
    let mut object = without_hash(args)?;
    let append_hash = match &args.kind {
        Kind::Generic { sources, .. } => sources.append_hash,
        Kind::Tls { append_hash, .. } | Kind::DockerRegistry { append_hash, .. } => *append_hash,
    };

    if append_hash {
        super::hash::append(&mut object);
    }
    Ok(object)
}

fn without_hash(args: &Args) -> anyhow::Result<Value> {
    let secret = |name: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
    match &args.kind {
        Kind::Generic {
            name, sources, kind, ..
        } => {
            let mut object = secret(name);
            let data = sources.read("Secret")?;
            if !data.is_empty() {
                object["data"] = sources::secret_data(&data);
            }
            if let Some(kind) = kind {
                object["type"] = json!(kind);
            }
            Ok(object)
        }
        Kind::Tls { name, cert, key, .. } => {
            let read = |path: &str| match std::fs::read_to_string(path) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    bail!("open {path}: no such file or directory")
                }
                outcome => Ok(outcome?),
            };
            let (certificate, key) = (read(cert)?, read(key)?);
            if let Err(error) = ClientIdentity::from_pem(&certificate, &key) {
                bail!("tls: {error}");
            }
            let data = [
                ("tls.crt".to_owned(), certificate.into_bytes()),
                ("tls.key".to_owned(), key.into_bytes()),
            ]
            .into();
            let mut object = secret(name);
            object["type"] = json!("kubernetes.io/tls");
            object["data"] = sources::secret_data(&data);
            Ok(object)
        }
        Kind::DockerRegistry {
            name,
            docker_server,
            docker_username,
            docker_password,
            docker_email,
            from_file,
            ..
        } => {
            if from_file.len() > 1
                || (from_file.len() == 1
                    && [docker_username, docker_password, docker_email]
                        .iter()
                        .any(|text| !text.is_empty()))
            {
                bail!(
                    "--from-file cannot be repeated or combined with --docker-username, --docker-password or --docker-email"
                );
            }
            let config = match from_file.first() {
                Some(source) => std::fs::read(source.strip_prefix(".dockerconfigjson=").unwrap_or(source))?,
                None => {
                    if docker_username.is_empty() || docker_password.is_empty() || docker_server.is_empty() {
                        bail!(
                            "either --from-file or the combination of --docker-username, --docker-password and --docker-server is required"
                        );
                    }
                    docker_config(docker_server, docker_username, docker_password, docker_email).into_bytes()
                }
            };
            let mut object = secret(name);
            object["type"] = json!("kubernetes.io/dockerconfigjson");
            object["data"] = sources::secret_data(&[(".dockerconfigjson".to_owned(), config)].into());
            Ok(object)
        }
    }
}

/// Builds a Docker `config.json`. The fields are in the order that Go writes them, because users compare the bytes with
/// upstream kubectl's output.
fn docker_config(server: &str, user: &str, password: &str, email: &str) -> String {
    let auth = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    let email = if email.is_empty() {
        String::new()
    } else {
        format!(",\"email\":{}", json!(email))
    };
    format!(
        "{{\"auths\":{{{}:{{\"username\":{},\"password\":{}{email},\"auth\":{}}}}}}}",
        json!(server),
        json!(user),
        json!(password),
        json!(auth)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_credentials_are_a_docker_config() {
        let text = docker_config("https://r/", "u", "p", "");
        assert_eq!(
            text,
            "{\"auths\":{\"https://r/\":{\"username\":\"u\",\"password\":\"p\",\"auth\":\"dTpw\"}}}"
        );
        assert!(serde_json::from_str::<Value>(&text).is_ok());
    }
}
