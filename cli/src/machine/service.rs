//! Implements `--service`: runs the same command as a systemd unit, which starts at boot and restarts when it exits.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use trierarch_client::JoinToken;
use trierarch_controlplane::identity::pki::write_private;
use trierarch_primitives::stored;

use super::{Instance, Role, config_file, options, trusted_proxies};

const CONFIG_DIR: &str = "/etc/trierarch";
/// The path of the packaged executable. The package installs the systemd units itself.
const PACKAGED_EXECUTABLE: &str = "/usr/bin/trierarch";
/// How long `--service` waits for readiness. A joining master must first copy the whole store.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The environment variables that `--service` saves for both roles, each with its spellings.
const PROXY_VARIABLES: &[&[&str]] = &[
    &["HTTP_PROXY", "http_proxy"],
    &["HTTPS_PROXY", "https_proxy"],
    &["ALL_PROXY", "all_proxy"],
    &["NO_PROXY", "no_proxy"],
];
/// The environment variables that `--service` also saves for an agent.
const AGENT_VARIABLES: &[&[&str]] = &[
    &[trusted_proxies::HEADERS_VARIABLE],
    &[trusted_proxies::PROTOCOL_VARIABLE],
    &["TRIERARCH_NO_FIREWALL_RULES"],
    &[trierarch_network::wireguard::USERSPACE_VARIABLE],
    &[crate::registries::FILE_VARIABLE],
    &["TRIERARCH_INGRESS_ACCESS_LOG"],
];

/// Returns whether one of our systemd units started this process.
pub fn is_started_by_unit() -> bool {
    std::env::var_os("TRIERARCH_SERVICE").is_some()
}

/// Whether systemd is powering off, halting or rebooting the machine.
pub fn is_machine_shutting_down() -> bool {
    // The exit code is 0 only for the state `running`.
    Command::new("systemctl")
        .arg("is-system-running")
        .output()
        .is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
}

fn unit_name(role: Role) -> String {
    format!("trierarch-{}.service", role.command_name())
}

fn generated_unit_path(role: Role) -> PathBuf {
    Path::new("/etc/systemd/system").join(unit_name(role))
}

fn settings_file(role: Role, extension: &str) -> PathBuf {
    Path::new(CONFIG_DIR)
        .join(role.command_name())
        .with_extension(extension)
}

/// Checks that this process's command line can be installed as a service. `paths` are the paths that it refers to.
///
/// # Errors
/// Fails if the user is not root, the host does not run systemd, or a path is relative.
pub fn check(role: Role, paths: &[&Path]) -> anyhow::Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "--service needs root. Try: sudo trierarch {} ...",
        role.command_name()
    );
    ensure!(
        Path::new("/run/systemd/system").is_dir(),
        "this machine does not run systemd: omit --service and start the command from your init system"
    );
    if let Some(path) = paths.iter().find(|path| path.is_relative()) {
        bail!(
            "--service needs absolute paths: specify {} as an absolute path",
            path.display()
        );
    }
    Ok(())
}

/// Installs this process's command line as a service, starts it, and waits until the instance is ready.
///
/// # Errors
/// Fails if the service fails or is not ready in time; the error includes the last lines of its log. If a newly
/// installed service fails, it is uninstalled. A service that is only slow keeps running.
pub fn install(instance: &Instance, token: Option<&JoinToken>) -> anyhow::Result<()> {
    let role = instance.role;
    let saved = stored::read(&settings_file(role, "env"), |bytes| String::from_utf8(bytes.to_vec()))?;
    let is_new = saved.is_none();
    let saved = saved.unwrap_or_default();
    let variables = unit_variables(role, &saved, |name| std::env::var(name).ok())?;
    let mut options = service_options(options::for_next_start().into_iter().skip(1));
    // The unit reads the configuration file at each start, but ignores `init` in it.
    options.extend(config_file::has_set("init").then(|| "--init".to_owned()));
    let saves_token = !config_file::has_set("token") && !config_file::has_set("token-file");
    if saves_token && (token.is_some() || settings_file(role, "token").exists()) {
        options.push(format!("--token-file={}", settings_file(role, "token").display()));
    }
    write(
        &settings_file(role, "env"),
        &(environment(&options)? + variables.as_str()),
    )?;
    if let Some(token) = token.filter(|_| saves_token) {
        write(&settings_file(role, "token"), &format!("{token}\n"))?;
    }
    install_unit_file(role)?;
    let since = format!("--since=@{}", jiff::Timestamp::now().as_second());
    systemctl(&["enable", &unit_name(role)])?;
    systemctl(&["restart", &unit_name(role)])?;
    eprintln!("Waiting for {} ...", unit_name(role));
    let outcome = crate::invocation::block_on(async {
        Ok(tokio::time::timeout(START_TIMEOUT, wait_until_ready(instance)).await)
    })?;
    let log = || log(role, &[&since, "--lines=10"]).unwrap_or_default();
    match outcome {
        Ok(Ok(())) => {
            // Drop `--init`: a master whose disk is missing at a later start must not create a second cluster.
            options.retain(|option| option != "--init");
            write(
                &settings_file(role, "env"),
                &(environment(&options)? + variables.as_str()),
            )
        }
        Ok(Err(error)) => {
            if is_new {
                remove(role)?;
            }
            bail!("{error:#}:\n{}", log())
        }
        Err(_elapsed) => bail!(
            "{} is not ready after {} s, but is still running:\n{}",
            unit_name(role),
            START_TIMEOUT.as_secs(),
            log()
        ),
    }
}

/// Stops the service and removes the files that [`install`] wrote.
///
/// # Errors
/// Fails if `systemctl` fails or a file cannot be removed.
pub fn remove(role: Role) -> anyhow::Result<()> {
    if !settings_file(role, "env").exists() {
        return Ok(());
    }
    systemctl(&["disable", "--now", &unit_name(role)])?;
    [
        settings_file(role, "env"),
        settings_file(role, "token"),
        settings_file(role, "s3"),
        generated_unit_path(role),
    ]
    .iter()
    .try_for_each(|path| crate::cluster::teardown::remove(path))?;
    let _removed_if_empty = std::fs::remove_dir(CONFIG_DIR);
    systemctl(&["daemon-reload"]).map(drop)
}

/// Returns the service's log, filtered by the `journalctl` options in `selection`.
///
/// # Errors
/// Fails if `journalctl` fails.
pub fn log(role: Role, selection: &[&str]) -> anyhow::Result<String> {
    command_output(
        "journalctl",
        &[&["--unit", &unit_name(role), "--output=cat"], selection].concat(),
    )
}

/// Returns the unit as the package installs it.
pub fn unit_text(role: Role) -> &'static str {
    match role {
        Role::Server => include_str!("../../package/trierarch-server.service"),
        Role::Agent => include_str!("../../package/trierarch-agent.service"),
    }
}

fn install_unit_file(role: Role) -> anyhow::Result<()> {
    let program = std::env::current_exe()?;
    let path = generated_unit_path(role);
    if program == Path::new(PACKAGED_EXECUTABLE) && Path::new("/usr/lib/systemd/system").join(unit_name(role)).exists()
    {
        return Ok(());
    }
    let text = unit_text(role).replace(
        PACKAGED_EXECUTABLE,
        &quote_argument(&program.to_string_lossy())?.replace('%', "%%"),
    );
    std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    systemctl(&["daemon-reload"]).map(drop)
}

async fn wait_until_ready(instance: &Instance) -> anyhow::Result<()> {
    let unit = unit_name(instance.role);
    let main_pid = || systemctl(&["show", "--property=MainPID", "--value", &unit]);
    let initial_pid = main_pid()?;
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    loop {
        ticker.tick().await;
        let is_ready = instance
            .process()
            .is_some_and(|process| process.pid.to_string() == initial_pid)
            && is_ready(instance).await.unwrap_or(false);
        ensure!(initial_pid != "0" && main_pid()? == initial_pid, "{unit} has failed");
        if is_ready {
            return Ok(());
        }
    }
}

async fn is_ready(instance: &Instance) -> anyhow::Result<bool> {
    let client = instance.client().await?;
    if instance.role == Role::Server {
        // The controllers create the default ServiceAccount once a leader is elected; pods cannot be created before
        // that.
        return Ok(client
            .get::<Value>("/api/v1/namespaces/default/serviceaccounts/default")
            .await
            .is_ok());
    }
    let node: Value = client.get(&format!("/api/v1/nodes/{}", instance.name)).await?;
    let has = |list: &str, kind: &str, field: &str, value: &str| {
        node["status"][list]
            .as_array()
            .into_iter()
            .flatten()
            .any(|entry| entry["type"] == kind && entry[field] == value)
    };
    Ok(has("conditions", "Ready", "status", "True")
        && has("addresses", "InternalIP", "address", &instance.address.to_string()))
}

/// Returns the command line without `--service` and without the token, which every user could read in the process list.
fn service_options(words: impl Iterator<Item = String>) -> Vec<String> {
    options::without(words, &["--service"], &["--token", "--token-file"])
}

/// Saves the `AWS_*` environment variables for the unit. If none are set, the previously saved ones remain.
///
/// # Errors
/// Fails if the file cannot be written or a value contains characters that a unit does not accept.
pub fn save_aws_environment() -> anyhow::Result<()> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let line = |(name, value): (String, String)| {
        Ok(format!(
            "{}={}\n",
            quote_argument(&name)?,
            quote_argument(&value).ok().context(format!("cannot save ${name}"))?
        ))
    };
    let text: String = variables
        .filter(|(name, _)| name.starts_with("AWS_"))
        .map(line)
        .collect::<anyhow::Result<_>>()?;
    if text.is_empty() {
        Ok(())
    } else {
        write(&settings_file(Role::Server, "s3"), &text)
    }
}

/// Renders the unit's environment file.
///
/// See `EnvironmentFile=` in systemd.exec(5) (single quotes preserve every character) and "Command lines" in
/// systemd.service(5) (`$NAME` is split at whitespace, and quotes are respected).
fn environment(options: &[String]) -> anyhow::Result<String> {
    let words: Vec<String> = options
        .iter()
        .map(|option| quote_argument(option))
        .collect::<anyhow::Result<_>>()?;
    Ok(format!("OPTIONS='{}'\n", words.join(" ")))
}

/// Returns the lines for the environment variables that the unit must not lose. A variable that is not set keeps its
/// line in the `saved` environment file.
fn unit_variables(role: Role, saved: &str, variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<String> {
    let own = if role == Role::Agent { AGENT_VARIABLES } else { &[] };
    let mut lines = Vec::new();
    for spellings in own.iter().chain(PROXY_VARIABLES) {
        // A saved line must not override a new value in the other spelling.
        let is_set = spellings.iter().any(|name| variable(name).is_some());
        for name in *spellings {
            let prefix = format!("{name}=");
            if let Some(value) = variable(name) {
                // The error does not quote the value, which may hold a password.
                let value = quote_argument(&value).ok().with_context(|| {
                    format!("cannot save ${name}: it must not contain quotes, backslashes or control characters")
                })?;
                lines.push(format!("{prefix}{value}\n"));
            } else if !is_set && let Some(line) = saved.lines().rfind(|line| line.starts_with(prefix.as_str())) {
                lines.push(format!("{line}\n"));
            }
        }
    }
    Ok(lines.concat())
}

fn quote_argument(text: &str) -> anyhow::Result<String> {
    let is_special = |character: char| character.is_control() || "'\"\\\u{fffd}".contains(character);
    ensure!(
        !text.contains(is_special),
        "service options must not contain quotes, backslashes or control characters: {text:?}"
    );
    Ok(if text.is_empty() || text.contains(' ') {
        format!("\"{text}\"")
    } else {
        text.to_owned()
    })
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    write_private(path, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))
}

fn systemctl(args: &[&str]) -> anyhow::Result<String> {
    command_output("systemctl", args)
}

fn command_output(program: &str, args: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program)
        .args(args)
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} {}: {}",
        args.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment_for(words: &[&str]) -> anyhow::Result<String> {
        environment(&service_options(words.iter().map(|word| (*word).to_owned())))
    }

    #[test]
    fn an_agents_variables_are_saved_and_kept() {
        let saved = "OPTIONS=''\nTRIERARCH_NO_FIREWALL_RULES=1\nTRIERARCH_PRIVATE_REGISTRY=/old";
        let lines = unit_variables(Role::Agent, saved, |name| {
            name.ends_with("REGISTRY").then(|| "/new".to_owned())
        });
        assert_eq!(
            lines.unwrap(),
            "TRIERARCH_NO_FIREWALL_RULES=1\nTRIERARCH_PRIVATE_REGISTRY=/new\n"
        );
    }

    #[test]
    fn both_roles_keep_the_proxy_settings() {
        let saved = "OPTIONS=''\nHTTPS_PROXY=http://old\nNO_PROXY=.example.org\n";
        let proxy = |value: &'static str| move |name: &str| (name == "https_proxy").then(|| value.to_owned());
        for role in [Role::Server, Role::Agent] {
            assert_eq!(
                unit_variables(role, saved, proxy("http://new")).unwrap(),
                "https_proxy=http://new\nNO_PROXY=.example.org\n"
            );
            let error = unit_variables(role, saved, proxy("http://user:it's-secret@new")).unwrap_err();
            assert!(!format!("{error:#}").contains("secret"), "{error:#}");
        }
    }

    #[test]
    fn a_service_gets_every_option_but_the_token() {
        let words = [
            "--service",
            "--token",
            "a",
            "--service-cidr=10.0.0.0/16",
            "--token=b",
            "--data-dir",
            "/my $disk",
            "--token-file",
            "c",
        ];
        assert_eq!(
            environment_for(&words).unwrap(),
            "OPTIONS='--service-cidr=10.0.0.0/16 --data-dir \"/my $disk\"'\n"
        );
    }

    #[test]
    fn an_option_cannot_inject_another_setting() {
        for name in ["a'", "a\nPATH=b", "a\" --init", "a\\"] {
            assert!(environment_for(&["--name", name]).is_err(), "{name}");
        }
    }
}
