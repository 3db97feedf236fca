//! Fetches a Git repository for ADD with the host's `git`. The system and user configuration are ignored, so that a
//! build gives the same files on every host.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::stat::{Mode, umask};
use reqwest::Url;

use super::address::Repository;
use super::{HeaderError, authorization, basic_auth_value};
use crate::build::overlay::in_mount_namespace;
use crate::build::secret::Secret;

/// The SSH command for git. The key of a known host must match. The key of a new host is accepted but not saved.
const SSH_COMMAND: &str = "ssh -o BatchMode=yes -o LogLevel=ERROR -o ConnectTimeout=30 -o ServerAliveInterval=30 -o StrictHostKeyChecking=accept-new -o 'UserKnownHostsFile=/dev/null ~/.ssh/known_hosts'";
const ENVIRONMENT: [(&str, &str); 8] = [
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_CONFIG_GLOBAL", "/dev/null"),
    ("GIT_TERMINAL_PROMPT", "0"),
    // This also applies to submodules, whose URLs the repository controls.
    ("GIT_ALLOW_PROTOCOL", "https:http:git:ssh"),
    ("GIT_SSH_COMMAND", SSH_COMMAND),
    ("GIT_HTTP_LOW_SPEED_LIMIT", "1"),
    ("GIT_HTTP_LOW_SPEED_TIME", "120"),
    ("LC_ALL", "C"),
];
/// The environment variables that git inherits, because it needs them to reach a server.
const INHERITED: [&str; 9] = [
    "PATH",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
    "GIT_SSL_CAPATH",
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum GitError {
    #[error("cannot run git, which must be installed on this host to ADD a repository")]
    Start(#[from] io::Error),
    #[error("git {subcommand}: {stderr}")]
    Failed { subcommand: String, stderr: String },
    #[error("the repository has no branch or tag {name:?}")]
    NoReference { name: String },
    #[error("expected checksum to match {expected}, got {found}")]
    Mismatch { expected: String, found: String },
    #[error(transparent)]
    Header(#[from] HeaderError),
}

/// A resolved reference.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Revision {
    commit: String,
    /// The full name of the branch or tag, if the reference is one.
    name: Option<String>,
    /// The object ID of the tag, if it is an annotated tag.
    tag: Option<String>,
}

/// A remote repository and the directory to check it out to.
pub(crate) struct Git {
    pub(crate) repository: Repository,
    pub(crate) directory: PathBuf,
    /// Git configuration, which is passed in the environment: arguments are visible to other users, and files might end
    /// up in the image.
    settings: Vec<(String, Secret)>,
    agent: Option<PathBuf>,
}

impl Git {
    pub(crate) fn new(
        repository: Repository,
        directory: PathBuf,
        secrets: &BTreeMap<String, Secret>,
        agent: Option<PathBuf>,
    ) -> Result<Self, GitError> {
        let base_settings = [
            ("core.logAllRefUpdates", "false"),
            ("init.templateDir", ""),
            ("gc.auto", "0"),
            ("maintenance.auto", "false"),
        ];
        let mut settings: Vec<_> = base_settings
            .map(|(key, value)| (key.to_owned(), Secret::new(value)))
            .into();
        if let Some(url) = Url::parse(&repository.remote)
            .ok()
            .filter(|url| url.scheme().starts_with("http"))
        {
            let header_from_secrets = |suffix: &str| {
                let token = |token: &[u8]| basic_auth_value(&[b"x-access-token:", token].concat());
                authorization(secrets, &format!("GIT_AUTH_HEADER{suffix}"), <[u8]>::to_vec)
                    .or_else(|| authorization(secrets, &format!("GIT_AUTH_TOKEN{suffix}"), token))
            };
            let secret_header = header_from_secrets(&format!(".{}", url.authority()))
                .or_else(|| header_from_secrets(""))
                .transpose()?;
            let url_header = repository
                .credentials
                .as_ref()
                .map(|credentials| basic_auth_value(credentials.reveal()));
            if let Some(header) = url_header.or(secret_header.map(|header| header.as_bytes().to_vec())) {
                let origin = url.origin().ascii_serialization();
                settings.push((
                    format!("http.{origin}/.extraHeader"),
                    Secret::new([&b"Authorization: "[..], &header].concat()),
                ));
                // On a redirect, git would send the header to the other host too.
                settings.push((format!("http.{origin}/.followRedirects"), Secret::new("false")));
            }
        }
        Ok(Self {
            repository,
            directory,
            settings,
            agent,
        })
    }

    /// Resolves the reference on the server, and verifies the result against the checksum.
    pub(crate) fn resolve(&self) -> Result<Revision, GitError> {
        let Repository {
            remote,
            reference,
            checksum,
            ..
        } = &self.repository;
        let wanted = if reference.is_empty() { "HEAD" } else { reference };
        let revision = match is_object_id(wanted) {
            true => Revision {
                commit: wanted.to_owned(),
                name: None,
                tag: None,
            },
            false => {
                let remote_refs = self.run(&["ls-remote", "--", remote, wanted, &format!("{wanted}^{{}}")])?;
                select_revision(&remote_refs, wanted).ok_or_else(|| GitError::NoReference {
                    name: wanted.to_owned(),
                })?
            }
        };
        match checksum {
            Some(expected)
                if !revision
                    .tag
                    .iter()
                    .chain([&revision.commit])
                    .any(|id| id.starts_with(expected)) =>
            {
                Err(GitError::Mismatch {
                    expected: expected.clone(),
                    found: revision.commit,
                })
            }
            _ => Ok(revision),
        }
    }

    /// Checks the revision out into the directory. Returns the commit time in seconds since the Unix epoch.
    pub(crate) fn check_out(&self, Revision { commit, name, .. }: &Revision) -> Result<i64, GitError> {
        let format = if commit.len() == 64 {
            "--object-format=sha256"
        } else {
            "--object-format=sha1"
        };
        self.run(&["init", "--quiet", format])?;
        self.run(&["remote", "add", "--", "origin", &self.repository.remote])?;
        let fetch = ["fetch", "--quiet", "--update-head-ok"];
        // Fetch by name if possible, so that `git describe` works if `.git` is kept.
        let refspec = name
            .as_ref()
            .map_or_else(|| commit.clone(), |name| format!("+{name}:{name}"));
        if self
            .run(&[&fetch[..], &["--depth=1", "--no-tags", "--", "origin", &refspec]].concat())
            .is_err()
        {
            // Not every server supports shallow fetches or fetching a commit by its ID.
            let fallback_refspec = if name.is_some() {
                &refspec
            } else {
                "+refs/heads/*:refs/remotes/origin/*"
            };
            self.run(&[&fetch[..], &["--tags", "--", "origin", fallback_refspec]].concat())?;
        }
        self.run(&["checkout", "--quiet", "--force", "--detach", commit, "--"])?;
        if self.repository.submodules && self.directory.join(".gitmodules").exists() {
            self.run(&["submodule", "--quiet", "update", "--init", "--recursive"])?;
        }
        Ok(self.run(&["log", "-1", "--format=%ct"])?.trim().parse().unwrap_or(0))
    }

    fn run(&self, args: &[&str]) -> Result<String, GitError> {
        let mut command = Command::new("git");
        command
            .args(args)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .env_clear()
            .envs(ENVIRONMENT);
        command
            .envs(std::env::vars_os().filter(|(key, _)| INHERITED.iter().any(|name| key.eq_ignore_ascii_case(name))));
        // The data directory may be inside another Git repository.
        command.env(
            "GIT_CEILING_DIRECTORIES",
            self.directory.parent().unwrap_or(Path::new("/")),
        );
        command.envs(self.agent.iter().map(|socket| ("SSH_AUTH_SOCK", socket)));
        command.env("GIT_CONFIG_COUNT", self.settings.len().to_string());
        for (number, (key, value)) in self.settings.iter().enumerate() {
            command
                .env(format!("GIT_CONFIG_KEY_{number}"), key)
                .env(format!("GIT_CONFIG_VALUE_{number}"), OsStr::from_bytes(value.reveal()));
        }
        let output = in_mount_namespace(|_own_umask| {
            umask(Mode::from_bits_truncate(0o022));
            command.output()
        })??;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(GitError::Failed {
                subcommand: args[0].to_owned(),
                stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            }),
        }
    }
}

fn is_object_id(text: &str) -> bool {
    [40, 64].contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Selects the reference from the output of `git ls-remote`, which lists all references with that suffix. A branch
/// takes precedence over a tag.
fn select_revision(remote_refs: &str, wanted: &str) -> Option<Revision> {
    let id_of = |name: &str| {
        remote_refs
            .lines()
            .filter_map(|line| line.split_once('\t'))
            .find(|(id, other)| *other == name && is_object_id(id))
    };
    ["", "refs/", "refs/heads/", "refs/tags/"].iter().find_map(|prefix| {
        let (id, name) = id_of(&format!("{prefix}{wanted}"))?;
        let peeled = id_of(&format!("{name}^{{}}")).map(|(commit, _)| commit.to_owned());
        let tag = peeled.is_some().then(|| id.to_owned());
        Some(Revision {
            commit: peeled.unwrap_or_else(|| id.to_owned()),
            name: name.starts_with("refs/").then(|| name.to_owned()),
            tag,
        })
    })
}
