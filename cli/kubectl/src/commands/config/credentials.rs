//! `config set-credentials`: static credentials, auth providers and exec plugins.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use trierarch_console::output::line;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::globals::Globals;

use super::entries::{entry, set_file_field, specified_fields, upsert_entry};

/// Arguments of `config set-credentials`.
#[derive(clap::Args, Debug, Default)]
pub struct Args {
    /// Name of the user entry
    name: String,
    /// Embed the client certificate and key files in the kubeconfig
    #[arg(long, bool_flag(false))]
    embed_certs: bool,
    /// Name of the auth provider, such as oidc
    #[arg(long, value_name = "NAME")]
    auth_provider: Option<String>,
    /// Setting of the auth provider; KEY- removes it (may be repeated)
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    auth_provider_arg: Vec<String>,
    /// Program that prints the credentials; its earlier arguments are removed
    #[arg(long, value_name = "PROGRAM")]
    exec_command: Option<String>,
    /// API version of the program's output, such as client.authentication.k8s.io/v1
    #[arg(long, value_name = "VERSION")]
    exec_api_version: Option<String>,
    /// Argument of the program (may be repeated)
    #[arg(long, value_name = "ARGUMENT", value_delimiter = ',')]
    exec_arg: Vec<String>,
    /// Environment variable of the program; KEY- removes it (may be repeated)
    #[arg(long, value_name = "KEY=VALUE")]
    exec_env: Vec<String>,
    /// Whether the program may read from the terminal
    #[arg(long, value_name = "MODE", value_parser = ["Never", "IfAvailable", "Always"])]
    exec_interactive_mode: Option<String>,
    /// Pass the cluster's address and CA to the program
    #[arg(long, optional_bool_flag())]
    exec_provide_cluster_info: Option<bool>,
}

/// Creates or modifies a user entry.
pub fn run(globals: &Globals, paths: &[PathBuf], merged: &Value, args: &Args) -> anyhow::Result<()> {
    let name = &args.name;
    let embed_certs = args.embed_certs;
    let is_set = |flag: &Option<String>| flag.as_ref().is_some_and(|text| !text.is_empty());
    ensure!(
        !embed_certs || is_set(&globals.client_certificate) || is_set(&globals.client_key),
        "you must specify a --client-certificate or --client-key to embed"
    );
    ensure!(
        !(is_set(&globals.token) && (is_set(&globals.username) || is_set(&globals.password))),
        "you cannot specify more than one authentication method at the same time: --token, --username/--password"
    );

    let mut fields = specified_fields([
        ("token", &globals.token),
        ("username", &globals.username),
        ("password", &globals.password),
    ]);
    set_file_field(
        &mut fields,
        "client-certificate",
        globals.client_certificate.as_ref(),
        embed_certs,
    )?;
    set_file_field(&mut fields, "client-key", globals.client_key.as_ref(), embed_certs)?;

    // A user has either a token or a password.
    if is_set(&globals.token) {
        fields.extend(["username", "password"].map(|field| (field.to_owned(), Value::Null)));
    } else if is_set(&globals.username) || is_set(&globals.password) {
        fields.insert("token".to_owned(), Value::Null);
    }

    let old = &entry(merged, "users", name).unwrap_or(&Value::Null)["user"];
    fields.insert(
        "auth-provider".to_owned(),
        auth_provider(old["auth-provider"].clone(), args)?,
    );
    fields.insert("exec".to_owned(), exec_plugin(old["exec"].clone(), args)?);
    upsert_entry(paths, "users", "user", name, fields)?;
    line(format!("User {name:?} set."))
}

fn auth_provider(mut provider: Value, args: &Args) -> anyhow::Result<Value> {
    if let Some(name) = &args.auth_provider
        && provider["name"] != *name
    {
        provider = json!({"name": name, "config": {}});
    }
    if !provider.is_object() || args.auth_provider_arg.is_empty() {
        return Ok(provider);
    }

    let mut settings = provider["config"].as_object().cloned().unwrap_or_default();
    for text in &args.auth_provider_arg {
        match change(text, "auth-provider-arg")? {
            (key, Some(value)) => settings.insert(key.to_owned(), json!(value)),
            (key, None) => settings.remove(key),
        };
    }
    provider["config"] = Value::Object(settings);
    Ok(provider)
}

fn exec_plugin(mut plugin: Value, args: &Args) -> anyhow::Result<Value> {
    if !plugin.is_object() {
        if args.exec_command.is_none() {
            return Ok(plugin);
        }
        plugin = json!({"env": null, "provideClusterInfo": false});
    }

    if let Some(command) = &args.exec_command {
        // In the file, a relative path would start at the file's directory.
        let path = if command.contains('/') {
            std::path::absolute(command)?
        } else {
            PathBuf::from(command)
        };
        plugin["command"] = json!(path.to_string_lossy());
        plugin["args"] = Value::Null;
    }
    for (field, value) in [
        ("apiVersion", json!(args.exec_api_version)),
        ("args", json!((!args.exec_arg.is_empty()).then_some(&args.exec_arg))),
        ("interactiveMode", json!(args.exec_interactive_mode)),
        ("provideClusterInfo", json!(args.exec_provide_cluster_info)),
    ] {
        if !value.is_null() {
            plugin[field] = value;
        }
    }

    if !args.exec_env.is_empty() {
        let mut variables = plugin["env"].as_array().cloned().unwrap_or_default();
        for text in &args.exec_env {
            let (name, value) = change(text, "exec-env")?;
            variables.retain(|variable| variable["name"] != name);
            variables.extend(value.map(|value| json!({"name": name, "value": value})));
        }
        plugin["env"] = Value::Array(variables);
    }
    Ok(plugin)
}

/// Parses `KEY=VALUE`, or `KEY-` for a removal.
fn change<'a>(text: &'a str, flag: &str) -> anyhow::Result<(&'a str, Option<&'a str>)> {
    match (text.split_once('='), text.strip_suffix('-')) {
        (Some((key, value)), _) if !key.is_empty() => Ok((key, Some(value))),
        (None, Some(key)) if !key.is_empty() => Ok((key, None)),
        _ => bail!("invalid {flag} format: {text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_program_loses_the_old_arguments() {
        let old = json!({"command": "old", "args": ["a"], "env": [{"name": "A", "value": "1"}]});
        assert_eq!(exec_plugin(old.clone(), &Args::default()).unwrap(), old);

        let args = Args {
            exec_command: Some("new".to_owned()),
            exec_env: vec!["A-".to_owned(), "B=2-".to_owned()],
            ..Args::default()
        };
        assert_eq!(
            exec_plugin(old, &args).unwrap(),
            json!({"command": "new", "args": null, "env": [{"name": "B", "value": "2-"}]})
        );
    }
}
