//! `trierarch backup target`: adds, lists and removes the repositories that hold backups.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::Method;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde_json::{Value, json};
use trierarch_api::backups::{self, CA_KEY, PASSWORD_KEY, S3_KEYS, SECRET_NAMESPACE};
use trierarch_api::failures::WRONG_PASSWORD;
use trierarch_api::json::{at, has, items, or, str_field, texts};
use trierarch_api::names::dns_label;
use trierarch_client::{PatchKind, Request};
use trierarch_console::output::{emit, note};
use trierarch_console::text_file;
use trierarch_session::{Session, escape};

use super::routes::{self, collection, find};
use crate::output::{say, table};

/// How often, and at which interval, a new kind is requested until it is served.
const SERVING_ATTEMPTS: u32 = 300;
const SERVING_PAUSE: Duration = Duration::from_millis(100);

/// Returns the value of an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(clap::Subcommand, Debug)]
pub(super) enum Action {
    /// Add a target, or change its credentials. A repository is created if the location has none
    Add(AddArgs),
    /// List the targets
    #[command(alias = "ls")]
    List,
    /// Remove a target and its password from the cluster. The repository stays
    #[command(alias = "rm")]
    Remove {
        /// Name of the target
        #[arg(value_parser = parse_label)]
        name: String,
    },
}

#[derive(clap::Args, Debug)]
#[command(after_help = "\
For S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.
If the target exists, the settings that you leave out stay as they are.")]
pub(super) struct AddArgs {
    /// Name of the target
    #[arg(value_parser = parse_label)]
    name: String,
    /// A directory that all machines share, s3://BUCKET/PREFIX, or s3:URL/BUCKET/PREFIX
    location: String,
    /// File with the repository's password [default: generate a password and print it]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// File with the CA certificates of the S3 server
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The namespaces that may use the target [default: all]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = parse_label)]
    namespaces: Vec<String>,
}

/// The change of one field of an object, with what is needed to take it back.
struct Write {
    collection: String,
    object: Value,
    field: &'static str,
    former: Option<Value>,
}

pub(super) async fn run(session: &Session, action: &Action) -> anyhow::Result<()> {
    ensure!(
        !session.namespace_given || matches!(action, Action::List),
        "a target belongs to the whole cluster: leave out --namespace, and restrict its use with --namespaces"
    );
    match action {
        Action::Add(args) => Box::pin(add(session, args)).await,
        Action::List => Box::pin(show(session)).await,
        Action::Remove { name } => Box::pin(remove(session, name)).await,
    }
}

fn parse_label(text: &str) -> Result<String, String> {
    dns_label(text).pop().map_or_else(|| Ok(text.to_owned()), Err)
}

fn targets() -> String {
    collection(None, &backups::TARGETS.resource)
}

fn secrets() -> String {
    format!("/api/v1/namespaces/{SECRET_NAMESPACE}/secrets")
}

fn own_secret(target: &str) -> String {
    format!("backup-target-{target}")
}

fn region(environment: Environment<'_>) -> Option<String> {
    environment("AWS_REGION").or_else(|| environment("AWS_DEFAULT_REGION"))
}

/// Returns a location in restic's form. `s3://BUCKET/PREFIX` means the same as in `--backup-to`.
fn location(text: &str, environment: Environment<'_>) -> anyhow::Result<String> {
    let bucket = text
        .split_once("://")
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3"));
    let Some((_, path)) = bucket else {
        ensure!(
            text.starts_with('/') || text.starts_with("s3:"),
            "{text:?} is neither an absolute path nor s3://BUCKET/PREFIX"
        );
        return Ok(text.to_owned());
    };
    ensure!(!path.is_empty() && !path.starts_with('/'), "{text:?} names no bucket");
    let endpoint = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
        .into_iter()
        .find_map(environment)
        .or_else(|| Some(format!("https://s3.{}.amazonaws.com", region(environment)?)))
        .with_context(|| format!("{text} needs AWS_REGION or AWS_ENDPOINT_URL in the environment"))?;
    Ok(format!(
        "s3:{}/{}",
        endpoint.trim_end_matches('/'),
        path.trim_end_matches('/')
    ))
}

/// Returns the S3 keys of the Secret as a merge patch. New credentials replace all former ones.
fn credentials(environment: Environment<'_>) -> anyhow::Result<Value> {
    let mut data = json!({});
    match ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(environment) {
        [None, None] => return Ok(data),
        [Some(_), Some(_)] => {}
        _ => bail!("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
    }
    for key in S3_KEYS {
        match key {
            "AWS_DEFAULT_REGION" if region(environment).is_none() => {}
            "AWS_DEFAULT_REGION" => data[key] = json!(region(environment).map(|value| STANDARD.encode(value))),
            _ => data[key] = json!(environment(key).map(|value| STANDARD.encode(value))),
        }
    }
    Ok(data)
}

/// Reads a file as restic reads a password file: without a byte order mark and the surrounding white space.
fn read_trimmed(path: &Path) -> anyhow::Result<String> {
    let text = text_file::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(!text.trim().is_empty(), "{} is empty", path.display());
    Ok(text.trim().to_owned())
}

fn generate_password() -> anyhow::Result<String> {
    let mut bytes = [0; 24];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.ok().context("cannot generate a password")?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

async fn add(session: &Session, args: &AddArgs) -> anyhow::Result<()> {
    let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let (name, location) = (&args.name, location(&args.location, &environment)?);
    let is_s3 = location.starts_with("s3:");
    ensure!(
        is_s3 || args.ca_file.is_none(),
        "--ca-file applies only to S3, but {location} is a directory"
    );
    let mut data = if is_s3 { credentials(&environment)? } else { json!({}) };
    for (key, file) in [(PASSWORD_KEY, &args.password_file), (CA_KEY, &args.ca_file)] {
        if let Some(file) = file {
            data[key] = json!(STANDARD.encode(read_trimmed(file)?));
        }
    }
    let former_target = find(session, &format!("{}/{name}", targets())).await?;
    let named = former_target
        .as_ref()
        .map_or("", |target| at(target, "/spec/secretName"));
    let secret_name = or(named, &own_secret(name)).to_owned();
    let former_secret = find(session, &format!("{}/{}", secrets(), escape(&secret_name))).await?;
    let is_known =
        |key: &str| has(&data, key) || former_secret.as_ref().is_some_and(|secret| has(&secret["data"], key));
    ensure!(
        !is_s3 || is_known("AWS_ACCESS_KEY_ID"),
        "{location} needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment"
    );
    let needs_password = !is_known(PASSWORD_KEY);
    Box::pin(install(session)).await?;
    if needs_password {
        // It is printed before it is used, so that no interruption leaves a repository with an unknown password.
        let password = generate_password()?;
        say(format!("Password: {password}"))?;
        note(
            "Warning: Save this password outside the cluster. It is not shown again, and the backups are lost without it.",
        );
        data[PASSWORD_KEY] = json!(STANDARD.encode(password));
    }
    let mut spec = json!({"location": location, "secretName": secret_name});
    if !args.namespaces.is_empty() {
        spec["namespaces"] = json!(args.namespaces);
    }
    let outcome = if former_target.is_some() {
        "configured"
    } else {
        "created"
    };
    let writes = [
        Write {
            collection: secrets(),
            object: json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": secret_name}, "data": data}),
            field: "data",
            former: former_secret,
        },
        Write {
            collection: targets(),
            object: json!({
                "apiVersion": format!("{}/{}", backups::GROUP, backups::VERSION), "kind": "BackupTarget",
                "metadata": {"name": name}, "spec": spec,
            }),
            field: "spec",
            former: former_target,
        },
    ];
    match Box::pin(write_and_open(session, name, &writes)).await {
        Err(error) if needs_password => Err(anyhow!(with_void_password(&format!("{error:#}")))),
        result => result.and_then(|()| say(format!("backuptarget/{name} {outcome}"))),
    }
}

/// Adds to a failure what it means for the generated password. After a failure such as a lost connection, a new repository
/// may have that password.
fn with_void_password(failure: &str) -> String {
    let reason = if WRONG_PASSWORD.is_in(failure) {
        "because the location already has a repository"
    } else {
        "unless this attempt created a repository before it failed"
    };
    format!("{failure}\nThe password printed above is void, {reason}. Do not replace a saved password with it.")
}

/// Makes the writes and opens the repository. If that fails, the writes are taken back.
async fn write_and_open(session: &Session, name: &str, writes: &[Write]) -> anyhow::Result<()> {
    let mut applied = Vec::new();
    let attempt = async {
        for write in writes {
            let result = write.apply(session).await;
            // A refused write has changed nothing, and its object may belong to another run of this command.
            if !matches!(result, Err(trierarch_client::Error::Api(_))) {
                applied.push(write);
            }
            result?;
        }
        let path = format!("{}/{name}/open", backups::TARGETS_PATH);
        let request = Request::json(Method::POST, path, &json!({}));
        routes::follow(session, request, "the repository may have been created").await
    };
    let Err(error) = Box::pin(attempt).await else {
        return Ok(());
    };
    for write in applied.into_iter().rev() {
        if let Err(failure) = Box::pin(write.revert(session)).await {
            bail!(
                "{error:#}\nThe change of {} could not be taken back: {failure}",
                write.path()
            );
        }
    }
    let is_new = writes.last().is_some_and(|write| write.former.is_none());
    Err(error.context(if is_new {
        "the target was not added"
    } else {
        "the target keeps its former settings"
    }))
}

impl Write {
    fn path(&self) -> String {
        format!("{}/{}", self.collection, escape(at(&self.object, "/metadata/name")))
    }

    async fn apply(&self, session: &Session) -> Result<Value, trierarch_client::Error> {
        if self.former.is_some() {
            return session.client.patch(&self.path(), PatchKind::Merge, &self.object).await;
        }
        let mut object = self.object.clone();
        if let Some(fields) = object[self.field].as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        session.client.create(&self.collection, &object).await
    }

    async fn revert(&self, session: &Session) -> Result<(), trierarch_client::Error> {
        let result = match &self.former {
            Some(former) => {
                session
                    .client
                    .patch(&self.path(), PatchKind::Merge, &self.reverse(former))
                    .await
            }
            None => session.client.delete(&self.path(), None).await,
        };
        match result {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the merge patch that gives the written keys their former values.
    fn reverse(&self, former: &Value) -> Value {
        let mut patch = json!({});
        patch[self.field] = json!({});
        for (key, _) in trierarch_api::json::members(&self.object, self.field) {
            patch[self.field][key] = former[self.field][key].clone();
        }
        patch
    }
}

/// Applies the kinds and roles that backups need, and waits until the kinds are served.
async fn install(session: &Session) -> anyhow::Result<()> {
    for object in backups::installation() {
        let (version, name) = (str_field(&object, "apiVersion"), at(&object, "/metadata/name"));
        let resource = str_field(&object, "kind").to_lowercase() + "s";
        let path = format!("/apis/{version}/{resource}/{name}?fieldManager=trierarch-backup&force=true");
        let applied = session.client.patch::<Value>(&path, PatchKind::Apply, &object).await;
        applied.with_context(|| format!("cannot install {name}"))?;
    }
    let mut attempts = 0..SERVING_ATTEMPTS;
    for kind in [backups::TARGETS, backups::SCHEDULES, backups::RESTORES] {
        let path = collection(None, &kind.resource) + "?limit=1";
        while find(session, &path).await?.is_none() {
            ensure!(
                attempts.next().is_some(),
                "the server does not serve {} yet: try again",
                kind.resource
            );
            tokio::time::sleep(SERVING_PAUSE).await;
        }
    }
    Ok(())
}

async fn show(session: &Session) -> anyhow::Result<()> {
    let found = find(session, &targets()).await?.unwrap_or_default();
    if items(&found, "items").next().is_none() {
        note("The cluster has no backup target. Add one with `trierarch backup target add`.");
        return Ok(());
    }
    let row = |target: &Value| {
        let namespaces = Vec::from_iter(texts(&target["spec"], "namespaces")).join(",");
        let is_opened = !at(target, "/status/repositoryId").is_empty();
        [
            at(target, "/metadata/name"),
            at(target, "/spec/location"),
            or(&namespaces, "<all>"),
            or(
                at(target, "/status/error"),
                if is_opened { "ready" } else { "not opened yet" },
            ),
        ]
        .map(str::to_owned)
    };
    emit(&table(
        "NAME\tLOCATION\tNAMESPACES\tSTATE",
        items(&found, "items").map(row),
    ))
}

async fn remove(session: &Session, name: &str) -> anyhow::Result<()> {
    let path = format!("{}/{name}", targets());
    let target = find(session, &path).await?;
    let target = target.with_context(|| format!("no backup target is named {name:?}"))?;
    session.client.delete(&path, None).await?;
    say(format!("backuptarget/{name} removed"))?;
    note(format!(
        "The repository at {} stays as it is.",
        at(&target, "/spec/location")
    ));
    // A Secret that this command has not created, or that another target uses, stays.
    let secret = own_secret(name);
    let uses_secret = |target: &Value| at(target, "/spec/secretName") == secret;
    let others = find(session, &targets()).await?.unwrap_or_default();
    if uses_secret(&target) && !items(&others, "items").any(uses_secret) {
        match session.client.delete(&format!("{}/{secret}", secrets()), None).await {
            Err(error) if error.is_not_found() => {}
            Err(error) => bail!("cannot delete the Secret {secret} in {SECRET_NAMESPACE}: {error}"),
            Ok(_) => note(format!(
                "Warning: The password was removed with the target, and the backups cannot be read without it. If you \
                 have not saved it, run `trierarch undo secret/{secret} -n {SECRET_NAMESPACE}` now."
            )),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(text: &'static str) -> impl Fn(&str) -> Option<String> {
        move |name| {
            let mut pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
        }
    }

    #[test]
    fn locations_are_converted_to_the_form_of_restic() {
        for (text, variables, expected) in [
            ("/mnt/backups", "", Some("/mnt/backups")),
            ("backups", "", None),
            ("gs://bucket", "", None),
            ("s3:http://s3.test/b", "", Some("s3:http://s3.test/b")),
            (
                "s3://b/p/",
                "AWS_ENDPOINT_URL=http://s3.test/",
                Some("s3:http://s3.test/b/p"),
            ),
            (
                "S3://b",
                "AWS_REGION=eu-west-1",
                Some("s3:https://s3.eu-west-1.amazonaws.com/b"),
            ),
            ("s3://b", "", None),
            ("s3:///p", "AWS_REGION=eu-west-1", None),
        ] {
            assert_eq!(
                location(text, &environment(variables)).ok().as_deref(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn new_credentials_replace_the_former_ones_and_can_be_taken_back() {
        assert_eq!(credentials(&environment("")).unwrap(), json!({}));
        assert!(credentials(&environment("AWS_ACCESS_KEY_ID=a")).is_err());
        let data = credentials(&environment("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b")).unwrap();
        assert_eq!(
            data,
            json!({"AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "Yg==", "AWS_SESSION_TOKEN": null})
        );
        let write = Write {
            collection: secrets(),
            object: json!({"data": data}),
            field: "data",
            former: None,
        };
        assert_eq!(
            write.reverse(&json!({"data": {"password": "p", "AWS_ACCESS_KEY_ID": "x", "AWS_SESSION_TOKEN": "t"}})),
            json!({"data": {"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": null, "AWS_SESSION_TOKEN": "t"}})
        );
    }

    #[test]
    fn a_password_file_from_windows_gives_the_same_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"a b\n"[..], b"\xef\xbb\xbfa b\r\n", b"\xff\xfea\0 \0b\0\r\0\n\0"] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(read_trimmed(file.path()).unwrap(), "a b");
        }
        std::fs::write(file.path(), "\r\n").unwrap();
        assert!(read_trimmed(file.path()).is_err());
    }

    #[test]
    fn a_generated_password_is_certainly_void_only_if_the_repository_has_refused_it() {
        assert!(with_void_password("wrong password for the repository").contains("is void, because"));
        assert!(with_void_password("the connection was lost").contains("is void, unless"));
    }
}
