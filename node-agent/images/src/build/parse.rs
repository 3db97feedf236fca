//! A Containerfile as a list of instructions. Pure: text in, instructions or the first mistake with its line out.
//!
//! Spec: the Dockerfile reference. Of heredocs, `RUN <<EOF` and `COPY <<FILE DEST` are known; `RUN command <<EOF` goes to the shell as it is.

use super::expand::{ExpandError, split_words};

/// One instruction, not yet substituted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instruction {
    /// Where it begins, from 1.
    pub(crate) line: usize,
    /// As written, continuation lines joined: for people and for the cache.
    pub(crate) text: String,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    From {
        image: String,
        platform: Option<String>,
        name: Option<String>,
    },
    Arg(Vec<(String, Option<String>)>),
    Env(Vec<(String, String)>),
    Label(Vec<(String, String)>),
    Copy(Copy),
    /// As COPY, and local archives are extracted.
    Add(Copy),
    Run(Command),
    Workdir(String),
    User(String),
    Entrypoint(Command),
    Cmd(Command),
    Expose(Vec<String>),
    Volume(Vec<String>),
    StopSignal(String),
    Shell(Vec<String>),
    /// An instruction for builds on top of this image.
    Onbuild(String),
    /// Accepted, without effect; the text says so.
    Ignored(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Copy {
    pub(crate) from: Option<String>,
    pub(crate) chown: Option<String>,
    pub(crate) chmod: Option<String>,
    /// Words as written; still quoted unless they came as JSON.
    pub(crate) sources: Vec<String>,
    pub(crate) destination: String,
    /// Files written in place.
    pub(crate) inline: Vec<Heredoc>,
    /// The words came as JSON: no quotes to remove.
    pub(crate) json: bool,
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

/// A mistake, and its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParseError {
    pub(crate) line: usize,
    pub(crate) problem: InstructionError,
}

/// What is wrong with a line, in Docker's words where it has some.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InstructionError {
    #[error(transparent)]
    Words(#[from] ExpandError),
    #[error("file with no instructions")]
    EmptyFile,
    #[error("no build stage in current context: the first instruction must be FROM")]
    BeforeFrom,
    #[error("invalid escape token {token:?}: it must be ` or \\")]
    EscapeToken { token: String },
    #[error("unterminated heredoc {name}")]
    OpenHeredoc { name: String },
    #[error("unknown instruction: {name}")]
    Unknown { name: String },
    #[error("{name} isn't allowed as an ONBUILD trigger")]
    Trigger { name: String },
    #[error("unknown flag: --{flag}")]
    UnknownFlag { flag: String },
    #[error("{name} --{flag} is not supported")]
    UnsupportedFlag { name: String, flag: String },
    #[error("RUN --network={network} is not supported: commands have the host's network")]
    RunNetwork { network: String },
    #[error("{name} requires at least one argument")]
    NoArguments { name: String },
    #[error("{name} requires exactly one argument: {what}")]
    MissingArgument { name: String, what: &'static str },
    #[error("{name} must have two arguments")]
    MissingValue { name: String },
    #[error("Syntax error - can't find = in {word:?}. Must be of the form: name=value")]
    MissingEquals { word: String },
    #[error("FROM requires either one or three arguments: FROM IMAGE [AS NAME]")]
    FromArguments,
    #[error("invalid name for build stage: {name:?}")]
    StageName { name: String },
    #[error("SHELL requires the arguments to be in JSON form")]
    ShellForm,
    #[error("{name} requires at least two arguments: {name} SOURCE... DESTINATION")]
    CopyArguments { name: String },
    #[error("{name} of an address is not supported: fetch {address} first")]
    RemoteSource { name: String, address: String },
}

/// A parsed file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Containerfile {
    pub(crate) instructions: Vec<Instruction>,
    /// The escape character, `\` unless a directive says otherwise.
    pub(crate) escape: char,
}

/// Parses a whole file.
pub(crate) fn parse(text: &str) -> Result<Containerfile, ParseError> {
    let escape = escape_directive(text)?;
    let lines: Vec<&str> = text.lines().collect();
    let mut instructions = Vec::new();
    let mut at = 0;
    while at < lines.len() {
        let start = at;
        let Some(joined) = join(&lines, &mut at, escape) else { continue };
        let mistake = |problem: InstructionError| ParseError { line: start + 1, problem };
        let (name, rest) = joined.split_once(char::is_whitespace).unwrap_or((&joined, ""));
        let bodies = if matches!(name.to_ascii_uppercase().as_str(), "RUN" | "COPY" | "ADD") {
            heredocs(rest, &lines, &mut at).map_err(mistake)?
        } else {
            Vec::new()
        };
        let kind = instruction(&name.to_ascii_uppercase(), rest.trim(), bodies, escape).map_err(mistake)?;
        instructions.push(Instruction { line: start + 1, text: joined, kind });
    }
    let first = instructions.iter().find(|instruction| !matches!(instruction.kind, Kind::Arg(_)));
    match first {
        Some(Instruction { kind: Kind::From { .. }, .. }) => Ok(Containerfile { instructions, escape }),
        Some(other) => Err(ParseError { line: other.line, problem: InstructionError::BeforeFrom }),
        None => Err(ParseError { line: 1, problem: InstructionError::EmptyFile }),
    }
}

/// `# escape=...` among the directives at the top.
fn escape_directive(text: &str) -> Result<char, ParseError> {
    for (number, line) in text.lines().enumerate() {
        let Some((key, value)) = line.trim().strip_prefix('#').and_then(|rest| rest.split_once('=')) else { break };
        if key.trim().eq_ignore_ascii_case("escape") {
            return match value.trim() {
                "\\" => Ok('\\'),
                "`" => Ok('`'),
                other => Err(ParseError { line: number + 1, problem: InstructionError::EscapeToken { token: other.to_owned() } }),
            };
        }
    }
    Ok('\\')
}

/// The next instruction with its continuation lines; `None` for a comment or an empty line. Comments and empty lines inside are dropped.
fn join(lines: &[&str], at: &mut usize, escape: char) -> Option<String> {
    let mut joined = String::new();
    let mut begun = false;
    while *at < lines.len() {
        let line = lines[*at];
        *at += 1;
        let trimmed = line.trim_start();
        if trimmed.is_empty() || trimmed.starts_with('#') {
            if begun {
                continue;
            }
            return None;
        }
        let body = if begun { line } else { trimmed };
        begun = true;
        match body.trim_end().strip_suffix(escape) {
            Some(continued) => joined.push_str(continued),
            None => {
                joined.push_str(body.trim_end());
                break;
            }
        }
    }
    Some(joined.trim().to_owned())
}

/// Reads the bodies of `<<NAME` and `<<-NAME` that stand as words in the instruction.
fn heredocs(rest: &str, lines: &[&str], at: &mut usize) -> Result<Vec<Heredoc>, InstructionError> {
    let mut found = Vec::new();
    for word in rest.split_whitespace() {
        let Some(marker) = word.strip_prefix("<<").filter(|marker| !marker.starts_with('<')) else { continue };
        let (strip_tabs, marker) = marker.strip_prefix('-').map_or((false, marker), |marker| (true, marker));
        let name = marker.trim_matches(['"', '\'']);
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-')) {
            continue;
        }
        let mut body = String::new();
        loop {
            let Some(line) = lines.get(*at) else { return Err(InstructionError::OpenHeredoc { name: name.to_owned() }) };
            *at += 1;
            let line = if strip_tabs { line.trim_start_matches('\t') } else { line };
            if line == name {
                break;
            }
            body.push_str(line);
            body.push('\n');
        }
        found.push(Heredoc { name: name.to_owned(), body, literal: name != marker });
    }
    Ok(found)
}

fn instruction(name: &str, rest: &str, heredocs: Vec<Heredoc>, escape: char) -> Result<Kind, InstructionError> {
    let one = |what: &'static str| match rest.is_empty() {
        true => Err(InstructionError::MissingArgument { name: name.to_owned(), what }),
        false => Ok(rest.to_owned()),
    };
    Ok(match name {
        "FROM" => from(rest)?,
        "ARG" => Kind::Arg(pairs_or_names(rest, escape)?),
        "ENV" => Kind::Env(pairs(name, rest, escape)?),
        "LABEL" => Kind::Label(pairs(name, rest, escape)?),
        "COPY" => Kind::Copy(copy(name, rest, heredocs, escape)?),
        "ADD" => Kind::Add(copy(name, rest, heredocs, escape)?),
        "RUN" => Kind::Run(run(rest, heredocs)?),
        "WORKDIR" => Kind::Workdir(one("a path")?),
        "USER" => Kind::User(one("a user")?),
        "STOPSIGNAL" => Kind::StopSignal(one("a signal")?),
        "ENTRYPOINT" => Kind::Entrypoint(command(rest)),
        "CMD" => Kind::Cmd(command(rest)),
        "EXPOSE" => Kind::Expose(list(name, rest, escape)?),
        "VOLUME" => Kind::Volume(list(name, rest, escape)?),
        "SHELL" => match command(rest) {
            Command::Exec(words) if !words.is_empty() => Kind::Shell(words),
            _ => return Err(InstructionError::ShellForm),
        },
        "HEALTHCHECK" => Kind::Ignored("HEALTHCHECK has no effect: Kubernetes asks pods by probes".into()),
        "MAINTAINER" => Kind::Ignored("MAINTAINER has no effect: use a LABEL".into()),
        "ONBUILD" => trigger(rest, escape).map(|_| Kind::Onbuild(rest.to_owned()))?,
        other => return Err(InstructionError::Unknown { name: other.to_owned() }),
    })
}

/// What follows ONBUILD.
pub(crate) fn trigger(text: &str, escape: char) -> Result<Kind, InstructionError> {
    let lines: Vec<&str> = text.trim_start().lines().collect();
    let first = lines.first().copied().unwrap_or_default();
    let (name, rest) = first.split_once(char::is_whitespace).unwrap_or((first, ""));
    match name.to_ascii_uppercase().as_str() {
        name @ ("ONBUILD" | "FROM" | "MAINTAINER") => Err(InstructionError::Trigger { name: name.to_owned() }),
        name => instruction(name, rest.trim(), heredocs(rest, &lines, &mut 1)?, escape),
    }
}

fn from(rest: &str) -> Result<Kind, InstructionError> {
    let (flags, rest) = flags(rest);
    let mut platform = None;
    for (flag, value) in flags {
        match flag.as_str() {
            "platform" => platform = Some(value),
            other => return Err(InstructionError::UnknownFlag { flag: other.to_owned() }),
        }
    }
    let words: Vec<&str> = rest.split_whitespace().collect();
    match words.as_slice() {
        [image] => Ok(Kind::From { image: (*image).to_owned(), platform, name: None }),
        [image, keyword, name] if keyword.eq_ignore_ascii_case("as") => {
            let valid = name.starts_with(|c: char| c.is_ascii_alphabetic())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'));
            if !valid {
                return Err(InstructionError::StageName { name: (*name).to_owned() });
            }
            Ok(Kind::From { image: (*image).to_owned(), platform, name: Some(name.to_ascii_lowercase()) })
        }
        _ => Err(InstructionError::FromArguments),
    }
}

fn run(rest: &str, mut heredocs: Vec<Heredoc>) -> Result<Command, InstructionError> {
    let (flags, command_text) = flags(rest);
    for (flag, value) in flags {
        match (flag.as_str(), value.as_str()) {
            ("network", "host" | "default") | ("security", "sandbox") => {}
            ("network", other) => return Err(InstructionError::RunNetwork { network: other.to_owned() }),
            (other, _) => return Err(InstructionError::UnsupportedFlag { name: "RUN".to_owned(), flag: other.to_owned() }),
        }
    }
    if heredocs.is_empty() {
        if command_text.is_empty() {
            return Err(InstructionError::NoArguments { name: "RUN".to_owned() });
        }
        return Ok(command(command_text));
    }
    if heredocs.len() == 1 && command_text.split_whitespace().count() == 1 {
        return Ok(Command::Shell(heredocs.remove(0).body));
    }
    // The shell knows heredocs itself.
    let mut script = command_text.to_owned();
    for heredoc in heredocs {
        script.push_str(&format!("\n{}{}", heredoc.body, heredoc.name));
    }
    Ok(Command::Shell(script))
}

fn copy(name: &str, rest: &str, heredocs: Vec<Heredoc>, escape: char) -> Result<Copy, InstructionError> {
    let (flags, rest) = flags(rest);
    let mut copy = Copy::default();
    for (flag, value) in flags {
        match (flag.as_str(), name) {
            ("from", "COPY") => copy.from = Some(value),
            ("chown", _) => copy.chown = Some(value),
            ("chmod", _) => copy.chmod = Some(value),
            // Layers are always independent of each other here.
            ("link", _) => {}
            (other, _) => return Err(InstructionError::UnsupportedFlag { name: name.to_owned(), flag: other.to_owned() }),
        }
    }
    let mut words = match json_list(rest) {
        Some(words) => {
            copy.json = true;
            words
        }
        None => split_words(rest, escape)?,
    };
    copy.destination = words.pop().unwrap_or_default();
    words.retain(|word| {
        !(word.starts_with("<<")
            && heredocs.iter().any(|heredoc| word.trim_start_matches(['<', '-', '"', '\'']).trim_end_matches(['"', '\'']) == heredoc.name))
    });
    copy.sources = words;
    copy.inline = heredocs;
    if copy.destination.is_empty() || (copy.sources.is_empty() && copy.inline.is_empty()) {
        return Err(InstructionError::CopyArguments { name: name.to_owned() });
    }
    if let Some(address) = copy.sources.iter().find(|source| source.contains("://") || source.starts_with("git@")) {
        return Err(InstructionError::RemoteSource { name: name.to_owned(), address: address.clone() });
    }
    Ok(copy)
}

/// `--NAME=VALUE` words at the beginning, and what follows them.
fn flags(rest: &str) -> (Vec<(String, String)>, &str) {
    let mut flags = Vec::new();
    let mut rest = rest.trim_start();
    while let Some(flag) = rest.strip_prefix("--") {
        let (word, after) = flag.split_once(char::is_whitespace).unwrap_or((flag, ""));
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        flags.push((name.to_owned(), value.to_owned()));
        rest = after.trim_start();
    }
    (flags, rest)
}

fn command(rest: &str) -> Command {
    json_list(rest).map_or_else(|| Command::Shell(rest.to_owned()), Command::Exec)
}

fn json_list(rest: &str) -> Option<Vec<String>> {
    if rest.trim_start().starts_with('[') { serde_json::from_str(rest).ok() } else { None }
}

fn list(name: &str, rest: &str, escape: char) -> Result<Vec<String>, InstructionError> {
    let words = match json_list(rest) {
        Some(words) => words,
        None => split_words(rest, escape)?,
    };
    if words.is_empty() { Err(InstructionError::NoArguments { name: name.to_owned() }) } else { Ok(words) }
}

/// `KEY=VALUE ...`, or in the old form `KEY the whole rest`. Values stay quoted.
fn pairs(name: &str, rest: &str, escape: char) -> Result<Vec<(String, String)>, InstructionError> {
    let words = split_words(rest, escape)?;
    let first = words.first().ok_or_else(|| InstructionError::NoArguments { name: name.to_owned() })?;
    if !first.contains('=') {
        let (key, value) = rest.split_once(char::is_whitespace).ok_or_else(|| InstructionError::MissingValue { name: name.to_owned() })?;
        return Ok(vec![(key.to_owned(), value.trim().to_owned())]);
    }
    words
        .into_iter()
        .map(|word| match word.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
            _ => Err(InstructionError::MissingEquals { word }),
        })
        .collect()
}

fn pairs_or_names(rest: &str, escape: char) -> Result<Vec<(String, Option<String>)>, InstructionError> {
    let words = split_words(rest, escape)?;
    if words.is_empty() {
        return Err(InstructionError::NoArguments { name: "ARG".to_owned() });
    }
    Ok(words
        .into_iter()
        .map(|word| match word.split_once('=') {
            Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
            None => (word, None),
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn kinds(text: &str) -> Vec<Kind> {
        parse(text).unwrap().instructions.into_iter().map(|instruction| instruction.kind).collect()
    }

    fn one(text: &str) -> Kind {
        kinds(&format!("FROM scratch\n{text}")).pop().unwrap()
    }

    fn words(list: &[&str]) -> Vec<String> {
        list.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn lines_are_joined_and_comments_dropped() {
        let file =
            parse("# a comment\n\nARG V=1\nfrom alpine:$V AS Base\nRUN one && \\\n  # inside\n\n  two \\\n  three\n# end\n").unwrap();
        assert_eq!(file.instructions[0].kind, Kind::Arg(vec![("V".into(), Some("1".into()))]));
        assert_eq!(file.instructions[1].kind, Kind::From { image: "alpine:$V".into(), platform: None, name: Some("base".into()) });
        assert_eq!(file.instructions[2].kind, Kind::Run(Command::Shell("one &&   two   three".into())));
        assert_eq!(file.instructions[2].line, 5);
        assert_eq!(kinds("# escape=`\nFROM scratch\nRUN a `\n b\\\nRUN c")[1], Kind::Run(Command::Shell("a  b\\".into())));
    }

    #[test]
    fn forms_are_told_apart() {
        assert_eq!(one("CMD [\"a\", \"b c\"]"), Kind::Cmd(Command::Exec(words(&["a", "b c"]))));
        assert_eq!(one("CMD [not json"), Kind::Cmd(Command::Shell("[not json".into())));
        assert_eq!(one("ENTRYPOINT exec top"), Kind::Entrypoint(Command::Shell("exec top".into())));
        assert_eq!(one("ENV A=1 B=\"x y\""), Kind::Env(vec![("A".into(), "1".into()), ("B".into(), "\"x y\"".into())]));
        assert_eq!(one("ENV A the rest"), Kind::Env(vec![("A".into(), "the rest".into())]));
        assert_eq!(one("EXPOSE 80 443/udp"), Kind::Expose(words(&["80", "443/udp"])));
        assert_eq!(one("VOLUME [\"/a b\"]"), Kind::Volume(words(&["/a b"])));
        assert!(matches!(one("HEALTHCHECK NONE"), Kind::Ignored(_)));
        let Kind::Copy(copy) = one("COPY --from=0 --chown=a:b --chmod=755 x \"y z\" /d/") else { panic!() };
        assert_eq!((copy.from.as_deref(), copy.chown.as_deref(), copy.chmod.as_deref()), (Some("0"), Some("a:b"), Some("755")));
        assert_eq!((copy.sources, copy.destination.as_str(), copy.json), (words(&["x", "\"y z\""]), "/d/", false));
    }

    #[test]
    fn heredocs_are_read() {
        assert_eq!(one("RUN <<EOF\necho a\necho b\nEOF"), Kind::Run(Command::Shell("echo a\necho b\n".into())));
        assert_eq!(one("RUN cat <<-X > /f\n\tone\n\tX"), Kind::Run(Command::Shell("cat <<-X > /f\none\nX".into())));
        let Kind::Copy(copy) = one("COPY <<a.conf <<'b' /etc/\nA\na.conf\nB $X\nb") else { panic!() };
        let heredoc = |name: &str, body: &str, literal| Heredoc { name: name.into(), body: body.into(), literal };
        assert_eq!(copy.inline, [heredoc("a.conf", "A\n", false), heredoc("b", "B $X\n", true)]);
        assert!(copy.sources.is_empty() && copy.destination == "/etc/");
        assert_eq!(one("RUN echo $((1 << 2)) 'a<<b'"), Kind::Run(Command::Shell("echo $((1 << 2)) 'a<<b'".into())));
    }

    #[test]
    fn mistakes_have_their_line() {
        for (text, line, problem) in [
            ("", 1, "file with no instructions"),
            ("RUN x", 1, "no build stage in current context: the first instruction must be FROM"),
            ("FROM a b", 1, "FROM requires either one or three arguments: FROM IMAGE [AS NAME]"),
            ("FROM a\n\nWHAT x", 3, "unknown instruction: WHAT"),
            ("FROM a\nCOPY x", 2, "COPY requires at least two arguments: COPY SOURCE... DESTINATION"),
            ("FROM a\nENV A=1 B", 2, "Syntax error - can't find = in \"B\". Must be of the form: name=value"),
            ("FROM a\nRUN --mount=type=cache,target=/x y", 2, "RUN --mount is not supported"),
            ("FROM a\nRUN <<EOF\nx", 2, "unterminated heredoc EOF"),
            ("FROM a\nSHELL sh", 2, "SHELL requires the arguments to be in JSON form"),
            ("FROM a\nADD https://x/y /z", 2, "ADD of an address is not supported: fetch https://x/y first"),
        ] {
            assert_eq!(parse(text).map_err(|error| (error.line, error.problem.to_string())), Err((line, problem.to_owned())), "{text}");
        }
        assert!(parse("FROM a\nONBUILD ONBUILD RUN x").unwrap_err().problem.to_string().starts_with("ONBUILD isn't allowed"));
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "(FROM a|RUN|COPY|ENV|ARG|#|<<EOF|EOF|\\\\|\\[|\"|'|=|\\$|\\{| |\n|x){0,30}") {
            let _any_outcome = parse(&text);
        }
    }
}
