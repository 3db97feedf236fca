//! The instructions of a Containerfile as they are written: variables are not replaced yet.

/// A parsed file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Containerfile {
    pub(crate) instructions: Vec<Instruction>,
    /// The escape character, `\` unless a directive says otherwise.
    pub(crate) escape: char,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instruction {
    /// Where it begins, from 1.
    pub(crate) line: usize,
    /// As written, continuation lines joined: for people.
    pub(crate) text: String,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    From {
        image: String,
        platform: Option<String>,
        name: Option<String>,
        /// What is not inherited from the base.
        reset: Vec<Field>,
    },
    /// COPY or ADD.
    Copy(Box<Copy>),
    Run(Run),
    Workdir(String),
    Set(Setting),
}

/// An instruction that changes no file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    Arg(Vec<(String, Option<String>)>),
    Env(Vec<(String, String)>),
    Label(Vec<(String, String)>),
    UnsetEnv(Vec<String>),
    UnsetLabel(Vec<String>),
    UnsetVolume(Vec<String>),
    User(String),
    Entrypoint(Command),
    Cmd(Command),
    Expose(Vec<String>),
    Volume(Vec<String>),
    StopSignal(String),
    Shell(Vec<String>),
    Healthcheck(Healthcheck),
    Maintainer(String),
    /// An instruction for builds on top of this image, with its heredocs.
    Onbuild(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Copy {
    /// ADD: sources may be addresses, and local archives are extracted.
    pub(crate) add: bool,
    pub(crate) from: Option<String>,
    pub(crate) chown: Option<String>,
    pub(crate) chmod: Option<String>,
    /// The layer is made without a look at those below.
    pub(crate) link: bool,
    /// Sources keep the directories above them.
    pub(crate) parents: bool,
    pub(crate) exclude: Vec<String>,
    pub(crate) checksum: Option<String>,
    pub(crate) unpack: Option<bool>,
    pub(crate) keep_git_dir: Option<bool>,
    /// Words as written; still quoted unless they came as JSON.
    pub(crate) sources: Vec<String>,
    pub(crate) destination: String,
    /// Files written in place.
    pub(crate) inline: Vec<Heredoc>,
    /// The words came as JSON: no quotes to remove.
    pub(crate) json: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) program: Program,
    /// The fields of each `--mount`: a key in lower case, and its value if it has one.
    pub(crate) mounts: Vec<Vec<(String, Option<String>)>>,
    /// `None`: what the build as a whole has.
    pub(crate) network: Option<Network>,
    /// `--security=insecure`.
    pub(crate) insecure: bool,
}

/// What a RUN executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Command(Command),
    /// A heredoc that names its interpreter with `#!`.
    Script(Heredoc),
}

/// What the command of a RUN can reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum Network {
    /// The network of this machine.
    #[default]
    Host,
    /// A loopback device of its own, and nothing else.
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heredoc {
    pub(crate) name: String,
    pub(crate) body: String,
    /// Its name was in quotes: variables in it stay.
    pub(crate) literal: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// For the shell.
    Shell(String),
    /// Program and arguments.
    Exec(Vec<String>),
}

/// `config.Healthcheck` of an image. Spec: moby/docker-image-spec, spec.md.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Healthcheck {
    /// `NONE`, `CMD` or `CMD-SHELL`, then the command.
    pub(crate) test: Vec<String>,
    /// Times in nanoseconds and the number of retries, by their keys there. Zero is left out: it means the default.
    pub(crate) numbers: Vec<(&'static str, u64)>,
}

/// A key of an image's `config`.
pub(crate) type Field = &'static str;

impl Kind {
    /// The stages and images that it reads besides its own.
    pub(crate) fn reads(&self) -> Vec<&str> {
        match self {
            Self::Copy(copy) => copy.from.as_deref().into_iter().collect(),
            Self::Run(run) => {
                run.mounts.iter().flatten().filter(|(key, _)| key == "from").filter_map(|(_, value)| value.as_deref()).collect()
            }
            _ => Vec::new(),
        }
    }
}
