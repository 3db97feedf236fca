//! Which stages a build needs, in which order. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::expand::{ExpandError, expand};
use super::parse::{Containerfile, Instruction, Kind};
use super::state::{StateError, check_variable};
use crate::CONFIG_BYTES_MAX;
use crate::platform::Platform;

/// One stage: from a FROM to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stage {
    pub(crate) base: Base,
    /// The FROM itself, substituted, with its line.
    pub(crate) from: Instruction,
    pub(crate) name: Option<String>,
    pub(crate) instructions: Vec<Instruction>,
}

/// What a stage stands on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Base {
    Scratch,
    /// An earlier stage.
    Stage(usize),
    Image(String),
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) stages: Vec<Stage>,
    /// Indices of the stages that the target needs, in order; the last is the target.
    pub(crate) needed: Vec<usize>,
    /// Arguments before the first FROM, with the values given; a stage sees those it names.
    pub(crate) global_args: BTreeMap<String, String>,
}

/// A mistake, and its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlanError {
    pub(crate) line: usize,
    pub(crate) problem: StageError,
}

/// What is wrong with a FROM, the arguments before the first one, or the target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StageError {
    #[error(transparent)]
    Expand(#[from] ExpandError),
    #[error(transparent)]
    Argument(#[from] StateError),
    #[error("the arguments have more than {} MiB", CONFIG_BYTES_MAX >> 20)]
    ArgumentsTooLarge,
    #[error("base name should not be blank")]
    BlankBase,
    #[error("cannot build for {wanted} here: commands run on {ours} only")]
    ForeignPlatform { wanted: String, ours: String },
    #[error("target stage {name:?} could not be found")]
    UnknownTarget { name: String },
}

/// Splits a file into stages and finds those that `target` (a name or number; the last stage if `None`) needs.
pub(crate) fn plan(file: &Containerfile, args: &BTreeMap<String, String>, target: Option<&str>) -> Result<Plan, PlanError> {
    let mut global_args = platform_args();
    let mut stages: Vec<Stage> = Vec::new();
    let mut args_bytes = 0;
    for instruction in &file.instructions {
        let mistake = |problem: StageError| PlanError { line: instruction.line, problem };
        let current = stages.last_mut();
        match (&instruction.kind, current) {
            (Kind::From { image, platform, name }, _) => {
                let lookup = |key: &str| global_args.get(key).cloned();
                let image = expand(image, file.escape, &lookup).map_err(|error| mistake(error.into()))?;
                if image.is_empty() {
                    return Err(mistake(StageError::BlankBase));
                }
                if let Some(platform) = platform {
                    let wanted = expand(platform, file.escape, &lookup).map_err(|error| mistake(error.into()))?;
                    let ours = Platform::of_this_machine().to_string();
                    if wanted != ours {
                        return Err(mistake(StageError::ForeignPlatform { wanted, ours }));
                    }
                }
                let base = base(&image, &stages);
                let mut from = instruction.clone();
                from.text = format!("FROM {image}{}", name.as_ref().map(|name| format!(" AS {name}")).unwrap_or_default());
                stages.push(Stage { base, from, name: name.clone(), instructions: Vec::new() });
            }
            (_, Some(stage)) => stage.instructions.push(instruction.clone()),
            (Kind::Arg(pairs), None) => {
                for (key, default) in pairs {
                    let lookup = |key: &str| global_args.get(key).cloned();
                    let default = default
                        .as_ref()
                        .map(|default| expand(default, file.escape, &lookup))
                        .transpose()
                        .map_err(|error| mistake(error.into()))?;
                    if let Some(value) = args.get(key).cloned().or(default) {
                        check_variable(key, &value).map_err(|error| mistake(error.into()))?;
                        args_bytes += value.len();
                        if args_bytes as u64 > CONFIG_BYTES_MAX {
                            return Err(mistake(StageError::ArgumentsTooLarge));
                        }
                        global_args.insert(key.clone(), value);
                    }
                }
            }
            // The parser refuses anything else before the first FROM.
            (_, None) => {}
        }
    }
    let last = stages.len().saturating_sub(1);
    let target = match target {
        None => last,
        Some(name) => {
            find(name, &stages).ok_or_else(|| PlanError { line: 1, problem: StageError::UnknownTarget { name: name.to_owned() } })?
        }
    };
    let needed = needed(&stages, target);
    Ok(Plan { stages, needed, global_args })
}

/// The stage of this name or number among those given.
pub(crate) fn find(name: &str, stages: &[Stage]) -> Option<usize> {
    let lower = name.to_ascii_lowercase();
    // A later stage of the same name hides the earlier one.
    let by_name = stages.iter().rposition(|stage| stage.name.as_deref() == Some(&lower));
    by_name.or_else(|| name.parse().ok().filter(|number| *number < stages.len()))
}

fn base(image: &str, earlier: &[Stage]) -> Base {
    match earlier.iter().rposition(|stage| stage.name.as_deref() == Some(&image.to_ascii_lowercase())) {
        _ if image == "scratch" => Base::Scratch,
        Some(number) => Base::Stage(number),
        None => Base::Image(image.to_owned()),
    }
}

fn needed(stages: &[Stage], target: usize) -> Vec<usize> {
    let mut wanted = BTreeSet::new();
    let mut open = vec![target];
    while let Some(number) = open.pop() {
        if !wanted.insert(number) {
            continue;
        }
        let Some(stage) = stages.get(number) else { continue };
        if let Base::Stage(base) = stage.base {
            open.push(base);
        }
        for instruction in &stage.instructions {
            if let Kind::Copy(copy) = &instruction.kind
                && let Some(from) = copy.from.as_deref().and_then(|from| find(from, &stages[..number]))
            {
                open.push(from);
            }
        }
    }
    wanted.into_iter().collect()
}

fn platform_args() -> BTreeMap<String, String> {
    let platform = Platform::of_this_machine();
    let mut args = BTreeMap::new();
    for prefix in ["TARGET", "BUILD"] {
        args.insert(format!("{prefix}PLATFORM"), platform.to_string());
        args.insert(format!("{prefix}OS"), platform.os.clone());
        args.insert(format!("{prefix}ARCH"), platform.architecture.clone());
        args.insert(format!("{prefix}VARIANT"), String::new());
    }
    args
}

#[cfg(test)]
mod tests {
    use super::super::parse::parse;
    use super::*;

    fn check(text: &str, args: &[(&str, &str)], target: Option<&str>) -> Result<Plan, PlanError> {
        let args = args.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        plan(&parse(text).unwrap(), &args, target)
    }

    const FILE: &str = "ARG V=1\nARG FULL=k.io/a:$V\nFROM $FULL AS base\nRUN x\nFROM scratch AS unused\nFROM base\nCOPY --from=0 a b\nFROM scratch as last\nCOPY --from=2 a b\nCOPY --from=k.io/other:1 a b\n";

    #[test]
    fn only_needed_stages_are_built() {
        let plan = check(FILE, &[], None).unwrap();
        assert_eq!(plan.needed, [0, 2, 3]);
        assert_eq!(plan.stages[0].base, Base::Image("k.io/a:1".into()));
        assert_eq!(plan.stages[2].base, Base::Stage(0));
        assert_eq!(plan.stages[0].from.text, "FROM k.io/a:1 AS base");
        assert_eq!(check(FILE, &[], Some("BASE")).unwrap().needed, [0]);
        assert_eq!(check(FILE, &[], Some("1")).unwrap().needed, [1]);
    }

    #[test]
    fn arguments_choose_the_base() {
        assert_eq!(check(FILE, &[("V", "7")], None).unwrap().stages[0].base, Base::Image("k.io/a:7".into()));
        let doubled: String = (1..30).map(|n| format!("ARG A{n}=$A{0}$A{0}\n", n - 1)).collect();
        let error = check(&format!("ARG A0=x\n{doubled}FROM a"), &[], None).unwrap_err();
        assert_eq!((error.line, error.problem.to_string().contains("Linux hands no more")), (18, true), "{error:?}");
        assert!(check("FROM $NONE", &[], None).unwrap_err().problem.to_string().contains("should not be blank"));
        assert!(check("FROM --platform=plan9/mips a", &[], None).unwrap_err().problem.to_string().contains("plan9/mips"));
        assert!(check("FROM --platform=$BUILDPLATFORM a", &[], None).is_ok());
        assert_eq!(check(FILE, &[], Some("none")).unwrap_err().problem.to_string(), "target stage \"none\" could not be found");
    }
}
